"""Lints the Java library, builds its jar, and tests the jar with real servers, a gate and the guard.

    FENCEGATE_BIN=target/debug/fencegate python3 -B tests/libraries/java.py [--previous] [MAVEN'S OPTION…]
    python3 -B tests/libraries/java.py --install

`--install` downloads what Maven needs. If something is missing, the exit code is 77. FENCEGATE_LONG=1 tests
more drivers and settings. An option such as -Dit.test=JdbcIT chooses tests.

`--previous` tests the same jar with the versions of the profile `previous` in pom.xml. A run without any option
tests both sets of versions. The previous ones get all tests only with FENCEGATE_LONG=1.
"""

import hashlib
import importlib.util
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import zipfile
from contextlib import ExitStack, suppress
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
LIBRARY = ROOT / "clients/java"
# It lies among the downloads, so it vanishes with them.
INSTALLED = Path.home() / ".m2/repository/io/fencegate" / f"installed-{hashlib.sha256((LIBRARY / 'pom.xml').read_bytes()).hexdigest()}"
SKIPPED = 77
SECONDS_MAX = 1800
# The first two take other paths through the library with Spring Boot 3. The third finds a call that only the latest versions have.
FEW_TESTS = "-Dit.test=RedisCacheIT,OptionalDependenciesIT,LinkageIT"
# Where Spring Boot 3 has the classes that the tests import. All names begin with `org.springframework.boot.`.
MOVED = {
    "data.jpa.test.autoconfigure.": "test.autoconfigure.orm.jpa.",
    "jdbc.test.autoconfigure.": "test.autoconfigure.jdbc.",
}


def main():
    # Maven and the servers must end with this script.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("java: ended by a signal"))
    if not has_toolchain():
        print("Java 25 or Maven 3.10 is missing. `.ci/toolchains` installs both")
        # Another try of the download would not help.
        return 0 if sys.argv[1:] == ["--install"] else SKIPPED
    if sys.argv[1:] == ["--install"]:
        return install()
    if "FENCEGATE_BIN" not in os.environ:
        sys.exit(__doc__)
    sys.path.append(str(ROOT / "tests/pools"))
    if names := missing():
        return skip(names)
    from programs import IS_LONG

    options = sys.argv[1:]
    if options[:1] == ["--previous"]:
        return maven(LIBRARY, "--offline", "-Dmaven.test.skip") or test_previous(*options[1:])
    if options:
        return test(LIBRARY, *options)
    return test(LIBRARY) or test_previous(*([] if IS_LONG else [FEW_TESTS]))


def test_previous(*options):
    """Compiles the tests again, but takes the library's classes from the finished jar."""
    with tempfile.TemporaryDirectory(prefix="java-") as folder:
        project = empty_project(folder)
        shutil.copytree(LIBRARY / "src/test", project / "src/test")
        for file in project.rglob("*.java"):
            text = file.read_text()
            for latest, previous in MOVED.items():
                text = text.replace(f"org.springframework.boot.{latest}", f"org.springframework.boot.{previous}")
            file.write_text(text)
        with zipfile.ZipFile(built_jar()) as jar:
            jar.extractall(project / "src/main/resources")
        return test(project, "-Dprevious", *options)


def built_jar():
    return max(LIBRARY.glob("target/check/fencegate-*.jar"), key=os.path.getmtime)


def empty_project(folder):
    project = Path(folder, "clients/java")
    project.mkdir(parents=True)
    for name in ("pom.xml", "checkstyle.xml"):
        shutil.copy(LIBRARY / name, project)
    return project


def test(project, *options):
    from java_servers import JavaSite

    with tempfile.TemporaryDirectory(prefix="java-") as folder, ExitStack() as stack:
        site = JavaSite(stack, Path(folder), os.path.abspath(os.environ["FENCEGATE_BIN"]))
        site.start()
        code = maven(project, "--offline", *options, **site.environment())
        if code:
            print("The end of the gate's log:", *site.log("gate").splitlines()[-10:], sep="\n")
        return code


def install():
    """Builds a project with one empty test, because Maven's plugins fetch some parts only when they run."""
    if INSTALLED.exists():
        return 0
    with tempfile.TemporaryDirectory(prefix="java-") as folder:
        project = empty_project(folder)
        tests = project / "src/test/java"
        tests.mkdir(parents=True)
        (tests / "EmptyIT.java").write_text("class EmptyIT {\n@org.junit.jupiter.api.Test\nvoid runs() {\n}\n}\n")
        if code := maven(project, "--quiet") or maven(project, "--quiet", "-Dprevious"):
            return code
    INSTALLED.parent.mkdir(parents=True, exist_ok=True)
    INSTALLED.touch()
    return 0


def maven(project, *options, **environment):
    environment["MAVEN_OPTS"] = os.environ.get("MAVEN_OPTS", "") + " -XX:TieredStopAtLevel=1 -XX:+UseSerialGC"
    command = ["mvn", "--batch-mode", "-Pcheck", *options, "verify"]
    with subprocess.Popen(command, cwd=project, env=os.environ | environment, stdin=subprocess.DEVNULL, process_group=0) as process:
        try:
            return process.wait(SECONDS_MAX)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def missing():
    from programs import PROGRAMS, PYTHON_PACKAGES

    sys.path.insert(0, str(PYTHON_PACKAGES))
    names = [str(file) for file in PROGRAMS.values() if not file.exists()]
    names += [name for name in ("psycopg2", "pymysql", "redis") if not importlib.util.find_spec(name)]
    return names + ([] if INSTALLED.exists() else ["Maven's downloads"])


def has_toolchain():
    if not (shutil.which("mvn") and shutil.which("javac")):
        return False
    printed = subprocess.run(["mvn", "--batch-mode", "--version"], capture_output=True, text=True, check=False).stdout
    found = re.search(r"Maven (\d+)\.(\d+).*Java version: (\d+)", printed, re.DOTALL)
    return bool(found) and (int(found[1]), int(found[2])) >= (3, 10) and int(found[3]) >= 25


def skip(names):
    print(f"{', '.join(names)}: missing. `.ci/setup` installs it")
    return SKIPPED


if __name__ == "__main__":
    sys.exit(main())
