"""Builds the gate."""

import os
import subprocess
from pathlib import Path

from options import OLD_COMMIT, ROOT, TARGET

CARGO = os.environ.get("CARGO", "cargo")


def released() -> Path:
    _run(CARGO, "build", "--locked", "--release")
    return TARGET / "release/fencegate"


def old() -> str | None:
    """None if it can't be built. The reason is printed then."""
    build = subprocess.run([ROOT / ".ci/earlier", OLD_COMMIT, "release"], stdout=subprocess.PIPE, text=True, check=False)
    return build.stdout.strip() if build.returncode == 0 else None


def with_mistakes() -> Path:
    """Only the library gets the flag, and the program another name. So no other build is replaced or repeated."""
    # The gate's own assertions would notice some mistakes before the checker can.
    _run(CARGO, "rustc", "--locked", "--lib", "--", "--cfg", "fence_mistakes", "-C", "debug-assertions=off")
    debug = TARGET / "debug"
    program = debug / "fencegate-with-mistakes"
    library = ["--extern", f"fencegate={debug}/libfencegate.rlib", "-L", f"dependency={debug}/deps"]
    _run(os.environ.get("RUSTC", "rustc"), "--edition", "2024", "src/main.rs", *library, "-o", str(program))
    return program


def _run(*command: str) -> None:
    if subprocess.run(command, cwd=ROOT, check=False).returncode != 0:
        raise SystemExit("chaos: the build has failed")
