"""The library's exceptions. None is a subclass of another, so a handler that tries again catches only its own."""

from enum import StrEnum


class Reason(StrEnum):
    """Why work was refused. All but the last two are the gate's own reasons."""

    STALE_TOKEN = "stale-token"
    MISSING_TOKEN = "missing-token"
    MALFORMED_TOKEN = "malformed-token"
    STEP_TOO_LARGE = "step-too-large"
    UNKNOWN_TOKEN = "unknown-token"
    WRONG_LOCK = "wrong-lock"
    UNMATCHED_WRITE = "unmatched-write"
    NOT_ALLOWED = "not-allowed"
    AMBIGUOUS_PATH = "ambiguous-path"
    METHOD_OVERRIDE = "method-override"
    UPGRADE_REFUSED = "upgrade-refused"
    BAD_REQUEST = "bad-request"
    DRAINING = "draining"
    STORE_UNAVAILABLE = "store-unavailable"
    NOT_OWNER = "not-owner"
    OVERLOADED = "overloaded"
    UPSTREAM_UNREACHABLE = "upstream-unreachable"
    UPSTREAM_FAILED = "upstream-failed"
    UPSTREAM_TIMEOUT = "upstream-timeout"
    NO_GATE = "no-gate"
    """The store itself has got the token, so no gate enforces it."""
    OTHER = "other"
    """A reason of a newer gate."""


class FencedError(Exception):
    """A transaction or request was refused. If the reason allows another try, the call has committed nothing."""

    def __init__(self, reason: Reason, message: str) -> None:
        super().__init__(reason, message)
        self.reason = reason

    def __str__(self) -> str:
        return str(self.args[1])


class AlreadyCommittedError(Exception):
    """The call was stopped after a commit that may have written. Another try could write a second time."""


class CommitUnknownError(Exception):
    """The answer to a commit was lost, so the write may have taken effect."""


class LockNotTakenError(Exception):
    """The call didn't get its lock. The work has not started."""


class UsageError(Exception):
    """The library can't fence this code. The message says what to change."""


Failure = FencedError | AlreadyCommittedError | CommitUnknownError


def timed_out(name: str) -> LockNotTakenError:
    return LockNotTakenError(f"another holder still has the lock {name!r}. Try again later, or raise `wait`")
