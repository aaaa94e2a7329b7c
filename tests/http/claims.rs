//! A claim is a HEAD request with `Fencegate-Claim`. It raises the mark of a resource before the work on it
//! begins. The gate answers it itself.

use crate::harness::gate::{self, Gate, Setup, Stub, ask, put, start_with, wait_until};

fn start() -> (Stub, Gate) {
    start_with(Setup::default())
}

fn claim(target: &str, token: u64) -> gate::Ask {
    ask("HEAD", target).token(token).field("Fencegate-Claim", "PUT")
}

#[test]
fn a_claim_shuts_older_holders_out_and_reaches_no_store() {
    let (stub, gate) = start();
    gate.send(put("/orders/1", 33)).assert_ok();
    let reply = gate.send(claim("/orders/any", 34));
    assert_eq!(
        (reply.status, reply.field("fencegate-resource")),
        (204, Some("bucket/orders"))
    );
    gate.send(put("/orders/1", 33)).assert_status(412, "stale-token");
    gate.send(put("/orders/1", 34)).assert_ok();
    let stale = gate.send(claim("/orders/1", 33));
    stale.assert_status(412, "stale-token");
    assert!(
        stale
            .field("fencegate-detail")
            .unwrap()
            .contains("token 33 is lower")
    );
    assert_eq!(stub.tokens(), [33, 34], "no claim may reach the store");
}

#[test]
fn a_claim_waits_for_older_writes() {
    let (stub, gate) = start();
    let old = put("/orders/1", 33).field("x-stub-hold", "old").spawn(gate.port);
    stub.wait_for_head(33);
    let claiming = claim("/orders/1", 34).spawn(gate.port);
    gate.wait_until_stale("/orders/1", 33);
    assert!(!claiming.is_finished());
    stub.release("old");
    old.join().unwrap().unwrap().assert_ok();
    assert_eq!(claiming.join().unwrap().unwrap().status, 204);
}

#[test]
fn a_claim_that_no_rule_takes_names_the_one_that_nearly_does() {
    let rules = r#"
      - { name: puts, match: { path: "/{bucket}/{*key}", methods: [PUT] }, resource: "{bucket}", token: { header: Fencing-Token } }
"#;
    let (_stub, gate) = start_with(Setup::rules(rules));
    let reply = gate.send(
        ask("HEAD", "/orders/1")
            .token(34)
            .field("Fencegate-Claim", "DELETE"),
    );
    reply.assert_status(403, "unmatched-write");
    let detail = reply.field("fencegate-detail").unwrap();
    assert!(
        detail.contains("rule puts") && detail.contains("DELETE"),
        "{detail}"
    );
}

#[test]
fn a_claim_tells_that_its_rule_only_observes() {
    let rules = r#"
      - { name: all, mode: observe, match: { path: "/{bucket}/{*key}" }, resource: "{bucket}", token: { header: Fencing-Token } }
"#;
    let (_stub, gate) = start_with(Setup::rules(rules));
    let reply = gate.send(claim("/orders/1", 34));
    assert_eq!(
        (reply.status, reply.field("fencegate-mode")),
        (204, Some("observe"))
    );
}

#[test]
fn what_is_no_claim_goes_on_or_is_refused() {
    let (stub, gate) = start();
    gate.send(put("/orders/1", 34)).assert_ok();
    let plain = gate.send(ask("GET", "/orders/1").field("Fencegate-Claim", "PUT"));
    plain.assert_ok();
    assert_eq!(plain.field("fencegate-resource"), None);
    for method in ["", "PUT, DELETE", "a b"] {
        let wrong = ask("HEAD", "/orders/1")
            .token(34)
            .field("Fencegate-Claim", method);
        gate.send(wrong).assert_status(400, "bad-request");
    }
    gate.send(ask("HEAD", "/orders/1").field("Fencegate-Claim", "PUT"))
        .assert_status(428, "missing-token");
    wait_until("both requests at the store", || {
        stub.look(|state| state.arrived.len()) == 2
    });
}

#[test]
fn a_claim_survives_a_crash_of_the_gate() {
    let (_stub, mut gate) = start();
    assert_eq!(gate.send(claim("/orders/1", 34)).status, 204);
    gate.kill();
    gate.start();
    gate.send(put("/orders/1", 33)).assert_status(412, "stale-token");
}
