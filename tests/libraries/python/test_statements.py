"""Which statements count as plain reads."""

import pytest
from fencegate._statements import Effect, effect_of

BOTH = {
    Effect.READS: [
        'SELECT COUNT(*) AS "__count" FROM "orders" WHERE ("orders"."update" IN (%s) AND NOT (note = \'delete; pay(7)\'));',
        "SELECT id FROM orders WHERE id = %(id_1)s LIMIT %(update)s",
        "-- pay(7)\n with recursive n(i) as (values (1) union all select i + 1 from n) select max (i) from n as m(i)",
        "SHOW TABLES",
    ],
    Effect.KEEPS_STATE: ["SELECT 1 FOR NO KEY UPDATE", "select 1 lock in share mode", "SET LOCAL a.b = 1", "ROLLBACK TO a"],
    Effect.MAY_WRITE: [
        "SELECT pay /* now */ (7)",
        'SELECT "pay"(7)',
        "SELECT shop . count(7)",
        "SELECT * FROM pay(7) AS (paid int)",
        "SELECT 1 INTO copy",
        "SELECT 1; TRUNCATE orders",
        "SELECT 'open",
        "SELECT NEXT VALUE FOR numbers",
        "SET @paid = pay(7)",
    ],
    Effect.WRITES: ["", "CALL pay(7)", "WITH o AS (DELETE FROM orders) SELECT 1", "EXPLAIN ANALYZE UPDATE orders SET paid = 0"],
}


@pytest.mark.parametrize(("sql", "effect"), [(sql, effect) for effect, texts in BOTH.items() for sql in texts])
def test_effect(sql, effect):
    assert effect_of(sql, is_mysql=False) is effect_of(sql, is_mysql=True) is effect


@pytest.mark.parametrize(
    ("sql", "writes_in_mysql"),
    [
        (r"SELECT '\', pay(7) -- '", False),
        ("SELECT 1 # pay(7)", False),
        ("SELECT 1 --pay(7)", True),
        ("SELECT 1 /*! , pay(7) */", True),
        ("SELECT $a$, pay(7), $a$", True),
    ],
)
def test_each_server_has_its_own_quotes_and_comments(sql, writes_in_mysql):
    assert effect_of(sql, writes_in_mysql) is Effect.MAY_WRITE
    assert effect_of(sql, not writes_in_mysql) is Effect.READS
