"""The real control plane: etcd, the API server, the controllers and the scheduler. And a client for it."""

import http.client
import json
import secrets
import ssl
import subprocess
import threading
from contextlib import suppress

from setting import (
    API_PORT,
    ETCD,
    HOST,
    SCRATCH,
    SERVICES,
    background,
    call,
    program,
    until,
)

CA = SCRATCH / "certs/apiserver.crt"
NODES = ["node-1", "node-2", "node-3"]
CONTROLLERS = (
    "deployment,replicaset,statefulset,job,disruption,endpointslice,garbagecollector,serviceaccount,"
    "root-ca-cert-publisher,persistentvolume-binder,pvc-protection"
)
READY = threading.Event()
_TOKEN = secrets.token_hex(16)
_thread = threading.local()


def start():
    network = f"""link set lo up
        link add name hub up type bridge
        link set hub address 02:00:00:00:00:01
        address add {HOST}/24 dev hub
        route add local {SERVICES}.0/24 dev lo"""
    call("ip", "-batch", "-", text=network)
    # The gates keep their marks in this etcd too.
    daemon("etcd", f"--data-dir=etcd --listen-client-urls={ETCD} --advertise-client-urls={ETCD}")
    call("openssl", "ecparam", "-genkey", "-name", "prime256v1", "-noout", "-out", SCRATCH / "accounts.key")
    (SCRATCH / "users.csv").write_text(f"{_TOKEN},admin,1,system:masters\n")
    daemon(
        "kube-apiserver",
        f"""--etcd-servers={ETCD} --bind-address={HOST} --advertise-address={HOST} --secure-port={API_PORT}
        --endpoint-reconciler-type=none --cert-dir=certs --token-auth-file=users.csv --authorization-mode=RBAC
        --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key
        --service-account-issuer=https://{HOST}:{API_PORT} --service-cluster-ip-range={SERVICES}.0/24
        --disable-admission-plugins=TaintNodesByCondition --enable-priority-and-fairness=false""",
    )
    server = {"server": f"https://{HOST}:{API_PORT}", "certificate-authority": str(CA)}
    kubeconfig = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": server}],
        "users": [{"name": "test", "user": {"token": _TOKEN}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    (SCRATCH / "kubeconfig").touch(0o600)
    (SCRATCH / "kubeconfig").write_text(json.dumps(kubeconfig))
    background(_control)


def _control():
    until("the API server", _is_ready)
    client = "--kubeconfig=kubeconfig --secure-port=0 --leader-elect=false"
    daemon("kube-scheduler", client)
    daemon(
        "kube-controller-manager",
        f"{client} --controllers={CONTROLLERS} --root-ca-file={CA} --pvclaimbinder-sync-period=1s",
    )
    for name in NODES:
        labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": name}
        status = {"capacity": {"cpu": "64", "memory": "64Gi", "pods": "110"}}
        api("POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": labels}, "status": status})
    READY.set()


def _is_ready():
    with suppress(OSError):
        return request("GET", "/readyz")[0] == 200
    return False


def daemon(name, options):
    with (SCRATCH / f"{name}.log").open("ab") as log:
        subprocess.Popen([program(name), *options.split()], cwd=SCRATCH, env={"GOGC": "400"}, stdout=log, stderr=log)


def _connect():
    return http.client.HTTPSConnection(HOST, API_PORT, context=ssl.create_default_context(cafile=CA))


def request(method, path, body=None):
    kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
    headers = {"Authorization": f"Bearer {_TOKEN}", "Content-Type": kind}
    for is_last in (False, True):
        connection = _thread.__dict__.pop("connection", None) or _connect()
        try:
            connection.request(method, path, body and json.dumps(body).encode(), headers)
            answer = connection.getresponse()
            text = answer.read()
        except (OSError, http.client.HTTPException):
            # The server closes a connection that is idle for long.
            if is_last:
                raise
            continue
        _thread.connection = connection
        return answer.status, text
    raise AssertionError


def api(method, path, body=None, tolerate=(404,)):
    """The object in the answer, or None after a tolerated status."""
    status, text = request(method, path, body)
    if status in tolerate:
        return None
    assert status < 300, f"{method} {path}: {text.decode()}"
    return json.loads(text)


def watch(path, handle):
    """Calls `handle` with each object of a collection and whether it is gone, now and at each change."""

    def follow():
        READY.wait()
        connection = _connect()
        query = "watch=1&resourceVersion=0&timeoutSeconds=86400"
        connection.request("GET", f"{path}?{query}", None, {"Authorization": f"Bearer {_TOKEN}"})
        for line in connection.getresponse():
            event = json.loads(line)
            assert event["type"] != "ERROR", event
            handle(event["object"], event["type"] == "DELETED")
        raise AssertionError(f"the watch of {path} has ended")

    background(follow)
