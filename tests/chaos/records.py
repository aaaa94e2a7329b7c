"""What a run notes: the requests as their holders saw them, and the writes as the stores saw them."""

import math
from dataclasses import dataclass, field
from enum import Enum
from itertools import pairwise

from setting import DRAIN_TIMEOUT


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


@dataclass
class Reset:
    """An operator's reset. It takes effect between `sent` and `ended`, or perhaps never if it isn't acknowledged."""

    # The resource of a mark, or the family of a floor.
    target: str
    token: int
    sent: float
    ended: float = math.inf
    is_acknowledged: bool = False
    detail: str = ""

    @property
    def is_floor(self) -> bool:
        return self.target == family_of(self.target)


def family_of(resource: str) -> str:
    """The name up to its slash. The resources of a family share a floor. Others are never forgotten, and give ""."""
    return resource[: resource.find("/") + 1]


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


@dataclass(frozen=True)
class Hiccup:
    """A time without a fault in which etcd, a store or the run itself was too slow, or away."""

    began: float
    ended: float


@dataclass(frozen=True)
class Exit:
    """The end of a gate's process."""

    gate: str
    at: float
    code: int
    may_be_by_timer: bool


@dataclass(frozen=True)
class Recovery:
    """The requests of one resource's holders in a calm period. The last one has failed if they have given up."""

    resource: str
    began: float
    requests: list[Request]

    @property
    def ended(self) -> float:
        """The end of the last wait. Holders that are served at once after it only show how busy the machine is."""
        waits = (own.ended for before, own in pairwise(self.requests) if _has_waited(before, own))
        return max(waits, default=self.requests[0].ended)

    @property
    def seconds(self) -> float:
        return self.ended - self.began

    @property
    def is_served(self) -> bool:
        return self.requests[-1].outcome is Outcome.DONE

    def __str__(self) -> str:
        text = f"{self.resource}: {'served' if self.is_served else 'still not served'} after {self.seconds:.1f} s"
        failed = [request for request in self.requests if request.outcome is not Outcome.DONE]
        return f"{text}. At {failed[-1].ended:.3f}, {failed[-1]}: {failed[-1].detail}" if failed else text


def _has_waited(before: Request, request: Request) -> bool:
    return {before.outcome, request.outcome} != {Outcome.DONE} or request.ended - request.sent > DRAIN_TIMEOUT


@dataclass(frozen=True)
class Calm:
    """A period without faults."""

    last_fault: str
    recoveries: list[Recovery]
    hiccups: list[Hiccup]

    def longest(self) -> Recovery:
        return max(self.recoveries, key=lambda recovery: recovery.seconds)
