"""Prints how each command of a program reads each URL of corpus.txt: its exit code, and what arrives at the servers.

    python3 -B tests/released/urls/read.py PROGRAM > tests/released/VERSION/urls.txt

The servers have their usual ports, in a network namespace. The exit code is 77 if this machine has none.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import servers

PROGRAM = str(Path(sys.argv[1]).resolve())
CORPUS = (Path(__file__).parent / "corpus.txt").read_text()
CONNECT_TIMEOUT = 5
LEADER = ["--lock", "exec:echo 1"]
TOKENS = {"http": "header", "redis": "connection", "postgres": "startup_option", "mysql": "connection_attribute", "tcp": "preface"}


def commands(protocol, url):
    job = "echo $URL $FENCEGATE_HOLD_GATES | sed -E 's/[3-6][0-9]{4}/PORT/g'"
    yield "via", ["hold", *LEADER, "--via", f"URL={url}", "--", "sh", "-c", job]
    yield "strict", ["hold", *LEADER, "--strict", "--via", f"URL={url}", "--", "true"]
    # A lock asks several hosts at once, and may end before all have heard of it.
    if protocol not in ("http", "tcp") and "," not in url:
        yield "lock", ["hold", "--lock", url, "--name", "n", "--try", "--", "true"]
    yield "bypass", ["bypass", "--store", url]
    yield "verify", ["verify", *LEADER, "--via", f"URL={protocol}://127.0.0.1:1{'/r' * (protocol == 'tcp')}", "--store", url]
    yield "init", ["init", "-o", f"{tempfile.mkdtemp(dir='.')}/fence.yaml", url]
    rule = {"name": "r", "resource": "r", "token": {TOKENS[protocol]: protocol in ("redis", "tcp") or "fencegate.token"}}
    rule |= {"http": {"match": {"path": "/a"}}, "redis": {"match": {"keys": "*"}}}.get(protocol, {})
    listener = {"name": "l", "bind": "127.0.0.1:9", "protocol": protocol, "upstream": {"url": url}, "rules": [rule]}
    Path(f"{protocol}.yaml").write_text(json.dumps({"version": 1, "store": {"kind": "memory"}, "listeners": [listener]}))
    yield "check", ["check", "-c", f"{protocol}.yaml"]


def readings(section):
    protocol, *cases = section.splitlines()
    stub = getattr(servers, protocol.capitalize())
    stub.start()
    return [line for case in cases for line in read(protocol, stub, case)]


def read(protocol, stub, case, tries=5):
    *variables, url = case.split()
    environment = {"PATH": os.environ["PATH"], "HOME": "/nowhere", "USER": "shell"} | dict(one.split("=", 1) for one in variables)
    lines = []
    for name, words in commands(protocol, url):
        stub.seen.clear()
        began = time.monotonic()
        done = subprocess.run([PROGRAM, *words], env=environment, capture_output=True, text=True, timeout=60, check=False)
        # The stubs answer at once. On a busy machine, a slow command may show its timeout, and not how it reads the URL.
        if time.monotonic() - began >= CONNECT_TIMEOUT and tries > 1:
            return read(protocol, stub, case, tries - 1)
        seen = done.stdout.split() if name == "via" else sorted(stub.seen)
        lines.append(f"{name} {case} => {'; '.join([str(done.returncode), *seen])}")
    return lines


def main():
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with tempfile.TemporaryDirectory() as folder, ThreadPoolExecutor() as pool:
        os.chdir(folder)
        os.umask(0o077)
        servers.make_certificates()
        Path(".pgpass").write_text("localhost:5432:app:me:filed\n")
        Path(".my.cnf").write_text("[client]\nuser=own\npassword=filed\n")
        for lines in pool.map(readings, CORPUS.split("\n\n")[1:]):
            print(*lines, sep="\n")


if __name__ == "__main__":
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    if sys.argv[2:] == ["inside"]:
        main()
    elif subprocess.run(["unshare", "-rn", "true"], check=False).returncode:
        sys.exit(77)
    else:
        os.execvp("unshare", ["unshare", "-rn", sys.executable, "-B", *sys.argv, "inside"])
