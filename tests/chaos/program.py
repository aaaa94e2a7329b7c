"""Builds the gate."""

import json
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
    flags = ["--cfg", "fence_mistakes", "-C", "debug-assertions=off"]
    printed = _run(CARGO, "rustc", "--locked", "--lib", "--message-format", "json-render-diagnostics", "--", *flags)
    built = [it["filenames"] for it in map(json.loads, printed.splitlines()) if it["reason"] == "compiler-artifact"]
    # Cargo reports our library last, and puts each crate into its own folder.
    library = [f"--extern=fencegate={file}" for file in built[-1]]
    library += {f"-Ldependency={Path(file).parent}" for files in built for file in files}
    program = TARGET / "debug/fencegate-with-mistakes"
    _run(os.environ.get("RUSTC", "rustc"), "--edition", "2024", "src/main.rs", *library, "-o", str(program))
    return program


def _run(*command: str) -> str:
    done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode != 0:
        raise SystemExit("chaos: the build has failed")
    return done.stdout
