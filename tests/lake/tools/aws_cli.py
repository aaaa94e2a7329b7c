"""aws-cli 2 reads AWS_ENDPOINT_URL_S3 by itself."""

import json
from pathlib import Path

from tools import (
    GATE_HAS_KEYS,
    NAMED_ENDPOINT,
    PROXY,
    assert_same,
    fetch,
    reads,
    run,
    short,
    version_in,
    writes,
)

TABLE = "s3://lake/aws-cli"


def s3(*words, **variables):
    return run("aws", "s3", *words, **variables)


def version():
    return version_in(run("aws", "--version"))


@writes
def write():
    s3("cp", "rows.csv", f"{TABLE}/rows.csv")


@short
@writes
def write_multipart():
    s3("cp", "big", f"{TABLE}/big")


@writes
def sync():
    s3("sync", "tree", f"{TABLE}/tree")


@reads
def read_another_table():
    s3("cp", "s3://lake/raw/big", "copy")
    assert_same("copy", "big")


@reads
def list_tables():
    folders = "s3://lake", f"{TABLE}/", "s3://lake/raw/"
    return [[line.split()[-1] for line in s3("ls", folder).splitlines()] for folder in folders]


@writes
def overwrite():
    s3("cp", "-", f"{TABLE}/rows.csv")


@writes
def write_if_absent():
    words = ["--bucket", "lake", "--key", "aws-cli/once", "--body", "rows.csv", "--if-none-match", "*"]
    return json.loads(run("aws", "s3api", "put-object", *words))


@writes
def copy_from_another_table():
    s3("cp", "s3://lake/raw/big", f"{TABLE}/copied")


@writes
def move():
    s3("mv", f"{TABLE}/once", f"{TABLE}/moved\\here")


@reads
def read_presigned():
    return fetch(s3("presign", f"{TABLE}/moved\\here").strip())


@writes
def write_by_host_name():
    Path("virtual").write_text("[default]\ns3 =\n  addressing_style = virtual\n")
    s3("cp", "rows.csv", f"{TABLE}/by-host", AWS_CONFIG_FILE="virtual", AWS_ENDPOINT_URL_S3=NAMED_ENDPOINT, **PROXY)


@writes
def write_without_keys_if_the_gate_has_them():
    s3("cp", "rows.csv", f"{TABLE}/unsigned", *(["--no-sign-request"] if GATE_HAS_KEYS else []))


@writes
def delete():
    s3("rm", f"{TABLE}/copied")


@writes
def bulk_delete():
    keys = json.dumps({"Objects": [{"Key": "aws-cli/by-host"}, {"Key": "aws-cli/moved\\here"}]})
    return json.loads(run("aws", "s3api", "delete-objects", "--bucket", "lake", "--delete", keys))


@writes
def delete_the_table():
    s3("rm", "--recursive", TABLE)
