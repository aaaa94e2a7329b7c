"""Records what real tools send for an upload. The signatures stay valid for 15 minutes."""

import base64
import functools
import hmac
import http.server
import json
import random
import ssl
import subprocess
import tempfile
import threading
import time
from dataclasses import dataclass
from pathlib import Path

import s3
from programs import find

KEY = "table/object"


@dataclass
class Upload:
    name: str
    content: bytes
    head: bytes  # Without its empty line.
    body: bytes

    @property
    def is_form(self):
        return self.head.startswith(b"POST")


@functools.cache
def uploads(with_large):
    cases = [(aws_cli, 100_000), (mc, 100_000), (curl_form, 100_000)]
    if with_large:
        cases += [(aws_cli, 0), (aws_cli, 16_000_000), (mc, 16_000_000), (curl_form, 16_000_000)]
    return [record(tool, size) for tool, size in cases]


def aws_cli(address):
    """Over https it sends unsigned chunks and a checksum, inside the chunks of HTTP."""
    command = [find("aws"), f"--endpoint-url=https://{address}", "--ca-bundle=cert", f"--region={s3.REGION}"]
    command += ["s3api", "put-object", f"--bucket={s3.BUCKET}", f"--key={KEY}", "--body=object"]
    return command, {"AWS_ACCESS_KEY_ID": s3.KEYS[0], "AWS_SECRET_ACCESS_KEY": s3.KEYS[1], "AWS_EC2_METADATA_DISABLED": "true"}


def mc(address):
    """Over plain HTTP it signs each chunk."""
    variables = {"MC_HOST_store": f"http://{':'.join(s3.KEYS)}@{address}", "MC_REGION": s3.REGION, "MC_UPDATE": "off"}
    return [find("mc"), "--config-dir=mc", "cp", "object", f"store/{s3.BUCKET}/{KEY}"], variables


def curl_form(address):
    now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    scope = f"{now[:8]}/{s3.REGION}/s3/aws4_request"
    fields = {"key": KEY, "x-amz-algorithm": "AWS4-HMAC-SHA256", "x-amz-credential": f"{s3.KEYS[0]}/{scope}", "x-amz-date": now}
    conditions = [{"bucket": s3.BUCKET}, *({name: value} for name, value in fields.items())]
    policy = base64.b64encode(json.dumps({"expiration": "2200-01-01T00:00:00Z", "conditions": conditions}).encode()).decode()
    signature = f"AWS4{s3.KEYS[1]}".encode()
    for part in [*scope.split("/"), policy]:
        signature = hmac.digest(signature, part.encode(), "sha256")
    fields |= {"policy": policy, "x-amz-signature": signature.hex(), "file": "@object"}
    return ["curl", "-fsS", *(f"-F{name}={value}" for name, value in fields.items()), f"http://{address}/{s3.BUCKET}"], {}


def record(tool, size):
    content = random.Random(size).randbytes(size)
    with tempfile.TemporaryDirectory() as folder, http.server.ThreadingHTTPServer(("127.0.0.1", 0), Recorder) as server:
        Path(folder, "object").write_bytes(content)
        if tool is aws_cli:
            server.socket = tls_in(folder).wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start()
        command, variables = tool(f"127.0.0.1:{server.server_port}")
        variables |= {"HOME": folder, "PATH": "/usr/bin:/bin"}
        subprocess.run(command, env=variables, cwd=folder, stdout=subprocess.DEVNULL, check=True, timeout=120)
        server.shutdown()
        return Upload(f"{tool.__name__}, {size} bytes", content, *server.recorded)


def tls_in(folder):
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key -out cert -subj /CN=store"
    subprocess.run([*command.split(), "-addext", "subjectAltName=IP:127.0.0.1"], cwd=folder, capture_output=True, check=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(f"{folder}/cert", f"{folder}/key")
    return context


class Recorder(http.server.BaseHTTPRequestHandler):
    """An empty bucket that keeps the bytes of the last write."""

    protocol_version = "HTTP/1.1"

    def do_PUT(self):
        body = bytearray(self.rfile.read(int(self.headers.get("Content-Length", 0))))
        while "Transfer-Encoding" in self.headers:
            line = self.rfile.readline()
            body += line + self.rfile.read(int(line, 16) + 2)
            if int(line, 16) == 0:
                break
        lines = [self.requestline, *(f"{name}: {value}" for name, value in self.headers.items()), ""]
        self.server.recorded = "\r\n".join(lines).encode(), bytes(body)
        self.answer(200)

    def do_POST(self):
        self.do_PUT()

    def do_HEAD(self):
        self.answer(404 if KEY in self.path else 200)

    def do_GET(self):
        self.answer(200, b"<ListBucketResult/>") if "list-type" in self.path else self.answer(404)

    def answer(self, status, body=b""):
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass
