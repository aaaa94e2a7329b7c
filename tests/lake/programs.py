"""Finds the programs that `.ci/lake` has installed."""

import os
import shutil
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
INSTALLED = Path(os.environ.get("LAKE_PROGRAMS", ROOT / "target/tmp"))
PACKAGES = {"aws": "awscli", "mc": "minio-client", "minio": "minio-server", "tofu": "opentofu", "weed": "seaweedfs"}
# Debian's packages will do for these. Its `mc` is another program.
FROM_PATH = ("etcd", "rclone")


def find(name):
    path = INSTALLED / PACKAGES.get(name, name) / "bin" / name
    if path.exists():
        return str(path)
    if name in FROM_PATH and (found := shutil.which(name)):
        return found
    raise SystemExit(f"lake: {name} is missing. Run .ci/lake, which installs it")
