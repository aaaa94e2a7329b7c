"""The guards that the releases have printed for `t 'order/{id}'`."""

from pathlib import Path

from new_rows import ADD_NINE, ADOPT, NINE
from rows import SEVEN
from verifying import finds, verify

FOLDER = Path(__file__).resolve().parents[1] / "released"


def install(db, variant="", edit=("", ""), release="0.8.0"):
    ended = db.script((FOLDER / release / f"guard/{db.product}{variant}.sql").read_text().replace(*edit))
    assert ended.returncode == 0, ended.stderr


def guard_objects(db):
    names = "SELECT trigger_name FROM information_schema.triggers UNION SELECT routine_name FROM information_schema.routines"
    return {name for (name,) in db.sql(names) if name.startswith("fencegate_guard_")}


def a_released_guard_is_accepted_unless_it_is_changed(db):
    db.table("integer", 7, "NULL")
    for variant, text in [("", "not for INSERT"), ("-inserts", "also for INSERT")]:
        install(db, variant)
        assert text in verify(db, "--guard", "t=order/{id}")["guard"]
        db.through_gate("passes", SEVEN, "order/7")
        db.through_gate("wrong-lock", ADOPT, "order/8")
        db.through_gate("missing-token", [ADD_NINE, NINE])
    install(db, edit=("> 0", ">= 0"))
    finds(db, "has been changed")


def a_released_guard_of_format_2_is_accepted(db):
    db.table("integer", 7, "NULL")
    for variant, text in [("", "not for INSERT"), ("-inserts", "also for INSERT")]:
        install(db, variant, release="0.9.0")
        assert text in verify(db, "--guard", "t=order/{id}")["guard"]
        db.through_gate("passes", SEVEN, "order/7")
        db.through_gate("wrong-lock", SEVEN, "order/8")


def a_released_guard_can_be_replaced_or_removed(db):
    db.table("integer", 7, "NULL")
    db.guard("t", "order/{id}")
    before = guard_objects(db)
    install(db, "-inserts")
    db.guard("t", "order/{id}")
    assert guard_objects(db) == before
    db.needs(ADOPT, "order/8")
    install(db, "-inserts")
    db.guard("t", "order/{id}", "--remove")
    assert guard_objects(db) < before
    db.expect("passes", [ADD_NINE, SEVEN, "DELETE FROM t"])


SCENES = [
    a_released_guard_is_accepted_unless_it_is_changed,
    a_released_guard_of_format_2_is_accepted,
    a_released_guard_can_be_replaced_or_removed,
]
