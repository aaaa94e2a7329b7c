"""Gives the checker small histories whose verdicts are known."""

import unittest

from checker import Kind, Marks, check, crashes, has_verdict, long_waits
from records import Calm, Effect, Exit, Hiccup, Order, Outcome, Recovery, Request, Reset

SETTLE_AFTER = 2.0
FORGET_AFTER = 20.0
BOUND = 20.0


class History:
    """Each step takes a second."""

    def __init__(self, family: str) -> None:
        self.requests: dict[int, Request] = {}
        self.orders = {"one": Order(), "other": Order()}
        self.now = 0.0
        self.family = family
        self.resets: list[Reset] = []

    def reset(self, token: int, target: str = "a", is_acknowledged: bool = True) -> None:
        """An empty target is the floor."""
        self.now += 1
        self.resets.append(Reset(self.family + target, token, self.now, is_acknowledged=is_acknowledged))
        if is_acknowledged:
            self.resets[-1].ended = self.now

    def rest(self) -> None:
        self.now += FORGET_AFTER

    def send(self, token: int, outcome: Outcome = Outcome.DONE, resources: str = "a", store: str = "one") -> Request:
        self.now += 1
        names = tuple(self.family + name for name in resources)
        request = Request(len(self.requests), store, "gate", names, token, True, self.now, self.now, outcome)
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
        read.is_write, read.seen = False, len(self.orders["one"].writes.get(self.family + "a", []))
        return read


class HistoryTest(unittest.TestCase):
    family = ""

    def setUp(self) -> None:
        self.history = History(self.family)

    def expect(self, *kinds: Kind) -> None:
        marks = Marks(FORGET_AFTER, self.history.resets)
        findings = check(self.history.requests, self.history.orders, SETTLE_AFTER, marks)
        self.assertEqual([finding.kind for finding in findings], list(kinds))


class CheckerTest(HistoryTest):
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
        self.expect(Kind.TRY_AGAIN, Kind.REFUSED)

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


class ResetTest(HistoryTest):
    def test_a_reset_lets_the_tokens_begin_again_once(self) -> None:
        self.history.write(3)
        self.history.read(4)
        self.history.reset(1)
        self.history.write(1)
        self.history.write(2)
        self.expect()
        self.history.write(1)
        self.expect(Kind.LATE)

    def test_a_higher_read_after_a_reset_counts(self) -> None:
        self.history.read(4)
        self.history.reset(1)
        self.history.read(2)
        self.history.write(1)
        self.expect(Kind.LATE)

    def test_a_write_below_a_reset_is_late(self) -> None:
        self.history.write(1)
        self.history.reset(2)
        self.history.write(1)
        self.expect(Kind.LATE)

    def test_a_write_from_before_a_reset_must_not_land_among_lower_ones(self) -> None:
        old = self.history.send(3, Outcome.UNKNOWN)
        self.history.reset(1)
        self.history.write(1)
        self.history.land(old)
        self.history.write(1)
        self.expect(Kind.LATE)

    def test_a_reset_excuses_no_earlier_write(self) -> None:
        self.history.write(2)
        self.history.write(1)
        self.history.reset(1, is_acknowledged=False)
        self.expect(Kind.LATE)

    def test_a_reset_excuses_no_other_resource(self) -> None:
        self.history.write(2)
        self.history.reset(1, "b")
        self.history.write(1)
        self.expect(Kind.LATE)

    def test_a_reset_without_an_answer_may_come_late_but_only_once(self) -> None:
        self.history.reset(1, is_acknowledged=False)
        self.history.write(3)
        self.history.write(2)
        self.expect()
        self.history.write(1)
        self.expect(Kind.LATE)

    def test_a_reset_without_an_answer_may_never_come_and_excuses_no_lower_token(self) -> None:
        self.history.reset(3, is_acknowledged=False)
        self.history.write(2)
        self.expect()
        self.history.write(1)
        self.expect(Kind.LATE)

    def test_a_reset_can_make_a_token_stale(self) -> None:
        self.history.reset(2, is_acknowledged=False)
        self.history.send(1, Outcome.STALE)
        self.expect()

    def test_an_acknowledged_reset_must_let_its_token_in(self) -> None:
        self.history.write(2)
        self.history.reset(1)
        self.history.send(1, Outcome.STALE)
        self.expect(Kind.SHUT_OUT)

    def test_a_raise_without_an_answer_may_undo_a_reset(self) -> None:
        self.history.send(2, Outcome.UNKNOWN)
        self.history.reset(1)
        self.history.send(1, Outcome.STALE)
        self.expect()


class ForgettingTest(HistoryTest):
    family = "orders/"

    def test_forgetting_excuses_no_late_write(self) -> None:
        self.history.write(2)
        self.history.rest()
        self.history.write(1)
        self.expect(Kind.LATE)

    def test_a_floor_may_refuse_only_the_tokens_below_a_forgotten_mark(self) -> None:
        self.history.write(2, resources="b")
        self.history.rest()
        self.history.send(1, Outcome.STALE)
        self.expect()
        self.history.send(2, Outcome.STALE)
        self.expect(Kind.SHUT_OUT)

    def test_a_young_mark_lifts_no_floor(self) -> None:
        self.history.write(2, resources="b")
        self.history.send(1, Outcome.STALE)
        self.expect(Kind.SHUT_OUT)

    def test_a_floor_covers_only_its_family(self) -> None:
        self.history.write(2)
        self.history.rest()
        self.history.family = "others/"
        self.history.send(1, Outcome.STALE)
        self.expect(Kind.SHUT_OUT)

    def test_the_mark_of_a_reset_counts_before_the_floor(self) -> None:
        self.history.write(2, resources="b")
        self.history.rest()
        self.history.reset(1)
        self.history.send(1, Outcome.STALE)
        self.expect(Kind.SHUT_OUT)

    def test_a_lower_floor_lets_a_forgotten_resource_begin_again_once(self) -> None:
        self.history.write(3)
        self.history.rest()
        self.history.reset(0, "")
        self.history.write(2)
        self.history.write(3)
        self.expect()
        self.history.write(2)
        self.expect(Kind.LATE)

    def test_a_lower_floor_excuses_nothing_if_the_mark_was_still_there(self) -> None:
        self.history.write(2)
        self.history.reset(0, "")
        self.history.rest()
        self.history.write(1)
        self.expect(Kind.LATE)

    def test_a_lower_floor_excuses_no_token_below_it(self) -> None:
        self.history.write(3)
        self.history.rest()
        self.history.reset(2, "")
        self.history.write(1)
        self.expect(Kind.LATE)


class RecoveryTest(unittest.TestCase):
    def setUp(self) -> None:
        self.calm = Calm("a fault", [], [])

    def wait(self, began: float, ended: float, outcome: Outcome = Outcome.DONE) -> None:
        """One gate serves at once, and the next one refuses for some time."""
        steps = [("gate1", began, Outcome.DONE), ("gate2", ended - 1, Outcome.REFUSED), ("gate2", ended, outcome)]
        requests = [Request(0, "one", gate, ("a",), 1, True, at, at, own, "draining") for gate, at, own in steps]
        self.calm.recoveries.append(Recovery("a", began, requests))

    def expect(self, *kinds: Kind, is_decided: bool = True) -> None:
        self.assertEqual([finding.kind for finding in long_waits(self.calm, BOUND)], list(kinds))
        self.assertEqual(has_verdict(self.calm, BOUND), is_decided)

    def test_each_resource_has_the_bound_from_its_first_request_on(self) -> None:
        self.wait(0, BOUND)
        self.wait(30, 30 + BOUND)
        self.expect()

    def test_one_late_resource_is_enough_although_it_is_served_in_the_end(self) -> None:
        self.wait(0, 2)
        self.wait(0, BOUND + 1)
        self.expect(Kind.STUCK)
        self.assertEqual(self.calm.longest().seconds, BOUND + 1)

    def test_holders_that_are_served_at_once_add_nothing_but_a_slow_answer_does(self) -> None:
        self.wait(0, BOUND)
        requests = self.calm.recoveries[0].requests
        requests.append(Request(0, "one", "gate3", ("a",), 2, True, BOUND, BOUND + 1, Outcome.DONE))
        self.expect()
        requests[-1].ended += 10
        self.expect(Kind.STUCK)

    def test_a_gate_that_never_serves_is_named_with_its_reason(self) -> None:
        self.wait(0, 2 * BOUND, Outcome.REFUSED)
        self.expect(Kind.STUCK)
        self.assertRegex(next(long_waits(self.calm, BOUND)).text, "after a fault, a: still not served.*gate2.*draining")

    def test_the_bound_begins_again_after_a_hiccup(self) -> None:
        self.calm.hiccups.append(Hiccup(9, 10))
        self.wait(0, 10 + BOUND)
        self.expect(Kind.SLOW_MACHINE)
        self.wait(0, 11 + BOUND)
        self.expect(Kind.STUCK, Kind.SLOW_MACHINE)

    def test_a_hiccup_after_the_bound_excuses_nothing(self) -> None:
        self.calm.hiccups.append(Hiccup(BOUND + 1, BOUND + 2))
        self.wait(0, BOUND + 3)
        self.expect(Kind.STUCK)

    def test_a_hiccup_outside_the_wait_changes_nothing(self) -> None:
        self.calm.hiccups.extend([Hiccup(0, 1), Hiccup(200, 201)])
        self.wait(100, 101 + BOUND)
        self.expect(Kind.STUCK)

    def test_the_time_around_a_wait_is_not_counted(self) -> None:
        self.calm.hiccups.extend([Hiccup(0, 1), Hiccup(110, 111), Hiccup(200, 201)])
        self.wait(100, 101 + BOUND)
        self.expect(Kind.SLOW_MACHINE)

    def test_a_long_hiccup_covers_the_short_ones_within_it(self) -> None:
        self.calm.hiccups.extend([Hiccup(2, 3), Hiccup(1, 30)])
        self.wait(0, 40)
        self.expect(Kind.SLOW_MACHINE)

    def test_a_machine_that_is_never_quiet_gives_no_verdict(self) -> None:
        self.calm.hiccups.extend(Hiccup(at, at + 1) for at in range(0, 100, 10))
        self.wait(0, 100, Outcome.REFUSED)
        self.expect(Kind.SLOW_MACHINE, is_decided=False)


class Crashes(unittest.TestCase):
    def kind(self, at: float, may_be_by_timer: bool = True) -> Kind:
        [finding] = crashes([Exit("gate1", at, -9, may_be_by_timer)], [Hiccup(10, 15)], grace=2)
        return finding.kind

    def test_a_pause_excuses_a_kill_within_it_or_just_after_it(self) -> None:
        self.assertEqual({self.kind(12), self.kind(16)}, {Kind.PAUSED_MACHINE})

    def test_a_pause_at_another_time_excuses_nothing(self) -> None:
        self.assertEqual({self.kind(9), self.kind(18)}, {Kind.CRASH})

    def test_a_pause_excuses_no_other_end(self) -> None:
        self.assertEqual(self.kind(12, may_be_by_timer=False), Kind.CRASH)


if __name__ == "__main__":
    unittest.main()
