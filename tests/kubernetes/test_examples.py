"""The files of packaging/kubernetes, with the chart's gate and their service accounts' own tokens."""

import re
import time
from concurrent.futures import ThreadPoolExecutor

import kubelet
from cluster import api
from release import listener, values
from setting import REPOSITORY, SCRATCH, program, test, until
from traffic import WRITES

WRITE = """#!/usr/bin/python3
import os, subprocess, sys, time, urllib.request

def write():
    host = os.environ["HOSTNAME"].encode()
    request = urllib.request.Request(os.environ["STORE"] + "{path}", host, method="PUT")
    urllib.request.urlopen(request)
"""
# kube-scheduler stands for the service's own election: client-go's, with the pod's service account.
WORKER = """
election = "--leader-elect-resource-name=worker --leader-elect-resource-namespace={namespace} --secure-port=0"
election += " --leader-elect-lease-duration=20s --leader-elect-renew-deadline=15s --leader-elect-retry-period=1s"
elector = subprocess.Popen(["/app/elector", "--kubeconfig=/app/kubeconfig", *election.split()], stderr=subprocess.DEVNULL)
while elector.poll() is None:
    try:
        write()
    except OSError as error:
        print(error, flush=True)
    time.sleep(0.3)
sys.exit(1)
"""
CRONJOB = REPOSITORY / "packaging/kubernetes/cronjob.yaml"
ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount"


def file(namespace, name, text):
    path = SCRATCH / "images" / namespace.name / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)
    return path


def writes(namespace):
    """The pod and the token of each write that the store has got."""
    return [(body, int(headers["Fencing-Token"])) for body, headers in WRITES[namespace.path]]


@test()
def the_cronjob_writes_under_its_lease_and_the_gate_confirms_the_number(namespace):
    script = WRITE.format(path=namespace.path) + "write()\n"
    kubelet.IMAGES["registry.example/nightly"] = {"/app/nightly": file(namespace, "nightly", script)}
    lock = {"name": "leases", "url": f"kubernetes://{namespace.name}", "lock": "nightly", "confirm": True}
    given = values(listener(), config={"locks": [lock | {"resource": "bucket/{bucket}"}]})
    namespace.helm("install", given=given)
    old = namespace.gates()
    namespace.kubectl("apply", "--warnings-as-errors", "-f", CRONJOB)
    for run in (1, 2):
        namespace.kubectl("create", "job", f"run-{run}", "--from=cronjob/nightly")
        until("the run's end", lambda run=run: sum(bool(pod.ended) for pod in namespace.pods(None)) >= run)
    assert [pod.exits for pod in namespace.pods(None)] == [[0, 0]] * 2
    (_, first), (_, second) = writes(namespace)
    assert first < second
    assert [namespace.put(first), namespace.put(second + 10**6)] == [412, 403]
    namespace.helm("upgrade", given=given)
    assert namespace.gates() == old


def start_job(namespace, name, script, key=""):
    """Starts a run of the CronJob, which gets its own Lease. Its file also has the line `key`. Returns its pod."""
    text = CRONJOB.read_text().replace("/app/nightly", "/app/job").replace("nightly", name)
    kubelet.IMAGES[f"registry.example/{name}"] = {"/app/job": file(namespace, name, script)}
    namespace.kubectl("apply", "-f", "-", text=text.replace("    at_most:", f"    {key}\n    at_most:"))
    namespace.kubectl("create", "job", name, f"--from=cronjob/{name}")
    return until("the job's pod", lambda: [pod for pod in namespace.pods(None) if pod.name.startswith(name)])[0]


def cut_before_a_renewal(namespace, pod, lease, seconds):
    """That is the worst moment, because the least of the ttl is left."""

    def next_renewal():
        path = f"/apis/coordination.k8s.io/v1/namespaces/{namespace.name}/leases/{lease}"
        last = api("GET", path)["spec"].get("renewTime")
        until("a renewal", lambda: api("GET", path)["spec"].get("renewTime") != last)
        return time.monotonic()

    first, second = next_renewal(), next_renewal()
    time.sleep((second - first) * 0.9)
    with pod.without_api_server():
        time.sleep(seconds)
    if not pod.ended:
        next_renewal()


@test()
def the_cronjob_outlasts_12_seconds_without_the_api_server_and_a_ttl_of_15_seconds_does_not(namespace):
    namespace.helm("install", given=values())
    namespace.gates()
    work = 'while not os.path.exists("/fencegate/done"):\n    write()\n    time.sleep(1)\n'

    def outcome(name, key):
        path = f"/{namespace.name}-{name}/1"
        pod = start_job(namespace, name, WRITE.format(path=path) + work, key)
        until("the first write", lambda: WRITES[path])
        cut_before_a_renewal(namespace, pod, name, 12)
        (pod.volumes["fencegate"].folder / "done").touch()
        until("the job's end", lambda: pod.ended)
        return pod.exits[-1]

    with ThreadPoolExecutor() as pool:
        assert list(pool.map(outcome, ["patient", "hasty"], ["", "ttl: 15s"])) == [0, 76]


@test()
def a_run_of_the_cronjob_that_skips_the_gate_fails_and_is_not_repeated(namespace):
    namespace.helm("install", given=values())
    namespace.gates()
    pod = start_job(namespace, "idle", "#!/bin/sh\n")
    until("the job's end", lambda: pod.ended)
    assert pod.exits == [0, 76]
    namespace.kubectl("wait", "--for=condition=Failed", "--timeout=60s", "job/idle")
    assert namespace.pods(None) == [pod]


@test()
def the_deployment_s_leader_writes_and_its_successor_has_a_higher_number(namespace):
    namespace.helm("install", given=values())
    namespace.gates()
    kubeconfig = (SCRATCH / "kubeconfig").read_text().replace(f"{SCRATCH}/certs/apiserver.crt", f"{ACCOUNT}/ca.crt")
    kubeconfig = re.sub(r'"token": "\w+"', f'"tokenFile": "{ACCOUNT}/token"', kubeconfig)
    script = (WRITE + WORKER).format(path=namespace.path, namespace=namespace.name)
    kubelet.IMAGES["registry.example/worker"] = {
        "/app/worker": file(namespace, "worker", script),
        "/app/kubeconfig": file(namespace, "kubeconfig", kubeconfig),
        "/app/elector": program("kube-scheduler"),
    }
    # What a scheduler reads before it takes part in its election.
    account = f"--serviceaccount={namespace.name}:worker"
    kinds = "nodes,pods,services,namespaces,replicationcontrollers,persistentvolumes,persistentvolumeclaims,"
    kinds += "replicasets.apps,statefulsets.apps,poddisruptionbudgets.policy,*.storage.k8s.io,*.resource.k8s.io"
    namespace.kubectl("create", "clusterrole", namespace.name, "--verb=list,watch", f"--resource={kinds}")
    namespace.kubectl("create", "clusterrolebinding", namespace.name, f"--clusterrole={namespace.name}", account)
    namespace.kubectl("apply", "--warnings-as-errors", "-f", REPOSITORY / "packaging/kubernetes/deployment.yaml")

    name, number = until("the leader's write", lambda: writes(namespace))[0]
    lease = api("GET", f"/apis/coordination.k8s.io/v1/namespaces/{namespace.name}/leases/worker")
    assert lease["spec"]["holderIdentity"].startswith(f"{name}_")
    (leader,) = (pod for pod in namespace.pods(None) if pod.name == name)
    api("DELETE", leader.path)
    until("the successor's write", lambda: writes(namespace)[-1][0] != name)
    assert writes(namespace)[-1][1] > number and namespace.put(number) == 412
    assert {token for pod, token in writes(namespace) if pod == name} == {number}
