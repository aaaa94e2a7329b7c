"""Installs pinned packages and builds jobs, each into target/tmp/clusters-NAME.

A function does nothing if its sources are unchanged. So it can be called again in the sandbox, which has no network.
"""

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
INSTALLED = Path(os.environ.get("CLUSTERS_PROGRAMS", ROOT / "target/tmp")).resolve()
# These options shorten the start.
JVM_OPTIONS = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData"]


def python_job(name: str, requirements: Path, job: Path) -> list[str]:
    return ["env", f"PYTHONPATH={pip(name, requirements)}", sys.executable, "-BPu", str(job)]


def node_job(name: str, job: Path) -> list[str]:
    """The job uses `require`. package.json and package-lock.json lie beside it."""
    return ["env", f"NODE_PATH={npm(name, job.parent)}", "node", str(job)]


def java_job(name: str, pom: Path, job: Path) -> list[str]:
    jars = f"{maven(name, pom)}/*"
    classes = javac(f"{name}-{job.stem}", jars, job)
    return ["java", *JVM_OPTIONS, "-Xmx192m", "-cp", f"{classes}:{jars}", job.stem]


def go_job(name: str, module: Path) -> list[str]:
    """`module` is a folder with go.mod, go.sum and the package main."""

    def build(folder: Path) -> None:
        run("go", "build", "-C", module, "-buildvcs=false", "-o", folder / "job", CGO_ENABLED="0", GOTOOLCHAIN="local")

    return [str(cached(name, [module / "go.mod", module / "go.sum", *sorted(module.glob("*.go"))], build) / "job")]


def conda(name: str, *packages: str) -> Path:
    """Returns the prefix."""

    def build(folder: Path) -> None:
        folder.rmdir()
        run("micromamba", "create", "-q", "-y", "-p", folder, "-c", "conda-forge", *packages)

    return cached(name, list(packages), build)


def pip(name: str, requirements: Path) -> Path:
    """Returns a folder for PYTHONPATH. The list must name the dependencies too."""

    def build(folder: Path) -> None:
        options = ["-q", "--disable-pip-version-check", "--no-deps", "--target", folder, "-r", requirements]
        run(sys.executable, "-m", "pip", "install", *options, PIP_ROOT_USER_ACTION="ignore")

    return cached(name, [requirements, sys.implementation.cache_tag], build)


def npm(name: str, package: Path) -> Path:
    """Returns node_modules."""
    lists = [package / "package.json", package / "package-lock.json"]

    def build(folder: Path) -> None:
        for file in lists:
            shutil.copy(file, folder)
        run("npm", "ci", "--prefix", folder, "--loglevel", "error", "--no-audit", "--no-fund", "--ignore-scripts")

    return cached(name, lists, build) / "node_modules"


def maven(name: str, pom: Path) -> Path:
    """Returns a folder with the jars of all dependencies."""

    def build(folder: Path) -> None:
        goal = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies"
        options = " ".join([os.environ.get("MAVEN_OPTS", ""), *JVM_OPTIONS])
        copy = shutil.copy(pom, folder / "pom.xml")
        run("mvn", "-q", "-B", "-f", copy, goal, f"-DoutputDirectory={folder}", MAVEN_OPTS=options)

    return cached(name, [pom], build)


def javac(name: str, class_path: str, *sources: Path) -> Path:
    """Returns a folder with the classes."""

    def build(folder: Path) -> None:
        run("javac", *(f"-J{option}" for option in JVM_OPTIONS), "-proc:none", "-cp", class_path, "-d", folder, *sources)

    return cached(name, [class_path, *sources], build)


def cached(name: str, sources: list[Path | str], build: Callable[[Path], None]) -> Path:
    """`build` gets an empty folder. The file `installed` there holds a hash of the sources."""
    folder = INSTALLED / f"clusters-{name}"
    stamp = folder / "installed"
    contents = [source.read_bytes() if isinstance(source, Path) else source.encode() for source in sources]
    digest = hashlib.sha256(b"\0".join(contents)).hexdigest()
    INSTALLED.mkdir(parents=True, exist_ok=True)
    with open(f"{folder}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not stamp.exists() or stamp.read_text() != digest:
            print(f"clusters: installing {name}", file=sys.stderr)
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir()
            build(folder)
            stamp.write_text(digest)
    return folder


def run(program: str, *words: str | Path, **variables: str) -> None:
    if not shutil.which(program):
        raise SystemExit(f"clusters: {program} is missing. Install it, or choose other stores and clients")
    environment = os.environ | variables
    if subprocess.call([program, *words], stdin=subprocess.DEVNULL, stdout=sys.stderr, env=environment) != 0:
        raise SystemExit(f"clusters: this has failed: {program} {' '.join(map(str, words))}")
