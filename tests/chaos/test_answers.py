"""Gives the oracles for "try again", exit code 0 and reloads small histories whose verdicts are known."""

import unittest
from dataclasses import replace

from answers import (
    failed_jobs,
    false_successes,
    late_after_changes,
    late_in_batches,
    undone_resets,
    untested,
)
from checker import Kind, Marks, check
from records import (
    Batch,
    Calm,
    Effect,
    Error,
    Habit,
    Handover,
    Hiccup,
    Job,
    Order,
    Outcome,
    Request,
    Reset,
    ResetRace,
    Work,
)
from stores.sql import error
from stores.store import Refusal, StoreError


def write(number: int, outcome: Outcome = Outcome.DONE, token: int = 0, work: Work = Work.UNLOCKED) -> Request:
    return Request(number, "store", "gate", ("data",), token, True, 0, 0, outcome, work=work, attempts=1)


def stored(*numbers: int) -> dict[str, Order]:
    return {"store": Order({"data": [Effect(number, 1) for number in numbers]})}


class TryAgain(unittest.TestCase):
    def kinds(self, orders: dict[str, Order], *writes: Request) -> list[Kind]:
        return [finding.kind for finding in check({own.id: own for own in writes}, orders, 2, Marks(20, []))]

    def test_it_is_false_if_the_store_has_the_write(self) -> None:
        for work in Work:
            self.assertEqual(self.kinds(stored(1), write(1, Outcome.REFUSED, work=work)), [Kind.TRY_AGAIN])
            self.assertEqual(self.kinds(stored(), write(1, Outcome.REFUSED, work=work)), [])

    def test_an_unknown_result_allows_both(self) -> None:
        self.assertEqual(self.kinds(stored(1), write(1, Outcome.UNKNOWN), write(2, Outcome.UNKNOWN)), [])

    def test_an_observed_write_may_be_late(self) -> None:
        writes = [write(1, token=34, work=Work.OBSERVED), write(2, token=33, work=Work.OBSERVED)]
        self.assertEqual(self.kinds(stored(1, 2), *writes), [])

    def test_a_repeated_write_takes_effect_at_most_once_for_each_attempt(self) -> None:
        repeated = replace(write(1), attempts=2)
        self.assertEqual(self.kinds(stored(), repeated), [Kind.MISSING])
        self.assertEqual(self.kinds(stored(1, 1), repeated), [])
        self.assertEqual(self.kinds(stored(1, 1, 1), repeated), [Kind.TWICE])

    def test_the_gates_sqlstate_counts_whatever_its_text_says(self) -> None:
        self.assertNotIsInstance(error("fencegate: upstream-failed: lost"), Refusal)
        self.assertIsInstance(error("fencegate: upstream-failed: lost", code_says_try_again=True), Refusal)
        self.assertIsInstance(error("the database system is starting up", code_says_try_again=True), StoreError)


class ExitCode(unittest.TestCase):
    def setUp(self) -> None:
        self.load, self.done = write(1, Outcome.REFUSED), write(2)
        self.job = Job("lock", "store", Habit.IGNORES, True, 0, 1, [self.load, self.done], seen={1, 2}, code=0)

    def is_false(self, **changes: object) -> bool:
        return bool(list(false_successes([replace(self.job, **changes)], stored(2))))

    def test_0_is_false_if_a_write_is_missing(self) -> None:
        self.assertTrue(self.is_false())
        self.assertFalse(self.is_false(code=76))
        self.assertEqual(list(false_successes([self.job], stored(1, 2))), [])

    def test_a_warning_excuses_it_only_without_exact_and_if_it_names_the_flag(self) -> None:
        self.assertFalse(self.is_false(is_exact=False, printed="add --exact"))
        self.assertTrue(self.is_false(is_exact=False, printed="the gate refuses a request"))
        self.assertTrue(self.is_false(printed="add --exact"))

    def test_a_write_that_hold_has_not_seen_or_the_store_has_rejected_may_be_missing(self) -> None:
        self.assertFalse(self.is_false(seen={2}))
        self.assertFalse(self.is_false(rejected={1}))

    def test_over_plain_tcp_only_a_reset_of_the_last_write_counts(self) -> None:
        self.assertFalse(self.is_false(store="tcp", writes=[self.done, self.load]))
        self.load.error = Error.RESET
        self.assertTrue(self.is_false(store="tcp", writes=[self.done, self.load]))
        self.assertFalse(self.is_false(store="tcp"))


class CalmJobs(unittest.TestCase):
    def kinds(self, code: int, has_freed_lock: bool, *hiccups: Hiccup) -> list[Kind]:
        job = Job("lock", "store", Habit.RETRIES, True, 100, 101, code=code, has_freed_lock=has_freed_lock)
        return [finding.kind for finding in failed_jobs(Calm("fault", [], list(hiccups), [job]), bound=20)]

    def test_a_job_must_end_with_0_and_free_its_lock(self) -> None:
        self.assertEqual(self.kinds(0, True), [])
        self.assertEqual(self.kinds(76, True), [Kind.FAILED_JOB])
        self.assertEqual(self.kinds(0, False), [Kind.FAILED_JOB])

    def test_only_a_recent_hiccup_excuses_it(self) -> None:
        self.assertEqual(self.kinds(76, True, Hiccup(89, 90)), [Kind.SLOW_MACHINE])
        self.assertEqual(self.kinds(76, True, Hiccup(69, 70), Hiccup(102, 103)), [Kind.FAILED_JOB])


class Changes(unittest.TestCase):
    def is_late(self, *numbers: int) -> bool:
        handover = Handover("reload", [write(1)], [write(2, Outcome.UNKNOWN), write(3)])
        return bool(list(late_after_changes([handover], stored(*numbers))))

    def test_the_old_write_is_late_after_any_write_of_the_new_holder(self) -> None:
        self.assertTrue(self.is_late(3, 1))
        self.assertTrue(self.is_late(2, 1, 3))

    def test_it_may_come_first_or_never_or_after_another_episodes_write(self) -> None:
        self.assertFalse(self.is_late(1, 3))
        self.assertFalse(self.is_late(3))
        self.assertFalse(self.is_late(9, 1))


class Coverage(unittest.TestCase):
    def test_a_short_run_needs_each_kind_somewhere_and_a_long_one_everywhere(self) -> None:
        counts = {"all": {"a": 1, "b": 1}, "some": {"a": 1, "b": 0}, "none": {"a": 0, "b": 0}}
        self.assertEqual([own.text for own in untested(counts, at_each_store=False)], ["none, at a, b"])
        self.assertEqual([own.text for own in untested(counts, at_each_store=True)], ["some, at b", "none, at a, b"])


class Batches(unittest.TestCase):
    def kinds(self, seen: int, stored: int, **more: int) -> list[Kind]:
        return [finding.kind for finding in late_in_batches([Batch("story", 10, seen, stored, **more)])]

    def test_nothing_may_follow_the_new_holders_read(self) -> None:
        self.assertEqual(self.kinds(3, 3), [])
        self.assertEqual(self.kinds(3, 4), [Kind.LATE])

    def test_a_slow_store_excuses_only_one_statement(self) -> None:
        self.assertEqual(self.kinds(3, 4, excused=1), [Kind.SLOW_STORE])
        self.assertEqual(self.kinds(3, 5, excused=1), [Kind.LATE])

    def test_a_refused_write_must_not_be_stored(self) -> None:
        self.assertEqual(self.kinds(3, 3, refused=7), [])
        self.assertEqual(self.kinds(3, 3, refused=8), [Kind.REFUSED])


class Resets(unittest.TestCase):
    def kinds(self, marks: list[int], outcomes: dict[int, Outcome]) -> list[Kind]:
        resets = [Reset("data", 1, 0), Reset("data", 20, 1, 2, is_acknowledged=True)]
        return [finding.kind for finding in undone_resets([ResetRace("story", resets, marks, outcomes)])]

    def test_each_gate_must_show_the_last_success(self) -> None:
        self.assertEqual(self.kinds([20, 20], {}), [])
        self.assertEqual(self.kinds([20, 1], {}), [Kind.RESET_UNDONE])

    def test_it_lets_in_its_own_token_and_no_lower_one(self) -> None:
        self.assertEqual(self.kinds([20], {19: Outcome.STALE, 20: Outcome.DONE}), [])
        self.assertEqual(self.kinds([20], {19: Outcome.UNKNOWN, 20: Outcome.REFUSED}), [])
        self.assertEqual(self.kinds([20], {19: Outcome.DONE}), [Kind.RESET_UNDONE])
        self.assertEqual(self.kinds([20], {20: Outcome.STALE}), [Kind.RESET_UNDONE])


if __name__ == "__main__":
    unittest.main()
