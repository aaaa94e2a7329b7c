"""OpenTofu with its state in S3, and a lock file beside it. It reads AWS_ENDPOINT_URL_S3 by itself, and needs no provider."""

import json
from pathlib import Path

from tools import NAMED_ENDPOINT, PROXY, reads, run, version_in, writes

# The keys are fixed, but each state has a random ID.
RANDOM = "^$"
STORE = """
    bucket = "lake"
    skip_credentials_validation = true
    skip_requesting_account_id = true
"""
# By default, the states of workspaces are below `env:/`, outside the table.
BACKEND = """
terraform {
  backend "s3" {
    key = "TABLE/main.tfstate"
    workspace_key_prefix = "TABLE/workspaces"
    use_lockfile = true
    STORE
  }
}
variable "size" { default = 1 }
resource "terraform_data" "server" { input = var.size }
output "size" { value = terraform_data.server.output }
""".replace("STORE", STORE)
READER = """
data "terraform_remote_state" "raw" {
  backend = "s3"
  config = {
    key = "raw/opentofu/main.tfstate"
    STORE
  }
}
output "raw" { value = data.terraform_remote_state.raw.outputs.size }
""".replace("STORE", STORE)


def tofu(*words, folder="project", **variables):
    return run("tofu", f"-chdir={folder}", *words, TF_INPUT="0", TF_CLI_ARGS="-no-color", **variables)


def start(folder, text):
    Path(folder).mkdir(exist_ok=True)
    Path(folder, "main.tf").write_text(text)
    tofu("init", folder=folder)


def outputs():
    return json.loads(tofu("output", "-json"))


def version():
    return version_in(run("tofu", "version"))


def prepare():
    start("other", BACKEND.replace("TABLE", "raw/opentofu"))
    tofu("apply", "-auto-approve", "-var", "size=7", folder="other")


@reads
def init():
    start("project", BACKEND.replace("TABLE", "opentofu"))


@writes
def apply():
    tofu("apply", "-auto-approve")
    return outputs()


@writes
def apply_with_the_state_of_another_table():
    Path("project/reader.tf").write_text(READER)
    tofu("apply", "-auto-approve")
    return outputs()


@writes
def apply_by_host_name():
    tofu("apply", "-auto-approve", "-var", "size=2", AWS_ENDPOINT_URL_S3=NAMED_ENDPOINT, **PROXY)
    return outputs()


@writes
def move_a_resource():
    tofu("state", "mv", "terraform_data.server", "terraform_data.moved")


@reads
def list_resources():
    return tofu("state", "list")


@writes
def create_a_workspace():
    tofu("workspace", "new", "trial")
    tofu("workspace", "select", "default")
    return tofu("workspace", "list")


@writes
def delete_a_workspace():
    tofu("workspace", "delete", "trial")


@writes
def destroy():
    tofu("destroy", "-auto-approve")
    return json.loads(tofu("state", "pull"))["resources"]
