//! Active gates also compare the keys outside of their rules.

use std::process::Command;

use super::{Stage, assert_says, name, renamed, wait_for_standby};
use crate::harness::gate::{Conn, Gate, RULE, Reply, Setup, ask, program, put, start_with, wait_until};
use crate::harness::released::older_program;
use crate::http::standby::wait_active;

const S3: &str = "s3: { domains: [store.test] }";

fn put_in_host(gate: &Gate, token: u64) -> Reply {
    let head = "PUT /raw/k HTTP/1.1\r\nHost: lake.store.test\r\nContent-Length: 0";
    Conn::open(gate.port)
        .send(format!("{head}\r\nFencing-Token: {token}\r\n\r\n"))
        .reply()
}

fn start(stage: &Stage, line: &str) -> Gate {
    stage.setup("all", RULE).listener(line).start(stage.stub.port)
}

#[test]
fn a_gate_that_finds_the_bucket_elsewhere_stands_by() {
    let stage = Stage::new();
    let first = start(&stage, S3);
    wait_active(&first);
    for other in [
        "",
        "s3: { domains: [lake.store.test] }",
        "s3: { domains: [test] }",
    ] {
        wait_for_standby(&start(&stage, other), &[&name(&first), "s3 differs"]);
    }
    // This one refuses what it would read in another way.
    let fewer = start(&stage, "s3: {}\n    paths: strict\n    safe_methods: [GET]");
    wait_active(&fewer);
    fewer.wait_for_log("differs in s3, paths, safe_methods");
    put_in_host(&fewer, 33).assert_status(400, "bad-request");
}

#[test]
fn s3_is_added_and_removed_at_one_gate_after_the_other() {
    let stage = Stage::new();
    let (mut a, mut b) = (stage.ready(RULE), stage.ready(RULE));
    for (line, token) in [(S3, 34), ("", 44)] {
        a.setup.listener = vec![line.into()];
        let reloaded = a.try_reload(&[]);
        put_in_host(&a, token).assert_ok();
        put_in_host(&b, token - 1).assert_status(412, "stale-token");
        assert_says(&reloaded, 0, &["differs in s3"]);
        assert_says(&a.try_reload(&["--forget-old-names"]), 2, &["s3 differs"]);
        a.stop();
        a.start();
        wait_active(&a);
        put_in_host(&b, token + 1).assert_ok();
        put_in_host(&a, token).assert_status(412, "stale-token");
        b.setup.listener = vec![line.into()];
        b.reload();
        for gate in [&a, &b] {
            assert_says(&gate.try_reload(&["--forget-old-names"]), 0, &[]);
        }
    }
}

#[test]
fn writes_that_only_the_earlier_s3_could_fence_are_refused() {
    let rule = RULE.replace("/{bucket}/{*key}", "/lake/{bucket}/{*key}");
    let (_stub, mut gate) = start_with(
        Setup::rules(&rule)
            .listener("unmatched: { writes: pass }")
            .listener(S3),
    );
    put_in_host(&gate, 34).assert_ok();
    gate.setup.listener.pop();
    gate.reload();
    put_in_host(&gate, 33).assert_status(400, "ambiguous-path");
    gate.send(ask("POST", "/lake?delete").token(33))
        .assert_status(400, "ambiguous-path");
    gate.send(put("/lake/raw/k", 34)).assert_ok();
}

#[test]
fn another_lock_for_a_resource_comes_only_by_reloads() {
    let stage = Stage::new();
    let locks =
        |lock: &str| format!("locks: [{{ name: l, resource: 'bucket/{{b}}', lock: '{lock}/{{b}}' }}]");
    let start = |line: String| stage.setup("all", RULE).top(&line).start(stage.stub.port);
    let (mut a, mut b) = (start(locks("old")), start(locks("old").replace("{b}", "{other}")));
    [&a, &b].into_iter().for_each(wait_active);
    wait_for_standby(&start(locks("new")), &["another lock", "bucket/{b}"]);
    a.setup.top = vec![locks("new")];
    assert_says(&a.try_reload(&[]), 0, &["differs in locks"]);
    for gate in [&mut a, &mut b] {
        gate.setup.top = vec![locks("new")];
        gate.stop();
        gate.start();
        wait_active(gate);
    }
}

#[test]
fn the_query_field_of_a_second_path_is_compared_and_kept() {
    let rules = r#"
      - name: both
        match: { path: "/{bucket}/{*key}" }
        fences:
          - { resource: "old/{bucket}", token: { header: Fencing-Token } }
          - { resource: "old/{bucket}", token: { header: Fencing-Token }, path_from: { query: to } }
"#;
    let stage = Stage::new();
    let mut gate = stage.ready(rules);
    wait_for_standby(
        &stage.start("all", &rules.replace("query: to", "query: into")),
        &["names some resources"],
    );
    gate.send(put("/b/k?to=/b/j", 34)).assert_ok();
    gate.stop();
    gate.setup.rules = rules.replace("old/", "new/");
    gate.start();
    wait_active(&gate);
    gate.send(put("/a/k?to=/b/k", 33))
        .assert_status(412, "stale-token");
}

#[test]
fn a_rename_goes_through_gates_of_this_and_the_last_release() {
    let Some(program) = older_program() else {
        return;
    };
    let stage = Stage::new();
    let mut new = start(&stage, S3);
    wait_active(&new);
    let mut old = Setup {
        program,
        ..new.setup.clone()
    }
    .start(stage.stub.port);
    wait_active(&old);
    // Only the old gate is active now, so the third gate must have read its s3.
    new.stop();
    wait_for_standby(&start(&stage, ""), &[&name(&old), "s3 differs"]);
    new.start();
    wait_active(&new);
    put_in_host(&old, 34).assert_ok();
    new.setup.rules = renamed();
    new.reload();
    for gate in [&mut new, &mut old] {
        gate.stop();
        gate.start();
        wait_active(gate);
        put_in_host(gate, 33).assert_status(412, "stale-token");
    }
    old.setup.rules = renamed();
    old.reload();
    put_in_host(&new, 35).assert_ok();
    for gate in [&old, &new] {
        assert_says(&gate.try_reload(&["--forget-old-names"]), 0, &[]);
        put_in_host(gate, 34).assert_status(412, "stale-token");
    }
}

#[test]
fn a_gate_that_starts_with_a_new_type_finds_the_marks_of_other_spellings_in_etcd() {
    let rule = "
      - { name: o, match: { path: '/o/{id}' }, resource: 'o/{id}', token: { header: Fencing-Token } }";
    for active in ["one", "all"] {
        let stage = Stage::new();
        let mut gate = stage.start(active, rule);
        wait_active(&gate);
        gate.send(put("/o/007", 34)).assert_ok();
        gate.setup.rules = rule.replacen("{id}", "{id:int}", 1);
        gate.reload();
        gate.send(put("/o/7", 33)).assert_status(412, "stale-token");
        gate.stop();
        gate.start();
        wait_active(&gate);
        gate.send(put("/o/7", 33)).assert_status(412, "stale-token");
        gate.send(put("/o/7", 34)).assert_ok();
    }
}

#[test]
fn a_gate_with_a_new_type_learns_of_marks_that_a_gate_without_it_makes_later() {
    let rule = "
      - { name: o, match: { path: '/o/{id}' }, resource: 'o/{id}', token: { header: Fencing-Token } }";
    let stage = Stage::new();
    let (mut typed, untyped) = (stage.ready(rule), stage.ready(rule));
    typed.setup.rules = rule.replacen("{id}", "{id:int}", 1);
    typed.reload();
    untyped.send(put("/o/007", 34)).assert_ok();
    wait_until("the other spelling counts", || {
        typed.send(put("/o/7", 33)).status == 412
    });
}

#[test]
fn under_confirm_the_lock_of_another_spelling_shuts_no_holder_out() {
    let rule = "
      - { name: o, match: { path: '/o/{id}' }, resource: 'o/{id}', token: { header: Fencing-Token } }";
    let stage = Stage::new();
    let (store, mut gate) = start_with(Setup::rules(rule));
    gate.send(put("/o/007", 1)).assert_ok();
    let service = stage.etcd.endpoints()[0].replace("http://", "etcd://");
    gate.setup.top.push(format!(
        "locks: [{{ name: o, lock: 'o/{{id}}', resource: 'o/{{id}}', url: '{service}', confirm: true }}]"
    ));
    gate.setup.rules = rule.replacen("{id}", "{id:int}", 1);
    gate.reload();
    gate.send(put("/o/7", 1)).assert_status(403, "unknown-token");
    let via = format!("S=http://127.0.0.1:{}", gate.port);
    let job = "curl -fsS -X PUT -d v $S/o/7";
    let held = Command::new(program())
        .args([
            "hold", "--lock", &service, "--name", "o/7", "--via", &via, "--", "sh", "-c", job,
        ])
        .output();
    assert_says(&held.unwrap(), 0, &[]);
    assert_eq!(store.journal().len(), 2);
}

#[test]
fn active_gates_compare_types_and_captures() {
    let rule = "
      - { name: o, match: { path: /o }, captures: { id: { json: $.id, type: int } }, resource: 'o/{id}', token: { header: Fencing-Token } }";
    let stage = Stage::new();
    let (first, second) = (stage.ready(rule), stage.ready(rule));
    first.send(put("/o", 34).body(r#"{"id":7}"#)).assert_ok();
    second
        .send(put("/o", 33).body(r#"{"id":"007"}"#))
        .assert_status(412, "stale-token");
    for other in [rule.replace(", type: int", ""), rule.replace("$.id", "$.order")] {
        wait_for_standby(&stage.start("all", &other), &["has other rules"]);
    }
    let locks = "locks: [{ name: o, lock: 'o/{id}', resource: 'o/{id}', required: true }]";
    let laxer = stage
        .setup("all", rule)
        .listener("method_override: allow")
        .top(locks);
    laxer
        .start(stage.stub.port)
        .wait_for_log("differs in locks, method_override, required");
}
