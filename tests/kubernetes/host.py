"""A gate's host outside the cluster: real stores, the files of `fencegate init`, and the manual's way into the chart."""

import itertools
import json
import os
import re
import ssl
import threading
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from signal import SIGTERM

import yaml
from harness import is_healthy, listens, start_server
from setting import (
    CHART,
    FENCEGATE,
    HOST,
    PATIENCE,
    PODS,
    REPOSITORY,
    SCRATCH,
    background,
    call,
    program,
)

JOBS = f"{PODS}.0/24"
LOGINS = {"AWS_ACCESS_KEY_ID": "job", "AWS_SECRET_ACCESS_KEY": "secret-for-s3", "REDISCLI_AUTH": "secret-for-redis"}
STORES = ["minio", "mc", "redis-server", "redis-cli", "curl"]
# The sandbox has its own network, so these are free.
_ports = itertools.count(7000)
_turn = threading.Lock()


def manual():
    """The blocks of commands in the manual's section, in their order."""
    text = (REPOSITORY / "docs/kubernetes.md").read_text()
    section = text.split("\n## From `init` to the chart\n")[1].split("\n## ")[0]
    return re.findall(r"```sh\n(.*?)```", section, re.DOTALL)


def secret_command(printed):
    return re.search(r"kubectl -n \S+ create secret .*?-f -", printed, re.DOTALL)[0]


class Host(ExitStack):
    """Its servers end with the `with` block. Its folder has a space in its name."""

    def __init__(self, namespace):
        super().__init__()
        missing = [name for name in STORES if not program(name)]
        assert not missing, f"these programs are missing: {', '.join(missing)}. Run .ci/setup"
        namespace.create()
        self.folder = SCRATCH / "hosts" / namespace.name / "the gate"
        self.file = self.folder / "fence.yaml"
        self.servers, programs = self.folder.with_name("servers"), self.folder.with_name("bin")
        for folder in (self.folder, self.servers, programs):
            folder.mkdir(parents=True)
        for name in ("helm", "kubectl", "mc"):
            (programs / name).symlink_to(program(name))
        (programs / "fencegate").symlink_to(FENCEGATE)
        self.env = LOGINS | {"PATH": f"{programs}:{os.environ['PATH']}", "HELM_NAMESPACE": namespace.name}
        self.env |= {"AWS_EC2_METADATA_DISABLED": "true", "MC_UPDATE": "off", "MC_CONFIG_DIR": str(self.servers / "mc")}
        self.set_values({})

    def set_values(self, given):
        (self.folder / "values.yaml").write_text(json.dumps(given))

    def run(self, script, check=True):
        script = f"cd '{self.folder}'\n" + re.sub(r"\bCHART\b", str(CHART), script)
        return call("sh", "-ec", script, env=self.env, check=check)

    def refusal(self, script):
        done = self.run(script, check=False)
        assert done.returncode != 0, f"this has succeeded: {script}"
        return done.stderr

    def port(self, name):
        (listener,) = (one for one in yaml.safe_load(self.file.read_text())["listeners"] if one["name"] == name)
        return int(listener["bind"].rsplit(":", 1)[1])

    @contextmanager
    def gate(self):
        """Runs the gate on this host. The hosts of all tests have the same ports, so they take turns."""

        def is_ready():
            return self.run("fencegate health --ready -c fence.yaml", check=False).returncode == 0

        command, own = [FENCEGATE, "serve", "-c", self.file], {"HOME": f"{SCRATCH}/home"}
        with _turn, ExitStack() as stack:
            start_server(stack, command, self.servers / "gate.log", is_ready, PATIENCE, SIGTERM, env=own)
            yield

    def start_redis(self):
        """Returns its port."""
        port = next(_ports)
        command = [program("redis-server"), "--bind", HOST, "--port", port, "--save", ""]
        command += ["--requirepass", LOGINS["REDISCLI_AUTH"]]
        start_server(self, command, self.servers / "redis.log", lambda: listens(port, HOST), PATIENCE)
        return port

    def start_minio(self, *buckets):
        """Returns its URL. For `mc`, it is `store`."""
        port, console = next(_ports), next(_ports)
        url = f"http://{HOST}:{port}"
        command = [
            program("minio"),
            "server",
            "data",
            f"--address={HOST}:{port}",
            f"--console-address={HOST}:{console}",
        ]
        own = {"HOME": str(self.servers), "MINIO_UPDATE": "off", "MINIO_BROWSER": "off", "PATH": os.environ["PATH"]}
        own |= {"MINIO_ROOT_USER": "admin", "MINIO_ROOT_PASSWORD": "for-the-admin"}
        log = self.servers / "minio.log"
        start_server(self, command, log, lambda: is_healthy(f"{url}/minio/health/cluster"), PATIENCE, env=own)
        self.env["MC_HOST_store"] = f"http://admin:for-the-admin@{HOST}:{port}"
        self.run(
            "mc admin user add store job $AWS_SECRET_ACCESS_KEY; mc admin policy attach store readwrite --user job"
        )
        self.run("mc mb " + " ".join(f"store/{bucket}" for bucket in buckets))
        return url

    def start_sts(self, minio, certificates):
        """Gives temporary keys of MinIO for any web identity. Returns its URL, and the list of the tokens that it gets."""
        port, tokens = next(_ports), []
        ask = 'curl -sSf --aws-sigv4 aws:amz:us-east-1:sts -u "job:$AWS_SECRET_ACCESS_KEY" -d Action=AssumeRole'
        keys = self.run(f"{ask} -d Version=2011-06-15 -d DurationSeconds=3600 {minio}/").stdout
        answer = keys.replace("AssumeRole", "AssumeRoleWithWebIdentity").encode()

        class Sts(BaseHTTPRequestHandler):
            def do_POST(self):
                form = self.rfile.read(int(self.headers["Content-Length"])).decode()
                tokens.append(re.search("WebIdentityToken=([^&]*)", form)[1])
                self.send_response(200)
                self.send_header("Content-Length", str(len(answer)))
                self.end_headers()
                self.wfile.write(answer)

            def log_message(self, *_):
                pass

        server, context = HTTPServer((HOST, port), Sts), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificates / "tls.crt", certificates / "tls.key")
        server.socket = context.wrap_socket(server.socket, server_side=True)
        background(server.serve_forever)
        self.callback(server.shutdown)
        return f"https://{HOST}:{port}", tokens
