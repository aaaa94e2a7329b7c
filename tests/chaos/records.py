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


class Work(Enum):
    """Who sends a request. Each kind has its own data in each store."""

    FENCED = "fenced"
    UNLOCKED = "unlocked"
    OBSERVED = "observed"
    JOB = "job"
    HANDOVER = "handover"


class Error(Enum):
    """Why a request has neither succeeded nor been refused by a gate."""

    OF_STORE = "the store's own error"
    RESET = "reset"
    TIMEOUT = "timeout"
    OTHER = "other"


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
    work: Work = Work.FENCED
    attempts: int = 0
    error: Error | None = None

    def __str__(self) -> str:
        kind = "write" if self.is_write else "read"
        return f"{kind} {self.id} (token {self.token}, through {self.gate} to {self.store}, {self.outcome.value})"


@dataclass
class Pipeline:
    """Writes that a holder has sent without waiting for their answers."""

    store: str
    writes: list[Request]
    # It has large reads between its writes, and its holder reads no reply before it has sent everything.
    is_unread: bool = False
    # How many of the writes the store has answered without an error. In a transaction, that doesn't acknowledge them.
    accepted: int = 0
    successor_came: float = math.inf
    ended: float = 0.0

    @property
    def is_acknowledged(self) -> bool:
        return all(write.outcome is Outcome.DONE for write in self.writes)

    @property
    def was_hit(self) -> bool:
        """A new holder has come meanwhile, and the store has run only the first part. A fault can look the same."""
        return self.successor_came < self.ended and 0 < self.accepted < len(self.writes)

    def __str__(self) -> str:
        times = f"{self.writes[0].sent:.3f} {self.ended:.3f}"
        counts = f"{len(self.writes)} writes{', unread' * self.is_unread}, {self.accepted} accepted{', hit' * self.was_hit}"
        return f"{times} {counts}, up to {self.writes[-1]}"


class Habit(Enum):
    """What a job does after an error."""

    IGNORES = "ignores its errors"
    RETRIES = "repeats a failed write"
    STOPS = "stops at an error"


@dataclass
class Job:
    """One run of `hold --strict`."""

    lock: str
    store: str
    habit: Habit
    is_exact: bool
    began: float
    ended: float = math.inf
    # A repeated write has the outcome of its last attempt.
    writes: list[Request] = field(default_factory=list)
    # The writes of which `hold` has sent something on, so that it must know of them.
    seen: set[int] = field(default_factory=set)
    # Those that the store itself has answered with an error, in any attempt.
    rejected: set[int] = field(default_factory=set)
    code: int | None = None
    printed: str = ""
    has_freed_lock: bool = False

    @property
    def is_acknowledged(self) -> bool:
        return all(write.outcome is Outcome.DONE for write in self.writes)

    def __str__(self) -> str:
        return f"{self.lock} at {self.store} (--strict{' --exact' * self.is_exact}, {self.habit.value}, exit code {self.code})"


@dataclass(frozen=True)
class Handover:
    """Two holders' writes to the same data, around a change of the configuration."""

    story: str
    old: list[Request]
    new: list[Request]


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


@dataclass(frozen=True)
class ResetRace:
    """Resets of one mark at several gates, one after the other. No holder came between them and the look at the marks."""

    story: str
    resets: list[Reset]
    # What each gate shows afterwards.
    marks: list[int]
    # Of a write with each of these tokens after that, the lowest first.
    outcomes: dict[int, Outcome]


@dataclass(frozen=True)
class Batch:
    """Writes that an old holder has sent at once, and how many of them have taken effect."""

    story: str
    sent: int
    # By the new holder's first answered read, and in the end.
    seen: int
    stored: int
    refused: int = 0
    # So many late writes can be those of a store that has needed longer than `settle_after` for one statement.
    excused: int = 0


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
    jobs: list[Job] = field(default_factory=list)

    def longest(self) -> Recovery:
        return max(self.recoveries, key=lambda recovery: recovery.seconds)
