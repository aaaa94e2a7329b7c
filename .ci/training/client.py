"""What each client of the training knows."""

import itertools
import random
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

# The token of the jobs that hold their lock for the whole training.
TOKEN = 1_700_000_123
_NEW_TOKENS = itertools.count(TOKEN + 1)


@dataclass
class Client:
    """One of the clients that send a load at the same time."""

    number: int
    port: int
    steps: int
    folder: Path
    dice: random.Random = field(init=False)

    def __post_init__(self) -> None:
        self.dice = random.Random(self.number)

    def size(self) -> int:
        """Mostly some hundred bytes, and seldom more than a buffer holds."""
        return min(int(self.dice.lognormvariate(6, 1.4)), 200_000) + 1

    def text(self) -> str:
        return "v" * self.dice.choice([5, 12, 40, 90, 300, 2500])

    def orders(self) -> Iterator[tuple[int, int]]:
        """For each step an order that no other client has, and a new token. Half of the orders come again."""
        order = 0
        for step in range(self.steps):
            token = new_token()
            order = token if step % 2 == 0 else order
            yield order, token


def new_token() -> int:
    return next(_NEW_TOKENS)
