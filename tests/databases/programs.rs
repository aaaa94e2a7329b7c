//! Unchanged programs and drivers work through the gate, and report a stale token as a database error.

use mysql_async::prelude::Queryable;

use crate::databases::client::block_on;
use crate::databases::database::{BY_USER, Database, assert_error, insert, output};
use crate::harness::backends::{installed, python_with};
use crate::harness::gate::Gate;
use crate::harness::locks::zookeeper::SMALL_JVM;
use crate::harness::locks::{PASSWORD, postgres_program};
use crate::harness::pages::at;

#[test]
fn pgbench_and_pg_dump_work_until_their_token_is_stale() {
    let db = Database::postgres();
    let gate = db.gate();
    let run = |name, token, words: &str| {
        output(
            db.program(&postgres_program(name), gate.port, token)
                .args(words.split(' ')),
        )
    };
    run("pgbench", 1, "-i -n --unlogged-tables").unwrap();
    for (token, mode) in [(2, "simple"), (3, "extended"), (4, "prepared")] {
        assert!(
            run("pgbench", token, &format!("-n -c3 -t20 -M{mode}"))
                .unwrap()
                .contains("60/60")
        );
    }
    assert!(run("pg_dump", 5, "-a").unwrap().lines().count() > 100_000);
    assert_error(run("pg_dump", 4, "-a"), "FATAL:  fencegate: stale-token");
}

#[test]
fn psycopg_is_fenced() {
    let db = Database::postgres();
    python(&db, &db.gate(), "with_psycopg");
}

#[test]
fn asyncpg_is_fenced() {
    let db = Database::postgres();
    python(&db, &db.gate(), "with_asyncpg");
}

#[test]
fn pymysql_is_fenced() {
    let db = Database::mysql();
    let rule = r"name: all, resource: db, token: { SOURCE: program_name, pattern: 'token=(\d+)' }";
    python(&db, &db.setup_with(&[rule]).start(db.port), "with_pymysql");
}

#[test]
fn jdbc_is_fenced() {
    let db = Database::postgres();
    let gate = db.gate();
    let url = format!(
        "jdbc:postgresql://127.0.0.1:{}/{}?user=me&password={PASSWORD}",
        gate.port, db.name
    );
    let mut java = db.program("java", gate.port, 0);
    java.args(SMALL_JVM)
        .args(["-cp", installed("/usr/share/java/postgresql.jar")]);
    assert_eq!(
        output(java.arg(at("tests/databases/Jdbc.java")).arg(url)).unwrap(),
        "ZF001"
    );
    assert_eq!(db.writes(), [1; 600]);
}

#[test]
fn mariadb_client_works_without_compression_and_progress_reports() {
    let db = Database::mysql();
    let gate = db.setup_with(&[BY_USER]).start(db.port);
    let file = gate.folder.path().join("rows");
    std::fs::write(&file, "1\n2\n").unwrap();
    let sql = format!(
        "LOAD DATA LOCAL INFILE {file:?} INTO TABLE writes; ALTER TABLE writes FORCE; SELECT repeat('x', 17000000)"
    );
    let options = "--compress --local-infile --progress-reports --max-allowed-packet=64M";
    assert_eq!(
        db.mariadb(gate.port, 33, options, &sql).unwrap().len(),
        17_000_000
    );
    assert_eq!(
        db.mariadb(gate.port, 34, "", "SELECT current_user(), sum(n) FROM writes")
            .unwrap(),
        "me@%\t3"
    );
}

#[test]
fn mysql_async_is_fenced() {
    let db = Database::mysql();
    let gate = db.setup_with(&[BY_USER]).start(db.port);
    let url = format!(
        "mysql://me%2B33:{PASSWORD}@127.0.0.1:{}/{}?prefer_socket=false",
        gate.port, db.name
    );
    block_on(async {
        let mut old = mysql_async::Conn::from_url(url).await.unwrap();
        old.exec_batch("INSERT INTO writes VALUES (?)", [(1,), (2,)])
            .await
            .unwrap();
        for _ in 0..2 {
            let rows: Vec<u64> = old.exec("SELECT n FROM writes WHERE n > ?", (1,)).await.unwrap();
            assert_eq!(rows, [2]);
        }
        old.reset().await.unwrap();
        old.query_drop(format!("BEGIN; {}", insert(33))).await.unwrap();
        db.login(gate.port).user("job+34").open();
        assert_error(
            old.query_drop("COMMIT").await.map_err(|error| error.to_string()),
            "fencegate: stale-token",
        );
        assert_eq!(db.writes(), [1, 2]);
    });
}

fn python(db: &Database, gate: &Gate, function: &str) {
    let mut python = db.program(&python_with(&["asyncpg", "psycopg", "pymysql"]), gate.port, 33);
    output(python.arg(at("tests/databases/drivers.py")).arg(function)).unwrap();
    assert_eq!(db.writes(), [1, 2, 3]);
}
