"""Runs the tests in a sandbox that has no way to the machine's network. .ci/kubernetes describes the arguments.

The run is the sandbox's first process. So when it ends, the kernel ends all others and frees their files.
"""

import importlib
import importlib.util
import os
import subprocess
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor

from setting import BROKEN, OLD, SCRATCH, TESTS, call, program

SKIPPED = 77
NEEDED = (
    "helm kubectl kube-apiserver kube-controller-manager kube-scheduler etcd etcdctl openssl setpriv unshare nsenter ip"
)


def enter(arguments):
    missing = [name for name in NEEDED.split() if not program(name)]
    missing += [] if importlib.util.find_spec("yaml") else ["python3-yaml"]
    if missing:
        print(f"these programs are missing: {', '.join(missing)}. Run .ci/setup")
        return SKIPPED
    trial = f"mount -t tmpfs trial {SCRATCH} && ip link add name hub type bridge && ip link add name trial type veth"
    # Root keeps all users, so that the owners and modes of files count.
    for user in ([], ["--map-root-user"]):
        sandbox = ["setpriv", "--pdeathsig=KILL", "unshare", *user, "--net", "--pid", "--mount-proc", "--kill-child"]
        if call(*sandbox, "sh", "-c", trial, check=False).returncode == 0:
            command = [*sandbox, sys.executable, "-B", __file__, *arguments]
            return subprocess.run(command, stdin=subprocess.DEVNULL, check=False).returncode
    print("this machine allows no user and network namespaces. Allow them, as contributing/testing.md says, or use a virtual machine")
    return SKIPPED


def inside(arguments):
    call("mount", "-t", "tmpfs", "kubernetes", SCRATCH)
    os.chdir(SCRATCH)
    for module in ("test_gates", "test_marks", "test_init", "test_examples", "test_values", "test_file"):
        importlib.import_module(module)
    if OLD:
        importlib.import_module("test_upgrade")
    words = [word for word in arguments if word != "--quick"]
    chosen = [one for one in TESTS if one.quick or "--quick" not in arguments]
    chosen = [one for one in chosen if not words or any(word in one.__name__ for word in words)]
    if not chosen:
        sys.exit(f"no test has one of these words in its name: {' '.join(words)}")
    importlib.import_module("cluster").start()
    importlib.import_module("kubelet").start()
    importlib.import_module("traffic").start()
    with ThreadPoolExecutor(4) as pool:
        passed = list(pool.map(attempt, chosen))
    print(*BROKEN, f"{sum(passed)} passed, {passed.count(False)} failed", sep="\n", flush=True)
    return 0 if all(passed) and not BROKEN else 1


def attempt(one):
    from release import Namespace

    began, namespace = time.monotonic(), Namespace(f"test-{TESTS.index(one)}")
    try:
        figures = one(namespace)
    except Exception:  # noqa: BLE001
        print(f"FAILED {one.__name__}\n{traceback.format_exc()}{namespace.describe()}", flush=True)
        return False
    finally:
        namespace.clear()
    print(f"ok {one.__name__} ({time.monotonic() - began:.0f} s) {figures or ''}", flush=True)
    return True


if __name__ == "__main__":
    if os.getpid() == 1:
        os._exit(inside(sys.argv[1:]))
    sys.exit(enter(sys.argv[1:]))
