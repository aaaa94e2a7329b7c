//! The gate reads its configuration again while it runs: after SIGHUP, after `fencegate reload`, or after a
//! change of the file. No connection and no request is lost. A wrong configuration changes nothing.

use crate::harness::poll::poll;
use crate::harness::ports::free_port;
use crate::harness::redis;
use std::process::{Command, Output};
use std::time::Duration;

use crate::harness::gate::{
    Conn, Gate, RULE, Setup, Stub, ask, program, put, rule_with, start_with, wait_until,
};

/// Replaces `from` in the gate's configuration file. Fails if it is not there.
#[track_caller]
pub fn change(gate: &Gate, from: &str, to: &str) {
    let path = gate.folder.path().join("fencegate.yaml");
    let text = std::fs::read_to_string(&path).unwrap();
    assert!(text.contains(from), "{from:?} is not in {text}");
    std::fs::write(path, text.replace(from, to)).unwrap();
}

fn reload(gate: &Gate, more: &[&str]) -> Output {
    let admin = format!("127.0.0.1:{}", gate.admin);
    let mut command = Command::new(program());
    command.args(["reload", "--admin", &admin]).args(more);
    command.output().unwrap()
}

fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

#[track_caller]
pub fn reload_ok(gate: &Gate) -> String {
    let output = reload(gate, &[]);
    assert_eq!(output.status.code(), Some(0), "{}", printed(&output));
    printed(&output)
}

fn last_reload_successful(gate: &Gate) -> bool {
    let metrics = ask("GET", "/metrics").send(gate.admin).body;
    let metrics = String::from_utf8(metrics).unwrap();
    let name = "fencegate_config_last_reload_successful ";
    let line = metrics.lines().find_map(|line| line.strip_prefix(name));
    line.unwrap() == "1"
}

#[test]
fn new_rules_are_taken_and_a_wrong_file_changes_nothing() {
    let stub = Stub::start();
    let gate = Setup::default().start(stub.port);
    gate.send(put("/b/k", 5)).assert_ok();
    gate.send(put("/b", 5)).assert_status(403, "unmatched-write");
    assert!(last_reload_successful(&gate));

    change(&gate, "/{bucket}/{*key}", "/{bucket}");
    let report = reload_ok(&gate);
    assert!(report.contains("listeners[0].rules[0].match.path"), "{report}");
    gate.send(put("/b", 5)).assert_ok();
    gate.send(put("/b", 4)).assert_status(412, "stale-token");
    gate.send(put("/b/k", 5)).assert_status(403, "unmatched-write");

    change(&gate, "rules:", "rulse:");
    let refused = reload(&gate, &[]);
    assert_eq!(refused.status.code(), Some(2));
    assert!(
        printed(&refused).contains("did you mean \"rules\"?"),
        "{}",
        printed(&refused)
    );
    assert!(!last_reload_successful(&gate));
    gate.send(put("/b", 5)).assert_ok();

    change(&gate, "rulse:", "rules:");
    assert!(reload_ok(&gate).contains("nothing has changed"));
    assert!(last_reload_successful(&gate));
}

#[test]
fn a_hangup_reloads_and_so_does_a_changed_file_where_that_is_wanted() {
    let stub = Stub::start();
    let gate = Setup::default().start(stub.port);
    change(&gate, "/{bucket}/{*key}", "/{bucket}");
    gate.signal(libc::SIGHUP);
    gate.wait_for_log("the configuration was read again");
    gate.send(put("/b", 5)).assert_ok();

    change(&gate, "listeners:", "reload_on_change: true\nlisteners:");
    reload_ok(&gate);
    change(&gate, "path: \"/{bucket}\"", "path: \"/{bucket}/{*key}\"");
    wait_until("the reload of the changed file", || {
        gate.send(put("/b/k", 5)).status == 200
    });
}

#[test]
fn what_needs_a_restart_is_refused_by_name() {
    let stub = Stub::start();
    let gate = Setup::default().start(stub.port);
    change(&gate, "path: ./data", "path: ./other");
    let refused = reload(&gate, &[]);
    assert_eq!(refused.status.code(), Some(2));
    assert!(
        printed(&refused).contains("store.path can't change"),
        "{}",
        printed(&refused)
    );
    change(&gate, "path: ./other", "path: ./data");
    change(
        &gate,
        "header: Fencing-Token",
        "header: Fencing-Token, format: pair",
    );
    let refused = printed(&reload(&gate, &[]));
    assert!(refused.contains("had integer tokens"), "{refused}");
}

#[test]
fn a_resource_with_another_name_keeps_the_old_fence_until_an_operator_ends_that() {
    let stub = Stub::start();
    let gate = Setup::default().start(stub.port);
    gate.send(put("/b/k", 34)).assert_ok();
    change(
        &gate,
        "resource: \"bucket/{bucket}\"",
        "resource: \"share/{bucket}\"",
    );
    let report = reload_ok(&gate);
    assert!(report.contains("fenced under the earlier names too"), "{report}");
    gate.send(put("/b/k", 33)).assert_status(412, "stale-token");
    gate.send(put("/b/k", 34)).assert_ok();
    gate.send(put("/b/k", 35)).assert_ok();
    // The earlier names stay after another reload, too.
    change(&gate, "settle_after: 2s", "settle_after: 1s");
    assert!(reload_ok(&gate).contains("fenced under the earlier names too"));
    gate.send(put("/b/k", 34)).assert_status(412, "stale-token");

    let forgotten = reload(&gate, &["--forget-old-names"]);
    assert_eq!(forgotten.status.code(), Some(0));
    assert!(
        !printed(&forgotten).contains("earlier names"),
        "{}",
        printed(&forgotten)
    );
    gate.send(put("/other/k", 1)).assert_ok();
    let admin = format!("127.0.0.1:{}", gate.admin);
    let listed = Command::new(program())
        .args(["fences", "list", "--admin", &admin])
        .output();
    let fences = printed(&listed.unwrap());
    assert!(
        fences.contains("share/other") && !fences.contains("bucket/other"),
        "{fences}"
    );
}

#[test]
fn a_listener_with_another_name_keeps_its_connections_and_old_fences() {
    let stub = Stub::start();
    let gate = Setup::default().start(stub.port);
    let mut kept = Conn::open(gate.port);
    let mut put = |token: u64| {
        let head =
            format!("PUT /b/k HTTP/1.1\r\nHost: a\r\nFencing-Token: {token}\r\nContent-Length: 1\r\n\r\nx");
        kept.send(&head).reply().status
    };
    assert_eq!(put(34), 200);
    change(&gate, "name: store", "name: files");
    change(
        &gate,
        "resource: \"bucket/{bucket}\"",
        "resource: \"share/{bucket}\"",
    );
    assert!(reload_ok(&gate).contains("fenced under the earlier names too"));
    assert_eq!((put(34), put(33)), (200, 412));
}

#[test]
fn listeners_come_and_go() {
    let stub = Stub::start();
    let gate = Setup::default().start(stub.port);
    let port = free_port();
    let second = format!(
        "listeners:\n  - name: second\n    bind: \"127.0.0.1:{port}\"\n    upstream: {{ url: \"http://127.0.0.1:{}\" }}\n    unmatched: {{ writes: pass }}\n",
        stub.port
    );
    change(&gate, "listeners:\n", &second);
    reload_ok(&gate);
    ask("PUT", "/x").body("x").send(port).assert_ok();
    gate.send(put("/b/k", 5)).assert_ok();
    change(&gate, &second, "listeners:\n");
    reload_ok(&gate);
    poll("the end of the removed listener", Duration::from_secs(10), || {
        std::net::TcpStream::connect(("127.0.0.1", port)).err()
    });
    gate.send(put("/b/k", 5)).assert_ok();
}

#[test]
fn connections_go_on_and_their_next_requests_fall_under_the_new_rules() {
    let stub = Stub::start();
    let gate = Setup::default().start(stub.port);
    let mut kept = Conn::open(gate.port);
    let mut put = |target: &str, status: u16| {
        let head =
            format!("PUT {target} HTTP/1.1\r\nHost: a\r\nFencing-Token: 5\r\nContent-Length: 1\r\n\r\nx");
        assert_eq!(kept.send(&head).reply().status, status, "{target}");
    };
    put("/b/k", 200);
    put("/b", 403);
    change(&gate, "/{bucket}/{*key}", "/{bucket}");
    reload_ok(&gate);
    put("/b", 200);
    put("/b/k", 403);
}

#[test]
fn a_redis_connection_goes_on_with_its_token_and_state_under_new_rules() {
    const RULES: &str = r#"
      - { name: orders, match: { keys: "orders:{id}" }, resource: "orders/{id}", token: { connection: true } }
"#;
    let (_server, gate) = redis::start_with(redis::setup(RULES));
    let mut client = redis::Client::holder(&gate, 34);
    assert_eq!(client.ask("SELECT 3"), "+OK");
    assert_eq!(client.ask("SET orders:1 a"), "+OK");
    assert!(client.ask("SET bills:1 a").starts_with("-FENCED unmatched write"));
    assert_eq!(client.ask("MULTI"), "+OK");
    change(&gate, "orders", "bills");
    reload_ok(&gate);
    // The transaction ends under the rules under which it began.
    assert_eq!(client.ask("SET orders:2 b"), "+QUEUED");
    let done = client.ask("EXEC");
    assert!(done.contains("OK"), "{done}");
    assert_eq!(client.ask("SET bills:1 a"), "+OK");
    assert!(
        client
            .ask("SET orders:1 a")
            .starts_with("-FENCED unmatched write")
    );
    let info = client.ask("CLIENT INFO");
    assert!(info.contains(" db=3 "), "{info}");
}

#[test]
fn an_unchanged_file_renames_nothing_even_if_its_rules_overlap() {
    let special = r#"
      - { name: special, match: { path: "/a/{*key}" }, resource: a, token: { header: Fencing-Token } }"#;
    let (_stub, gate) = start_with(Setup::rules(&format!("{special}{RULE}")));
    let report = reload_ok(&gate);
    assert!(
        report.contains("fencegate.yaml again") && !report.contains("earlier"),
        "{report}"
    );
}

#[test]
fn a_reload_warns_where_old_holders_can_still_write() {
    let (_stub, gate) = start_with(Setup::rules(&rule_with(RULE, "mode: enforce")));
    change(&gate, "enforce", "observe");
    assert!(reload_ok(&gate).contains("now only observes"));
    change(&gate, "http://127.0.0.1", "http://localhost");
    assert!(reload_ok(&gate).contains("keep the earlier rules"));
}

#[test]
fn a_new_listener_gets_the_old_names_of_a_removed_one_with_the_same_backend() {
    let (_stub, gate) = start_with(Setup::default());
    gate.send(put("/b/k", 34)).assert_ok();
    let port = free_port();
    change(&gate, "name: store", "name: files");
    change(&gate, &format!(":{}", gate.port), &format!(":{port}"));
    change(&gate, "bucket/{bucket}", "share/{bucket}");
    reload_ok(&gate);
    put("/b/k", 33).send(port).assert_status(412, "stale-token");
}

#[test]
fn integers_become_hex_only_when_an_operator_says_that_their_holders_are_gone() {
    let (_stub, mut gate) = start_with(Setup::default());
    let hex = RULE.replace("Fencing-Token", "Fencing-Token, format: hex");
    gate.send(put("/b/k", 34)).assert_ok();
    gate.setup.rules.clone_from(&hex);
    redis::assert_contains(
        &printed(&gate.try_reload(&[])),
        &["has had integer tokens", "--forget-old-names"],
    );
    gate.send(put("/b/k", 33)).assert_status(412, "stale-token");
    gate.stop();
    assert!(!gate.try_start());
    redis::assert_contains(&gate.log(), &["has had integer tokens"]);

    gate.setup.rules = RULE.into();
    gate.start();
    gate.setup.rules = hex;
    assert!(gate.try_reload(&["--forget-old-names"]).status.success());
    gate.stop();
    gate.start();
    gate.send(put("/b/k", 21)).assert_status(412, "stale-token");
    gate.send(put("/b/k", 22)).assert_ok();
}

#[test]
fn an_old_name_keeps_its_format() {
    let rule = |resource, format| {
        format!(
            "\n      - {{ name: all, match: {{}}, resource: {resource}, token: {{ connection: true, format: {format} }} }}\n"
        )
    };
    let (_server, mut gate) = redis::start_with(redis::setup(&rule("old", "integer")));
    gate.raise("old", 34);
    gate.setup.rules = rule("new", "hex");
    gate.reload();
    redis::assert_contains(&redis::Client::holder(&gate, 33).ask("SET a 1"), &["stale token"]);
}
