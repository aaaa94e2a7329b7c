"""Runs the recipes for Node.js and Go as the page sets them up: with the guard, `missing: pass` and one pool."""

import subprocess
from contextlib import ExitStack

import recipes
import servers
from recipes import Recipe

NODE = {f"{name}-guarded": recipes.RECIPES[name] for name in ("pg", "mysql2")}
GO = {
    "go-postgres": Recipe("postgres", "orders.go", "pgx", "postgres"),
    "go-mysql": Recipe("mysql", "orders.go", "go-sql-driver/mysql", "mysql"),
    "gorm-postgres": Recipe("postgres", "orders.go", "pgx", "postgres", "gorm"),
    "gorm-mysql": Recipe("mysql", "orders.go", "go-sql-driver/mysql", "mysql", "gorm"),
}


def check(site, recipe):
    site.need("redis", recipe.store, "passing_gate")
    with ExitStack() as stack:
        guard(site, recipe.store)
        stack.callback(guard, site, recipe.store, "--remove")
        workers = recipes.Workers(stack, site, recipe, servers.PASSING_PORTS)
        recipes.lose_lock_at_each_point(stack, site, recipe, workers)
        [order] = site.new_orders(recipe.store, 1)
        workers.expect(f"a {order} 1 never", "done")
        workers.expect(f"unlocked UPDATE orders SET paid = 0 WHERE id = {order}", "failed: .*missing-token.*")
        workers.expect("unlocked SELECT sum(paid) FROM orders", "done")
        assert site.paid(recipe.store, [order]) == [1]


def guard(site, store, *options):
    server = {"postgres": "postgres", "mysql": "mariadb"}[store]
    script = subprocess.check_output([site.program, "guard", server, "orders", "order/{id}", *options], text=True)
    if store == "postgres":
        site.sql(store, script)
    else:
        client = ["mariadb", "--no-defaults", "-h127.0.0.1", f"-P{site.ports[3306]}", "-uapp", "-psecret", "shop"]
        subprocess.run(client, input=script, text=True, check=True)
