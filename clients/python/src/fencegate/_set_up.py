"""The two set-ups, and whether this process has to note where each object comes from."""

from collections.abc import Callable
from enum import Enum, auto
from threading import Lock


class SetUp(Enum):
    FIRST = auto()
    """`Fences(…)`. It refuses objects from before the lock, and its test mode checks nothing."""
    SECOND = auto()
    """`Fences.of(…)`. It accepts any object, and its test mode makes the same checks as production."""


def note_use(set_up: SetUp) -> None:
    with _changing:
        before = follows_origins()
        _used.add(set_up)
        if follows_origins() != before:
            for switch in _switches:
                switch(not before)


def follows_origins() -> bool:
    """Also true before any `Fences` exists, because an object can be older than that."""
    return SetUp.FIRST in _used or not _used


def while_following_origins(switch: Callable[[bool], None]) -> None:
    """Turns on and off what only the first set-up needs, and what would slow work without a lock."""
    with _changing:
        _switches.append(switch)
        if follows_origins():
            switch(True)


_used: set[SetUp] = set()
_switches: list[Callable[[bool], None]] = []
_changing = Lock()
