"""What a run notes: the requests as their holders saw them, and the writes as the stores saw them."""

from dataclasses import dataclass, field
from enum import Enum


class Outcome(Enum):
    DONE = "acknowledged"
    STALE = "refused as stale"
    REFUSED = "refused for now"
    UNKNOWN = "without an answer"


@dataclass(slots=True)
class Request:
    id: int
    store: str
    gate: str
    resources: tuple[str, ...]
    token: int
    is_write: bool
    sent: float
    ended: float = 0.0
    outcome: Outcome = Outcome.UNKNOWN
    detail: str = ""
    # How many writes to its resource a read has found, if the store's answer says so.
    seen: int | None = None

    def __str__(self) -> str:
        kind = "write" if self.is_write else "read"
        return f"{kind} {self.id} (token {self.token}, through {self.gate} to {self.store}, {self.outcome.value})"


@dataclass(frozen=True, slots=True)
class Effect:
    """A write that has taken effect, not before `at`."""

    id: int
    at: float


@dataclass
class Order:
    """One store's own account."""

    writes: dict[str, list[Effect]] = field(default_factory=dict)
    # For each read that the store has logged: how many writes to its resource came before it.
    seen: dict[int, int] = field(default_factory=dict)
    # For each write: the moments at which bytes of its connection reached the store's host.
    arrivals: dict[int, list[float]] = field(default_factory=dict)
