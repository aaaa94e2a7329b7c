"""Runs bank.py on a store, directly or through the gate, and compares the accounts with the acknowledged payments."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack

import page
import recipes
import servers
from programs import HERE, IS_LONG

SEED = int(os.environ.get("FENCEGATE_SEED", "1"))
# The recipe of each bank. psycopg2 prepares no statements, which pgbouncer before 1.21 can't pass on.
BANKS = {"postgres": "sqlalchemy-psycopg", "pgbouncer": "sqlalchemy-psycopg2", "mysql": "sqlalchemy-pymysql", "redis": "redis-py"}


def check_fenced(site, name):
    recipe = recipes.RECIPES[BANKS[name]]
    site.need("redis", recipe.store, "gate", name)
    port = servers.PGBOUNCER if name == "pgbouncer" else servers.GATE_PORTS[recipe.store]
    differences, counts = run(site, recipe, site.ports[port], 5000 if IS_LONG else 200, is_fenced=True)
    assert not any(differences), f"seed {SEED}: the accounts lack these amounts: {differences}"
    assert counts.get("refused"), "no teller was refused"
    if name == "pgbouncer":
        logins = site.log("pgbouncer").count("new connection to server")
        assert 0 < logins <= 6, f"pgbouncer has opened {logins} connections for a pool of 6"
    return ", ".join(f"{count} {outcome}" for outcome, count in sorted(counts.items()))


def check_unfenced(site, name):
    recipe = recipes.RECIPES[BANKS[name]]
    site.need("redis", recipe.store)
    differences, _ = run(site, recipe, site.ports[servers.STORE_PORTS[recipe.store]], 1000 if IS_LONG else 20, is_fenced=False)
    assert differences[0] > 0, "no update was lost, so the bank shows nothing"
    return f"{sum(map(bool, differences))} accounts have lost updates"


def run(site, recipe, port, payments, is_fenced):
    """Returns the amount that each account lacks, and how the payments have ended."""
    accounts = list(site.new_orders(recipe.store, 100))
    module = recipe.file.removesuffix(".py")
    if not is_fenced:
        # The recipes themselves fail without a gate.
        text = (site.folder / recipe.file).read_text().replace('"FENCE"', '"ECHO"')
        text = text.replace("fencegate.set_config", "set_config").replace("fencegate = ON, ", "")
        module = f"without_fence_{recipe.store}"
        (site.folder / f"{module}.py").write_text(text.replace(str(site.ports[servers.GATE_PORTS["redis"]]), str(port)))
    plan = {"module": module, "port": port, "accounts": accounts, "points": page.points(recipe.file)}
    plan |= {"payments": payments, "seed": SEED, "is_fenced": is_fenced}
    variables = recipes.environment(site, recipe.scheme, port, recipe.client)
    # pgbouncer repeats a client's settings on each connection that it gives to this client.
    variables |= {"PGAPPNAME": "bank", "PGTZ": "Asia/Tokyo"}
    with ExitStack() as stack:
        command = [sys.executable, HERE / "bank.py", json.dumps(plan)]
        printed = servers.start(stack, command, cwd=site.folder, env=variables, stdout=subprocess.PIPE).stdout.read()
    assert printed, "bank.py has failed"
    result = json.loads(printed)
    assert not result["faults"], f"seed {SEED}: {len(result['faults'])} faults, such as:\n" + "\n".join(result["faults"][:5])
    stored = site.paid(recipe.store, accounts)
    return [paid - there for paid, there in zip(result["paid"], stored, strict=True)], result["counts"]
