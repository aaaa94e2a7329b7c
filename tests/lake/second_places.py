"""Requests that don't seem to be for the table `raw`, and that SeaweedFS carries out there.

Each must change nothing through the gate, and must change the table when the store gets it directly.
"""

import contextlib
import os
import tempfile
from pathlib import Path
from xml.etree import ElementTree

import s3
import servers

CONFIG = """
store: { kind: file, path: marks }
admin: { bind: "%s" }
listeners:
  - name: lake
    bind: "%s"
    s3: {}
    upstream: { url: "%s" }
    unmatched: { writes: pass }
    rules: [{ name: raw, match: { path: "/lake/raw/{*key}" }, resource: raw, token: { header: Fencing-Token } }]
"""
HOLDER, STALE = {"fencing-token": "34"}, {"fencing-token": "33"}


def is_stopped(store, gate, request, watched=("raw/report", None)):
    def content():
        with contextlib.suppress(s3.Refused):
            return store.send("GET", watched[0], query=watched[1])[1]

    gate.send("PUT", "raw/report", b"from 34", fields=HOLDER)
    with contextlib.suppress(s3.Refused):
        gate.send(*request, fields=STALE)
    if content() != b"from 34":
        print("landed:", request)
        return False
    store.send(*request)
    assert content() != b"from 34", f"{request} is harmless without the gate too"
    return True


def scenes(store, gate):
    store.send("PUT")
    for key, token in [("raw/a\\b", HOLDER), ("free\\raw\\report", STALE)]:
        gate.send("PUT", key, b"kept", fields=token)
        assert gate.send("GET", key, fields=token)[1] == b"kept"
    for key in ("raw\\report", "\\raw/report", "raw\\\\report", "free/..\\raw/report"):
        yield is_stopped(store, gate, ("PUT", key, b"late"))
    yield is_stopped(store, gate, ("DELETE", "raw\\report"))
    upload = ElementTree.fromstring(store.send("POST", "free/a", query={"uploads": ""})[1]).findtext("{*}UploadId")
    yield is_stopped(store, gate, ("DELETE", "free/a", b"", {"uploadId": f"{upload}/../../raw"}))

    for key in ("raw/one", "raw/two"):
        gate.send("PUT", key, b"from 34", fields=HOLDER)
    versioning = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    store.send("PUT", "", versioning, {"versioning": ""})
    store.send("PUT", "free/a", b"a")
    first, way = {"versionId": "null"}, "x/../../../raw"
    yield is_stopped(store, gate, ("DELETE", "free/a", b"", {"versionId": f"{way}/one"}), ("raw/one", first))
    yield is_stopped(store, gate, delete(f"<Key>free/a</Key><VersionId>{way}/two</VersionId>"), ("raw/two", first))
    yield is_stopped(store, gate, ("DELETE",))


def delete(one):
    return "POST", "", f"<Delete><Object>{one}</Object></Delete>".encode(), {"delete": ""}


def main():
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        store, admin, address = servers.seaweedfs(stack, folder), servers.free_address(), servers.free_address()
        (folder / "fence.yaml").write_text(CONFIG % (admin, address, store))
        command = [os.environ["FENCEGATE_BIN"], "serve", "-c", "fence.yaml"]
        servers.serve(stack, folder / "gate.log", command, {}, admin, "/readyz")
        stopped = list(scenes(s3.Bucket(store, s3.KEYS), s3.Bucket(f"http://{address}", s3.KEYS)))
        assert all(stopped), f"{stopped.count(False)} of {len(stopped)} stale writes have landed"


if __name__ == "__main__":
    main()
