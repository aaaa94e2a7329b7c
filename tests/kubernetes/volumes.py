"""A pod's volumes, laid out as the kubelet does it, and a provisioner for claims."""

import base64
import os
import shutil
import tempfile
from pathlib import Path

from cluster import api
from setting import SCRATCH

# In a user namespace there is only one user, who owns all files.
HAS_USERS = Path("/proc/self/uid_map").read_text().split()[2] != "1"
_provided = set()


class Missing(Exception):
    """An object, a key or an image that the pod needs. The kubelet tries again."""


def provide(claim, is_gone):
    """A fresh volume belongs to root, and has a lost+found that nobody else may read."""
    about = claim["metadata"]
    if is_gone or about["uid"] in _provided:
        return
    _provided.add(about["uid"])
    folder = SCRATCH / "disks" / about["uid"]
    (folder / "lost+found").mkdir(0o700, parents=True)
    spec = {
        "capacity": claim["spec"]["resources"]["requests"],
        "accessModes": claim["spec"]["accessModes"],
        "hostPath": {"path": str(folder)},
        "claimRef": {key: about[key] for key in ("namespace", "name", "uid")},
    }
    api("POST", "/api/v1/persistentvolumes", {"metadata": {"name": about["uid"]}, "spec": spec})


def data(namespace, kind, name):
    found = api("GET", f"/api/v1/namespaces/{namespace}/{kind}/{name}")
    if not found:
        raise Missing(f"{kind}/{name}")
    decode = base64.b64decode if kind == "secrets" else str.encode
    binary = {key: base64.b64decode(value) for key, value in found.get("binaryData", {}).items()}
    return binary | {key: decode(value) for key, value in found.get("data", {}).items()}


def field(pod, reference):
    section, key = reference["fieldPath"].split(".")
    return pod[section][key]


class Volume:
    def __init__(self, pod, spec, folder):
        self.pod, self.spec, self.folder = pod, spec, folder
        self.namespace = pod["metadata"]["namespace"]
        self.group = pod["spec"]["securityContext"].get("fsGroup")
        self.files = self.token = None
        if claim := spec.get("persistentVolumeClaim"):
            found = api("GET", f"/api/v1/namespaces/{self.namespace}/persistentvolumeclaims/{claim['claimName']}")
            self.folder = SCRATCH / "disks" / found["spec"]["volumeName"]
            if self.group and self.folder.stat().st_gid != self.group:
                for path in [self.folder, *self.folder.rglob("*")]:
                    self._share(path, 0o660)
        else:
            folder.mkdir(parents=True)
            folder.chmod(0o777)

    def refresh(self):
        for kind in ("configMap", "secret", "projected"):
            if source := self.spec.get(kind):
                parts = source["sources"] if kind == "projected" else [{kind: source}]
                files = {name: text for part in parts for name, text in self._read(part).items()}
                if files != self.files:
                    self._swap(files, source["defaultMode"])

    def _read(self, part):
        ((kind, source),) = part.items()
        if kind == "downwardAPI":
            return {item["path"]: field(self.pod, item["fieldRef"]).encode() for item in source["items"]}
        if kind == "serviceAccountToken":
            self.token = self.token or self._ask_for_token(source["expirationSeconds"])
            return {source["path"]: self.token.encode()}
        files = data(self.namespace, f"{kind.lower()}s", source.get("secretName") or source["name"])
        try:
            return {item["path"]: files[item["key"]] for item in source["items"]} if "items" in source else files
        except KeyError as key:
            raise Missing(key) from None

    def _ask_for_token(self, seconds):
        about, account = self.pod["metadata"], self.pod["spec"]["serviceAccountName"]
        bound = {"apiVersion": "v1", "kind": "Pod", "name": about["name"], "uid": about["uid"]}
        path = f"/api/v1/namespaces/{self.namespace}/serviceaccounts/{account}/token"
        return api("POST", path, {"spec": {"expirationSeconds": seconds, "boundObjectRef": bound}})["status"]["token"]

    def _swap(self, files, mode):
        """Each name is a link through `..data`, which one rename points to a new folder."""
        fresh, link = Path(tempfile.mkdtemp(prefix="..", dir=self.folder)), self.folder / "..data"
        fresh.chmod(0o755)
        for name, text in files.items():
            (fresh / name).write_bytes(text)
            (fresh / name).chmod(mode)
            self._share(fresh / name, 0o440)
        earlier = link.resolve() if link.exists() else None
        (self.folder / "..data_tmp").symlink_to(fresh.name)
        (self.folder / "..data_tmp").rename(link)
        for name in files.keys() - (self.files or {}).keys():
            (self.folder / name).symlink_to(f"..data/{name}")
        for name in (self.files or {}).keys() - files.keys():
            (self.folder / name).unlink()
        if earlier:
            shutil.rmtree(earlier)
        self.files = files

    def _share(self, path, rights):
        if self.group and HAS_USERS:
            os.chown(path, -1, self.group)
            path.chmod(path.stat().st_mode | rights | (0o2110 if path.is_dir() else 0))
