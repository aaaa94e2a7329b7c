//! A reset waits for old writes, or for the operator's response. It must not undo what has happened since its order.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::FromRawFd;
use std::process::{Command, Stdio};
use std::ptr;

use crate::harness::etcd::Etcd;
use crate::harness::gate::{Gate, Reply, Setup, program, put, start_with, wait_until};
use crate::http::all_active::{admin, count, group, insist};

const DROPPED: &str = "a reset was dropped";

fn reset(gate: &Gate, token: u64, timeout: &str) -> Reply {
    let order = serde_json::json!({
        "resource": "bucket/orders",
        "token": token.to_string(),
        "reason": format!("to {token}"),
        "timeout": timeout,
    });
    admin(gate, "POST", "fences/reset", &order.to_string())
}

fn wait_for_pending_change(etcd: &Etcd) {
    wait_until("the other gate's change", || count(etcd, "all:want/") == 1);
}

#[test]
fn a_reset_that_was_given_up_does_not_undo_a_later_one() {
    // The second reset may also be meant to keep the mark.
    for later in [20, 10] {
        let (etcd, stub, [one, two]) = group(|setup| setup);
        let slow = put("/orders/1", 10).field("x-stub-hold", "slow").spawn(one.port);
        stub.wait_for_head(10);
        reset(&one, 0, "200ms").assert_status(503, "draining");
        std::thread::scope(|scope| {
            let second = scope.spawn(|| reset(&two, later, "20s"));
            wait_for_pending_change(&etcd);
            stub.release("slow");
            second.join().unwrap().assert_ok();
        });
        slow.join().unwrap().unwrap().assert_ok();
        for gate in [&one, &two] {
            insist(gate, "/orders/1", later - 1).assert_status(412, "stale-token");
            insist(gate, "/orders/1", later).assert_ok();
        }
        one.wait_for_log(DROPPED);
        let trail = admin(&one, "GET", "audit", "").json();
        assert_eq!(trail["audit"].as_array().unwrap().len(), 1, "{trail}");
    }
}

#[test]
fn an_operator_who_waits_is_told_that_the_mark_has_changed_and_can_reset_again() {
    let (etcd, stub, [one, two]) = group(|setup| setup);
    let slow = put("/orders/1", 10).field("x-stub-hold", "slow").spawn(one.port);
    stub.wait_for_head(10);
    std::thread::scope(|scope| {
        let first = scope.spawn(|| one.command("fences reset bucket/orders 0 --reason first --yes"));
        wait_until("the first reset", || {
            admin(&one, "GET", "fences/waiting", "").json()["fences"] != serde_json::json!([])
        });
        let second = scope.spawn(|| reset(&two, 20, "20s"));
        wait_for_pending_change(&etcd);
        stub.release("slow");
        second.join().unwrap().assert_ok();
        let (code, said) = first.join().unwrap();
        assert!(
            code == Some(1) && said.contains("mark-changed"),
            "{code:?} {said}"
        );
    });
    slow.join().unwrap().unwrap().assert_ok();
    reset(&one, 0, "20s").assert_ok();
    insist(&two, "/orders/1", 1).assert_ok();
}

#[test]
fn a_reset_that_was_given_up_goes_on_if_the_mark_has_stayed() {
    let (_etcd, stub, [one, two]) = group(|setup| setup);
    let slow = put("/orders/1", 10).field("x-stub-hold", "slow").spawn(one.port);
    stub.wait_for_head(10);
    reset(&one, 0, "200ms").assert_status(503, "draining");
    stub.release("slow");
    slow.join().unwrap().unwrap().assert_ok();
    wait_until("the reset", || two.send(put("/orders/1", 1)).status == 200);
}

/// The keyboard of a new terminal, and the program's side.
fn terminal() -> (File, File) {
    let (mut keyboard, mut input) = (0, 0);
    // SAFETY: both pointers are valid, and each new descriptor gets one owner.
    unsafe {
        assert_eq!(
            libc::openpty(
                &raw mut keyboard,
                &raw mut input,
                ptr::null_mut(),
                ptr::null(),
                ptr::null()
            ),
            0
        );
        (File::from_raw_fd(keyboard), File::from_raw_fd(input))
    }
}

#[test]
fn a_yes_counts_only_for_the_mark_of_the_question() {
    let (_stub, gate) = start_with(Setup::default());
    gate.raise("bucket/orders", 10);
    let (mut keyboard, input) = terminal();
    let mut asking = Command::new(program())
        .args([
            "fences",
            "reset",
            "bucket/orders",
            "0",
            "--reason",
            "why",
            "--admin",
        ])
        .arg(format!("127.0.0.1:{}", gate.admin))
        .stdin(input)
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut screen = asking.stderr.take().unwrap();
    screen.read_exact(&mut [0]).unwrap();
    gate.raise("bucket/orders", 11);
    keyboard.write_all(b"yes\n").unwrap();
    let mut said = String::new();
    screen.read_to_string(&mut said).unwrap();
    assert!(
        asking.wait().unwrap().code() == Some(1) && said.contains("mark-changed"),
        "{said}"
    );
    gate.send(put("/orders/1", 10)).assert_status(412, "stale-token");
}
