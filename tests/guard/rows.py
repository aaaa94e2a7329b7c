"""Which changes a guard refuses."""

from contextlib import closing

ALL = "UPDATE t SET paid = 1"
SEVEN = ALL + " WHERE id = 7"
UUID = "0a1b2c3d-4e5f-4a6b-8c7d-9e0f1a2b3c4d"
HOSTILE = """Ö'r"d`e.r\\ $body$ :x %s ?;// --=${y}"""


def each_change_needs_the_lock_of_its_row(db):
    db.table()
    db.guard("t", "order/{id}")
    upserts = ["INSERT INTO t VALUES (7, 1) ON CONFLICT (id) DO UPDATE SET paid = 1"]
    upserts += [f"MERGE INTO t USING (SELECT) s ON id = 7 WHEN MATCHED THEN {what}" for what in ("DELETE", "UPDATE SET paid = 1")]
    if not db.is_postgres:
        upserts = ["REPLACE t VALUES (7, 1)", "INSERT IGNORE t VALUES (7, 1) ON DUPLICATE KEY UPDATE paid = 1"]
        upserts += ["DELETE IGNORE FROM t WHERE id = 7", "UPDATE t, t AS u SET t.paid = 1 WHERE t.id = 7"]
        db.needs("UPDATE IGNORE t SET id = 8 WHERE id = 7", "order/7", "order/8")
    for statement in [SEVEN, "DELETE FROM t WHERE id = 7", *upserts]:
        db.needs(statement, "order/7")
    db.needs("DELETE FROM t", "order/7", "order/70")
    db.needs("UPDATE t SET id = 8 WHERE id = 7", "order/7", "order/8")
    db.expect("passes", "INSERT INTO t VALUES (9, 0)")
    assert db.refusal(SEVEN).endswith("needs the lock order/7")
    for name in ["order/70", "order/", "xorder/7", "Order/7", "order/7 ", "order/07", "x,order/7", "order/7=1", "order/%", "ördér/7"]:
        db.expect("wrong-lock", SEVEN, name)
        db.expect("wrong-lock", SEVEN, resource=name, token="34")
    db.expect("missing-token", SEVEN, resource="order/7", token="", fences="")
    db.expect("missing-token", SEVEN, guard="on")
    db.through_gate("missing-token", SEVEN)
    db.through_gate("passes", SEVEN, resource="order/7", token=34)
    db.through_gate("passes", ALL, "order/7", "order/70")
    db.through_gate("passes", ALL, guard="off")


def a_key_has_one_text(db):
    digits = UUID.replace("-", "")
    cases = [("char(9)", "'a'", "", "a"), ("varchar(9)", "'a '", "", "a "), ("decimal(5, 2)", "-7.5", "", "-7.50")]
    cases += [("date", "'2024-03-01'", "", "2024-03-01")]
    if db.is_postgres:
        db.sql("CREATE COLLATION loose (provider = icu, locale = 'und-u-ks-level1', deterministic = false)")
        db.sql("CREATE DOMAIN number AS bigint", "SET DateStyle = German", "SET bytea_output = escape")
        cases += [("text COLLATE loose", "'é,=%2C😀'", "", "é,=%2C😀"), ("number", "7", "", "7")]
        cases += [("bytea", r"'\x00ff'", ":hex", "00ff")]
    else:
        cases += [("text CHARSET utf8mb4", "'é,=%2C😀'", "", "é,=%2C😀"), ("varbinary(9)", "0x00ff", ":hex", "00ff")]
        cases += [(f"varchar(9) CHARSET {name}", "'é'", "", "é") for name in ("latin1", "utf16")]
        cases += [("binary(16)", f"0x{digits}", ":uuid", UUID), ("char(32)", f"'{digits}'", ":uuid", UUID)]
    if db.product != "mysql":
        cases += [("uuid", f"'{UUID.upper()}'", spelling, UUID) for spelling in ("", ":uuid")]
    for kind, value, spelling, text in [*cases, ("text", f"'{'x' * 900}'", "", "x" * 900)]:
        db.table(kind, value)
        db.guard("t", f"k/{{id{spelling}}}")
        db.needs(ALL, f"k/{text}")
        db.expect("passes", ALL, resource=f"k/{text}", token="0")
        for other in {text.upper(), text[:-1], text + " "} - {text}:
            db.expect("wrong-lock", ALL, f"k/{other}", resource=f"k/{other}", token="34")


def a_number_in_a_variable_does_not_change_later_comparisons(db):
    db.table()
    db.guard("t", "{id}")
    db.expect("passes", SEVEN, resource=7, token=34)
    db.expect("wrong-lock", SEVEN, resource="07", token="34")
    db.expect("missing-token", SEVEN, resource="7", token="")


def a_null_key_has_no_lock(db):
    db.table("integer", "NULL")
    db.guard("t", "order/{id}")
    assert "NULL key" in db.refusal(ALL, "order/", "order/NULL")
    db.expect("passes", ALL, guard="off")


def without_a_gate_the_guard_can_be_off_for_a_session(db):
    db.table()
    db.guard("t", "order/{id}", "--inserts")
    with closing(db.connect(db.store)) as session:
        session.cursor().execute("SET fencing.guard = 'off'" if db.is_postgres else "SET @fencing_guard = 'off'")
        for statement in ["INSERT INTO t VALUES (9, 0)", ALL, "DELETE FROM t", "TRUNCATE t"]:
            db.expect("passes", statement, session=session)


def a_second_run_replaces_the_guard(db):
    db.table("serial PRIMARY KEY" if db.is_postgres else "integer AUTO_INCREMENT PRIMARY KEY")
    for _ in range(2):
        db.guard("t", "{{{id}}} {paid}", "--inserts")
    db.needs(SEVEN, "{7} 0", "{7} 1")
    db.expect("passes", "INSERT INTO t (paid) VALUES (0)", "{1} 0", "{71} 0")
    db.needs("INSERT INTO t VALUES (9, 0)", "{9} 0")
    db.guard("t", "nightly")
    db.needs("TRUNCATE t" if db.is_postgres else ALL, "nightly")
    db.expect("passes", "INSERT INTO t VALUES (9, 0)")
    for _ in range(2):
        db.guard("t", "other/{id}", "--remove")
    db.expect("passes", "DELETE FROM t")
    assert not db.sql("SELECT 1 FROM information_schema.routines WHERE routine_definition LIKE '%nightly%'")


def a_wrong_migration_fails_and_leaves_the_old_guard(db):
    db.table()
    db.sql("ALTER TABLE t ADD at timestamp NULL, ADD size float, ADD raw " + ("bytea" if db.is_postgres else "binary(4)"))
    db.guard("t", "order/{id}")
    for column in ["di", "íd", "id ", "at", "size", "raw", "id:hex", "raw:uuid"]:
        assert "has no column" in db.script(db.printed("t", f"{{{column}}}")).stderr.splitlines()[0 if db.is_postgres else -1], column
    assert db.script(db.printed("T", "nightly")).returncode != 0
    db.needs(SEVEN, "order/7")
    if not db.is_postgres:
        db.sql("ALTER TABLE t ENGINE = MyISAM")
        assert "value of 'fencegate guard: there is no table t with" in db.script(db.printed("t", "nightly")).stderr


def another_trigger_cannot_change_the_key(db):
    db.table()
    db.guard("t", "order/{id}")
    if db.is_postgres:
        db.sql("CREATE FUNCTION shift() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.id = 8; RETURN NEW; END'")
    db.sql("CREATE TRIGGER zz BEFORE UPDATE ON t FOR EACH ROW " + ("EXECUTE FUNCTION shift()" if db.is_postgres else "SET NEW.id = 8"))
    db.needs(SEVEN, "order/7", "order/8")


def a_generated_column_can_be_the_key(db):
    db.table()
    db.sql("ALTER TABLE t ADD twice integer GENERATED ALWAYS AS (id * 2) " + ("STORED" if db.is_postgres else "VIRTUAL"))
    db.guard("t", "k/{twice}")
    db.needs("UPDATE t SET id = 8 WHERE id = 7", "k/14", "k/16")


def a_second_run_lets_open_sessions_see_a_new_type(db):
    db.table()
    for kind in ["integer", "bigint"]:
        db.sql(f"ALTER TABLE t ALTER id TYPE {kind}")
        db.guard("t", "order/{id}")
        db.needs(SEVEN, "order/7")


def long_names_and_renamed_tables_keep_their_own_guards(db):
    names = ["x" * 62 + end for end in "aA"]
    for name in names:
        db.sql(f"CREATE TABLE {db.quoted(name)} AS SELECT 7 AS id")
        db.guard(name, name + "/{id}")
    for name in names:
        db.needs(f"DELETE FROM {db.quoted(name)}", name + "/7")
    db.table()
    db.guard("t", "old/{id}")
    db.sql("ALTER TABLE t RENAME TO renamed")
    db.table()
    assert (db.script(db.printed("t", "new/{id}")).returncode == 0) == db.is_postgres
    db.needs("DELETE FROM renamed", "old/7", "old/70")
    db.sql("DROP TABLE renamed")


def hostile_table(db):
    """Returns the arguments of `guard`, a change, and its lock."""
    name = db.quoted(HOSTILE)
    if db.is_postgres:
        db.sql(f"CREATE SCHEMA IF NOT EXISTS {name}")
    table = f"{name if db.is_postgres else 'shop'}.{name}"
    # MySQL's catalogue garbles a backtick in the code of a trigger.
    column = name.replace("``", "")
    db.sql(f"DROP TABLE IF EXISTS {table}", f"CREATE TABLE {table} AS SELECT 7 AS {column}")
    pattern = HOSTILE.replace("{", "{{").replace("}", "}}") + f"{{{column}}}"
    return [table, pattern], f"DELETE FROM {table}", HOSTILE + "7"


def names_and_settings_cannot_change_the_code(db):
    settings = {
        "postgres": "SET search_path = ''; SET standard_conforming_strings = off;\n",
        "mysql": "SET sql_mode = 'ANSI,NO_BACKSLASH_ESCAPES,TRADITIONAL';\n",
        "mariadb": "SET sql_mode = 'ORACLE,NO_BACKSLASH_ESCAPES,EMPTY_STRING_IS_NULL';\n",
    }
    for before in ["", settings[db.product]]:
        words, change, lock = hostile_table(db)
        db.guard(*words, before=before)
        db.needs(change, lock)
    db.through_gate("passes", change, lock)
    if db.is_postgres:
        db.sql("CREATE FUNCTION strpos(text, text) RETURNS integer RETURN 1", "SET search_path = public, pg_catalog")
        db.needs(change, lock)
        db.sql("RESET search_path")


def partitioned_table(db):
    db.sql("DROP TABLE IF EXISTS t CASCADE", "CREATE TABLE t (id integer, paid integer) PARTITION BY LIST (id)")
    db.sql("CREATE TABLE low PARTITION OF t FOR VALUES IN (7)", "INSERT INTO t VALUES (7, 0)")
    db.sql("CREATE TABLE high PARTITION OF t FOR VALUES IN (8) PARTITION BY LIST (paid)", "CREATE TABLE leaf PARTITION OF high DEFAULT")


def partitions_and_heirs_are_guarded(db):
    partitioned_table(db)
    for _ in range(2):
        db.guard("t", "order/{id}")
    db.needs("UPDATE t SET id = 8", "order/7", "order/8")
    db.needs("DELETE FROM low", "order/7")
    for table in ["t", "low", "leaf"]:
        db.expect("wrong-lock", f"TRUNCATE {table}", "order/7")
    db.expect("passes", "TRUNCATE t", guard="off")
    db.table()
    db.sql("CREATE TABLE heir () INHERITS (t)", "INSERT INTO heir VALUES (9, 0)")
    db.guard("t", "order/{id}")
    db.needs(ALL + " WHERE id = 9", "order/9")


SCENES = [
    each_change_needs_the_lock_of_its_row,
    a_key_has_one_text,
    a_number_in_a_variable_does_not_change_later_comparisons,
    a_null_key_has_no_lock,
    without_a_gate_the_guard_can_be_off_for_a_session,
    a_second_run_replaces_the_guard,
    a_wrong_migration_fails_and_leaves_the_old_guard,
    another_trigger_cannot_change_the_key,
    a_generated_column_can_be_the_key,
    long_names_and_renamed_tables_keep_their_own_guards,
    names_and_settings_cannot_change_the_code,
]
OF_POSTGRES = [a_second_run_lets_open_sessions_see_a_new_type, partitions_and_heirs_are_guarded]
