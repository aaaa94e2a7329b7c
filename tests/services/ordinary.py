"""The checks in which no worker is paused."""

import re

import servers
from harness import wait_until
from instances import PATIENCE, Instance

JDBC_DRIVERS = {"postgres": ["postgresql"], "mariadb": ["mariadb", "mysql"]}
SLEEP = {"postgres": "SELECT 1 FROM pg_sleep(3600)", "mariadb": "SELECT sleep(3600)"}
RUNNING = {
    "postgres": "SELECT query FROM pg_stat_activity WHERE state = 'active'",
    "mariadb": "SELECT info FROM information_schema.processlist WHERE info IS NOT NULL",
}
# For each route of the trials, the reason in its error.
MISTAKES = {"no-lock": "missing-token", "after-lock": "missing-token", "no-carry": "missing-token", "other-order": "wrong-lock"}


def check_pages(pair):
    shop = pair.shop("fenced")
    [order] = shop.new_orders(1)
    assert shop.paid([1]) == {1: 500}, "the data migration has not changed the first order"
    assert shop.steady.expect(f"/orders/{order}/pay", amount=10) == {"amount": 10, "paid": 10}
    assert shop.steady.expect(f"/orders/{order}/transfer", source=order, amount=3) == {"amount": 3, "paid": 10}
    assert shop.steady.expect("/orders", "GET")[0] == {"id": order, "paid": 10}
    for route in ("pay", "settle", "charge", "transfer"):
        assert shop.steady.ask(f"/orders/0/{route}", source=order, amount=1, total=1)[0] == 404, route
        assert shop.steady.ask(f"/orders/{order}/{route}", amount="ten")[0] == 400, route
    assert shop.paid([order]) == {order: 10}


def check_mistakes(pair):
    shop = pair.shop("fenced")
    for mistake, reason in MISTAKES.items():
        order, other = shop.new_orders(2)
        status, text = shop.steady.ask(f"/trials/{order}/{mistake}", other=other)
        assert status != 200 and f"fencegate: {reason}: " in text, f"{mistake}: {status} {text}"
        assert shop.paid([order, other]) == {order: 0, other: 0}, f"{mistake} has written"
        assert shop.steady.expect(f"/orders/{order}/pay", amount=1)["paid"] == 1


def check_deny(pair):
    shop = pair.shop("fenced")
    pair.site.need("gate")
    for driver in JDBC_DRIVERS[pair.server] if pair.service == "spring" else [None]:
        [order] = shop.new_orders(1)
        instance = Instance(shop, pair.site.ports[servers.GATE_PORTS[pair.store]], pair.site.ports[6379], driver=driver)
        assert instance.expect(f"/orders/{order}/settle", total=5)["paid"] == 5
        assert "missing-token" not in instance.log.read_text(), f"the framework has hidden a refusal:\n{instance.end_of_log()}"
        assert instance.ask("/orders", "GET")[0] != 200, "this gate doesn't deny"
        if driver:
            check_timeout(shop, instance)
    if pair.service == "spring":
        check_timeout(shop, shop.steady)


def check_timeout(shop, instance):
    [order] = shop.new_orders(1)
    path = f"/trials/{order}/timed"
    sleep = SLEEP[shop.pair.server]
    # The first query loads so many classes that it could reach the timeout.
    instance.expect(f"/trials/{order}/untimed", query="SELECT 2")
    instance.expect(path, query="SELECT 2")
    status, text = instance.ask(path, query=sleep)
    assert status == 500 and re.search("canceling statement|max_statement_time|cancelled due to timeout", text), f"{status} {text}"
    running = RUNNING[shop.pair.server]
    wait_until("the end of the slow statement", lambda: not any(sleep in query for query, in shop.sql(running)), PATIENCE, 0.1)
    instance.expect(path, query="SELECT 2")
    assert shop.paid([order]) == {order: 3}
