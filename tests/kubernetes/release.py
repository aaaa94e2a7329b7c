"""A test's own namespace, which enforces the level `restricted`, and the release in it."""

import base64
import http.client
import json

import cluster
import kubelet
import traffic
import yaml
from cluster import api
from setting import CHART, ETCD, PATIENCE, SCRATCH, call, until

CONFIG = "/etc/fencegate/fencegate.yaml"


def listener(**changes):
    rule = {"name": "bucket", "match": {"path": "/{bucket}/{*key}"}, "resource": "bucket/{bucket}"}
    rules = [rule | {"token": {"header": "Fencing-Token"}} | changes.pop("rule", {})]
    return {"name": "orders", "bind": ":8080", "upstream": {"url": traffic.STORE}, "rules": rules} | changes


def values(*listeners, config=None, **others):
    return {"config": {"listeners": list(listeners) or [listener()]} | (config or {})} | others


def etcd(prefix):
    return {"store": {"kind": "etcd", "endpoints": [ETCD], "prefix": f"/gates/{prefix}/"}}


def render(given, release="fencegate", namespace="default"):
    text = given if isinstance(given, str) else json.dumps(given)
    return call("helm", "template", release, CHART, "-n", namespace, "-f", "-", text=text, check=False)


def objects(done):
    assert done.returncode == 0, done.stderr
    return [one for one in yaml.safe_load_all(done.stdout) if one]


def certificates(name, subjects="DNS:gate"):
    """A CA, and a pair from it for these subjects, as the data of a Secret."""
    folder = SCRATCH / "certificates" / name
    folder.mkdir(parents=True)
    new = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]
    call(*new, "-subj", "/CN=ca", "-keyout", folder / "ca.key", "-out", folder / "ca.crt")
    signed = ["-CA", folder / "ca.crt", "-CAkey", folder / "ca.key", "-subj", "/CN=gate"]
    signed += ["-addext", f"subjectAltName={subjects}", "-addext", "basicConstraints=CA:FALSE"]
    call(*new, *signed, "-keyout", folder / "tls.key", "-out", folder / "tls.crt")
    return {key: (folder / key).read_text() for key in ("ca.crt", "tls.crt", "tls.key")}


class Namespace:
    def __init__(self, name):
        self.name, self.core, self.path = name, f"/api/v1/namespaces/{name}", f"/{name}/1"
        self.exists = False

    def create(self):
        if not self.exists:
            until("the control plane", cluster.READY.is_set)
            labels = {"pod-security.kubernetes.io/enforce": "restricted"}
            api("POST", "/api/v1/namespaces", {"metadata": {"name": self.name, "labels": labels}})
            until("the default account", lambda: api("GET", f"{self.core}/serviceaccounts/default"))
            self.exists = True

    def kubectl(self, *words, **options):
        self.create()
        return call("kubectl", "-n", self.name, *words, **options)

    def helm(self, verb, *words, given=None, check=True, chart=CHART):
        self.create()
        source = [chart, "-f", "-"] if verb in ("install", "upgrade") else []
        words = [verb, "fencegate", *source, *words, "-n", self.name, f"--timeout={PATIENCE}s"]
        return call("helm", *words, text=json.dumps(given or {}), check=check)

    def refusal(self, verb, *words, given=None):
        done = self.helm(verb, *words, given=given, check=False)
        assert done.returncode != 0, f"helm {verb} has succeeded"
        return done.stderr

    def secret(self, name, texts):
        self.create()
        api("POST", f"{self.core}/secrets", {"metadata": {"name": name}, "stringData": texts})

    def token(self):
        return base64.b64decode(api("GET", f"{self.core}/secrets/fencegate-admin")["data"]["token"])

    def pods(self, component="gate"):
        """Also those that have ended."""
        mine = [pod for pod in list(kubelet.ALL.values()) if pod.namespace == self.name]
        labels = {pod: pod.object["metadata"].get("labels", {}) for pod in mine}
        return [pod for pod in mine if labels[pod].get("app.kubernetes.io/component") == component]

    def gates(self, count=1, after=()):
        """Waits until this many gates run, none of which is in `after`, and the Service leads to just these."""

        def settled():
            living = [pod for pod in self.pods() if not pod.ended]
            are_ready = all(pod.is_ready and not pod.is_deleted() and pod not in after for pod in living)
            are_served = set(traffic.endpoints(self.name, "fencegate")) == {pod.address for pod in living}
            return len(living) == count and are_ready and are_served and [living]

        return until(f"{count} new gates", settled)[0]

    def address(self):
        return api("GET", f"{self.core}/services/fencegate")["spec"]["clusterIP"]

    def connector(self, port=8080):
        address = self.address()
        return lambda: http.client.HTTPConnection(address, port, timeout=PATIENCE)

    def put(self, token, path=None, port=8080):
        return traffic.put(self.connector(port)(), path or self.path, token)

    def writer(self, token):
        assert self.put(token) == 204
        return traffic.Writer(self.connector(), self.path, token)

    def evict(self, pod):
        """The status: 201, or 429 if the budget forbids it."""
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod.name}}
        return cluster.request("POST", f"{pod.path}/eviction", eviction)[0]

    def describe(self):
        mine = [pod for pod in list(kubelet.ALL.values()) if pod.namespace == self.name]
        said = [f"--- {pod.name}: exits {pod.exits}, lacks {pod.lacks}\n{pod.log()[-1500:]}" for pod in mine]
        events = api("GET", f"{self.core}/events?fieldSelector=type=Warning")["items"] if self.exists else []
        return "\n".join(said + [event["message"] for event in events])

    def clear(self):
        for kind in ("deployments", "statefulsets") if self.exists else ():
            api("DELETE", f"/apis/apps/v1/namespaces/{self.name}/{kind}")
