"""Plays one side of one scene in its sandbox, which has only loopback. All servers and clients end with the sandbox."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import sandbox
from setting import DATA

SCENE_SECONDS_MAX = 600


def supervise(logs):
    """The scene runs as another user, because the databases refuse root."""
    sandbox.furnish()
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    try:
        return subprocess.call([*sandbox.NOT_AS_ROOT, sys.executable, *sys.argv], cwd=DATA, timeout=SCENE_SECONDS_MAX)
    finally:
        for file in DATA.glob("*.log"):
            shutil.copy(file, logs)


def play(name, side, logs):
    from scenes import SCENES
    from stage import Stage

    stage = Stage(side == "gate")
    SCENES[name].play(stage)
    Path(logs, "result.json").write_text(json.dumps(stage.result(), indent=1))


if __name__ == "__main__":
    sys.exit(supervise(sys.argv[-1]) if os.getpid() == 1 else play(*sys.argv[1:]))
