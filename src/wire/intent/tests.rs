//! Texts, and what they do in each dialect.

use super::SqlDialect::{Mysql, Postgres};
use super::SqlIntent::{Nothing, Read, Setup, Unknown, Write};
use super::{SqlDialect, SqlIntent, SqlText};

#[test]
fn only_known_words_are_harmless() {
    let rows = [
        ("", Nothing),
        ("COMMIT;\0", Nothing),
        ("BEGIN; SET a = 1", Setup),
        ("PREPARE p AS INSERT INTO t VALUES (1)", Setup),
        (
            "begin; (select count(*) from t where a in ('; delete') for update)",
            Read,
        ),
        ("SELECT 1; -- DELETE FROM t", Read),
        ("WITH a AS (SELECT 1) SELECT * FROM a", Read),
        ("EXPLAIN ANALYZE SELECT 1", Read),
        ("SHOW COUNT(*) WARNINGS", Read),
        ("SET @a = archive(1)", Unknown),
        ("SHOW TABLES WHERE archive(1)", Unknown),
        ("RESET MASTER", Unknown),
        ("BEGIN; INSERT INTO t VALUES (1)", Write),
        ("SELECT archive(1)", Write),
        ("SELECT archive /* a */ (1)", Write),
        ("SELECT app.count(1)", Write),
        ("SELECT 1 INTO t", Write),
        ("SELECT 1.5INTO t", Write),
        ("SELECT s.nextval", Write),
        ("WITH old AS (DELETE FROM t RETURNING a) SELECT 1", Write),
        ("EXPLAIN ANALYZE EXECUTE p", Write),
        ("COMMIT PREPARED 'a'", Write),
        ("CALL p", Write),
        ("'a'", Write),
    ];
    check(Postgres, &rows);
    check(Mysql, &rows);
}

#[test]
fn postgres_has_its_own_strings_and_comments() {
    check(
        Postgres,
        &[
            ("SELECT $$it's$$; DELETE FROM t", Write),
            ("SELECT $a$ $$ it's $a$, archive(1)", Write),
            ("SELECT $$; DELETE FROM t$$, $1", Read),
            (r"SELECT E'it\'s', archive(1)", Write),
            (r"SELECT 'C:\', archive(1)", Write),
            (r"SELECT 'C:\', E'it\'s'", Read),
            ("SELECT 1 /* a /* b */ it's */; DELETE FROM t", Write),
            ("SELECT 1 -- it's\r; DELETE FROM t", Write),
            ("SELECT 1 /*! , archive(1) */", Read),
            ("SELECT `a; DELETE FROM t", Write),
            ("SELECT \"it's\", \"count\"(1)", Write),
            ("SELECT pg_catalog.pg_get_viewdef(1), pg_catalog.count(*)", Read),
            ("SELECT a[1], '1into' FROM t", Read),
            ("SELECT pg_notify('jobs', '1')", Write),
            ("-- update\nCOPY public.t (a) TO STDOUT WITH (FORMAT csv)", Read),
            ("COPY (SELECT count(*) FROM t) TO STDOUT", Read),
            ("COPY (SELECT archive(1)) TO STDOUT", Write),
            ("COPY (DELETE FROM t RETURNING a) TO STDOUT", Write),
            ("COPY runs (stdout) FROM STDIN", Write),
            ("COPY stdout TO '/tmp/a'", Write),
            ("COPY", Write),
        ],
    );
}

#[test]
fn mysql_has_its_own_strings_and_comments() {
    check(
        Mysql,
        &[
            (r"SELECT 'it\'s', archive(1)", Write),
            (r#"SELECT "a\"b", archive(1)"#, Write),
            (r"SELECT 'it\'s (a)'", Read),
            ("SELECT 1 # it's\n, archive(1)", Write),
            ("SELECT 1--1, archive(1)", Write),
            ("SELECT `it's`, `archive`(1)", Write),
            (r"SELECT \NINTO OUTFILE 'a'", Write),
            ("SELECT 1 AS ['], archive() -- '", Unknown),
            ("SELECT '[1]'", Read),
            ("SELECT NEXT VALUE FOR s", Write),
            ("/*!40101 SET NAMES utf8 */", Setup),
            ("SELECT /*!40001 SQL_NO_CACHE */ * FROM t", Read),
            ("/*!40000 DROP TABLE t */", Write),
            ("/*M! DROP TABLE t */", Write),
            ("/*!99999 SELECT */ DROP TABLE t", Unknown),
            ("/*M!100100 SELECT */ DROP TABLE t", Unknown),
            ("SET GLOBAL a = 1", Write),
            ("SET a = 1, @@global.b = 1", Write),
            ("SET STATEMENT a = 1 FOR DELETE FROM t", Write),
            ("SET a = CONCAT('b', @@global.a), NAMES utf8", Setup),
            ("BEGIN NOT ATOMIC SELECT 1; END", Write),
        ],
    );
}

#[test]
fn a_text_that_writes_with_other_settings_may_write() {
    // standard_conforming_strings = off
    check(Postgres, &[(r"SELECT 'a\'', archive(1) -- '", Unknown)]);
    // NO_BACKSLASH_ESCAPES, and ANSI_QUOTES
    check(Mysql, &[(r"SELECT 'a\', archive(1) -- '", Unknown)]);
    check(Mysql, &[(r#"SELECT 'b\'', 1 AS "a\", archive(1) -- ""#, Unknown)]);
    // In Shift JIS, these two bytes are one character.
    assert_eq!(
        whole(Mysql, b"SELECT 'b\\'', '\x95\\', archive(1) -- '").intent(),
        Unknown
    );
    assert_eq!(
        whole(Mysql, b"SELECT 1 AS \x95`, archive(1) -- `").intent(),
        Unknown
    );
}

#[test]
fn a_text_without_an_end_may_write() {
    for dialect in [Postgres, Mysql] {
        check(
            dialect,
            &[
                ("SELECT 'a", Unknown),
                ("SELECT 1; /* a", Unknown),
                ("SELECT f('a", Write),
            ],
        );
        let start = |text: &str| {
            SqlText {
                is_whole: false,
                ..whole(dialect, text.as_bytes())
            }
            .intent()
        };
        assert_eq!(
            ["", "SELECT 1 ", "SELECT 1;", "BEGIN; /* a long"].map(start),
            [Unknown; 4]
        );
        assert_eq!(["INSERT INTO t", "SELECT archive(1, "].map(start), [Write; 2]);
    }
    let long_tag = format!("SELECT ${0}$ it's ${0}$", "a".repeat(2000));
    check(Postgres, &[(&long_tag, Unknown)]);
}

#[test]
fn a_long_text_is_read_to_its_end() {
    let read = format!("SELECT {}'{}'", "1, ".repeat(5000), "a".repeat(5000));
    let write = format!("{read}; DELETE FROM t");
    for dialect in [Postgres, Mysql] {
        check(dialect, &[(&read, Read), (&write, Write)]);
    }
}

#[test]
fn the_verb_is_a_keyword_or_nothing() {
    let rows = [
        (Postgres, "/* a /* b */ c */ (select 1)", Some("SELECT")),
        (Mysql, "# it's\nrollback", Some("ROLLBACK")),
        (Postgres, "'secret'", None),
        (Mysql, "secret_1", None),
        (Mysql, "", None),
    ];
    for (dialect, text, verb) in rows {
        assert_eq!(whole(dialect, text.as_bytes()).verb().as_deref(), verb, "{text}");
    }
}

#[test]
fn only_a_question_mark_outside_of_strings_is_a_parameter() {
    assert_eq!(
        whole(Mysql, b"INSERT INTO t VALUES (?, '?', /* ? */ ?)").parameters(),
        2
    );
}

fn whole(dialect: SqlDialect, text: &[u8]) -> SqlText<'_> {
    SqlText {
        dialect,
        text,
        is_whole: true,
    }
}

#[track_caller]
fn check(dialect: SqlDialect, rows: &[(&str, SqlIntent)]) {
    for (text, wanted) in rows {
        assert_eq!(
            whole(dialect, text.as_bytes()).intent(),
            *wanted,
            "{dialect:?}: {text}"
        );
    }
}
