"""Runs the scenes of .ci/compose or .ci/systemd, each in a sandbox of its own, and counts their checks.

Usage: run.py compose|systemd [SCENE...]
"""

import json
import os
import shutil
import sys
import tempfile
from pathlib import Path

sys.path += [str(Path(__file__).resolve().parents[1] / name) for name in ["protection", "chaos"]]

import compose
import cron_guide
import debian
import hosts
import isolation
import package
import packages
from checks import PASSED

SUITES = {
    "compose": {"podman": compose.with_podman, "docker": compose.with_docker},
    "systemd": {"package": package.run, "guide": cron_guide.run},
}
PROGRAMS = debian.TARGET / "tmp"
FILES = ["FENCEGATE_BIN", "FENCEGATE_OLD", "FENCEGATE_DEB", "FENCEGATE_ARCHIVE"]

# The Debian packages that this machine needs, each with one of its files.
NEEDED = {
    "debootstrap": "/usr/sbin/debootstrap",
    "systemd-container": "/usr/bin/systemd-nspawn",
    "iproute2": "/usr/sbin/ip",
    "nftables": "/usr/sbin/nft",
}
NEEDED_FOR_SYSTEMD = {
    "debhelper": "/usr/bin/dh",
    "git": "/usr/bin/git",
    "openssl": "/usr/bin/openssl",
    "postgresql": "/usr/bin/pg_ctlcluster",
}


def main(suite, *names):
    scenes = names or SUITES[suite]
    if unknown := set(scenes) - set(SUITES[suite]):
        sys.exit(f"{suite}: there is no scene {min(unknown)}. Use one of these: {', '.join(SUITES[suite])}")
    if lacking := list(missing(suite)):
        print(*(f"{suite}: {line}" for line in lacking), f"0 passed, {len(scenes)} failed", sep="\n")
        return 1
    results = []
    try:
        debian.make()
        for scene in scenes:
            print(f"== {scene}", flush=True)
            with tempfile.TemporaryDirectory(dir=debian.FOLDER) as folder:
                results += results_of(suite, scene, given_files() | packages.make(scene, given_files(), Path(folder)))
    except AssertionError as failure:
        print(f"FAILED  the preparation: {failure}")
        results.append(False)
    print(f"{results.count(True)} passed, {results.count(False)} failed")
    return 0 if all(results) else 1


def missing(suite):
    if os.getuid() != 0:
        yield "debootstrap and systemd-nspawn need root. Run this as root"
    if not isolation.own_cgroup():
        yield "this machine has no cgroups of version 2. Use a virtual machine that has them"
    for name, file in (NEEDED | (NEEDED_FOR_SYSTEMD if suite == "systemd" else {})).items():
        if not shutil.which(file):
            yield f"{name} is missing. Run: apt-get install {name}"
    for file in ["minio-server/bin/minio", "minio-client/bin/mc"]:
        if not (PROGRAMS / file).exists():
            yield f"{PROGRAMS / file} is missing. Install micromamba, and run .ci/setup"
    for name, file in given_files().items():
        if not os.path.isfile(file):
            yield f"{name} names {file}, which is no file"


def given_files():
    return {name: os.path.abspath(os.environ[name]) for name in FILES if os.environ.get(name)}


def results_of(suite, scene, files):
    with isolation.started([sys.executable, "-uB", __file__, "--inside", suite, scene, json.dumps(files)]) as process:
        for line in process.stdout:
            print(line, end="", flush=True)
            if line.startswith(PASSED):
                yield True
        if process.wait() != 0:
            yield False


def inside(suite, scene, files):
    given = json.loads(files)
    hosts.furnish(PROGRAMS, given["FENCEGATE_BIN"])
    SUITES[suite][scene](given)


if __name__ == "__main__":
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    # The users in the machines must be able to read the files that the tests write.
    os.umask(0o022)
    sys.exit(inside(*sys.argv[2:]) if sys.argv[1] == "--inside" else main(*sys.argv[1:]))
