//! Two resources become one while the first has unsettled writes. A new holder comes by way of the second.

use crate::harness::etcd::Etcd;
use crate::harness::gate::sessions::{self, BY_TLV, Backend, Manners};
use crate::harness::gate::{
    Conn, Front, Gate, RULE, Setup, Stub, ask, put, rule_with, start_with, wait_until,
};
use crate::harness::redis::{self, Client, assert_contains};
use crate::http::all_active;
use crate::http::standby::wait_active;

const RELOADED: &str = "the configuration was read again";
const WARNING_OF_ANOTHER_GATE: &str = "another gate has the earlier names";
const WARNING_OF_A_CRASH: &str = "its writes under the old names";

fn setup() -> Setup {
    Setup::default().settle_after("10m").front(Front::Http1)
}

fn merged() -> String {
    RULE.replace("bucket/{bucket}", "all")
}

fn merge(gate: &mut Gate) {
    gate.setup.rules = merged();
    gate.reload();
}

/// Writes the configuration from `setup` again. SIGHUP doesn't wait for the old writes.
pub fn reload_by_signal(gate: &Gate) {
    assert_eq!(gate.command("check").0, Some(0));
    send_sighup(gate);
}

pub fn send_sighup(gate: &Gate) {
    let reloads = || gate.log().matches(RELOADED).count();
    let before = reloads();
    gate.signal(libc::SIGHUP);
    wait_until("the reload", || reloads() > before);
}

#[track_caller]
pub fn assert_raise_waits(gate: &Gate, resource: &str, token: u64) {
    assert_ne!(gate.try_raise(resource, token, "300ms").status, 200);
}

#[test]
fn only_a_higher_token_waits_for_a_write_under_the_old_name() {
    for options in [&[][..], &["--forget-old-names"]] {
        let (stub, mut gate) = start_with(setup());
        gate.send(put("/a/k", 33)).assert_ok();
        let old = put("/a/k", 33).field("x-stub-hold", "old").spawn(gate.port);
        sessions::wait_for_metric(&gate, "fencegate_in_flight_writes", &[], 1.0);
        gate.setup.rules = merged();
        std::thread::scope(|scope| {
            let reload = scope.spawn(|| gate.try_reload(options));
            gate.wait_for_log(RELOADED);
            gate.send(put("/b/k", 33)).assert_ok();
            assert_raise_waits(&gate, "all", 34);
            assert!(!reload.is_finished());
            stub.release("old");
            assert!(reload.join().unwrap().status.success());
        });
        old.join().unwrap().unwrap().assert_ok();
        gate.send(put("/b/k", 34)).assert_ok();
    }
}

#[test]
fn a_higher_token_waits_also_if_it_is_the_mark_of_the_new_name_already() {
    let (stub, mut gate) = start_with(setup());
    let port = gate.port;
    gate.send(put("/b/k", 34)).assert_ok();
    let old = put("/a/k", 33).field("x-stub-hold", "old").spawn(port);
    stub.wait_for_head(33);
    gate.setup.rules = rule_with(&RULE.replace("bucket/{bucket}", "bucket/b"), "drain_timeout: 1s");
    let reload = std::thread::spawn(move || {
        gate.reload();
        gate
    });
    redis::until(|| put("/b/k", 34).try_send(port).unwrap().status == 503);
    stub.release("old");
    old.join().unwrap().unwrap().assert_ok();
    reload.join().unwrap().send(put("/b/k", 34)).assert_ok();
}

/// The old name `legacy` doesn't tell which bucket its write belongs to.
fn legacy_and_buckets() -> (String, String) {
    let legacy = |resource: &str| {
        let rule = "{ name: legacy, match: { path: '/legacy/{bucket}' }, token: { header: Fencing-Token }";
        format!(
            "\n      - {rule}, resource: '{resource}' }}{}",
            rule_with(RULE, "drain_timeout: 1s")
        )
    };
    (legacy("legacy"), legacy("bucket/{bucket}"))
}

#[test]
fn the_present_holder_waits_under_each_name_that_an_old_write_may_have() {
    let (before, after) = legacy_and_buckets();
    let (stub, mut gate) = start_with(Setup {
        rules: before,
        ..setup()
    });
    gate.send(put("/b/k", 34)).assert_ok();
    gate.send(put("/c/k", 33)).assert_ok();
    let old = put("/legacy/b", 33).field("x-stub-hold", "old").spawn(gate.port);
    sessions::wait_for_metric(&gate, "fencegate_in_flight_writes", &[], 1.0);
    gate.setup.rules = after;
    reload_by_signal(&gate);
    gate.send(put("/b/k", 34)).assert_status(503, "draining");
    gate.send(ask("GET", "/b/k").token(34))
        .assert_status(503, "draining");
    gate.send(put("/c/k", 33)).assert_ok();
    stub.release("old");
    old.join().unwrap().unwrap().assert_ok();
    gate.reload();
    gate.send(put("/b/k", 34)).assert_ok();
}

#[test]
fn an_old_write_counts_through_two_renames_that_keep_no_old_names() {
    let (stub, mut gate) = start_with(setup());
    let old = put("/a/k", 33).field("x-stub-hold", "old").spawn(gate.port);
    stub.wait_for_head(33);
    for (reloads, name) in [(1, "first/"), (2, "second/")] {
        gate.setup.rules = RULE.replace("bucket/{", &format!("{name}{{"));
        assert_eq!(gate.command("check").0, Some(0));
        let head = "POST /api/v1/config/reload HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json";
        let mut operator = Conn::open(gate.admin);
        operator.send(format!(
            "{head}\r\nContent-Length: 25\r\n\r\n{{\"forget_old_names\":true}}"
        ));
        wait_until("the reload", || gate.log().matches(RELOADED).count() == reloads);
    }
    assert_raise_waits(&gate, "second/a", 34);
    stub.release("old");
    old.join().unwrap().unwrap().assert_ok();
    gate.raise("second/a", 34);
}

#[test]
fn a_reload_fails_while_an_old_write_has_not_settled_and_says_that_the_new_file_is_in_use() {
    let (_stub, mut gate) = start_with(setup());
    gate.send(put("/a/k", 33).field("x-stub-drop", "never"))
        .assert_status(502, "upstream-failed");
    gate.setup.rules = merged();
    let output = gate.try_reload(&[]);
    let [report, error] = [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());
    assert_eq!(output.status.code(), Some(1), "{report} {error}");
    assert!(report.contains("some resources have new names"), "{report}");
    assert!(error.contains("the new file is in use"), "{error}");
    gate.send(put("/b/k", 33)).assert_ok();
    gate.send(put("/c/k", 32)).assert_status(412, "stale-token");
}

#[test]
fn a_rename_beside_a_busy_holder_and_idle_sessions_succeeds() {
    let (server, mut gate) = redis::start_with(redis::setup(redis::RULES));
    let [mut blocked, mut subscriber, mut idle, mut busy] = [(); 4].map(|()| Client::holder(&gate, 33));
    blocked.send("BLPOP orders:1 0");
    redis::until(|| server.client().ask("INFO clients").contains("blocked_clients:1"));
    subscriber.ask("SUBSCRIBE news");
    idle.ask("SET orders:2 x");
    gate.setup.rules = redis::RULES.replace("orders/{id}", "all");
    std::thread::scope(|scope| {
        let reload = scope.spawn(|| gate.reload());
        // Some write is always at the store.
        busy.send("SET orders:2 x");
        while !reload.is_finished() {
            busy.send("SET orders:2 x");
            assert_eq!(busy.reply(), "+OK");
        }
    });
    idle.ask("RPUSH orders:1 x");
    assert_contains(&blocked.reply(), &["orders:1", "x"]);
}

#[test]
fn a_paused_upload_is_cut_only_by_a_new_holder_of_its_own_resource() {
    let (stub, mut gate) = start_with(Setup {
        rules: RULE.replace("bucket/{bucket}", "object/{bucket}/{key}"),
        ..setup()
    });
    let [mut stale, mut other] = [("a", 33), ("b", 5)].map(|(bucket, token)| {
        let mut upload = Conn::open(gate.port);
        upload.send(format!(
            "PUT /{bucket}/x/1 HTTP/1.1\r\nHost: a\r\nFencing-Token: {token}\r\nContent-Length: 2\r\n\r\nx"
        ));
        stub.wait_for_head(token);
        upload
    });
    gate.setup.rules = RULE.into();
    reload_by_signal(&gate);
    gate.raise("bucket/a", 34);
    other.send("x").reply().assert_ok();
    let _is_cut = stale.try_send("x");
    stale.reply().assert_status(503, "draining");
    assert_eq!(stub.tokens(), [5]);
}

#[test]
fn a_write_in_doubt_counts_under_the_new_name_after_a_reload_and_after_a_crash() {
    for crashes in [false, true] {
        let (_stub, mut gate) = start_with(setup());
        gate.send(put("/a/k", 33).field("x-stub-drop", "never"))
            .assert_status(502, "upstream-failed");
        gate.setup.rules = merged();
        match crashes {
            true => gate.start(),
            false => reload_by_signal(&gate),
        }
        assert_raise_waits(&gate, "all", 34);
    }
}

#[test]
fn a_new_holder_at_another_gate_waits_too() {
    let (etcd, stub) = (Etcd::one(), Stub::start());
    let endpoints = etcd.endpoints();
    let mut gates = [(); 2].map(|()| {
        let store = format!("{{ kind: etcd, endpoints: {endpoints:?}, prefix: /test/, active: all }}");
        Setup { store, ..setup() }.start(stub.port)
    });
    for gate in &gates {
        wait_active(gate);
    }
    let old = put("/a/k", 33).field("x-stub-hold", "old").spawn(gates[0].port);
    stub.wait_for_head(33);
    let [first, second] = &mut gates;
    merge(second);
    second.wait_for_log(WARNING_OF_ANOTHER_GATE);
    second.raise("all", 33);
    let uses = || etcd.control().count("/test/use:");
    wait_until("only the use of the old name", || uses() == 1);
    first.setup.rules = merged();
    reload_by_signal(first);
    // Other gates wait only for a user of the resource.
    wait_until("a use of the new name", || uses() == 2);
    assert_raise_waits(&gates[1], "all", 34);
    stub.release("old");
    old.join().unwrap().unwrap().assert_ok();
    gates[1].raise("all", 34);
    assert!(!gates[0].log().contains(WARNING_OF_ANOTHER_GATE));
}

#[test]
fn a_new_holder_waits_for_a_gate_that_has_died_with_the_old_names() {
    let (etcd, stub) = (Etcd::one(), Stub::start());
    let [mut dying, mut gate] = [5, all_active::CALM].map(|owner_ttl| {
        let setup = all_active::setup(&etcd.endpoints(), "all", owner_ttl);
        all_active::start(setup.settle_after("10m"), &stub)
    });
    dying.raise("bucket/a", 33);
    dying.kill();
    gate.wait_for_log("another gate has not stopped cleanly");
    gate.setup.rules = merged();
    reload_by_signal(&gate);
    gate.wait_for_log(WARNING_OF_A_CRASH);
    assert_raise_waits(&gate, "all", 34);
    gate.raise("not-renamed", 34);
}

#[test]
fn a_merge_after_a_crash_and_its_new_holders_wait_for_the_writes_of_that_run() {
    for options in [&[][..], &["--forget-old-names"]] {
        let (_stub, mut gate) = start_with(setup().settle_after("15s"));
        gate.send(put("/a/k", 33)).assert_ok();
        gate.start();
        gate.setup.rules = merged();
        std::thread::scope(|scope| {
            let reload = scope.spawn(|| gate.try_reload(options));
            gate.wait_for_log(WARNING_OF_A_CRASH);
            assert_raise_waits(&gate, "all", 34);
            assert!(!reload.is_finished());
            assert!(reload.join().unwrap().status.success());
        });
        gate.raise("all", 34);
    }
}

#[test]
fn a_blocking_command_takes_nothing_after_the_new_holder_has_come() {
    let (server, mut gate) = redis::start_with(redis::setup(redis::RULES));
    let mut old = Client::holder(&gate, 33);
    old.send("BLPOP orders:1 0");
    redis::until(|| server.client().ask("INFO clients").contains("blocked_clients:1"));
    gate.setup.rules = redis::RULES.replace("orders/{id}", "all");
    gate.reload();
    gate.raise("all", 34);
    server.client().ask("RPUSH orders:1 x");
    assert_contains(&old.reply(), &["-FENCED"]);
    assert_eq!(server.client().ask("LLEN orders:1"), ":1");
}

#[test]
fn a_tcp_session_counts_until_its_store_has_closed_it() {
    let backend = Backend::start(Manners {
        clings: true,
        ..Manners::default()
    });
    let mut gate = sessions::tcp(BY_TLV).settle_after("10m").start(backend.port);
    let _old = sessions::session(&gate, "a", 33, b"x");
    backend.wait_for(0, b"x");
    gate.setup.rules = BY_TLV.replace("{ proxy_tlv: 0xE0 }", "all");
    reload_by_signal(&gate);
    assert_raise_waits(&gate, "all", 34);
    backend.release();
    gate.raise("all", 34);
}
