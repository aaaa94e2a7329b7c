"""Takes a lock, and sends its fencing token with all work inside `Fences.hold`. Only the gate judges tokens."""

from ._errors import (
    CommitUnknownError,
    FencedError,
    LockNotTakenError,
    Reason,
    UsageError,
)
from ._fences import Fences
from ._locks import Locks

__all__ = ["CommitUnknownError", "FencedError", "Fences", "LockNotTakenError", "Locks", "Reason", "UsageError"]
