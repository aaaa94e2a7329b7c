//! `hold --exact` can't compare the values of a statement whose preparation has failed.

use std::io::Read;
use std::process::{Command, Stdio};

use crate::databases::database::Database;
use crate::harness::backends::python_with;
use crate::harness::gate::program;
use crate::harness::locks::PASSWORD;

/// Its first session ends while it prepares the statement, which waits for a lock.
const JOB: &str = r#"
import os, sys, time, psycopg
text, values = sys.argv[1].encode(), [value.encode() for value in sys.argv[2:]]
boss = psycopg.connect(os.environ["STORE"])
boss.execute("LOCK writes")
session = psycopg.connect(os.environ["DB"])
first = session.pgconn
first.send_prepare(b"", text)
while not boss.execute("SELECT 1 FROM pg_locks WHERE pid = %s AND NOT granted", [first.backend_pid]).fetchone():
    time.sleep(0.02)
print(flush=True)
sys.stdin.readline()
first.get_result()
boss.rollback()
second = psycopg.connect(os.environ["DB"])
second.pgconn.prepare(b"", text)
assert not second.pgconn.exec_prepared(b"", values).error_message
"#;

#[test]
fn exact_keeps_its_exit_code_and_warns_if_the_statement_has_values() {
    let db = Database::postgres();
    for (words, warns) in [
        (&["INSERT INTO writes VALUES ($1)", "7"][..], true),
        (&["INSERT INTO writes VALUES (7)"], false),
    ] {
        let relay = db.relay();
        let gate = db.setup("").start(relay.port);
        let at = |port: u16| format!("postgres://job@127.0.0.1:{port}/{}", db.name);
        let mut hold = Command::new(program());
        hold.args(["hold", "--strict", "--exact", "--lock", "exec:echo 34"])
            .args(["--via", &format!("DB={}", at(gate.port)), "--"])
            .args([&python_with(&["psycopg"]), "-c", JOB])
            .args(words)
            .envs([("PGPASSWORD", PASSWORD), ("STORE", &at(db.port))]);
        let mut job = hold
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        job.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        relay.cut(1);
        drop(job.stdin.take());
        let ended = job.wait_with_output().unwrap();
        let said = String::from_utf8_lossy(&ended.stderr);
        assert!(ended.status.success(), "{said}");
        assert_eq!(
            said.contains("can't know whether the rest is the same"),
            warns,
            "{said}"
        );
    }
}
