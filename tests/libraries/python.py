"""Builds the wheel of clients/python, installs it, and tests it with real servers, a gate and the guard.

    FENCEGATE_BIN=target/debug/fencegate python3 -B tests/libraries/python.py [ARGUMENTS OF PYTEST]

`--install` only downloads the packages. If something is missing, the exit code is 77. FENCEGATE_LONG=1 tests all
drivers, and then tests again with the versions of older.txt, and Django with its other drivers.
"""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TESTS = ROOT / "tests/libraries/python"
INSTALLED = Path(os.environ.get("POOLS_PROGRAMS") or Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")) / "tmp")
PACKAGES = INSTALLED.resolve() / "library-python"
OLDER = INSTALLED.resolve() / "library-python-older"
IS_LONG = os.environ.get("FENCEGATE_LONG") == "1"
LISTS = {PACKAGES: TESTS / "requirements.txt"} | ({OLDER: TESTS / "older.txt"} if IS_LONG else {})
DJANGO_TESTS = sorted(TESTS.glob("test_django*.py"))
SKIPPED = 77


def main():
    if sys.argv[1:] == ["--install"]:
        return install()
    if "FENCEGATE_BIN" not in os.environ:
        return __doc__
    if names := missing():
        print(f"{', '.join(names)}: missing. `.ci/setup{' --long' if IS_LONG else ''}` installs it")
        return SKIPPED
    with tempfile.TemporaryDirectory(prefix="wheel-") as folder:
        library = install_wheel(Path(folder))
        code = run_tests([library, PACKAGES])
        if IS_LONG:
            code = code or run_tests([library, OLDER, PACKAGES])
            for driver in ("pymysql", "psycopg2"):
                os.environ["DJANGO_DRIVER"] = driver
                code = code or run_tests([library, PACKAGES], DJANGO_TESTS)
        return code


def install():
    for folder, wanted in LISTS.items():
        if not is_installed(folder):
            shutil.rmtree(folder, ignore_errors=True)
            # mysqlclient has no wheel for Linux.
            pip_install(folder, "--no-deps", "--only-binary", ":all:", "--no-binary", "mysqlclient", "-r", wanted)
            (folder / "installed").write_text(stamp(folder))


def is_installed(folder):
    return (folder / "installed").exists() and (folder / "installed").read_text() == stamp(folder)


def stamp(folder):
    """Compiled modules fit only one version of Python."""
    return f"{sys.implementation.cache_tag}\n{LISTS[folder].read_text()}"


def missing():
    sys.path.append(str(ROOT / "tests/pools"))
    from programs import PROGRAMS

    names = [str(folder) for folder in LISTS if not is_installed(folder)]
    return names + [str(file) for file in PROGRAMS.values() if not file.exists()]


def install_wheel(folder):
    """Without an index, this fails if the wheel has a dependency."""
    build = [sys.executable, "-B", "-m", "flit_core.wheel", "--outdir", folder, ROOT / "clients/python"]
    subprocess.run(build, env=with_path([PACKAGES]), stdout=subprocess.DEVNULL, check=True)
    pip_install(folder / "library", "--no-index", *folder.glob("*.whl"))
    return folder / "library"


def pip_install(folder, *arguments):
    command = [sys.executable, "-m", "pip", "install", "-q", "--disable-pip-version-check", "--target", folder, *arguments]
    subprocess.run(command, env=os.environ | {"PIP_ROOT_USER_ACTION": "ignore"}, stdin=subprocess.DEVNULL, check=True)


def run_tests(folders, files=(TESTS,)):
    command = [sys.executable, "-B", "-m", "pytest", "-q", "--tb=short", "--disable-plugin-autoload", "-p", "no:cacheprovider"]
    with subprocess.Popen([*command, *files, *sys.argv[1:]], env=with_path([*folders, ROOT / "tests/pools"])) as tests:
        # The tests must get the time to end their servers.
        signal.signal(signal.SIGTERM, lambda *_: tests.terminate())
        return tests.wait()


def with_path(folders):
    return os.environ | {"PYTHONPATH": os.pathsep.join(map(str, folders))}


if __name__ == "__main__":
    sys.exit(main())
