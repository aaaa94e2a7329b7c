"""The listeners of one of the three gates, which differ at each start and each change. Any mix of them is safe."""

from random import Random

from network import Host
from options import Options
from records import Work
from setting import OTHER_SETTLE_AFTER, SETTLE_AFTER
from stores.store import RELAY_PORT, Json, Store


class Variants:
    def __init__(self, stores: list[Store], gate: Host, options: Options) -> None:
        self._stores = stores
        self._gate = gate
        self._options = options
        self._random = Random(f"{options.seed} {gate.name}")

    def plain(self) -> list[Json]:
        return [listener for store in self._stores for listener in self._of(store)]

    def for_start(self) -> list[Json]:
        """With the first names: a gate stands by if it starts with names that the others don't know."""
        # A longer wait could hide a deliberate mistake.
        if self._options.mistakes:
            return self.plain()
        return [self._vary(store, listener) for store in self._stores for listener in self._of(store)]

    def for_reload(self) -> list[Json]:
        """Old holders can always come back, so no rename is ever ended."""
        listeners = self.for_start()
        renamed = [store.busy[0] for store in self._stores if self._random.random() < 0.5]
        for rule in (rule for listener in listeners for rule in listener["rules"]):
            for fence in rule.get("fences", [rule]):
                if fence["resource"] in renamed:
                    fence["resource"] += "_renamed"
        return listeners

    def _of(self, store: Store) -> list[Json]:
        others = [] if self._options.mistakes else [Work.UNLOCKED, Work.OBSERVED, Work.JOB]
        return store.listeners_with(others, self._gate)

    def _vary(self, store: Store, listener: Json) -> Json:
        upstream, random = listener["upstream"], self._random
        upstream["settle_after"] = f"{random.choice((SETTLE_AFTER, OTHER_SETTLE_AFTER))}s"
        # Long statements go past the relay.
        needs_proof = not upstream["url"].endswith(f":{RELAY_PORT}")
        if store.gives_proof and not needs_proof:
            upstream["proof"] = random.random() < 0.75
        if random.random() < 0.5:
            upstream["url"] = upstream["url"].replace(store.host.address, store.host.domain)
        return listener
