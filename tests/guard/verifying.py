"""What `verify` finds under `scope: transaction`."""

import json
import time

from programs import IS_LONG
from rows import hostile_table, partitioned_table


def checks(site, url, *words, code=0):
    """The result and the detail of each check, and the resources."""
    site.need("redis")
    lock = ["--lock", f"redis://127.0.0.1:{site.ports[6379]}", "--name", "trial"]
    ended = site.attempt(site.program, "verify", "--json", *lock, "--via", f"URL={url}", *words)
    assert ended.returncode == code, ended
    [place] = json.loads(ended.stdout)["places"]
    assert not place["left"], place
    return {one["check"]: f"{one['result']}: {one['detail']}" for one in place["checks"]} | {"resources": place["resources"]}


def verify(db, *words, code=0):
    return checks(db.site, f"{db.protocol}://{db.user}@127.0.0.1:{db.gate}/shop", *words, code=code)


def finds(db, text, guard="t"):
    found = verify(db, "--guard", guard, code=1)
    assert found["guard"].startswith("fails") and text in found["guard"], (text, found)


def missing_pass_needs_a_shown_guard(db):
    db.table()
    assert "--guard TABLE" in verify(db, code=1)["guard"]
    finds(db, "has no guard")
    db.guard("t", "order/{id}")
    found = verify(db, "--guard", "t", "--guard", "t=order/{id}")
    assert found["guard"].startswith("ok: t needs the lock order/{id}") and "data is unchanged" in found["late-write"], found
    finds(db, "no such table", "T")
    finds(db, "another pattern, order/{id}", "t=Order/{id}")
    assert db.sql("SELECT * FROM t ORDER BY id") == [(7, 0), (70, 0)]
    db.sql("ALTER TABLE t RENAME COLUMN id TO number")
    finds(db, "column id")


def hostile_names_are_verified(db):
    words, _, _ = hostile_table(db)
    db.guard(*words, "--inserts")
    assert "also for INSERT" in verify(db, "--guard", "=".join(words))["guard"]


def a_changed_or_partial_guard_is_found(db):
    db.table()
    assert db.script(db.printed("t", "order/{id}").replace("> 0", ">= 0")).returncode == 0
    finds(db, "has been changed")
    db.guard("t", "order/{id}", "--inserts")
    inserts = "event_object_table = 't' AND event_manipulation = 'INSERT'"
    [(name,)] = db.sql(f"SELECT trigger_name FROM information_schema.triggers WHERE {inserts}")
    db.sql(f"DROP TRIGGER {name}" + " ON t" * db.is_postgres)
    finds(db, "lacks the trigger")


def other_rules_are_verified(db):
    """This scene comes last, because the gate goes on using the resources of earlier rules."""
    db.table()
    db.guard("t", "last/{id}")
    db.set_rule("missing: deny", token="epoch")
    assert "guard" not in verify(db, "--name", "second")
    assert verify(db, "--guard", "t")["guard"].startswith("ok")
    db.set_rule("missing: deny", resource="whole")
    verify(db, code=2)
    assert verify(db, "--yes")["resources"] == ["whole"]
    db.set_rule("mode: observe")
    assert "mode: observe" in verify(db, code=1)["gate"]


def a_disabled_guard_is_found(db):
    partitioned_table(db)
    for change, text in [
        ("ALTER TABLE leaf DISABLE TRIGGER fencegate_guard_rows", "on leaf is disabled"),
        ("ALTER TABLE t ENABLE REPLICA TRIGGER fencegate_guard_moves", "on t is disabled"),
        ("DROP TRIGGER fencegate_guard_notes ON t", "lacks the trigger fencegate_guard_notes"),
        ("CREATE TABLE later PARTITION OF t DEFAULT", "truncate on later"),
    ]:
        db.guard("t", "order/{id}")
        db.sql(change)
        finds(db, text)
    edits = [("ROW EXEC", "ROW WHEN (false) EXEC"), ("AFTER UPDATE", "AFTER UPDATE OF id"), ("= iso", "= iso SET fencing.guard = off")]
    for old, new in edits if IS_LONG else edits[:1]:
        db.site.sql("postgres", db.printed("t", "other").replace(old, new))
        finds(db, "has been changed")
    db.site.sql("postgres", db.printed("t", "order/{id}"))
    verify(db, "--guard", "t")
    for name, value in [("fencing.guard", "off"), ("session_replication_role", "replica"), ("fencegate.token", "1")]:
        db.site.sql("postgres", f"ALTER ROLE owner SET {name} = '{value}'")
        finds(db, f"{name} is set")
        db.site.sql("postgres", "ALTER ROLE owner RESET ALL")


def the_large_tokens_of_verify_lift_no_floor(db):
    db.table()
    db.guard("t", "floor/{id}")
    db.set_rule("missing: pass, forget_after: 1s")
    for token in ["77001", "77002"]:
        db.through_gate("passes", "SELECT 2", resource=f"order/{token}", token=token)
        while f"order/{token}" in db.site.fencegate("fences", "list", "-c", "fence.yaml"):
            time.sleep(0.5)
        assert f'"{token}"' in db.site.fencegate("fences", "floors", "--json", "-c", "fence.yaml")
        verify(db, "--name", token, "--guard", "t")


def redis_is_tried_beside_the_users_orders(site):
    site.need("redis")
    rule = 'match: { keys: "orders:{id}*" }, resource: "orders/{id}", token: { connection: true }, forget_after: 1h'
    site.set_rule("redis", rule)
    url = f"redis://127.0.0.1:{site.ports[6380]}"
    for prefix in ["orders:", "orders:7:"]:
        found = checks(site, url, "--prefix", prefix)
        [resource] = found["resources"]
        assert "fencegate-verify-" in resource and "data is unchanged" in found["late-write"], found
    assert not site.redis.keys("orders:*")
    site.set_rule("redis", rule + ", missing: pass")
    assert "missing: deny" in checks(site, url, "--prefix", "orders:", code=1)["guard"]


SCENES = [missing_pass_needs_a_shown_guard, hostile_names_are_verified, a_changed_or_partial_guard_is_found]
OF_POSTGRES = [a_disabled_guard_is_found, the_large_tokens_of_verify_lift_no_floor]
