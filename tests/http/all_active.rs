//! Several gates in front of one store, all active, with their marks in a real etcd.

use std::time::{Duration, Instant};

use crate::harness::etcd::{Etcd, Forwarder, Mode};
use crate::harness::gate::{
    Conn, Gate, RULE, Reply, Setup, Stub, ask, assert_never_backwards, head, put, rule_with, wait_until,
    waiting,
};
use crate::http::standby::{port_of, role, wait_active};

pub(super) const PREFIX: &str = "/fencegate/test/";

/// With so long a lease, a busy machine ends no membership.
pub(super) const CALM: u64 = 20;
const BRIEF: u64 = 5;

pub(super) fn setup(endpoints: &[String], active: &str, owner_ttl: u64) -> Setup {
    Setup {
        store: format!(
            "{{ kind: etcd, endpoints: {endpoints:?}, prefix: {PREFIX}, active: {active}, owner_ttl: {owner_ttl}s }}"
        ),
        ..Setup::rules(RULE)
    }
    .settle_after("1s")
}

pub(super) fn start(setup: Setup, stub: &Stub) -> Gate {
    let gate = setup.start(stub.port);
    wait_active(&gate);
    gate
}

pub(super) fn group<const N: usize>(change: impl Fn(Setup) -> Setup) -> (Etcd, Stub, [Gate; N]) {
    let (etcd, stub) = (Etcd::one(), Stub::start());
    let gates = [(); N].map(|()| start(change(setup(&etcd.endpoints(), "all", CALM)), &stub));
    (etcd, stub, gates)
}

/// Sends a write again after a 503, as a client does.
pub(super) fn insist(gate: &Gate, target: &str, token: u64) -> Reply {
    let mut reply = None;
    wait_until("an answer other than 503", || {
        reply.insert(gate.send(put(target, token))).status != 503
    });
    reply.unwrap()
}

pub(super) fn count(etcd: &Etcd, folder: &str) -> i64 {
    etcd.control().count(&format!("{PREFIX}{folder}"))
}

pub fn admin(gate: &Gate, method: &str, path: &str, body: &str) -> Reply {
    let head =
        format!("{method} /api/v1/{path} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json");
    Conn::open(gate.admin)
        .send(format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()))
        .reply()
}

#[test]
fn each_gate_serves_each_holder_and_the_present_token_costs_no_write_to_etcd() {
    let (etcd, stub, gates) = group::<3>(|setup| setup);
    for token in 1..=12 {
        for turn in 0..3 {
            gates[(token as usize + turn) % 3]
                .send(put("/orders/1", token))
                .assert_ok();
        }
        for gate in &gates {
            gate.send(put("/orders/1", token - 1))
                .assert_status(412, "stale-token");
        }
    }
    let revision = etcd.control().revision();
    for gate in gates.iter().cycle().take(30) {
        gate.send(put("/orders/1", 12)).assert_ok();
    }
    assert_eq!(etcd.control().revision(), revision);
    assert_never_backwards(&stub.journal());
    assert_eq!(count(&etcd, "all:want/"), 0);
}

#[test]
fn a_lone_raise_is_one_transaction_and_a_join_keeps_the_largest_step() {
    let (etcd, _stub, [mut gate]) = group::<1>(|setup| Setup {
        rules: RULE.replace("Fencing-Token", "Fencing-Token, max_step: 10"),
        ..setup
    });
    gate.send(put("/warm/1", 1)).assert_ok();
    let costs_one = |gate: &Gate, token| {
        let before = etcd.control().revision();
        gate.send(put("/orders/1", token)).assert_ok();
        assert_eq!(etcd.control().revision(), before + 1, "{token}");
        gate.wait_for_log(&format!("taken over resource=\"bucket/orders\" token={token} "));
    };
    costs_one(&gate, 100);
    costs_one(&gate, 101);
    for (token, status) in [(112, 422), (100, 412), (111, 200)] {
        assert_eq!(gate.stop(), Some(0));
        gate.start();
        wait_active(&gate);
        wait_until("the end of the stopped gate's keys", || {
            count(&etcd, "all:gate/") == 1
        });
        gate.send(put("/warm/1", 1)).assert_ok();
        match status {
            200 => costs_one(&gate, token),
            _ => assert_eq!(gate.send(put("/orders/1", token)).status, status),
        }
    }
}

#[test]
fn a_raise_waits_for_the_writes_of_another_gate_and_cuts_its_uploads() {
    let (_etcd, stub, [one, two, three]) = group(|setup| setup);
    let slow = put("/orders/1", 5).field("x-stub-hold", "slow").spawn(one.port);
    stub.wait_for_head(5);
    let mut upload = Conn::open(one.port);
    upload
        .send(head("PUT", "/orders/2", Some(5), Some(10), &[]))
        .send("x");
    stub.wait(|state| state.arrived.len() == 2);
    let newer = put("/orders/1", 6).spawn(two.port);
    upload.reply().assert_status(412, "stale-token");
    three.send(put("/orders/1", 5)).assert_status(412, "stale-token");
    three.send(put("/other/1", 9)).assert_ok();
    assert_eq!(stub.tokens(), [9]);
    stub.release("slow");
    slow.join().unwrap().unwrap().assert_ok();
    if newer.join().unwrap().unwrap().status != 200 {
        insist(&two, "/orders/1", 6).assert_ok();
    }
    assert_eq!(stub.tokens(), [9, 5, 6]);
}

#[test]
fn the_others_refuse_the_old_token_while_the_raising_gate_still_drains() {
    let (_etcd, stub, [one, two]) = group(|setup| setup);
    two.send(put("/orders/1", 5)).assert_ok();
    let slow = put("/orders/1", 5).field("x-stub-hold", "slow").spawn(one.port);
    stub.wait(|state| state.arrived.len() == 2);
    let newer = put("/orders/1", 6).spawn(one.port);
    two.wait_until_stale("/orders/1", 5);
    stub.release("slow");
    slow.join().unwrap().unwrap().assert_ok();
    newer.join().unwrap().unwrap();
    insist(&two, "/orders/1", 6).assert_ok();
}

#[test]
fn after_a_kill_only_new_holders_of_that_gates_resources_wait() {
    let (etcd, stub) = (Etcd::one(), Stub::start());
    let mut dying = start(setup(&etcd.endpoints(), "all", BRIEF).settle_after("3s"), &stub);
    let gate = start(setup(&etcd.endpoints(), "all", CALM), &stub);
    gate.send(put("/other/1", 1)).assert_ok();
    insist(&dying, "/orders/1", 5).assert_ok();
    let killed_at = Instant::now();
    dying.kill();
    gate.send(put("/orders/1", 5)).assert_ok();
    gate.send(put("/other/1", 2)).assert_ok();
    assert_eq!(count(&etcd, "all:want/"), 0);
    insist(&gate, "/orders/1", 6).assert_ok();
    assert!(
        killed_at.elapsed() >= Duration::from_secs(BRIEF + 3),
        "the dead gate's own settings count"
    );
    wait_until("the end of its keys", || {
        ["all:gate/", "about:", "turn:"].map(|folder| count(&etcd, folder)) == [1; 3]
    });
}

#[test]
fn a_frozen_gate_is_retired_finishes_no_old_write_and_comes_back() {
    let (etcd, stub) = (Etcd::one(), Stub::start());
    let frozen = start(setup(&etcd.endpoints(), "all", BRIEF).embedded(), &stub);
    let gate = start(setup(&etcd.endpoints(), "all", CALM), &stub);
    insist(&frozen, "/orders/1", 4).assert_ok();
    let mut upload = Conn::open(frozen.port);
    upload
        .send(head("PUT", "/orders/1", Some(5), Some(2), &[]))
        .send("x");
    stub.wait_for_head(5);
    frozen.signal(libc::SIGSTOP);
    insist(&gate, "/orders/1", 6).assert_ok();
    upload.send("x");
    frozen.signal(libc::SIGCONT);
    assert_eq!(upload.reply().json()["applied"], "no");
    insist(&frozen, "/orders/1", 5).assert_status(412, "stale-token");
    insist(&frozen, "/orders/1", 6).assert_ok();
    assert_eq!(stub.tokens(), [4, 6, 6]);
}

#[test]
fn a_gate_that_was_retired_by_mistake_ends_the_wait_for_itself_when_it_is_back() {
    let (etcd, stub) = (Etcd::one(), Stub::start());
    let network = Forwarder::before(port_of(&etcd.endpoint(0)));
    let paused = start(
        setup(&[network.endpoint()], "all", BRIEF)
            .settle_after("600s")
            .embedded(),
        &stub,
    );
    let gate = start(setup(&etcd.endpoints(), "all", CALM), &stub);
    insist(&paused, "/orders/1", 5).assert_ok();
    paused.signal(libc::SIGSTOP);
    gate.wait_for_log("another gate has not stopped cleanly");
    network.set(Mode::LateResponses(Duration::from_millis(300)));
    paused.signal(libc::SIGCONT);
    paused.wait_for_log("the other gates have retired it");
    // While etcd doesn't answer the resignation, all other tasks of the gate drop the keeper of the old term.
    network.set(Mode::HoldResponses);
    std::thread::sleep(Duration::from_secs(3));
    network.set(Mode::Pass);
    insist(&gate, "/orders/1", 6).assert_ok();
}

#[test]
fn without_etcd_holders_go_on_where_the_gate_has_joined_and_a_lost_response_leaves_nothing_behind() {
    let (etcd, stub) = (Etcd::one(), Stub::start());
    let network = Forwarder::before(port_of(&etcd.endpoint(0)));
    let gate = start(setup(&[network.endpoint()], "all", 60), &stub);
    gate.send(put("/orders/1", 5)).assert_ok();
    network.set(Mode::HoldResponses);
    gate.send(put("/other/1", 1))
        .assert_status(503, "store-unavailable");
    gate.send(put("/orders/1", 5)).assert_ok();
    assert!(
        etcd.control()
            .get(&format!("{PREFIX}mark/bucket/other"))
            .is_some(),
        "it has landed"
    );
    network.set(Mode::Pass);
    let other = start(setup(&etcd.endpoints(), "all", CALM), &stub);
    insist(&other, "/other/1", 2).assert_ok();
    insist(&gate, "/other/1", 1).assert_status(412, "stale-token");
}

#[test]
fn a_reset_at_any_gate_waits_for_the_others_and_is_recorded_once() {
    let (_etcd, stub, [one, two]) = group(|setup| setup);
    let slow = put("/orders/1", 50).field("x-stub-hold", "slow").spawn(one.port);
    stub.wait_for_head(50);
    let order = r#"{"resource":"bucket/orders","token":"3","reason":"a new lock","timeout":"20s"}"#;
    std::thread::scope(|scope| {
        let reset = scope.spawn(|| admin(&two, "POST", "fences/reset", order));
        wait_until("the reset at the other gate", || {
            admin(&one, "GET", "fences/waiting", "").json()["fences"] != serde_json::json!([])
        });
        assert!(!reset.is_finished());
        stub.release("slow");
        reset.join().unwrap().assert_ok();
    });
    slow.join().unwrap().unwrap().assert_ok();
    for gate in [&two, &one] {
        insist(gate, "/orders/1", 3).assert_ok();
        gate.send(put("/orders/1", 2)).assert_status(412, "stale-token");
        let trail = admin(gate, "GET", "audit", "").json().to_string();
        assert_eq!(trail.matches("a new lock").count(), 1, "{trail}");
        assert!(trail.contains("\"50\""), "{trail}");
    }
}

#[test]
fn a_raise_waits_for_writes_without_a_token_at_another_gate() {
    let (_etcd, stub, [one, two]) = group(|setup| Setup {
        rules: rule_with(RULE, "missing: pass_until_fenced"),
        ..setup
    });
    let bare = || ask("PUT", "/orders/1").body("v");
    let slow = bare().field("x-stub-hold", "slow").spawn(one.port);
    stub.wait(|state| state.arrived.len() == 1);
    let first = put("/orders/1", 1).spawn(two.port);
    wait_until("the wait", || waiting(&two) == 1);
    wait_until("the refusal", || {
        one.send(ask("GET", "/orders/1").token(0)).status == 412
    });
    assert!(stub.journal().is_empty());
    stub.release("slow");
    slow.join().unwrap().unwrap().assert_ok();
    first.join().unwrap().unwrap();
    insist(&two, "/orders/1", 1).assert_ok();
    assert_eq!(one.send(bare()).status, 428);
}

#[test]
fn an_idle_resource_is_left_and_then_forgotten_below_a_floor_for_all_gates() {
    let (etcd, _stub, [one, two]) = group(|setup| Setup {
        rules: rule_with(RULE, "forget_after: 1s"),
        ..setup
    });
    two.send(put("/gone/1", 7)).assert_ok();
    one.send(put("/gone/1", 7)).assert_ok();
    wait_until("the end of one mark", || {
        two.send(put("/busy/1", 3)).assert_ok();
        etcd.control().get(&format!("{PREFIX}mark/bucket/gone")).is_none()
    });
    for gate in [&one, &two] {
        gate.send(put("/gone/1", 6)).assert_status(412, "stale-token");
        gate.send(put("/busy/1", 3)).assert_ok();
    }
    two.send(put("/gone/1", 7)).assert_ok();
    one.send(put("/new/1", 2)).assert_status(412, "stale-token");
    let floor = admin(&two, "GET", "floors", "").json()["floors"][0]["pattern"].to_string();
    admin(
        &two,
        "POST",
        "floors/reset",
        &format!(r#"{{"pattern":{floor},"token":"1","reason":"r"}}"#),
    )
    .assert_ok();
    wait_until("the lower floor", || one.send(put("/new/1", 2)).status == 200);
}

#[test]
fn a_running_pair_changes_its_mode_and_back_without_losing_a_mark() {
    let (etcd, stub) = (Etcd::one(), Stub::start());
    let with = |active| setup(&etcd.endpoints(), active, CALM);
    let mut owner = start(with("one"), &stub);
    owner.send(put("/orders/1", 5)).assert_ok();
    let mut first = with("all").start(stub.port);
    first.wait_for_log("is active alone");
    assert_eq!(role(&first), (503, "standby".into()));
    assert_eq!(owner.stop(), Some(0));
    wait_active(&first);
    first.send(put("/orders/1", 4)).assert_status(412, "stale-token");
    let mut second = start(with("all"), &stub);
    second.send(put("/orders/1", 6)).assert_ok();
    owner.start();
    owner.wait_for_log("gates with store.active: all serve this prefix");
    assert_eq!((first.stop(), second.stop()), (Some(0), Some(0)));
    wait_active(&owner);
    owner.send(put("/orders/1", 5)).assert_status(412, "stale-token");
    owner.send(put("/orders/1", 7)).assert_ok();
    assert!(!owner.log().contains("raises wait"), "{}", owner.log());
    assert_eq!(
        ["all:", "use:", "turn:", "about:"].map(|folder| count(&etcd, folder)),
        [0; 4]
    );
    assert!(
        etcd.control()
            .get(&format!("{PREFIX}marker"))
            .unwrap()
            .starts_with(r#"{"format":1,"#)
    );
}

#[test]
fn each_mode_waits_for_a_crash_in_the_other() {
    let (etcd, stub) = (Etcd::one(), Stub::start());
    let with = |active| setup(&etcd.endpoints(), active, BRIEF);
    let mut before = start(with("one"), &stub);
    insist(&before, "/orders/1", 1).assert_ok();
    for (token, active) in [(2, "all"), (3, "one")] {
        let next = with(active).start(stub.port);
        before.kill();
        let killed_at = Instant::now();
        wait_active(&next);
        insist(&next, "/orders/1", token).assert_ok();
        assert!(killed_at.elapsed() >= Duration::from_secs(BRIEF + 1), "{active}");
        before = next;
    }
}
