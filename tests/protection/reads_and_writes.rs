//! `hold` and `verify` where a rule says what a write is, or takes its ids from a body.

use super::Job;
use crate::harness::gate::{self, Setup, put, start_with};

const RULES: &str = r#"
      - { name: page, match: { path: /page.php }, safe_methods: [], resource: page, token: &token { header: Fencing-Token } }
      - { name: read, match: { path: /rpc, json: { $.method: get } }, safe_methods: [POST], resource: rpc, token: *token }
      - { name: rpc, match: { path: /rpc }, resource: rpc, token: *token }
      - name: batch
        match: { path: /batch }
        captures: { id: { json: "$[*]", type: int } }
        resource: "order/{id}"
        token: *token
"#;
const LOST: &str = "-H 'x-stub-drop: never'";

#[test]
fn the_rule_decides_whether_a_lost_response_is_a_lost_write() {
    let job = Job::new();
    let by_listener = "\n      - { name: all, match: {}, resource: all, token: { header: Fencing-Token } }";
    let (_store, by_rule) = start_with(Setup::rules(RULES).settle_after("100ms"));
    let (_other, old) = start_with(
        Setup::rules(by_listener)
            .listener("safe_methods: [HEAD]")
            .settle_after("100ms"),
    );
    let call = |method: &str, options: &str| {
        format!("curl -s {options} -d '{{\"method\":\"{method}\"}}' $STORE/rpc")
    };
    let page = |options: &str| format!("curl -s {options} $STORE/page.php");
    for (gate, script, code) in [
        (&old, page(LOST), 76),
        (&by_rule, page(LOST), 76),
        // The client gives up, so the gate says nothing.
        (
            &by_rule,
            page("-m 1 -H 'x-stub-answer-delay: 3' -H 'x-stub-drop: late' -H 'x-stub-delay: 3'"),
            76,
        ),
        (&by_rule, format!("curl -s {LOST} $STORE/other"), 0),
        // The gate refuses the head, so no rule sees it.
        (
            &by_rule,
            format!("curl -s $STORE/page.php?{}", "a".repeat(70_000)),
            76,
        ),
        (
            &by_rule,
            "curl -s -H 'X-HTTP-Method-Override: DELETE' $STORE/other".into(),
            76,
        ),
        (&by_rule, call("get", LOST), 0),
        (&by_rule, call("put", LOST), 76),
        (
            &by_rule,
            format!("{}; {}", call("put", LOST), call("get", "")),
            76,
        ),
    ] {
        for options in ["--strict", "--strict --exact"] {
            let words = format!("{options} --via STORE=http://127.0.0.1:{}", gate.port);
            let ended = job.hold(&words, &format!("curl -s -I $STORE/first; {script}; true"));
            assert_eq!(ended.code, Some(code), "{options} {script}: {ended:?}");
        }
    }
    let words = format!("--strict --via STORE=http://127.0.0.1:{}", by_rule.port);
    job.hold(&words, &format!("{}; {}", page(LOST), page("")))
        .assert_success();
}

#[test]
fn a_get_that_writes_is_missing_if_the_gate_dies_before_its_response() {
    let job = Job::new();
    for (path, code) in [("page.php", 76), ("rpc?_method=DELETE", 76), ("other", 0)] {
        let rules = RULES.replace("safe_methods: [POST]", "safe_methods: [GET, POST]");
        let (store, mut gate) = start_with(Setup::rules(&rules).listener("method_override: allow"));
        let words = format!("--strict --exact --via STORE=http://127.0.0.1:{}", gate.port);
        let script = format!("curl -s $STORE/first; curl -s -H 'x-stub-hold: a' $STORE/{path}; true");
        let ended = std::thread::scope(|scope| {
            let holding = scope.spawn(|| job.hold(&words, &script));
            store.wait(|state| state.arrived.len() == 2);
            gate.kill();
            holding.join().unwrap()
        });
        assert_eq!(ended.code, Some(code), "{path}: {ended:?}");
    }
}

#[test]
fn verify_works_where_each_method_is_a_write() {
    let job = Job::new();
    let (_store, gate) = start_with(Setup::default().listener("safe_methods: []"));
    job.verify(&super::orders(gate.port)).assert_passes("late-write");
}

#[test]
fn verify_and_a_claim_take_the_id_of_a_body_from_the_url() {
    let job = Job::new();
    let locks = "locks: [{ name: orders, lock: nightly, resource: 'order/{id}', required: true }]";
    let (store, gate) = start_with(Setup::rules(RULES).top(locks));
    let url = format!("http://127.0.0.1:{}/batch", gate.port);
    job.verify(&format!("--via STORE={url}"))
        .assert_fails("gate", "as ?id=7");
    job.verify(&format!("--strict --via STORE={url}?id=7"))
        .assert_passes("gate")
        .assert_check("late-write", "ok", "nothing was written");
    job.hold(&format!("--claim {url}?id=8"), "true").assert_success();
    assert_eq!(gate::fences(&gate).len(), 2);
    gate.send(put("/batch", 0).field("Fencing-Lock", "nightly").body("[8]"))
        .assert_status(412, "stale-token");
    assert!(store.journal().is_empty());
}
