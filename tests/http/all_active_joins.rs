//! What a join costs one of several active gates, and what it leaves in etcd.

use super::all_active::{CALM, PREFIX, admin, count, group, insist, setup, start};
use crate::harness::etcd::Etcd;
use crate::harness::gate::{RULE, Setup, Stub, ask, put, rule_with, wait_until};

#[test]
fn a_gate_that_has_only_refused_leaves_no_use_and_its_crash_costs_no_wait() {
    let rules = RULE.replace("Fencing-Token", "Fencing-Token, max_step: 10");
    let (etcd, _stub, [mut refusing, other]) = group(|setup| Setup {
        rules: rule_with(&rules, "missing: pass_until_fenced"),
        ..setup.settle_after("10m")
    });
    other.send(put("/orders/1", 5)).assert_ok();
    let stale = [(); 8].map(|()| put("/orders/1", 4).spawn(refusing.port));
    for write in stale {
        write.join().unwrap().unwrap().assert_status(412, "stale-token");
    }
    assert_eq!(refusing.send(put("/orders/1", 16)).status, 422);
    assert_eq!(refusing.send(ask("PUT", "/orders/1").body("x")).status, 428);
    refusing.kill();
    assert!(count(&etcd, "use:") <= 1);
    other.send(put("/orders/1", 6)).assert_ok();
}

#[test]
fn neither_a_floor_nor_a_mark_of_the_other_mode_gives_a_refusing_gate_a_usage_record() {
    let (etcd, stub) = (Etcd::one(), Stub::start());
    let brief = "
      - { name: brief, match: { path: '/brief/{id}' }, resource: 'brief/{id}', token: { header: Fencing-Token }, forget_after: 1s }";
    let in_mode = |active| Setup {
        rules: format!("{brief}{RULE}"),
        ..setup(&etcd.endpoints(), active, CALM)
    };
    let mut alone = start(in_mode("one"), &stub);
    alone.send(put("/orders/1", 5)).assert_ok();
    alone.send(put("/brief/1", 5)).assert_ok();
    wait_until("the end of the mark", || count(&etcd, "mark/brief/") == 0);
    assert_eq!(alone.stop(), Some(0));
    let gate = start(in_mode("all"), &stub);
    for target in ["/orders/1", "/brief/1"] {
        gate.send(put(target, 4)).assert_status(412, "stale-token");
    }
    assert_eq!(count(&etcd, "use:"), 0);
    for target in ["/orders/1", "/brief/1"] {
        insist(&gate, target, 5).assert_ok();
    }
}

#[test]
fn a_refusal_holds_up_no_holder_and_does_not_outlast_a_reset() {
    let (_etcd, _stub, [one, two]) = group(|setup| setup);
    for (folder, token) in [("raised", 51), ("same", 50), ("reset", 3)] {
        let target = format!("/{folder}/1");
        one.send(put(&target, 50)).assert_ok();
        two.send(put(&target, 3)).assert_status(412, "stale-token");
        if folder == "reset" {
            let order = r#"{"resource":"bucket/reset","token":"3","reason":"a new lock"}"#;
            admin(&one, "POST", "fences/reset", order).assert_ok();
        }
        two.send(put(&target, token)).assert_ok();
    }
}

#[test]
fn a_new_holder_at_another_gate_writes_its_pending_change_with_its_first_transaction() {
    let (etcd, stub, [one, two]) = group(|setup| setup);
    let slow = put("/orders/1", 5).field("x-stub-hold", "slow").spawn(one.port);
    stub.wait_for_head(5);
    let before = etcd.control().revision();
    let newer = put("/orders/1", 6).spawn(two.port);
    wait_until("the pending change", || count(&etcd, "all:want/") == 1);
    let all = || Some(etcd_client::GetOptions::new().with_prefix());
    let pending_changes =
        (etcd.control()).must(async |mut client| client.get(format!("{PREFIX}all:want/"), all()).await);
    assert_eq!(pending_changes.kvs()[0].mod_revision(), before + 1);
    stub.release("slow");
    slow.join().unwrap().unwrap().assert_ok();
    if newer.join().unwrap().unwrap().status != 200 {
        insist(&two, "/orders/1", 6).assert_ok();
    }
    two.wait_for_log("taken over resource=\"bucket/orders\" token=6 ");
    assert!(!one.log().contains("token=6 "));
}

#[test]
fn each_raise_counts_as_one_at_whichever_gate_it_comes() {
    for rules in [RULE.to_owned(), rule_with(RULE, "forget_after: 1h")] {
        let (_etcd, _stub, gates) = group::<2>(|setup| Setup {
            rules: rules.clone(),
            ..setup
        });
        for token in 1..=30 {
            let first = usize::from(token % 3 == 0);
            gates[first].send(put("/orders/1", token)).assert_ok();
            if token % 2 == 0 {
                gates[1 - first].send(put("/orders/1", token)).assert_ok();
            }
        }
        let counted = |decision| {
            gates
                .iter()
                .map(|gate| gate.decided("bucket", decision))
                .sum::<f64>()
        };
        assert_eq!([counted("raised"), counted("admitted")], [30.0, 15.0], "{rules}");
    }
}
