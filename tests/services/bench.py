"""Compares the rate of payments with library and guard, and with the recipe by hand and no guard. Both use one gate.

The two take turns in short rounds, so that a machine whose speed drifts slows both. No client waits for another's lock.
"""

import statistics
import time
from concurrent.futures import ThreadPoolExecutor

CLIENTS = 4
WARM_UP_SECONDS = 8
ROUND_SECONDS = 1


def measure(pair):
    library, recipe = pair.shop("fenced"), pair.shop("recipe")
    rates = {library: [], recipe: []}
    with ThreadPoolExecutor(CLIENTS) as clients:
        for shop in rates:
            rate(clients, shop, WARM_UP_SECONDS)
        for number in range(pair.options.rounds):
            for shop in (library, recipe) if number % 2 else (recipe, library):
                rates[shop].append(rate(clients, shop, ROUND_SECONDS))
    ratios = [ours / theirs for ours, theirs in zip(rates[library], rates[recipe], strict=True)]
    low, median, high = statistics.quantiles(ratios, method="inclusive")
    spread = f"quartiles {low:.2f} to {high:.2f}, all {min(ratios):.2f} to {max(ratios):.2f}"
    return f"ratio {median:.2f} ({spread}); {statistics.median(rates[library]):.0f} and {statistics.median(rates[recipe]):.0f} a second"


def rate(clients, shop, seconds):
    orders = shop.new_orders(CLIENTS)
    began = time.monotonic()

    def pay(order):
        count = 0
        while time.monotonic() < began + seconds:
            shop.steady.expect(f"/orders/{order}/pay", amount=1)
            count += 1
        return count

    counts = dict(zip(orders, clients.map(pay, orders), strict=True))
    elapsed = time.monotonic() - began
    assert shop.paid(orders) == counts
    return sum(counts.values()) / elapsed
