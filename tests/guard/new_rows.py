"""Rows without a key, and rows that the transaction has inserted itself."""

from contextlib import closing

from programs import IS_LONG
from rows import ALL, SEVEN, partitioned_table

ADD_NINE = "INSERT INTO t VALUES (9, 0)"
NINE = ALL + " WHERE id = 9"
ADD_KEYLESS = "INSERT INTO t VALUES (NULL, 0)"
DELETE_KEYLESS = "DELETE FROM t WHERE id IS NULL"
CLEAR_SEVEN = "UPDATE t SET id = NULL WHERE id = 7"
ADOPT = "UPDATE t SET id = 8 WHERE id IS NULL"
OFF, ON = "SET LOCAL fencing.guard = 'off'", "SET LOCAL fencing.guard = 'on'"


def a_first_key_needs_only_its_own_lock(db):
    for options in [[], ["--inserts"]]:
        db.table("integer", 7, "NULL")
        db.guard("t", "order/{id}", *options)
        db.needs(ADOPT, "order/8")
        db.needs([ADD_KEYLESS, ADOPT], "order/8")
        db.through_gate("passes", [ADD_KEYLESS, ADOPT], "order/8")
        db.expect("missing-token" if options else "passes", ADD_KEYLESS)
        db.needs([CLEAR_SEVEN, ADOPT], "order/7", "order/8")
        db.expect("wrong-lock", [ADD_KEYLESS, ALL + " WHERE id IS NULL"], "order/7")


def the_holder_can_clear_a_key_and_delete_the_row(db):
    db.table("integer")
    db.guard("t", "child/{id}")
    db.needs(CLEAR_SEVEN, "child/7")
    db.needs([CLEAR_SEVEN, DELETE_KEYLESS], "child/7")
    db.through_gate("passes", [CLEAR_SEVEN, DELETE_KEYLESS], resource="child/7", token=34)
    db.expect("wrong-lock", [CLEAR_SEVEN, "DELETE FROM t"], "child/7")
    db.sql(ADD_KEYLESS)
    db.expect("wrong-lock", DELETE_KEYLESS, fences="child/7=35")
    db.expect("passes", CLEAR_SEVEN, guard="off")
    db.expect("missing-token", DELETE_KEYLESS)


def one_null_column_leaves_a_row_without_a_key(db):
    db.table("integer", 7, "NULL")
    db.guard("t", "{paid}/{id}")
    db.needs(ADOPT, "0/8")
    db.needs(["UPDATE t SET paid = NULL WHERE id = 7", SEVEN], "0/7", "1/7")
    assert "NULL key" in db.refusal(ALL + " WHERE id IS NULL", "0/", "1/")


def a_new_row_can_be_changed_in_the_ways_of_the_manual(db):
    db.table()
    db.guard("t", "order/{id}")
    db.through_gate("passes" if db.is_postgres else "missing-token", [ADD_NINE, NINE])
    db.through_gate("passes", [ADD_NINE, NINE], "order/9")
    db.sql(ADD_NINE)
    db.needs(NINE, "order/9")
    db.table()
    db.guard("t", "customer/{paid}")
    db.needs([ADD_NINE, "UPDATE t SET id = id + 1"], "customer/0")


def an_own_row_needs_a_lock_only_for_a_new_key(db):
    db.table("integer")
    db.guard("t", "order/{id}")
    db.expect("passes", [ADD_NINE, NINE, NINE, "DELETE FROM t WHERE id = 9"])
    db.expect("passes", [ADD_KEYLESS, ALL + " WHERE id IS NULL", DELETE_KEYLESS])
    db.expect("passes", ["SAVEPOINT a", ADD_NINE, "RELEASE a", "SAVEPOINT b", NINE, "ROLLBACK TO b", NINE], "other")
    db.needs([ADD_NINE, "UPDATE t SET id = 8 WHERE id = 9"], "order/8")
    db.needs([ADD_NINE, "UPDATE t SET id = NULL WHERE id = 9", ADOPT], "order/8")
    db.needs(["INSERT INTO t VALUES (7, 0)", SEVEN], "order/7")
    db.expect("passes", ["INSERT INTO t SELECT generate_series(100, 16000)", ALL + " WHERE id >= 100"])
    db.expect("missing-token", [ADD_NINE, "COMMIT AND CHAIN", NINE])


def a_row_beyond_the_limits_of_the_notes_needs_its_lock(db):
    db.table()
    db.guard("t", "order/{id}")
    load = "INSERT INTO t SELECT generate_series(101, 100100)"
    change = ALL + " WHERE id > 100"
    assert db.refusal([load, ADD_NINE, change, change, NINE]).endswith("needs the lock order/9")
    db.expect("missing-token", [load, *[change] * 5])


def an_existing_row_never_becomes_an_own_one(db):
    db.table()
    db.guard("t", "order/{id}")
    upsert = "INSERT INTO t VALUES (7, 0), (9, 0) ON CONFLICT (id) DO "
    db.expect("passes", [upsert + "NOTHING", ADD_NINE + " ON CONFLICT (id) DO UPDATE SET paid = 1", NINE])
    db.needs([upsert + "NOTHING", SEVEN], "order/7")
    db.needs([ADD_NINE, OFF, SEVEN, ON, SEVEN], "order/7")
    db.needs([ADD_NINE, "ALTER TABLE t DISABLE TRIGGER USER", SEVEN, "ALTER TABLE t ENABLE TRIGGER USER", SEVEN], "order/7")
    for change in [SEVEN, upsert + "UPDATE SET paid = 1"]:
        db.expect("wrong-lock", [change, "SET LOCAL fencegate.fences = 'other=1'", SEVEN], "order/7")


def a_row_in_the_place_of_an_own_one_needs_its_lock(db):
    db.table()
    db.guard("t", "order/{id}")
    db.expect("missing-token", [ADD_NINE, "CLUSTER t USING t_pkey", ALL + " WHERE id = 70 AND ctid = '(0,3)'"])
    db.table()
    db.guard("t", "order/{id}")
    db.sql("BEGIN", "SAVEPOINT a", ADD_NINE, "ROLLBACK TO a")
    with closing(db.connect(db.store)) as other, other.cursor() as cursor:
        cursor.execute("VACUUM (FREEZE, INDEX_CLEANUP ON) t")
        cursor.execute(ADD_NINE)
    db.expect("missing-token", NINE + " AND ctid = '(0,3)'")


def a_move_to_another_partition_is_no_insert(db):
    for options in [["--inserts"], []]:
        partitioned_table(db)
        db.sql("CREATE TABLE rest PARTITION OF t DEFAULT")
        db.guard("t", "order/{id}", *options)
        db.needs([CLEAR_SEVEN, DELETE_KEYLESS], "order/7")
        for moves in [["UPDATE t SET id = 8"], [CLEAR_SEVEN, ADOPT]]:
            db.needs(moves, "order/7", "order/8")
            db.expect("wrong-lock", [*moves, "SET LOCAL fencegate.fences = 'other=1'", ALL], "order/7", "order/8")
        db.sql("BEGIN", OFF, ADD_KEYLESS, "COMMIT")
        db.needs(ADOPT, "order/8")
    db.expect("passes", ["DELETE FROM low", ADD_NINE, NINE], "order/7")
    db.needs([ADD_NINE, "UPDATE t SET id = 8 WHERE id = 9"], "order/8")


SCENES = [
    a_first_key_needs_only_its_own_lock,
    the_holder_can_clear_a_key_and_delete_the_row,
    one_null_column_leaves_a_row_without_a_key,
    a_new_row_can_be_changed_in_the_ways_of_the_manual,
]
OF_POSTGRES = [
    an_own_row_needs_a_lock_only_for_a_new_key,
    an_existing_row_never_becomes_an_own_one,
    a_row_in_the_place_of_an_own_one_needs_its_lock,
    a_move_to_another_partition_is_no_insert,
]
if IS_LONG:
    OF_POSTGRES.append(a_row_beyond_the_limits_of_the_notes_needs_its_lock)
