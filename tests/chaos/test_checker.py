"""Gives the checker small histories whose verdicts are known."""

import unittest

from checker import Kind, check
from records import Effect, Order, Outcome, Request

SETTLE_AFTER = 2.0


class History:
    """Each step takes a second."""

    def __init__(self) -> None:
        self.requests: dict[int, Request] = {}
        self.orders = {"one": Order(), "other": Order()}
        self.now = 0.0

    def send(self, token: int, outcome: Outcome = Outcome.DONE, resources: str = "a", store: str = "one") -> Request:
        self.now += 1
        request = Request(len(self.requests), store, "gate", tuple(resources), token, True, self.now, self.now, outcome)
        self.requests[request.id] = request
        return request

    def land(self, write: Request) -> None:
        self.now += 1
        for resource in write.resources:
            self.orders[write.store].writes.setdefault(resource, []).append(Effect(write.id, self.now))

    def write(self, token: int, outcome: Outcome = Outcome.DONE, resources: str = "a", store: str = "one") -> Request:
        write = self.send(token, outcome, resources, store)
        self.land(write)
        write.ended = self.now
        return write

    def read(self, token: int, outcome: Outcome = Outcome.DONE) -> Request:
        read = self.send(token, outcome)
        read.is_write, read.seen = False, len(self.orders["one"].writes.get("a", []))
        return read


class CheckerTest(unittest.TestCase):
    def setUp(self) -> None:
        self.history = History()

    def expect(self, *kinds: Kind) -> None:
        findings = check(self.history.requests, self.history.orders, SETTLE_AFTER)
        self.assertEqual([finding.kind for finding in findings], list(kinds))

    def test_rising_tokens_are_fine(self) -> None:
        self.history.write(1)
        self.history.write(1, Outcome.UNKNOWN)
        self.history.read(2)
        self.history.send(1, Outcome.STALE)
        self.history.send(2, Outcome.UNKNOWN)
        self.history.write(2)
        self.expect()

    def test_each_write_after_a_higher_one_is_late_even_if_that_had_no_answer(self) -> None:
        self.history.write(2, Outcome.UNKNOWN)
        self.history.write(1)
        self.history.write(1, Outcome.UNKNOWN)
        self.expect(Kind.LATE, Kind.LATE)

    def test_a_write_after_a_higher_read_is_late(self) -> None:
        self.history.write(1)
        self.history.read(2)
        self.history.read(1)
        self.history.write(1)
        self.expect(Kind.LATE)

    def test_the_place_of_a_read_can_come_from_the_stores_log(self) -> None:
        read = self.history.read(2)
        read.seen, self.history.orders["one"].seen[read.id] = None, 0
        self.history.write(1)
        self.expect(Kind.LATE)

    def test_a_read_without_an_answer_promises_nothing(self) -> None:
        self.history.read(2, Outcome.UNKNOWN)
        self.history.write(1)
        self.expect()

    def test_each_resource_of_a_write_has_its_own_order(self) -> None:
        self.history.write(3, resources="b")
        self.history.write(1)
        self.expect()
        self.history.write(2, resources="ab")
        self.expect(Kind.LATE)

    def test_an_answer_from_another_store_counts_from_its_time_on(self) -> None:
        self.history.write(1)
        self.history.write(2, store="other")
        self.expect()
        self.history.write(1)
        self.expect(Kind.LATE)

    def test_only_time_at_the_store_excuses_a_late_write(self) -> None:
        old = self.history.send(1, Outcome.UNKNOWN)
        self.history.write(2)
        self.history.land(old)
        arrivals = self.history.orders["one"].arrivals
        arrivals[old.id] = [old.sent, self.history.now + 1]
        self.expect(Kind.SLOW_STORE)
        arrivals[old.id].append(self.history.now - 1)
        self.expect(Kind.LATE)

    def test_an_acknowledged_write_must_be_there(self) -> None:
        self.history.send(1)
        self.expect(Kind.MISSING)

    def test_a_refused_write_must_not_be_there(self) -> None:
        self.history.write(1, Outcome.REFUSED)
        self.history.send(2, Outcome.UNKNOWN)
        self.history.write(1, Outcome.STALE)
        self.expect(Kind.REFUSED, Kind.REFUSED)

    def test_a_write_takes_effect_at_most_once(self) -> None:
        self.history.land(self.history.write(1))
        self.expect(Kind.TWICE)

    def test_each_write_has_a_sender(self) -> None:
        del self.history.requests[self.history.write(1).id]
        self.expect(Kind.FOREIGN)

    def test_a_token_is_stale_only_after_a_higher_one_was_sent(self) -> None:
        self.history.send(1, Outcome.STALE)
        self.history.write(2)
        self.expect(Kind.SHUT_OUT)


if __name__ == "__main__":
    unittest.main()
