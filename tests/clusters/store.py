"""What the suite needs from a store. The file STORE/cluster.py has a subclass of `Store` with the name `Cluster`.

A job uses one client library as anybody would, and knows nothing of fencegate. It is called as `COMMAND VERB NAME`.
NAME is its topic, file, collection or index. The variable ADDRESS has the HOST:PORT of a first node. The verbs are:

    work    Does ordinary writes and reads, and prints the results. Two runs print the same, except for NAME.
    write   Stores each line of its input as one record, and prints the line when the store has acknowledged it.
    read    Prints each record as a line, in any order.

A job prints everything else to stderr. It outlasts a change of the leader. If it can reach no node, it should exit with
an error after about half a minute.
"""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from network import Host, Network


@dataclass(frozen=True)
class Client:
    name: str
    # Calls install.py, and returns the job's command. The first call is outside the sandbox, so it can download.
    command: Callable[[], list[str]]
    variables: Mapping[str, str] = field(default_factory=dict)
    # In place of the store's address.
    address: str = ""
    # Its connect timeout is too short to wait for an older holder, so its caught jobs run with --claim.
    needs_claim: bool = False


@dataclass(frozen=True)
class Scene:
    name: str
    # Gets a `trial.Trial`, and raises `Failure` if the claim is wrong. The report shows a text that it returns.
    play: Callable[[Any], Awaitable[str | None]]
    # The names of the clients that play it, side by side. All, if empty.
    clients: Sequence[str] = ()


class Store(ABC):
    """Except for `install`, all methods run in the sandbox, on the bridge. Their connections don't count as direct."""

    # The nodes. Each gets a network namespace and a line in /etc/hosts. A name has at most 12 characters.
    host_names: Sequence[str]
    clients: Sequence[Client]
    # These follow the scenes of scenes.py. With the name of one of those, a scene replaces it.
    scenes: Sequence[Scene] = ()
    # HOST:PORT for the variable ADDRESS.
    address: str
    # For `--catch CATCH=tcp://GATE/RESOURCE`.
    catch: str
    resource: str

    def __init__(self, network: Network) -> None:
        self.network = network
        self.hosts: list[Host] = [network.add(name) for name in self.host_names]

    @staticmethod
    @abstractmethod
    def install() -> Any:
        """Calls install.py for the servers. In the sandbox, a second call gives the same paths."""

    @abstractmethod
    async def start(self) -> None:
        """Returns when the cluster takes writes. The servers end with the sandbox."""

    def gate_variables(self) -> dict[str, str]:
        """For config/STORE.yaml. The suite itself sets GATE_BIND (IP:PORT), NODES_CIDR and JOBS_CIDR."""
        return {}

    async def prepare(self, name: str) -> None:
        """Runs before the first job for this name, which consists of lower-case letters, digits and hyphens."""

    @abstractmethod
    async def change_leader(self, names: list[str]) -> None:
        """Returns when another node leads. Jobs are writing to these names. Later scenes need a usable cluster."""

    @abstractmethod
    async def stored(self, name: str) -> list[str]:
        """The records of the verb `write`, in any order."""
