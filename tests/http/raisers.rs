//! Each gate says who has raised a mark, also if that was at another gate or in an earlier run.

use serde_json::{Value, json};

use super::all_active::{CALM, PREFIX, admin, count, group, setup, start};
use super::standby::wait_active;
use crate::harness::etcd::{Etcd, wait_for};
use crate::harness::gate::{Ask, Gate, RULE, Setup, Stub, api, put, rule_with, start_with, wait_until};
use crate::harness::released::older_program;

const TARGET: &str = "/orders/1";
const RESOURCE: &str = "bucket/orders";

fn write_of(holder: &str, token: u64) -> Ask {
    put(TARGET, token).field("Fencing-Holder", holder)
}

fn fence(gate: &Gate) -> Value {
    api(gate, &format!("fences?resource={RESOURCE}"))["fences"][0].clone()
}

/// Sends a stale token, and gives the log's line about it. Each call needs a token of its own.
fn refusal(gate: &Gate, token: u64) -> String {
    gate.send(put(TARGET, token)).assert_status(412, "stale-token");
    let fields = format!(" token=\"{token}\" highest=");
    gate.wait_for_log(&fields);
    let log = gate.log();
    log.lines()
        .find(|line| line.contains(&fields))
        .unwrap()
        .to_owned()
}

/// The gate names this holder, who came to `origin`. `stale` is for [`refusal`].
#[track_caller]
fn assert_names(gate: &Gate, stale: u64, holder: &str, origin: i32) {
    let fence = fence(gate);
    assert_eq!(fence["raised_by"], "127.0.0.1", "{fence}");
    assert_eq!(fence["raiser_says"], holder, "{fence}");
    let name = fence["raiser_gate"].as_str().unwrap();
    assert!(name.contains(&origin.to_string()), "{fence}");
    let line = refusal(gate, stale);
    for field in [
        "raised_by=127.0.0.1".to_owned(),
        format!("raiser_says={holder:?}"),
        format!("raiser_gate={name:?}"),
    ] {
        assert!(line.contains(&field), "{field} is not in {line}");
    }
}

#[track_caller]
fn assert_names_nobody(gate: &Gate, stale: u64) {
    let line = refusal(gate, stale);
    assert!(!line.contains("raised_by") && !line.contains("raiser_"), "{line}");
    assert_eq!(fence(gate)["raised_by"], Value::Null);
}

fn reset(gate: &Gate, token: u64) {
    let order = json!({ "resource": RESOURCE, "token": token.to_string(), "reason": "a test" });
    admin(gate, "POST", "fences/reset", &order.to_string()).assert_ok();
}

#[test]
fn a_gate_that_has_never_seen_the_resource_names_its_raiser() {
    let (_etcd, _stub, [one, two]) = group(|setup| setup);
    one.send(write_of("job-a", 10).field("Fencing-Lock", "orders"))
        .assert_ok();
    assert_names(&two, 1, "job-a", one.pid());
    assert_names(&one, 2, "job-a", one.pid());
    let refusal = &api(&two, "refusals")["refusals"][0];
    assert_eq!(refusal["raiser_gate"], fence(&two)["raiser_gate"], "{refusal}");
    let (code, shown) = two.command(&format!("fences show {RESOURCE}"));
    assert_eq!(code, Some(0), "{shown}");
    for line in [
        "raised_by  127.0.0.1",
        "raiser_says      job-a",
        "raiser_says_lock orders",
    ] {
        assert!(shown.contains(line), "{shown}");
    }
}

#[test]
fn a_raise_keeps_its_raiser_while_it_waits_and_when_another_gate_finishes_it() {
    let (_etcd, stub, [one, two, three]) = group(|setup| setup.settle_after("20s"));
    let slow = write_of("old", 10).field("x-stub-hold", "slow").spawn(one.port);
    stub.wait_for_head(10);
    let newer = write_of("new", 11).spawn(two.port);
    wait_until("the want at the old holder's gate", || {
        api(&one, "fences/waiting")["fences"][0]["in_flight"] == 1
    });
    for gate in [&one, &two, &three] {
        let line = refusal(gate, 1);
        assert!(line.contains("raiser_says=\"new\""), "{line}");
        assert_eq!(fence(gate)["raiser_says"], "old", "the mark is still 10");
    }
    stub.release("slow");
    slow.join().unwrap().unwrap().assert_ok();
    newer.join().unwrap().unwrap().assert_ok();
    for gate in [&one, &two, &three] {
        assert_names(gate, 2, "new", two.pid());
    }
}

#[test]
fn holders_that_take_turns_at_two_busy_gates_are_named_at_both() {
    let (_etcd, _stub, gates) = group::<2>(|setup| setup);
    for token in 10..14 {
        let origin = &gates[token as usize % 2];
        let holder = format!("job-{token}");
        origin.send(write_of(&holder, token)).assert_ok();
        for gate in &gates {
            gate.send(write_of("a later request", token)).assert_ok();
            assert_names(gate, token - 9, &holder, origin.pid());
        }
    }
}

#[test]
fn an_operator_is_named_for_a_raise_and_nobody_after_a_reset() {
    let (_etcd, _stub, [one, two]) = group(|setup| setup);
    two.send(write_of("job-a", 10)).assert_ok();
    one.raise(RESOURCE, 20);
    assert_eq!(fence(&two)["raised_by"], "operator");
    assert!(refusal(&two, 1).contains("raised_by=operator"));
    reset(&one, 20);
    assert_names_nobody(&one, 2);
    assert_names_nobody(&two, 2);
}

#[test]
fn a_mark_that_comes_back_without_a_raiser_names_nobody() {
    let (etcd, _stub, [mut one, two]) = group(|setup| setup);
    one.send(write_of("job-a", 10)).assert_ok();
    assert_names(&two, 1, "job-a", one.pid());
    assert_eq!(one.stop(), Some(0));
    // What a gate before 0.11.0 leaves after a reset, and a raise to the same token.
    let released = r#"{"format":1,"token":"10","token_format":"integer","raised_at_ms":1}"#;
    etcd.control().put(&format!("{PREFIX}mark/{RESOURCE}"), released);
    two.send(put(TARGET, 10)).assert_ok();
    assert_names_nobody(&two, 2);
}

#[test]
fn a_refusal_by_a_floor_names_nobody() {
    let (etcd, _stub, [one, two]) = group(|setup| Setup {
        rules: rule_with(RULE, "forget_after: 3s"),
        ..setup
    });
    one.send(write_of("job-a", 10)).assert_ok();
    two.send(put(TARGET, 10)).assert_ok();
    wait_for("the forgetting", || (count(&etcd, "mark/") == 0).then_some(()));
    assert_names_nobody(&one, 1);
    assert_names_nobody(&two, 1);
}

#[test]
fn the_next_owner_names_the_raiser_after_a_failover_and_after_a_restart() {
    let (etcd, stub) = (Etcd::one(), Stub::start());
    let setup = setup(&etcd.endpoints(), "one", CALM);
    let mut first = start(setup.clone(), &stub);
    let mut second = setup.start(stub.port);
    let origin = first.pid();
    first.send(write_of("job-a", 10)).assert_ok();
    assert_eq!(first.stop(), Some(0));
    wait_active(&second);
    assert_names(&second, 1, "job-a", origin);
    assert_eq!(second.stop(), Some(0));
    second.start();
    wait_active(&second);
    assert_names(&second, 2, "job-a", origin);
    reset(&second, 10);
    assert_names_nobody(&second, 3);
}

#[test]
fn a_gate_with_a_folder_names_the_raiser_until_it_stops_or_resets() {
    let (_stub, mut gate) = start_with(Setup::default());
    gate.send(write_of("job-a", 10)).assert_ok();
    assert_eq!(fence(&gate)["raiser_says"], "job-a");
    reset(&gate, 10);
    assert_names_nobody(&gate, 1);
    gate.send(write_of("job-b", 11)).assert_ok();
    assert_eq!(gate.stop(), Some(0));
    gate.start();
    assert_names_nobody(&gate, 2);
}

#[test]
fn this_and_the_last_release_raise_in_turns_and_name_the_same_raiser() {
    let Some(program) = older_program() else {
        return;
    };
    let (_etcd, stub, [new]) = group(|setup| setup);
    let setup = Setup {
        program,
        ..new.setup.clone()
    };
    let old = start(setup, &stub);
    for (token, origin, other) in [(10, &new, &old), (11, &old, &new), (12, &new, &old)] {
        let holder = format!("job-{token}");
        origin.send(write_of(&holder, token)).assert_ok();
        other.send(put(TARGET, token)).assert_ok();
        assert_names(other, token - 1, &holder, origin.pid());
    }
    reset(&old, 12);
    assert_names_nobody(&new, 2);
}
