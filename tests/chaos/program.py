"""Builds the gate."""

import os
import subprocess
from pathlib import Path

from options import ROOT, TARGET

CARGO = os.environ.get("CARGO", "cargo")


def released() -> Path:
    _run(CARGO, "build", "--locked", "--release")
    return TARGET / "release/fencegate"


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
