//! A stop that has to wait for one write or one lost response doesn't stop the other resources.

use std::time::{Duration, Instant};

use crate::harness::etcd::Etcd;
use crate::harness::gate::{self, Conn, Gate, Setup, Stub, ask, head, put, start_with, wait_until};
use crate::http::standby::{role, wait_active, with_lease};

/// Two gates with their marks in etcd. The first is active.
fn pair(settle_after: &str, shutdown_timeout: &str) -> (Etcd, Stub, Gate, Gate) {
    let (etcd, stub) = (Etcd::one(), Stub::start());
    let setup = with_lease(&etcd.endpoints(), Duration::from_secs(30))
        .settle_after(settle_after)
        .top(&format!("shutdown_timeout: {shutdown_timeout}"));
    let first = setup.clone().start(stub.port);
    wait_active(&first);
    let second = setup.start(stub.port);
    first.send(put("/users/1", 1)).assert_ok();
    (etcd, stub, first, second)
}

fn lone() -> (Stub, Gate) {
    let (stub, gate) = start_with(
        Setup::default()
            .top("drain_delay: 10ms")
            .top("shutdown_timeout: 10m"),
    );
    gate.send(put("/users/1", 1)).assert_ok();
    (stub, gate)
}

/// An upload that lacks its last byte.
fn begin_upload(gate: &Gate, stub: &Stub, target: &str, token: u64) -> Conn {
    let mut upload = Conn::open(gate.port);
    upload
        .send(head("PUT", target, Some(token), Some(2), &[]))
        .send("h");
    stub.wait_for_head(token);
    upload
}

/// Sends SIGTERM, and returns when the stop waits for other work than that of a present holder.
#[track_caller]
fn begin_overtime(gate: &Gate) {
    gate.signal(libc::SIGTERM);
    gate.wait_for_log("goes on serving");
}

/// Writes to another resource as its present holder and as a new one.
#[track_caller]
fn assert_that_others_go_on(gate: &Gate) {
    assert_eq!(role(gate), (200, "active".into()), "a load balancer must find it");
    gate.send(put("/users/1", 1)).assert_ok();
    gate.send(put("/users/1", 2)).assert_ok();
    gate.send(put("/users/1", 1)).assert_status(412, "stale-token");
}

#[track_caller]
fn assert_takes_over_without_a_wait(gate: &Gate) {
    wait_active(gate);
    assert!(!gate.log().contains("raises wait"), "{}", gate.log());
    gate.send(put("/users/1", 1)).assert_status(412, "stale-token");
    gate.send(put("/users/1", 3)).assert_ok();
}

#[test]
fn other_resources_go_on_while_a_stop_waits_for_a_doubt() {
    let (_etcd, stub, mut first, second) = pair("5s", "60s");
    let lost_at = Instant::now();
    let lost = put("/orders/1", 5).field("x-stub-drop", "late");
    first
        .send(lost.field("x-stub-delay", "3"))
        .assert_status(502, "upstream-failed");
    begin_overtime(&first);
    assert_that_others_go_on(&first);
    wait_until("the new holder's write", || {
        let lands = |gate: &Gate| {
            put("/orders/1", 6)
                .try_send(gate.port)
                .is_ok_and(|reply| reply.status == 200)
        };
        lands(&first) || lands(&second)
    });
    assert!(lost_at.elapsed() >= Duration::from_secs(5));
    assert_eq!(first.wait().code(), Some(0));
    assert_takes_over_without_a_wait(&second);
    gate::assert_never_backwards(&stub.journal());
}

#[test]
fn other_resources_go_on_while_a_stop_waits_for_an_upload() {
    let (_etcd, stub, mut first, second) = pair("60s", "10m");
    let mut upload = begin_upload(&first, &stub, "/orders/1", 5);
    first.begin_patient_stop();
    assert_that_others_go_on(&first);
    upload.send("i").reply().assert_ok();
    assert_eq!(first.wait().code(), Some(0));
    assert_takes_over_without_a_wait(&second);
}

#[test]
fn a_new_holder_cuts_the_upload_that_a_stop_waits_for() {
    let (stub, mut gate) = lone();
    let mut upload = begin_upload(&gate, &stub, "/orders/1", 5);
    gate.begin_patient_stop();
    assert_that_others_go_on(&gate);
    gate.send(put("/orders/1", 6)).assert_ok();
    upload.reply().assert_status(412, "stale-token");
    drop(upload);
    assert_eq!(gate.wait().code(), Some(0));
}

#[test]
fn a_stop_ends_although_uploads_overlap_for_ever() {
    let (stub, mut gate) = lone();
    let mut upload = begin_upload(&gate, &stub, "/r10/1", 10);
    gate.begin_patient_stop();
    assert_that_others_go_on(&gate);
    for token in 11.. {
        assert!(token < 40, "the stop doesn't end");
        let Ok(mut next) = Conn::try_open(gate.port) else {
            break;
        };
        let begun = head("PUT", &format!("/r{token}/1"), Some(token), Some(2), &[]) + "h";
        if next.try_send(begun).is_err() {
            break;
        }
        gate::sleep_until(Instant::now() + Duration::from_millis(400));
        let _closed = upload.try_send("i");
        upload = next;
    }
    assert_eq!(gate.wait().code(), Some(0), "{}", gate.log());
    assert!(stub.tokens().contains(&10), "the first upload was not lost");
}

#[test]
fn an_upload_that_outlasts_the_stop_is_cut_and_the_stop_is_clean() {
    let (_etcd, stub, mut first, second) = pair("1s", "5s");
    let mut upload = begin_upload(&first, &stub, "/orders/1", 5);
    first.begin_patient_stop();
    assert_that_others_go_on(&first);
    let reply = upload.reply();
    assert_eq!(reply.assert_status(503, "not-owner").json()["applied"], "no");
    assert_eq!(first.wait().code(), Some(0));
    assert_takes_over_without_a_wait(&second);
    assert!(!stub.tokens().contains(&5));
}

#[test]
fn a_doubt_that_would_outlast_the_stop_makes_it_unclean_at_once() {
    let (_etcd, _stub, mut first, second) = pair("20m", "10m");
    first
        .send(put("/orders/1", 5).field("x-stub-drop", "never"))
        .assert_status(502, "upstream-failed");
    assert_eq!(first.stop(), Some(1));
    wait_active(&second);
    second.send(put("/orders/1", 5)).assert_ok();
    second.wait_for_log("raises wait");
}

#[test]
fn a_download_without_a_token_does_not_delay_the_hand_over() {
    let (_etcd, stub, mut first, second) = pair("60s", "10m");
    first.send(put("/users/1", 2)).assert_ok();
    let download = ask("GET", "/users/1").field("x-stub-body-hold", "rest");
    let download = download.field("x-stub-answer-size", 1000).spawn(first.port);
    stub.wait(|state| state.arrived.len() == 3);
    first.signal(libc::SIGTERM);
    assert_takes_over_without_a_wait(&second);
    stub.release("rest");
    assert_eq!(download.join().unwrap().unwrap().assert_ok().body.len(), 1000);
    assert_eq!(first.wait().code(), Some(0));
}

#[test]
fn a_lone_gate_serves_until_its_last_download_has_ended() {
    let (stub, mut gate) = lone();
    let download = ask("GET", "/users/1")
        .field("x-stub-hold", "read")
        .spawn(gate.port);
    stub.wait(|state| state.arrived.len() == 2);
    begin_overtime(&gate);
    assert_that_others_go_on(&gate);
    stub.release("read");
    download.join().unwrap().unwrap().assert_ok();
    assert_eq!(gate.wait().code(), Some(0));
}

#[test]
fn another_signal_ends_a_stop_that_still_serves() {
    let (stub, mut gate) = lone();
    let held = put("/orders/1", 5).field("x-stub-hold", "old").spawn(gate.port);
    stub.wait_for_head(5);
    gate.begin_patient_stop();
    begin_overtime(&gate);
    assert_that_others_go_on(&gate);
    assert_eq!(gate.stop(), Some(1));
    assert!(held.join().unwrap().is_err());
    stub.release("old");
}

#[test]
fn a_stop_waits_for_a_holder_whose_uploads_overlap_but_not_for_a_new_holder() {
    let setup = Setup::default().top("drain_delay: 10ms");
    let (stub, mut gate) = start_with(setup.top("shutdown_timeout: 10m"));
    let begin = |target: &str, token, lock| {
        let mut upload = Conn::open(gate.port);
        let fields = [("Fencing-Lock", lock), ("Expect", "100-continue")];
        upload.send(head("PUT", target, Some(token), Some(1), &fields));
        assert!(upload.read_head().unwrap().contains(" 100 "));
        upload
    };
    let mut upload = begin("/orders/0", 5, "nightly");
    gate.begin_patient_stop();
    // The slow ones outlast the rounds in which a stop waits for any requests. Some quick ones end while it looks.
    for n in 1..=1000 {
        if n <= 8 {
            std::thread::sleep(Duration::from_millis(400));
        }
        let next = begin(&format!("/orders/{n}"), 5, "nightly");
        std::mem::replace(&mut upload, next).send("a").reply().assert_ok();
    }
    let mut other = begin("/users/1", 5, "another");
    upload.send("a").reply().assert_ok();
    gate.wait_for_log("goes on serving");
    other.send("a").reply().assert_ok();
    assert!(gate.wait().success());
    assert_eq!(stub.tokens().len(), 1002);
}
