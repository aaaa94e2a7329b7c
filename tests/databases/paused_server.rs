//! A server that reads nothing while a statement waits for a lock keeps its connection.

use std::thread;
use std::time::Duration;

use crate::databases::client::{Protocol, message};
use crate::databases::database::Database;
use crate::harness::etcd::Etcd;
use crate::harness::gate::{Gate, Setup, ask, wait_until};

for_both!(
    large_upload_waits_for_a_row_lock,
    large_upload_waits_for_a_row_lock_with_etcd
);

fn large_upload_waits_for_a_row_lock(db: &Database) {
    upload_behind_a_lock(db, &db.setup("").settle_after("1s").start(db.port));
}

fn large_upload_waits_for_a_row_lock_with_etcd(db: &Database) {
    let etcd = Etcd::one();
    let store = format!("{{ kind: etcd, endpoints: {:?} }}", etcd.endpoints());
    let gate = Setup {
        store,
        ..db.setup("")
    }
    .settle_after("1s")
    .start(db.port);
    wait_until("the owner", || {
        ask("GET", "/readyz").send(gate.admin).status == 200
    });
    upload_behind_a_lock(db, &gate);
}

/// Uploads 40 MB. The first row has a key that an open transaction has inserted too.
fn upload_behind_a_lock(db: &Database, gate: &Gate) {
    const ROWS: usize = 4000;
    let mut other = db.direct();
    other.run("DROP TABLE writes; CREATE TABLE writes (n bigint PRIMARY KEY, filler text)");
    other.run("BEGIN; INSERT INTO writes VALUES (0, '')");
    let filler = "x".repeat(10_000);
    let lines: String = (0..ROWS).map(|n| format!("{n}\t{filler}\n")).collect();
    let mut holder = db.holder(gate, 33);
    let upload = thread::spawn(move || {
        holder.begin_upload("").unwrap();
        for piece in lines.as_bytes().chunks(1 << 20) {
            let bytes = match holder.protocol {
                Protocol::Postgres => message(b'd', piece),
                Protocol::Mysql => holder.packets(piece),
            };
            holder.write(&bytes);
        }
        holder.end_upload()
    });
    db.wait_for_sessions(db.pick("wait_event_type = 'Lock'", "info LIKE 'LOAD DATA%'"), "1");
    thread::sleep(Duration::from_millis(2500));
    assert!(!upload.is_finished());
    other.run("ROLLBACK");
    upload.join().unwrap().unwrap();
    assert_eq!(other.run("SELECT count(*) FROM writes"), [ROWS.to_string()]);
}
