"""Where things are, and what all tests use."""

import os
import shutil
import subprocess
import threading
import traceback
from pathlib import Path

from harness import wait_until

REPOSITORY = Path(__file__).resolve().parents[2]
# FENCEGATE_CHART names a packaged chart.
CHART = Path(os.environ.get("FENCEGATE_CHART", REPOSITORY / "packaging/helm/fencegate"))
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", REPOSITORY / "target")).resolve()
FENCEGATE = Path(os.environ.get("FENCEGATE_BIN", TARGET / "debug/fencegate")).resolve()
# The program of the last release, or None.
OLD = Path(os.environ["FENCEGATE_OLD"]).resolve() if os.environ.get("FENCEGATE_OLD") else None
# A tmpfs inside the sandbox.
SCRATCH = Path("/run")
# Both networks are reserved for examples (RFC 5737), and exist only inside the sandbox.
PODS, SERVICES = "192.0.2", "198.51.100"
HOST = f"{PODS}.1"
ETCD, API_PORT = f"http://{HOST}:2379", 6443
PATIENCE = 180

TESTS = []
# The errors of the threads that play Kubernetes. Each fails the run.
BROKEN = []


def test(quick=False):
    def register(function):
        function.quick = quick
        TESTS.append(function)
        return function

    return register


def program(name):
    own = [*TARGET.glob(f"tmp/kubernetes-*/bin/{name}"), *TARGET.glob(f"tmp/minio-*/bin/{name}")]
    found = [*own, shutil.which(name)]
    return found[0] and str(found[0])


def call(*words, text="", check=True, env=None):
    """Runs a program. It sees no other kubeconfig than that of the sandbox."""
    own = {"PATH": os.environ["PATH"], "HOME": f"{SCRATCH}/home", "KUBECONFIG": f"{SCRATCH}/kubeconfig"}
    command = [program(words[0]) or words[0], *map(str, words[1:])]
    done = subprocess.run(command, input=text, capture_output=True, text=True, check=False, env=own | (env or {}))
    assert done.returncode == 0 or not check, f"{' '.join(command)}: {done.stdout}{done.stderr}"
    return done


def until(what, condition):
    def look():
        result = condition()
        assert result or not BROKEN, BROKEN[0]
        return result

    return wait_until(what, look, PATIENCE, 0.1)


def background(function, *arguments):
    def guarded():
        try:
            function(*arguments)
        except Exception:  # noqa: BLE001
            BROKEN.append(traceback.format_exc())

    thread = threading.Thread(target=guarded, daemon=True)
    thread.start()
    return thread
