//! A token belongs to its lock: `Fencing-Lock` names it, `Fencing-Tokens` has those of several locks, and
//! `locks` says which lock guards which resource.

use crate::harness::gate::{Ask, Gate, Setup, Stub, ask, fences, put, start_with};

const LOCKS: &str = r#"locks: [{ name: tables, lock: "tables/{table}", resource: "table/{table}" }]"#;
const RULES: &str = r#"
      - { name: tables, match: { path: "/lake/{table}/{*key}" }, resource: "table/{table}", token: { header: Fencing-Token } }
      - { name: logs, match: { path: "/logs/{*key}" }, resource: logs, token: { header: Fencing-Token }, missing: pass }
"#;

fn start() -> (Stub, Gate) {
    start_with(Setup::rules(RULES).top(LOCKS))
}

fn of(table: &str, request: Ask) -> Ask {
    request.field("Fencing-Lock", format!("tables/{table}"))
}

fn with_list(method: &str, target: &str, list: &str) -> Ask {
    ask(method, target).token("by-lock").field("Fencing-Tokens", list)
}

#[test]
fn a_read_of_another_locks_resource_raises_nothing_and_is_never_stale() {
    let (_stub, gate) = start();
    gate.send(of("raw", put("/lake/raw/a", 10))).assert_ok();
    gate.send(of("report", put("/lake/report/a", 20))).assert_ok();
    gate.send(of("report", ask("GET", "/lake/raw/a").token(20)))
        .assert_ok();
    gate.send(of("raw", put("/lake/raw/b", 10))).assert_ok();
    gate.send(of("raw", ask("GET", "/lake/report/a").token(10)))
        .assert_ok();
    // A read with the resource's own lock is compared.
    gate.send(of("raw", ask("GET", "/lake/raw/a").token(11)))
        .assert_ok();
    gate.send(of("raw", put("/lake/raw/b", 10)))
        .assert_status(412, "stale-token");
}

#[test]
fn a_write_with_another_locks_token_is_refused_with_both_names() {
    let (stub, gate) = start();
    let claim = ask("HEAD", "/lake/raw/a")
        .token(20)
        .field("Fencegate-Claim", "PUT");
    gate.send(of("report", claim)).assert_status(403, "wrong-lock");
    let reply = gate.send(of("report", put("/lake/raw/a", 20)));
    let problem = reply.assert_status(403, "wrong-lock").json();
    let detail = problem["detail"].as_str().unwrap();
    assert!(
        detail.contains("\"tables/raw\"") && detail.contains("\"tables/report\""),
        "{detail}"
    );
    assert_eq!(problem["resource"], "table/raw");
    assert!(fences(&gate).is_empty() && stub.tokens().is_empty());
}

#[test]
fn without_a_name_or_an_entry_the_number_alone_decides() {
    let (_stub, gate) = start();
    gate.send(put("/lake/raw/a", 10)).assert_ok();
    gate.send(ask("GET", "/lake/raw/a").token(20)).assert_ok();
    gate.send(of("raw", put("/lake/raw/a", 10)))
        .assert_status(412, "stale-token");
    gate.send(of("raw", put("/logs/a", 10))).assert_ok();
    gate.send(of("report", put("/logs/a", 9)))
        .assert_status(412, "stale-token");

    let (_stub, gate) = start_with(Setup::rules(RULES));
    gate.send(of("report", put("/lake/raw/a", 20))).assert_ok();
}

#[test]
fn each_resource_takes_its_own_token_from_a_list() {
    let (_stub, gate) = start();
    let send = |method, target| gate.send(with_list(method, target, "tables/raw=10, tables/report=20"));
    send("PUT", "/lake/raw/a").assert_ok();
    send("PUT", "/lake/report/a").assert_ok();
    gate.send(of("raw", put("/lake/raw/a", 10))).assert_ok();
    gate.send(of("report", put("/lake/report/a", 19)))
        .assert_status(412, "stale-token");
    // `missing: pass` doesn't help: the client expects to be fenced.
    for target in ["/lake/other/a", "/logs/a"] {
        send("PUT", target).assert_status(403, "wrong-lock");
        assert_eq!(send("GET", target).field("fencegate-reason"), None);
    }
    assert_eq!(fences(&gate).len(), 2);
    gate.send(ask("GET", "/lake/raw/a").field("Fencing-Tokens", "tables/raw=9"))
        .assert_status(412, "stale-token");
}

#[test]
fn tokens_and_names_that_can_be_read_in_two_ways_are_malformed() {
    let (stub, gate) = start();
    let write = || ask("PUT", "/lake/raw/a");
    for request in [
        of("raw", write().token("10, 20")),
        of("raw", write().token(10).token(10)),
        of("raw", of("raw", write().token(10))),
        of("raw, tables/report", write().token(10)),
        of("raw", write().token("by-lock")),
        with_list("PUT", "/lake/raw/a", "tables/raw"),
        with_list("PUT", "/lake/raw/a", "tables/raw=1").field("Fencing-Tokens", "tables/b=2"),
        ask("PUT", "/logs/a").field("Fencing_Tokens", "tables/raw=1"),
    ] {
        gate.send(request).assert_status(400, "malformed-token");
    }
    assert!(stub.journal().is_empty());
}

#[test]
fn a_rule_that_observes_logs_the_wrong_lock_and_lets_the_write_through() {
    let rules = RULES.replace("{ name: tables,", "{ name: tables, mode: observe,");
    let (_stub, gate) = start_with(Setup::rules(&rules).top(LOCKS));
    gate.send(of("report", put("/lake/raw/a", 20))).assert_ok();
    gate.wait_for_log("tables/report");
    assert!(gate.log().contains("wrong-lock"));
}
