//! Gates come back by themselves after etcd was slow or out of reach, and leave a slow member.

use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::harness::etcd::{Etcd, Forwarder, Mode, SlowLogins, far_away, wait_for};
use crate::harness::gate::{Gate, Setup, Stub, put};
use crate::http::standby::role;

const PASSWORD: &str = "a-gates-password";
const RETIRED: &str = "another gate has not stopped cleanly";

fn endpoint(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

fn launch(stub: &Stub, endpoints: &[String], active: &str, keys: &str) -> Gate {
    let store = format!(
        "{{ kind: etcd, endpoints: {endpoints:?}, prefix: /job/{active}/, active: {active}, {keys} }}"
    );
    let setup = Setup {
        store,
        ..Setup::default()
    };
    setup.settle_after("60s").start(stub.port)
}

fn start(stub: &Stub, endpoints: &[String], active: &str, keys: &str) -> Gate {
    let gate = launch(stub, endpoints, active, keys);
    wait_for("the role `active`", || (role(&gate).0 == 200).then_some(()));
    gate
}

fn login() -> String {
    format!("username: root, password: '{PASSWORD}'")
}

/// A gate takes only passwords in ASCII.
fn require_login(etcd: &mut Etcd) {
    etcd.require_login();
    let control = etcd.control();
    control.must(async |mut client| client.user_change_password("root", PASSWORD).await);
    etcd.setup.user = Some(("root".to_owned(), PASSWORD.to_owned()));
}

fn etcd_with_logins(cost_ms: u64) -> (Etcd, SlowLogins) {
    let mut etcd = Etcd::one();
    require_login(&mut etcd);
    let logins = SlowLogins::before(
        etcd.members[0].client_port,
        PASSWORD,
        Duration::from_millis(cost_ms),
    );
    (etcd, logins)
}

/// Sends a write until the gate lets it through.
#[track_caller]
fn insist(gate: &Gate, target: &str, token: u64) {
    wait_for("a write that passes", || {
        (gate.send(put(target, token)).status == 200).then_some(())
    });
}

#[test]
fn an_etcd_with_slow_logins_that_stands_still_once_gets_few_logins_and_all_gates_serve_again() {
    let ((etcd, logins), stub) = (etcd_with_logins(400), Stub::start());
    let way = Forwarder::before(logins.port);
    let gates = ["all", "all", "all", "one"].map(|active| start(&stub, &[way.endpoint()], active, &login()));
    let before = logins.count();
    way.set(Mode::Hold);
    etcd.stop(0);
    sleep(Duration::from_secs(8));
    etcd.resume(0);
    way.set(Mode::Pass);
    let back_at = Instant::now();
    for (gate, token) in gates.iter().zip(1..) {
        insist(gate, "/orders/1", token);
    }
    assert!(back_at.elapsed() < Duration::from_secs(40));
    // None, unless a busy machine makes the silence longer.
    assert!(logins.count() - before <= gates.len(), "{}", logins.count());
    assert_eq!(before, gates.len());
}

#[test]
fn a_login_that_takes_longer_than_any_request_waits_is_made_once() {
    let ((mut etcd, logins), stub) = (etcd_with_logins(2500), Stub::start());
    let gate = start(&stub, &[endpoint(logins.port)], "all", &login());
    insist(&gate, "/orders/1", 1);
    assert_eq!(logins.count(), 1);
    // A restart ends all logins.
    etcd.kill(0);
    etcd.run(0);
    insist(&gate, "/orders/1", 2);
    assert!(logins.count() <= 3, "{}", logins.count());
}

#[test]
fn a_wrong_password_is_tried_ever_less_often() {
    let ((_etcd, logins), stub) = (etcd_with_logins(0), Stub::start());
    let wrong = format!("username: root, password: '{PASSWORD}?'");
    let gate = launch(&stub, &[endpoint(logins.port)], "all", &wrong);
    gate.wait_for_log("authentication failed");
    let (before, began) = (logins.count(), Instant::now());
    wait_for("more logins", || (logins.count() >= before + 3).then_some(()));
    sleep(Duration::from_secs(4));
    // The shortest pauses are 0.2, 0.4, 0.8, 1.6, 3.2, and then 4 s.
    let most = 5 + began.elapsed().as_secs() as usize / 4;
    assert!(logins.count() <= most, "{}", logins.count());
}

/// The token names an index that the new log has not reached, so etcd neither takes nor refuses it.
#[test]
fn a_token_that_a_restored_etcd_never_answers_is_replaced() {
    let (mut etcd, stub) = (Etcd::one(), Stub::start());
    let control = etcd.control();
    (0..300).for_each(|_| control.delete("nothing"));
    require_login(&mut etcd);
    let gate = start(&stub, &etcd.endpoints(), "one", &login());
    // etcd writes its file ten times a second.
    sleep(Duration::from_secs(1));
    etcd.kill(0);
    let (copy, database) = (etcd.path("copy"), etcd.data(0).join("member/snap/db"));
    std::fs::copy(database, &copy).unwrap();
    etcd.restore(&copy, "another");
    wait_for("an answer of the other cluster", || {
        gate.log().contains("has another history").then_some(())
    });
}

#[test]
fn gates_that_lose_etcd_together_and_get_it_back_apart_retire_nobody() {
    let (etcd, stub) = (Etcd::one(), Stub::start());
    let ways = [(); 2].map(|()| Forwarder::before(etcd.members[0].client_port));
    let [early, late] = ways
        .each_ref()
        .map(|way| start(&stub, &[way.endpoint()], "all", ""));
    insist(&late, "/orders/1", 5);
    let slow = put("/orders/1", 5).field("x-stub-hold", "slow").spawn(late.port);
    stub.wait(|state| state.arrived.len() == 2);
    ways.iter().for_each(|way| way.set(Mode::Hold));
    sleep(Duration::from_secs(7));
    ways[0].set(Mode::Pass);
    sleep(Duration::from_millis(1500));
    ways[1].set(Mode::Pass);
    let back_at = Instant::now();
    wait_for("both leases", || {
        (etcd.control().count("/job/all/all:alive/") == 2).then_some(())
    });
    stub.release("slow");
    slow.join().unwrap().unwrap().assert_ok();
    insist(&early, "/orders/1", 6);
    assert!(back_at.elapsed() < Duration::from_secs(15));
    assert!(!early.log().contains(RETIRED), "{}", early.log());
}

#[test]
fn a_gate_that_was_retired_while_it_was_without_etcd_takes_its_responses_while_it_may() {
    let (etcd, stub) = (Etcd::one(), Stub::start());
    let ways = [(); 2].map(|()| Forwarder::before(etcd.members[0].client_port));
    let other = start(&stub, &etcd.endpoints(), "all", "");
    let patient = start(&stub, &[ways[0].endpoint()], "all", "owner_ttl: 10m");
    let brief = start(&stub, &[ways[1].endpoint()], "all", "owner_ttl: 14s");
    let slow = put("/orders/1", 5)
        .field("x-stub-hold", "slow")
        .spawn(patient.port);
    let endless = put("/others/1", 5)
        .field("x-stub-hold", "endless")
        .spawn(brief.port);
    stub.wait(|state| state.arrived.len() == 2);
    ways.iter().for_each(|way| way.set(Mode::Hold));
    wait_for("the retirements", || {
        (other.log().matches(RETIRED).count() == 2).then_some(())
    });
    ways.iter().for_each(|way| way.set(Mode::Pass));
    patient.wait_for_log("the other gates have retired it");
    insist(&patient, "/orders/1", 5);
    stub.release("slow");
    slow.join().unwrap().unwrap().assert_ok();
    insist(&other, "/orders/1", 6);
    assert_eq!(endless.join().unwrap().unwrap().json()["applied"], "unknown");
}

#[test]
fn a_gate_that_dies_while_all_are_without_etcd_is_retired_all_the_same() {
    let (etcd, stub) = (Etcd::one(), Stub::start());
    let way = Forwarder::before(etcd.members[0].client_port);
    let [gate, mut dying] = [(); 2].map(|()| start(&stub, &[way.endpoint()], "all", "owner_ttl: 4s"));
    way.set(Mode::Cut);
    dying.kill();
    wait_for("the end of the leases", || {
        (etcd.control().count("/job/all/all:alive/") == 0).then_some(())
    });
    way.set(Mode::Pass);
    wait_for("the retirement", || gate.log().contains(RETIRED).then_some(()));
}

#[test]
fn a_gate_that_has_had_etcd_all_along_retires_a_dead_one_without_the_long_grace() {
    let (etcd, stub) = (Etcd::one(), Stub::start());
    let [gate, mut dying] = [(); 2].map(|()| start(&stub, &etcd.endpoints(), "all", ""));
    dying.kill();
    let control = etcd.control();
    wait_for("the end of its lease", || {
        (control.count("/job/all/all:alive/") == 1).then_some(())
    });
    let ended_at = Instant::now();
    gate.wait_for_log(RETIRED);
    assert!(ended_at.elapsed() < Duration::from_secs(8));
}

#[test]
fn both_modes_leave_a_slow_member_for_a_quick_one_and_stay_if_all_are_slow() {
    const SLOW: Duration = Duration::from_millis(800);
    let (etcd, stub) = (crate::harness::etcd::Setup::members(3).start(), Stub::start());
    let far = |n: usize, delay| endpoint(far_away(etcd.members[n].client_port, delay));
    let staying = start(&stub, &[0, 1, 2].map(|n| far(n, SLOW / 3)), "all", "");
    let endpoints = [far(0, SLOW), etcd.endpoint(1), etcd.endpoint(2)];
    let [one, all] = ["one", "all"].map(|active| launch(&stub, &endpoints, active, ""));
    let direct = start(&stub, &etcd.endpoints(), "all", "");
    let mut tokens = 1..;
    // The last raise waits until `all` has heard of it by its watch.
    for (user, raising) in [(&one, &one), (&all, &all), (&all, &direct)] {
        wait_for("a raise that is too quick for the slow member", || {
            sleep(SLOW / 2);
            insist(user, "/orders/1", tokens.next().unwrap());
            let began = Instant::now();
            let status = raising.send(put("/orders/1", tokens.next().unwrap())).status;
            (status == 200 && began.elapsed() < SLOW / 2).then_some(())
        });
    }
    assert!(!staying.log().contains("another member of etcd is used"));
}
