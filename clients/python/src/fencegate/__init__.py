"""Takes a lock, and sends its fencing token with the work under that lock. Only the gate judges tokens."""

from ._errors import (
    AlreadyCommittedError,
    CommitUnknownError,
    FencedError,
    LockNotTakenError,
    Reason,
    UsageError,
)
from ._fences import Fences
from ._locks import Locks
from ._test_mode import use_test_mode

__all__ = [
    "AlreadyCommittedError",
    "CommitUnknownError",
    "FencedError",
    "Fences",
    "LockNotTakenError",
    "Locks",
    "Reason",
    "UsageError",
    "use_test_mode",
]
