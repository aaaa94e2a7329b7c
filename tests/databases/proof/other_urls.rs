//! A server is known by what it says of itself, whatever URL leads to it.

use serde_json::Value;

use super::after_kill::active;
use super::{LATCH, add_user, lose_answer, with_user};
use crate::databases::database::{Database, PKI, raise};
use crate::harness::etcd::Etcd;
use crate::harness::gate::{Gate, Setup, wait_until};
use crate::harness::ports::free_port;
use crate::http::standby::wait_active;

const BY_NAME: &str = "tcp://localhost:{port}";

for_both!(
    statement_is_ended_after_a_restart_with_another_url,
    lost_statement_is_ended_after_a_reload_with_another_url,
    gate_with_another_url_ends_a_lost_session_and_one_of_a_killed_gate,
);

fn statement_is_ended_after_a_restart_with_another_url(db: &Database) {
    let several = format!(
        "{}://127.0.0.1:{},localhost:{{port}}",
        db.pick("postgres", "mysql"),
        free_port()
    );
    let (plain, own) = (db.setup(""), with_user(db.setup("")));
    for after in [plain.url(BY_NAME), own.clone().url(BY_NAME), own.url(&several)] {
        let mut gate = db.setup("").settle_after("100ms").start(db.port);
        let mut old = db.holder(&gate, 33);
        let lock = db.block(&mut old);
        gate.setup = after.settle_after("100ms");
        gate.start();
        let mut new = db.holder(&gate, 34);
        drop(lock);
        assert_eq!(new.run(LATCH), ["0"]);
    }
}

fn lost_statement_is_ended_after_a_reload_with_another_url(db: &Database) {
    let relay = db.relay();
    let mut gate = db.setup("").start(relay.port);
    let lock = lose_answer(db, &gate, &relay, db.holder(&gate, 33));
    gate.setup = with_user(db.setup("")).url(&format!("tcp://127.0.0.1:{}", db.port));
    gate.reload();
    raise(&gate, 34);
    drop(lock);
    assert_eq!(db.direct().run(LATCH), ["0"]);
}

fn gate_with_another_url_ends_a_lost_session_and_one_of_a_killed_gate(db: &Database) {
    let (etcd, relay) = (Etcd::one(), db.relay());
    let mut one = active(db.setup(""), relay.port, &etcd, "10m");
    let other = active(db.setup("").url(BY_NAME), db.port, &etcd, "10m");
    let lock = lose_answer(db, &one, &relay, db.holder(&one, 33));
    let mut new = db.holder(&other, 34);
    drop(lock);
    assert_eq!(new.run(LATCH), ["0"]);
    let mut old = db.holder(&one, 34);
    let lock = db.block(&mut old);
    one.kill();
    other.wait_for_log("another gate has not stopped cleanly");
    let mut new = db.holder(&other, 35);
    drop(lock);
    assert_eq!(new.run(LATCH), ["0"]);
}

#[test]
fn another_server_gives_no_proof_and_does_not_hide_a_session_that_is_alive() {
    let (db, (_server, other)) = (Database::postgres(), Database::own_postgres());
    let mut gate = db.gate();
    let mut old = db.holder(&gate, 33);
    let lock = db.block(&mut old);
    gate.setup = with_user(db.setup("")).url(&format!("tcp://127.0.0.1:{}", other.port));
    gate.start();
    gate.wait_for_log("the gate needs a listener that leads to it");
    assert_eq!(gate.try_raise("db", 34, "100ms").status, 503);
    gate.setup.rules += &format!(
        "\n  - {{ name: second, protocol: postgres, bind: \"127.0.0.1:{}\", \
         upstream: {{ url: \"tcp://localhost:{}\", username: {}, password_file: {:?} }}, \
         rules: [{{ name: all, resource: second, token: {{ startup_option: fencegate.token }} }}] }}",
        free_port(),
        db.port,
        add_user(&db, "second_watcher", "pg_read_all_stats"),
        PKI.path("password")
    );
    gate.reload();
    gate.wait_for_log("an old session is still alive");
    assert_eq!(gate.metric("fencegate_proof_findings_total", &["alive"]), 1.0);
    drop(lock);
    raise(&gate, 34);
}

/// Kills the one active gate, changes the identity of its session, and starts it with another URL.
fn restart_with_record(gate: &mut Gate, etcd: &Etcd, change: impl Fn(&mut Value)) {
    gate.kill();
    let (control, all) = (etcd.control(), || {
        Some(etcd_client::GetOptions::new().with_prefix())
    });
    let found = control.must(async |mut client| client.get("/p/session:", all()).await);
    let mut record: Value = serde_json::from_slice(found.kvs()[0].value()).unwrap();
    let mut identity = serde_json::from_str(record["identity"].as_str().unwrap()).unwrap();
    change(&mut identity);
    record["identity"] = identity.to_string().into();
    control.put(found.kvs()[0].key_str().unwrap(), &record.to_string());
    gate.setup.url = BY_NAME.into();
    gate.start();
    wait_active(gate);
}

#[test]
fn mysql_copy_with_the_same_names_and_start_is_left_alone_and_a_record_of_0_9_is_proved() {
    let (db, etcd) = (Database::mysql(), Etcd::one());
    let store = format!(
        "{{ kind: etcd, endpoints: {:?}, prefix: /p/, owner_ttl: 5s }}",
        etcd.endpoints()
    );
    let mut gate = Setup {
        store,
        ..with_user(db.setup(""))
    }
    .start(db.port);
    wait_active(&gate);
    let mut old = db.holder(&gate, 33);
    let lock = db.block(&mut old);
    wait_until("the record", || etcd.control().count("/p/session:") == 1);
    restart_with_record(&mut gate, &etcd, |it| it["instance"] = "8000-0242ac110002".into());
    gate.wait_for_log("the gate needs a listener that leads to it");
    db.wait_until_blocked();
    restart_with_record(&mut gate, &etcd, |it| {
        drop(it.as_object_mut().unwrap().remove("instance"))
    });
    gate.wait_for_log("confirms that old sessions are gone");
    drop(lock);
    assert_eq!(db.direct().run(LATCH), ["0"]);
}
