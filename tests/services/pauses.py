"""Pauses workers until their leases are over, and compares the orders with the receipts that the services have given."""

import itertools
import json
import random
import re
import threading
import time
from collections import Counter
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from typing import NamedTuple

from instances import PATIENCE

ROUTES = ["pay", "settle", "charge", "transfer"]
# After their commit, these read the order again: one in its call, and one in a hook.
READ_AFTER_COMMIT = {"charge", "transfer"}
# The services give this status for the errors after which the guide says to try again, and for no other.
REFUSED = 409
# The payment is committed, but a later step was refused.
BOOKED = 202
TELLERS = 8
# The tellers work on so many orders at a time. After every tenth payment, a new order replaces the oldest.
BUSY_ORDERS = 16
MESSAGES_PER_PAUSE = 100
PAUSE_SECONDS_MAX = 0.3
TRIES_MAX = 5
# Plain locks must lose an update within so many payments. More would only make that easier.
UNFENCED_PAYMENTS_MAX = 1000


class Payment(NamedTuple):
    route: str
    order: int
    source: int
    # For `settle`, the total.
    amount: int

    def send(self, instance):
        return instance.ask(f"/orders/{self.order}/{self.route}", source=self.source, amount=self.amount, total=self.amount)

    def receipt(self, status, text):
        """None unless the service says that it has paid."""
        if status == BOOKED and self.route in READ_AFTER_COMMIT:
            return {"amount": self.amount}
        return json.loads(text) if status == 200 else None

    def changes(self, receipt):
        """What the service says that it has added to each order."""
        return {self.order: receipt["amount"], self.source: -self.amount if self.route == "transfer" else 0}

    def fits(self, receipt):
        return receipt["paid" if self.route == "settle" else "amount"] == self.amount


def has_lost_lock(status, text):
    """With one pause and a healthy gate, any other refusal is a fault, even if a second try succeeds."""
    return status == REFUSED and re.search("stale-token|before it (had a|got its) token", text)


def check_steps(pair):
    shop = pair.shop("fenced")
    # The pools open their connections now. Later, a login would shift the numbers of the messages.
    Bank(shop, 100).run()
    counts = []
    for route, lost in [*((route, "order") for route in ROUTES), ("transfer", "source")]:
        statuses = []
        while status := pause_at(shop, route, lost, len(statuses)):
            statuses.append(status)
        expected = {200, REFUSED, BOOKED} if route in READ_AFTER_COMMIT else {200, REFUSED}
        assert set(statuses) == expected, f"{route}: {statuses}"
        counts.append(f"{route} {statuses.count(REFUSED)}/{statuses.count(BOOKED)}/{len(statuses)}")
    return "refused/booked/paused: " + ", ".join(counts)


def pause_at(shop, route, lost, step):
    """Holds back one message while the other instance pays. Returns the status, or None if the route has no such step."""
    payment = Payment(route, *shop.new_orders(2), amount=7)
    contested = getattr(payment, lost)
    numbers, held, resumed = itertools.count(), Future(), threading.Event()

    def before_message(message):
        if next(numbers) == step:
            held.set_result(message)
            resumed.wait()

    with ThreadPoolExecutor(1) as thread, shop.relay.calling(before_message):
        try:
            answer = thread.submit(payment.send, shop.pausing)
            wait([held, answer], PATIENCE, FIRST_COMPLETED)
            if not held.done():
                assert answer.result()[0] == 200, answer.result()
                return None
            shop.end_leases([contested])
            shop.steady.expect(f"/orders/{contested}/pay", amount=1000)
        finally:
            resumed.set()
        status, text = answer.result()

    story = f"{route}, paused before {held.result()[:200]}: {status} {text}"
    receipt = payment.receipt(status, text)
    assert receipt or has_lost_lock(status, text), f"{story}\n{shop.pausing.end_of_log()}"
    if status == REFUSED:
        second_status, text = payment.send(shop.pausing)
        assert second_status == 200, f"{story}. The second try: {text}"
        receipt = json.loads(text)
    expected = payment.changes(receipt)
    expected[contested] += 1000
    assert payment.fits(receipt) and shop.paid(expected) == expected, f"{story}. The orders: {shop.paid(expected)}"
    return status


def check_bank(pair):
    bank = Bank(pair.shop("fenced"), pair.options.payments)
    wrong = bank.run_with_pauses()
    assert not wrong, f"{bank.summary(wrong)}. These orders differ from their receipts: {wrong}"
    assert bank.counts["refused"], "no worker was refused, so the bank shows nothing"
    assert bank.counts["booked"], "no worker was refused after its commit, so the bank shows nothing about doubled payments"
    assert bank.counts["given up"] <= len(bank.payments) // 100, f"{TRIES_MAX} tries are often too few: {bank.summary(wrong)}"
    return bank.summary(wrong)


def check_unfenced(pair):
    shop = pair.shop("plain")
    assert not Bank(shop, 200).run(), "the plain locks lose updates even without a pause"
    bank = Bank(shop, min(pair.options.payments, UNFENCED_PAYMENTS_MAX), may_deadlock=True)
    wrong = bank.run_with_pauses()
    assert wrong, "no update was lost, so the bank shows nothing"
    return bank.summary(wrong)


class Bank:
    """Tellers send payments to both instances, and repeat a refused one a few times. If they give up, it must not be paid."""

    def __init__(self, shop, count, may_deadlock=False):
        self.shop, self.may_deadlock = shop, may_deadlock
        self.instances = [shop.steady, shop.pausing]
        self.random = random.Random(shop.pair.options.seed)
        self.orders = shop.new_orders(count // 10 + BUSY_ORDERS)
        self.payments = [self.choose(number // 10) for number in range(count)]
        self.mutex = threading.Lock()
        self.counts = Counter()
        self.pausable = set()

    def choose(self, oldest):
        orders = self.random.sample(self.orders[oldest : oldest + BUSY_ORDERS], 2)
        # With such amounts, a lost and a doubled payment don't cancel out.
        return Payment(self.random.choice(ROUTES), *orders, self.random.randrange(1, 10**9))

    def run_with_pauses(self):
        with self.shop.relay.calling(self.maybe_pause):
            return self.run()

    def run(self):
        """Returns the orders that are wrong."""
        expected, wrong = Counter(), set()
        with ThreadPoolExecutor(TELLERS) as tellers:
            receipts = tellers.map(self.pay, self.payments, itertools.cycle(self.instances))
            for payment, receipt in zip(self.payments, receipts, strict=True):
                if receipt is None:
                    continue
                expected.update(payment.changes(receipt))
                if not payment.fits(receipt):
                    wrong.add(payment.order)
        return wrong | {order for order, paid in self.shop.paid(self.orders).items() if paid != expected[order]}

    def pay(self, payment, instance):
        if instance is self.shop.pausing:
            with self.mutex:
                self.pausable.add(payment)
        receipt = self.try_to_pay(payment, instance)
        with self.mutex:
            self.pausable.discard(payment)
            self.counts["given up"] += receipt is None
        return receipt

    def try_to_pay(self, payment, instance):
        for _ in range(TRIES_MAX):
            status, text = payment.send(instance)
            with self.mutex:
                self.counts["booked"] += status == BOOKED
                if receipt := payment.receipt(status, text):
                    return receipt
                self.counts["refused"] += 1
            # Without the fence, two transfers can write the same orders at once. The database then rolls one back.
            is_deadlock = self.may_deadlock and "deadlock" in instance.end_of_log().lower()
            assert status == REFUSED or is_deadlock, f"{payment}: {status} {text}\n{instance.end_of_log()}"
        return None

    def maybe_pause(self, _message):
        """A message doesn't tell its order, so the leases of all orders that the instance works on end."""
        with self.mutex:
            if self.random.randrange(MESSAGES_PER_PAUSE):
                return
            self.counts["pauses"] += 1
            orders = {order for payment in self.pausable for order in (payment.order, payment.source)}
            seconds = self.random.uniform(0, PAUSE_SECONDS_MAX)
        self.shop.end_leases(orders)
        time.sleep(seconds)

    def summary(self, wrong):
        counts = ", ".join(f"{self.counts[name]} {name}" for name in ("pauses", "refused", "booked", "given up"))
        return f"{len(self.payments)} payments, {counts}, {len(wrong)} of {len(self.orders)} orders wrong"
