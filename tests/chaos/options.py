"""The command line."""

import argparse
import os
import re
import secrets
from dataclasses import dataclass
from pathlib import Path

from setting import FULL_RUN
from stores import KINDS

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
# The last release. Its gates must work beside new ones.
OLD_VERSION = "0.11.0"
OLD_COMMIT = "1d40858f"
# The gate's own list, so that no mistake is forgotten here.
MISTAKES = re.findall(r'^    "([a-z-]+)",$', (ROOT / "src/mistakes.rs").read_text(), re.MULTILINE)


@dataclass(frozen=True)
class Options:
    program: str
    # The program of the last release. Empty if it is not built yet, and None for a run without it.
    old: str | None
    seconds: int
    seed: int
    active: str
    logins: bool
    stores: list[str]
    # What comes before each calm period. With None, the seed decides.
    last_fault: str | None
    mistakes: list[str]
    only_episodes: bool
    keep: bool


def parse(last_faults: list[str]) -> Options:
    parser = argparse.ArgumentParser(prog=".ci/chaos", description="Tries to make three gates let a late write through.")
    add = parser.add_argument
    add("seconds", nargs="?", type=int, help="how long the run goes on. Default: 1800, or at most 600 for each mistake")
    add("--seed", type=int, default=secrets.randbelow(1_000_000), help="decides the faults and the holders")
    add("--active", choices=["all", "one"], default="all", help="the gates' store.active")
    add(
        "--stores", nargs="+", choices=list(KINDS), default=list(KINDS), metavar="STORE", help=f"some of: {', '.join(KINDS)}"
    )
    add("--logins", action=argparse.BooleanOptionalAction, help=f"etcd demands logins. Default: from {FULL_RUN} s on")
    add("--last-fault", choices=last_faults, metavar="NAME", help=f"before each calm period: {', '.join(last_faults)}")
    add("--no-old", action="store_true", help=f"no gate runs {OLD_VERSION}")
    add("--keep", action="store_true", help="keep the logs also if all goes well")
    which = parser.add_mutually_exclusive_group().add_argument
    which("--mistake", choices=MISTAKES, metavar="NAME", help=f"find this deliberate mistake: {', '.join(MISTAKES)}")
    which("--mistakes", action="store_true", help="find each of them")
    which("--episodes", action="store_true", help="only episodes, and many more of them: no faults, and no other load")
    given = parser.parse_args()
    mistakes = MISTAKES if given.mistakes else [given.mistake] if given.mistake else []
    if given.seconds is not None and given.seconds < 1:
        parser.error("the seconds must be 1 or more")
    if mistakes and given.active != "all":
        parser.error("the mistakes are in the protocol of --active all")
    seconds = given.seconds or (600 if mistakes else 1800)
    return Options(
        program=os.environ.get("FENCEGATE", ""),
        old=None if given.no_old or given.episodes or mistakes else os.environ.get("FENCEGATE_OLD", ""),
        seconds=seconds,
        seed=given.seed,
        active=given.active,
        logins=seconds >= FULL_RUN and not mistakes if given.logins is None else given.logins,
        stores=list(dict.fromkeys(given.stores)),
        last_fault=given.last_fault,
        mistakes=mistakes,
        only_episodes=given.episodes,
        keep=given.keep,
    )
