"""Plays the kubelet: runs each pod from its spec, with its own address, probes it, and writes its status.

It leaves out seccomp and the limits of resources, and it is quicker to refresh a volume and to restart a container.
"""

import http.client
import itertools
import json
import os
import re
import signal
import ssl
import subprocess
import sys
import time
from contextlib import contextmanager, suppress
from pathlib import Path

import volumes
from cluster import api, watch
from setting import API_PORT, FENCEGATE, HOST, PODS, SCRATCH, background, call
from volumes import Missing

# For each image, with or without its tag, its files: the path inside, and the file of this machine.
IMAGES = {"fencegate": {"/usr/local/bin/fencegate": FENCEGATE}}
# All pods that have ever been on a node, by their uid.
ALL = {}
_numbers = itertools.count(10)


def start():
    watch("/api/v1/pods", _notice)
    watch("/api/v1/persistentvolumeclaims", volumes.provide)


def _notice(pod, is_gone):
    uid = pod["metadata"]["uid"]
    if uid in ALL:
        ALL[uid].object, ALL[uid].is_gone = pod, is_gone
    elif pod["spec"].get("nodeName") and not is_gone:
        ALL[uid] = Pod(pod)
        background(ALL[uid].live)


class Pod:
    def __init__(self, pod):
        self.object, self.spec, self.is_gone = pod, pod["spec"], False
        self.name, self.namespace, self.uid = (pod["metadata"][key] for key in ("name", "namespace", "uid"))
        self.path = f"/api/v1/namespaces/{self.namespace}/pods/{self.name}"
        self.number = next(_numbers)
        self.address, self.folder = f"{PODS}.{self.number}", SCRATCH / "pods" / self.uid
        (self.container,) = self.spec["containers"]
        self.process = self.plan = self.lacks = self.began = self.ended = None
        self.is_ready = False
        self.volumes, self.exits = {}, []
        (self.folder / "root").mkdir(parents=True)
        (self.folder / "log").touch()

    def log(self):
        return (self.folder / "log").read_text(errors="replace")

    def execute(self, *command):
        """As `kubectl exec`."""
        return subprocess.run(self._launcher(self.plan, command), capture_output=True, text=True, check=False)

    def kill(self, number=signal.SIGKILL):
        with suppress(OSError):
            for child in Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().split():
                os.kill(int(child), number)

    @contextmanager
    def without_api_server(self):
        """The pod's packets to the API server are dropped. It still reaches Services."""
        rule = ["to", HOST, "ipproto", "tcp", "dport", API_PORT, "blackhole"]
        call(*self._enter(), "ip", "rule", "add", *rule)
        yield
        call(*self._enter(), "ip", "rule", "delete", *rule)

    def is_deleted(self):
        return self.is_gone or "deletionTimestamp" in self.object["metadata"]

    def live(self):
        self._connect()
        waiting = [*self.spec.get("initContainers", []), self.container]
        while waiting and not self.is_deleted():
            try:
                code = self._run(waiting[0])
            except Missing as missing:
                self.lacks = str(missing)
                time.sleep(0.5)
                continue
            is_init, policy = len(waiting) > 1, self.spec["restartPolicy"]
            if code == 0 and (is_init or policy != "Always"):
                waiting.pop(0)
            elif policy == "Never":
                break
            elif not self.is_deleted():
                self._report("Running", False)
                time.sleep(2)
        self.ended = time.monotonic()
        phase = "Succeeded" if not waiting or self.exits[-1:] == [0] else "Failed"
        self._report(phase, False)
        while not self.is_deleted():
            time.sleep(0.1)
        api("DELETE", self.path, {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}}, tolerate=(404, 409))

    def _connect(self):
        name = f"pod-{self.number}"
        link = f"link add name {name} up master hub type veth peer name eth0 netns {name}"
        call("ip", "-batch", "-", text=f"netns add {name}\n{link}")
        steps = (
            f"link set lo up\naddress add {self.address}/24 dev eth0\nlink set eth0 up\nroute add default via {HOST}"
        )
        call(*self._enter(), "ip", "-batch", "-", text=steps)
        for one in self.spec["securityContext"].get("sysctls", []):
            call(*self._enter(), "tee", "/proc/sys/" + one["name"].replace(".", "/"), text=one["value"])

    def _enter(self):
        return ["nsenter", f"--net=/run/netns/pod-{self.number}"]

    def _launcher(self, plan, command):
        apart = ["unshare", "--mount", "--pid", "--uts", "--kill-child"]
        script = [sys.executable, "-BIS", str(Path(__file__).with_name("container.py"))]
        return [*self._enter(), *apart, *script, json.dumps(plan | {"command": command})]

    def _refresh(self):
        for spec in self.spec.get("volumes", []):
            if spec["name"] not in self.volumes:
                self.volumes[spec["name"]] = volumes.Volume(self.object, spec, self.folder / "volumes" / spec["name"])
            self.volumes[spec["name"]].refresh()

    def _environment(self, container):
        env = {"PATH": "/usr/local/bin:/usr/bin:/bin", "HOME": "/", "HOSTNAME": self.name}
        env |= {"KUBERNETES_SERVICE_HOST": HOST, "KUBERNETES_SERVICE_PORT": str(API_PORT)}
        for one in container.get("env", []):
            source = one.get("valueFrom", {})
            if "fieldRef" in source:
                env[one["name"]] = volumes.field(self.object, source["fieldRef"])
            elif source:
                ((kind, key),) = source.items()
                found = volumes.data(self.namespace, kind.removesuffix("KeyRef").lower() + "s", key["name"])
                if key["key"] not in found:
                    raise Missing(f"the key {key['key']}")
                env[one["name"]] = found[key["key"]].decode()
            else:
                env[one["name"]] = one.get("value", "")
        return env

    def _plan(self, container):
        image = IMAGES.get(container["image"]) or IMAGES.get(container["image"].split(":")[0])
        if image is None:
            raise Missing(container["image"])
        services = api("GET", f"/api/v1/namespaces/{self.namespace}/services")["items"]
        addresses = {one["metadata"]["name"]: one["spec"]["clusterIP"] for one in services}
        hosts = [f"{address} {name} {name}.{self.namespace}.svc\n" for name, address in addresses.items()]
        (self.folder / "hosts").write_text("".join(hosts))
        mounts = [(str(source), target, True) for target, source in image.items()]
        mounts.append((str(self.folder / "hosts"), "/etc/hosts", True))
        for one in sorted(container.get("volumeMounts", []), key=lambda one: one["mountPath"]):
            source = self.volumes[one["name"]].folder / one.get("subPath", "")
            mounts.append((str(source), one["mountPath"], one.get("readOnly", False)))
        security = self.spec["securityContext"] | container["securityContext"]
        return {
            "root": str(self.folder / "root"),
            "mounts": mounts,
            "env": self._environment(container),
            "is_read_only": security.get("readOnlyRootFilesystem", False),
            "has_users": volumes.HAS_USERS,
            "user": security["runAsUser"],
            "group": security["runAsGroup"],
            "groups": [security["fsGroup"]] if "fsGroup" in security else [],
        }

    def _run(self, container):
        self._refresh()
        self.plan, self.lacks = self._plan(container), None
        words = container["command"] + container.get("args", [])
        words = [re.sub(r"\$\((\w+)\)", lambda name: self.plan["env"].get(name[1], name[0]), word) for word in words]
        self.began = self.began or time.monotonic()
        with (self.folder / "log").open("ab") as log:
            process = self.process = subprocess.Popen(self._launcher(self.plan, words), stdout=log, stderr=log)
        if container is self.container:
            self._report("Running", False)
            probing = background(self._probe, process)
        refreshed, deadline = time.monotonic(), None
        while process.poll() is None:
            time.sleep(0.05)
            if deadline is None and self.is_deleted():
                deadline = time.monotonic() + self.object["metadata"].get("deletionGracePeriodSeconds", 0)
                self.kill(signal.SIGTERM)
            elif deadline and time.monotonic() > deadline:
                self.kill()
            elif not deadline and time.monotonic() > refreshed + 1:
                refreshed = time.monotonic()
                with suppress(Missing):
                    self._refresh()
        self.exits.append(process.returncode)
        if container is self.container:
            probing.join()
        return process.returncode

    def _probe(self, process):
        """As in the kubelet, readiness and liveness wait for the startup probe."""
        probes = {kind: self.container.get(f"{kind}Probe") for kind in ("startup", "readiness", "liveness")}
        due, failures = dict.fromkeys(probes, 0), dict.fromkeys(probes, 0)
        has_started = not probes["startup"]
        while process.poll() is None:
            for kind in ("readiness", "liveness") if has_started else ("startup",):
                probe = probes[kind]
                if time.monotonic() < due[kind]:
                    continue
                due[kind] = time.monotonic() + (probe["periodSeconds"] if probe else 3600)
                failures[kind] = 0 if not probe or self._passes(probe) else failures[kind] + 1
                has_failed = probe and failures[kind] >= probe["failureThreshold"]
                has_started = has_started or not failures[kind]
                if kind == "readiness" and (has_failed if self.is_ready else not failures[kind]):
                    self._report("Running", not self.is_ready)
                elif kind != "readiness" and has_failed and not self.is_deleted():
                    self.kill(signal.SIGTERM)
            time.sleep(0.05)

    def _passes(self, probe):
        if "exec" in probe:
            return self.execute(*probe["exec"]["command"]).returncode == 0
        get, options = probe["httpGet"], {"timeout": probe["timeoutSeconds"]}
        (port,) = (one["containerPort"] for one in self.container["ports"] if get["port"] in one.values())
        if get["scheme"] == "HTTPS":
            connection = http.client.HTTPSConnection(
                self.address, port, context=ssl._create_unverified_context(), **options
            )
        else:
            connection = http.client.HTTPConnection(self.address, port, **options)
        with suppress(OSError, http.client.HTTPException):
            connection.request("GET", get["path"], headers={"Connection": "close"})
            return 200 <= connection.getresponse().status < 400
        return False

    def _report(self, phase, is_ready):
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        conditions = [{"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}]
        status = {"phase": phase, "conditions": conditions, "podIP": self.address, "podIPs": [{"ip": self.address}]}
        api("PATCH", f"{self.path}/status", {"metadata": {"uid": self.uid}, "status": status}, (404, 409, 422))
        self.is_ready = is_ready
