"""Sixteen tellers pay into a hundred accounts with a recipe of the page, and some pause until their lease is over.

A teller that pauses shortens its lease to a millisecond, and puts another payment for its account at the head of the
queue. It goes on when that payment is finished, or soon after it has its token, so that the two race. No result depends
on a time. The script prints what has happened, as JSON; banks.py judges it.
"""

import builtins
import importlib
import itertools
import json
import os
import queue
import random
import sys
import threading
import time
from collections import Counter
from dataclasses import dataclass, field

import servers
from workers import is_refusal

TELLERS, CONNECTIONS = 16, 8
# Fewer than pgbouncer has connections, because a paused teller keeps its own.
PAUSED_MAX = 4
END_LEASE = "if redis.call('GET', KEYS[1]) == ARGV[1] then redis.call('PEXPIRE', KEYS[1], 1) end"


@dataclass
class Payment:
    account: int
    amount: int
    pauses_at: str = ""
    # None: the pause lasts until the next holder has finished.
    race_seconds: float | None = None
    lock_value: bytes = b""
    token: int = 0
    numbered: threading.Event = field(default_factory=threading.Event)
    finished: threading.Event = field(default_factory=threading.Event)


class Bank:
    def __init__(self, plan):
        self.plan = plan
        self.recipe = importlib.import_module(plan["module"])
        self.locks = importlib.import_module("locks").locks
        self.queue, self.turns = queue.PriorityQueue(), itertools.count()
        self.own, self.mutex = threading.local(), threading.Lock()
        self.pauses = threading.Semaphore(PAUSED_MAX)
        self.highest, self.paid, self.counts, self.faults = Counter(), Counter(), Counter(), []

    def run(self):
        self.fill_pool()
        opened = servers.connections(os.getpid(), self.plan["port"])
        for _ in range(TELLERS):
            threading.Thread(target=self.teller, daemon=True).start()
        # These come one at a time, so each pause is certain to happen.
        for point in self.plan["points"]:
            self.add(Payment(self.plan["accounts"][0], 1, point))
            self.queue.join()
        for payment in self.random_payments():
            self.add(payment)
        self.queue.join()
        is_kept = len(opened) == CONNECTIONS and servers.connections(os.getpid(), self.plan["port"]) == opened
        # Without the gate, the connections of the locks lead to the same port of Redis.
        if self.plan["is_fenced"] and not is_kept:
            self.faults.append("the pool has not kept its connections")
        return {"paid": [self.paid[account] for account in self.plan["accounts"]], "counts": self.counts, "faults": self.faults}

    def fill_pool(self):
        if hasattr(self.recipe, "engine"):
            for connection in [self.recipe.engine.connect() for _ in range(CONNECTIONS)]:
                connection.close()
        else:
            for connection in [self.recipe.pool.get_connection() for _ in range(CONNECTIONS)]:
                self.recipe.pool.release(connection)

    def random_payments(self):
        dice = random.Random(self.plan["seed"])
        for _ in range(self.plan["payments"]):
            account, amount = dice.choice(self.plan["accounts"]), dice.randint(1, 99)
            if dice.random() < 0.15:
                yield Payment(account, amount, dice.choice(self.plan["points"]), dice.choice([None, dice.random() * 0.02]))
            else:
                yield Payment(account, amount)

    def add(self, payment, is_urgent=False):
        self.queue.put((not is_urgent, next(self.turns), payment))

    def teller(self):
        while True:
            payment = self.own.payment = self.queue.get()[-1]
            try:
                self.recipe.pay(payment.account, payment.amount)
                self.record(payment, None)
            except Exception as error:  # noqa: BLE001
                self.record(payment, error)
            payment.numbered.set()
            payment.finished.set()
            self.queue.task_done()

    def record(self, payment, error):
        with self.mutex:
            if error is None:
                self.paid[payment.account] += payment.amount
                self.counts["paid"] += 1
            elif "NOTHELD" in str(error):
                self.counts["without a token"] += 1
            elif not is_refusal(error):
                self.faults.append(f"an error that is no refusal, with a pause at `{payment.pauses_at}`: {error}")
            elif payment.token >= self.highest[payment.account]:
                self.faults.append(f"the present holder of {payment.account} was refused: {error}")
            else:
                self.counts["refused"] += 1

    def reach(self, point, variables):
        payment = self.own.payment
        if point == "locked":
            payment.lock_value = variables["lock"].local.token
        if point == "numbered":
            payment.token = int(variables["token"])
            # The gate hasn't seen this token yet, so each refusal that it causes finds it here.
            with self.mutex:
                self.highest[payment.account] = max(self.highest[payment.account], payment.token)
            payment.numbered.set()
        if point == payment.pauses_at and self.pauses.acquire(blocking=False):
            self.pause(payment)
            self.pauses.release()

    def pause(self, payment):
        self.locks.eval(END_LEASE, 1, f"order/{payment.account}", payment.lock_value)
        successor = Payment(payment.account, 100)
        self.add(successor, is_urgent=True)
        if payment.pauses_at == "written" and not self.plan["is_fenced"]:
            # Without the gate, this teller keeps the row's lock. If a third teller takes the lease and waits for the row,
            # the successor gets no token. So a wait without a limit would be a deadlock.
            successor.numbered.wait(0.2)
        elif payment.race_seconds is None:
            successor.finished.wait()
        else:
            successor.numbered.wait()
            time.sleep(payment.race_seconds)


if __name__ == "__main__":
    bank = Bank(json.loads(sys.argv[1]))
    builtins.reach = bank.reach
    print(json.dumps(bank.run()))
