"""Starts MinIO, SeaweedFS, etcd and the gate on loopback addresses. Each ends when its `ExitStack` is closed."""

import json
import os
import signal
import subprocess

import s3
from harness import free_port, is_healthy, start_server
from programs import ROOT, find

START_SECONDS_MAX = 120
KEYS_OF_JOB = ("job", "secret-of-the-job")


def minio(stack, folder):
    address = free_address()
    variables = {
        "MINIO_ROOT_USER": s3.KEYS[0],
        "MINIO_ROOT_PASSWORD": s3.KEYS[1],
        "MINIO_DOMAIN": s3.DOMAIN,
        "MINIO_BROWSER": "off",
        "MINIO_UPDATE": "off",
        "HOME": str(folder),
    }
    command = [find("minio"), "server", "--quiet", "--address", address, "objects"]
    serve(stack, folder / "minio.log", command, variables, address, "/minio/health/cluster")
    return f"http://{address}"


def seaweedfs(stack, folder):
    user = {"name": "lake", "credentials": [{"accessKey": s3.KEYS[0], "secretKey": s3.KEYS[1]}], "actions": ["Admin"]}
    (folder / "users.json").write_text(json.dumps({"identities": [user]}))
    options = [f"{part}.{port}" for part in ("master", "volume", "filer", "s3") for port in ("port", "port.grpc")]
    addresses = {option: free_address() for option in options}
    command = [find("weed"), "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"]
    command += ["-master.peers=none", "-master.volumeSizeLimitMB=256", "-volume.max=32", "-filer.localSocket=filer.sock"]
    command += ["-s3", "-s3.config=users.json", "-s3.port.iceberg=0", "-s3.localSocket=s3.sock"]
    command += [f"-{option}={address.split(':')[1]}" for option, address in addresses.items()]
    serve(stack, folder / "seaweedfs.log", command, {"HOME": str(folder)}, addresses["s3.port"], "/status")
    return f"http://{addresses['s3.port']}"


def etcd(stack, folder):
    address, peer = free_address(), f"http://{free_address()}"
    command = [find("etcd"), "--data-dir=etcd", f"--initial-cluster=default={peer}"]
    command += [f"--{option}-client-urls=http://{address}" for option in ("listen", "advertise")]
    command += [f"--{option}-peer-urls={peer}" for option in ("listen", "initial-advertise")]
    serve(stack, folder / "etcd.log", command, {}, address, "/health")
    return f"etcd://{address}"


def gate(stack, folder, program, store, has_keys, changes=None):
    """Only the addresses, the keys and `changes` differ from config/data-lake.yaml."""
    address, admin = free_address(), free_address()
    changes = {"127.0.0.1:8080": address, "s3.example.com": s3.DOMAIN} | (changes or {})
    changes["\nlisteners:"] = f'\nadmin: {{ bind: "{admin}" }}\nlisteners:'
    if has_keys:
        for name, key in zip(("access-key", "secret-key"), s3.KEYS, strict=True):
            (folder / name).touch(0o600)
            (folder / name).write_text(key)
        keys = f"access_key_file: access-key, secret_key_file: secret-key, region: {s3.REGION}"
        changes["    upstream:\n"] = f"    upstream:\n      credentials: {{ s3: {{ {keys} }} }}\n"
    text = (ROOT / "config/data-lake.yaml").read_text()
    for old, new in changes.items():
        assert old in text, f"config/data-lake.yaml no longer has {old!r}"
        text = text.replace(old, new)
    (folder / "fence.yaml").write_text(text)
    serve(stack, folder / "gate.log", [program, "serve", "-c", "fence.yaml"], {"S3_URL": store}, admin, "/readyz")
    return f"http://{address}"


def locked_gate(stack, folder, program, store):
    """The gate signs with the job's own keys, and the store denies each other write of the job."""
    variables = {"PATH": f"{os.path.dirname(find('mc'))}:/usr/bin:/bin", "HOME": str(folder), "S3_URL": store}
    (folder / "referer").write_text(os.urandom(20).hex())
    keys = f"access_key_file: job-access-key, secret_key_file: job-secret-key, region: {s3.REGION}"
    upstream = {"    upstream:\n": f"    upstream:\n      credentials: {{ s3: {{ {keys} }} }}\n      referer_file: referer\n"}
    address = gate(stack, folder, program, store, False, clients(folder, KEYS_OF_JOB) | upstream)
    direct = f"mc alias set job {store} {' '.join(KEYS_OF_JOB)} --api S3v4; mc cp fence.yaml job/{s3.BUCKET}/raw/direct"
    script = f"""mc alias set store {store} {" ".join(s3.KEYS)} --api S3v4
        mc admin user add store {" ".join(KEYS_OF_JOB)}; mc admin policy attach store readwrite --user {KEYS_OF_JOB[0]}
        {direct}; mc rm job/{s3.BUCKET}/raw/direct
        "$0" lock-down --run lake
        {direct} 2>&1 | grep 'Insufficient permissions'"""
    subprocess.run(["sh", "-ec", script, program], cwd=folder, env=variables, stdout=subprocess.DEVNULL, check=True)
    return address


def clients(folder, keys):
    """The change that makes the gate take only these keys."""
    for name, key in zip(("job-access-key", "job-secret-key"), keys, strict=True):
        (folder / name).write_text(key)
    client = "{ name: job, s3: { access_key_file: job-access-key, secret_key_file: job-secret-key } }"
    return {"    rules:\n": f"    clients: [{client}]\n    rules:\n"}


def serve(stack, log, command, variables, address, health):
    url = f"http://{address}{health}"
    log.write_text("")
    start_server(stack, command, log, lambda: is_healthy(url), START_SECONDS_MAX, env=variables, start_new_session=True)


def start(stack, command, **options):
    """Starts a process in a group of its own, so that its children are killed with it."""
    process = stack.enter_context(subprocess.Popen(command, start_new_session=True, text=True, **options))
    stack.callback(kill, process)
    return process


def kill(process):
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)


def free_address():
    return f"127.0.0.1:{free_port()}"
