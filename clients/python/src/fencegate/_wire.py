"""The texts that the gate reads and writes. No other module knows their forms."""

import re
from collections.abc import Mapping
from urllib.parse import quote

from ._errors import (
    AlreadyCommittedError,
    CommitUnknownError,
    FencedError,
    LockNotTakenError,
    Reason,
    UsageError,
)

Tokens = Mapping[str, int]

POSTGRES_FENCE = "SELECT fencegate.set_config('fencegate.fences', %s, true)"
MYSQL_FENCE = "SET fencegate = ON, @fencing_fences = %s"
POSTGRES_GUARD_OFF = "SET LOCAL fencing.guard = 'off'"
POSTGRES_GUARD_OFF_FOR_SESSION = "SET fencing.guard = 'off'"
MYSQL_GUARD_OFF = "SET @fencing_guard = 'off'"
MYSQL_GUARD_ON = "SET @fencing_guard = NULL"


def check_name(name: str) -> None:
    if not isinstance(name, str):
        raise TypeError(f"a lock's name must be a str, not {type(name).__name__}. For several locks, write hold(a, b)")
    if not 0 < len(name.encode()) <= _BYTES_MAX or _CONTROL.search(name):
        raise ValueError(f"a lock's name needs 1 to {_BYTES_MAX} bytes and no control character: {name[:80]!r}")


def sql_value(tokens: Tokens) -> str:
    value = ",".join(f"{name.translate(_SQL_ESCAPES)}={token}" for name, token in tokens.items())
    if len(value.encode()) > _BYTES_MAX:
        raise UsageError(f"the names and tokens of this call exceed {_BYTES_MAX} bytes. Take fewer locks at once")
    return value


def redis_command(tokens: Tokens) -> tuple[str, ...]:
    if len(tokens) > 1:
        return ("FENCE", "ENFORCED", "TOKENS", _list(tokens))
    [(name, token)] = tokens.items()
    return ("FENCE", "ENFORCED", str(token), "LOCK", quote(name))


def http_fields(tokens: Tokens) -> dict[str, str]:
    if len(tokens) > 1:
        return {"Fencing-Token": "by-lock", "Fencing-Tokens": _list(tokens)}
    [(name, token)] = tokens.items()
    return {"Fencing-Token": str(token), "Fencing-Lock": quote(name)}


def sql_refusal(error: BaseException) -> FencedError | None:
    """The code comes first, because other errors can quote a row's text."""
    code = _sql_code(error)
    if code not in ("ZF001", "57P03", "08007", "08P01", 1644):
        return None
    text = str(error.args[-1] if code == 1644 else error)
    found = re.search(r"fencegate: ([a-z-]+):.*", text)
    return FencedError(_reason(found[1]), found[0]) if found else None


def redis_refusal(error: BaseException) -> FencedError | None:
    text = str(error).removeprefix("Transaction discarded because of previous errors. ")
    if re.match(r"(unknown command|wrong number of arguments for) ['`]fence['`]", text, re.IGNORECASE):
        return no_gate()
    if not text.startswith("FENCED "):
        return None
    reasons = (reason for reason in Reason if text.startswith("FENCED " + reason.replace("-", " ")))
    return FencedError(next(reasons, Reason.OTHER), text)


def http_refusal(fields: Mapping[str, str]) -> FencedError | None:
    for name, value in fields.items():
        if name.lower() == "fencegate-reason":
            return FencedError(_reason(value), f"fencegate: {value}: the gate has answered the request with an error")
    return None


def at_commit(refusal: FencedError) -> FencedError | CommitUnknownError:
    """What the gate's error means if it answers a commit."""
    if refusal.reason in (Reason.UPSTREAM_FAILED, Reason.UPSTREAM_TIMEOUT, Reason.OTHER):
        return commit_unknown()
    return refusal


def allows_retry(error: BaseException) -> bool:
    """Whether the manual says to try again after this error. A refused login is still the driver's error."""
    if isinstance(error, (AlreadyCommittedError, CommitUnknownError)):
        return False
    if isinstance(error, BaseExceptionGroup):
        return any(map(allows_retry, error.exceptions))
    refusal = error if isinstance(error, FencedError) else sql_refusal(error.__cause__ or error)
    return isinstance(error, LockNotTakenError) or (refusal is not None and refusal.reason in _RETRY_REASONS)


def is_fence_unknown(error: BaseException) -> bool:
    """Whether the server says that it has no such schema, function or variable."""
    return _sql_code(error) in ("3F000", "42883", 1193)


def is_mysql_rollback(error: BaseException) -> bool:
    """Whether MySQL has ended the whole transaction, because of a conflict with another one."""
    return _sql_code(error) in (1020, 1213, 3101)


def is_commit_rejected(error: BaseException) -> bool:
    """Whether the server's error proves that a commit has written nothing, as for a deferred constraint."""
    code = _sql_code(error)
    if isinstance(code, str):
        return not code.startswith(("08", "40003", "53", "57", "58", "XX"))
    return is_mysql_rollback(error)


def no_gate() -> FencedError:
    return FencedError(
        Reason.NO_GATE,
        "fencegate: no-gate: no gate has checked the token. Connect through a gate of version 0.8 or newer, "
        "whose rule has `scope: transaction` and not `mode: observe`",
    )


def commit_unknown() -> CommitUnknownError:
    return CommitUnknownError(
        "the store's answer was lost, so the write may have taken effect. Read in a new call before you write again"
    )


def _sql_code(error: BaseException) -> str | int | None:
    """MySQL's error number, or PostgreSQL's SQLSTATE. Django has the driver's error as the cause of its own."""
    if error.args and isinstance(error.args[0], int):
        return error.args[0]
    for source in (error, error.__cause__):
        if state := getattr(source, "sqlstate", None) or getattr(source, "pgcode", None):
            return str(state)
    return None


def _reason(word: str) -> Reason:
    try:
        return Reason(word)
    except ValueError:
        return Reason.OTHER


def _list(tokens: Tokens) -> str:
    return ",".join(f"{quote(name)}={token}" for name, token in tokens.items())


_RETRY_REASONS = {
    Reason.STALE_TOKEN,
    Reason.DRAINING,
    Reason.STORE_UNAVAILABLE,
    Reason.NOT_OWNER,
    Reason.OVERLOADED,
    Reason.UPSTREAM_UNREACHABLE,
}
_BYTES_MAX = 1024
_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f]")
_SQL_ESCAPES = str.maketrans({"%": "%25", ",": "%2C", "=": "%3D"})
