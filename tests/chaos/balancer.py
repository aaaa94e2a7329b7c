"""Chooses gates for holders, as a load balancer would."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from network import Host


class Balancer:
    def __init__(self, gates: list[Host]) -> None:
        self.gates = gates
        self._shunned: Counter[Host] = Counter()

    def offered(self) -> list[Host]:
        return [gate for gate in self.gates if not self._shunned[gate]] or self.gates

    @contextmanager
    def shun(self, gate: Host) -> Iterator[None]:
        """Only its old holders stay with this gate. So no request tells it of a newer token, and the fence is tested."""
        self._shunned[gate] += 1
        try:
            yield
        finally:
            self._shunned[gate] -= 1


def after(gate: Host, gates: list[Host]) -> Host:
    return gates[(gates.index(gate) + 1) % len(gates)] if gate in gates else gates[0]
