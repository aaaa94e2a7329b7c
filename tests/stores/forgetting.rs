//! `forget_after`: marks go from each kind of store, and their floor keeps refusing what they have refused.

use std::process::{Command, Output, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use crate::harness::etcd::Etcd;
use crate::harness::gate::{
    Conn, Gate, RULE, Setup, Stub, ask, assert_never_backwards, fences, is_long_run, program, put, rule_with,
    start_with, wait_until,
};
use crate::stores::configured_store::ConfiguredStore;

const FILE: &str = "{ kind: file, path: ./data }";

fn etcd_store(etcd: &Etcd) -> String {
    format!(
        "{{ kind: etcd, endpoints: [\"{}\"], prefix: /f/, owner_ttl: 5s }}",
        etcd.endpoint(0)
    )
}

fn forgetting(rule: &str) -> String {
    rule_with(rule, "forget_after: 100ms")
}

fn start(store: &str, rules: &str) -> (Stub, Gate) {
    let setup = Setup {
        store: store.into(),
        ..Setup::rules(rules).settle_after("100ms")
    };
    let (stub, gate) = start_with(setup);
    wait_until_active(&gate);
    (stub, gate)
}

fn wait_until_active(gate: &Gate) {
    wait_until("an active gate", || {
        ask("GET", "/readyz").send(gate.admin).status == 200
    });
}

fn names(gate: &Gate) -> Vec<Value> {
    fences(gate)
        .iter()
        .map(|fence| fence["resource"].clone())
        .collect()
}

fn wait_until_only(gate: &Gate, left: &[&str]) {
    wait_until("marks to go", || names(gate) == left);
}

fn run(gate: &Gate, arguments: &[&str]) -> Output {
    let mut command = Command::new(program());
    command
        .args(arguments)
        .current_dir(gate.folder.path())
        .stdin(Stdio::null());
    match arguments[0] {
        "fences" => command.args(["--admin", &format!("127.0.0.1:{}", gate.admin)]),
        _ => command.args(["-c", "fencegate.yaml"]),
    };
    command.output().unwrap()
}

fn run_ok(gate: &Gate, arguments: &[&str]) -> String {
    let output = run(gate, arguments);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn inspect(gate: &Gate) -> Value {
    serde_json::from_str(&run_ok(gate, &["store", "inspect", "--json"])).unwrap()
}

#[track_caller]
fn assert_floor(gate: &Gate, target: &str, floor: u64) {
    let reply = gate.send(put(target, floor - 1));
    let detail = reply.assert_status(412, "stale-token").json()["detail"].to_string();
    assert!(
        detail.contains(&format!("{floor}, the floor of bucket/*")),
        "{detail}"
    );
}

#[test]
fn marks_go_from_each_store_and_an_operator_sees_and_resets_their_floor() {
    let etcd = Etcd::one();
    for store in [FILE, "{ kind: memory }", &etcd_store(&etcd)] {
        let (_stub, gate) = start(store, &forgetting(RULE));
        gate.send(put("/a/x", 34)).assert_ok();
        gate.send(put("/b/x", 40)).assert_ok();
        wait_until_only(&gate, &[]);
        assert_floor(&gate, "/a/x", 40);
        assert_floor(&gate, "/never/x", 40);
        ask("GET", "/a/x")
            .token(39)
            .send(gate.port)
            .assert_status(412, "stale-token");
        gate.try_raise("bucket/a", 39, "5s")
            .assert_status(412, "stale-token");
        assert_eq!(
            gate.metric("fencegate_fences", &[]),
            0.0,
            "a refusal leaves no fence"
        );
        assert_eq!(gate.metric("fencegate_forgotten_marks_total", &[]), 2.0);
        assert_eq!(gate.metric("fencegate_floors", &[]), 1.0);
        gate.send(put("/b/x", 40)).assert_ok();
        assert_eq!(gate.decided("bucket", "raised"), 3.0);
        wait_until_only(&gate, &[]);

        assert!(run_ok(&gate, &["fences", "floors"]).contains("bucket/*"));
        let reset = |pattern, more: &[&str]| {
            run(
                &gate,
                &[&["fences", "reset-floor", pattern, "7", "--reason", "typo"], more].concat(),
            )
        };
        assert_eq!(reset("bucket/*", &[]).status.code(), Some(2));
        assert_eq!(reset("bucket/**", &["--yes"]).status.code(), Some(2));
        assert_floor(&gate, "/a/x", 40);
        assert!(reset("bucket/*", &["--yes"]).status.success());
        assert_floor(&gate, "/a/x", 7);
        let audit: Value = serde_json::from_str(&run_ok(&gate, &["fences", "audit", "--json"])).unwrap();
        let told = ["resource", "from", "to", "reason"].map(|member| audit["audit"][0][member].clone());
        assert_eq!(told, ["floor bucket/*", "40", "7", "typo"]);
    }
}

#[test]
fn a_floor_outlives_a_crash_its_key_and_its_rule_and_changes_the_format() {
    let etcd = Etcd::one();
    for (store, format) in [(FILE, 3), (&etcd_store(&etcd), 2)] {
        let (_stub, mut gate) = start(store, RULE);
        gate.send(put("/a/x", 34)).assert_ok();
        assert_eq!(gate.stop(), Some(0));
        assert_eq!(inspect(&gate)["format"], 1);
        assert!(run_ok(&gate, &["store", "export"]).contains("\"format\":1,"));
        gate.start();
        wait_until_active(&gate);
        gate.setup.rules = forgetting(RULE);
        gate.reload();
        wait_until_only(&gate, &[]);
        gate.kill();
        let found = inspect(&gate);
        assert_eq!(
            (&found["format"], &found["mark_count"]),
            (&json!(format), &json!(0))
        );
        gate.setup.rules = "\n      - { name: other, match: { path: /x }, resource: bucket/a, token: { header: Fencing-Token, format: integer }, drain_timeout: 15s }\
            \n      - { name: pairs, match: { path: /y }, resource: bucket/b, token: { header: Fencing-Token, format: pair } }\n".into();
        gate.start();
        wait_until_active(&gate);
        gate.setup.rules = gate.setup.rules.replace("integer", "hex");
        assert!(gate.try_reload(&["--forget-old-names"]).status.success());
        gate.send(put("/x", 21)).assert_status(412, "stale-token");
        gate.send(put("/x", 22)).assert_ok();
        gate.send(ask("PUT", "/y").token("0.1")).assert_ok();
    }
    let control = etcd.control();
    assert!(control.get("/f/identity").unwrap().contains("\"format\":2"));
}

#[test]
fn a_mark_stays_while_it_has_a_flight_an_upload_or_a_doubt() {
    let (stub, gate) = start_with(Setup::rules(&forgetting(RULE)).settle_after("60s"));
    let flight = put("/flight/x", 5).field("x-stub-hold", "it").spawn(gate.port);
    stub.wait_for_head(5);
    let mut upload = Conn::open(gate.port);
    upload.send("PUT /upload/x HTTP/1.1\r\nHost: a\r\nFencing-Token: 6\r\nContent-Length: 4\r\n\r\nab");
    wait_until("the upload", || {
        fences(&gate)
            .iter()
            .filter(|fence| fence["in_flight"] == 1)
            .count()
            == 2
    });
    assert_eq!(
        gate.send(put("/doubt/x", 7).field("x-stub-drop", "never")).status,
        502
    );
    for token in [8, 9] {
        gate.send(put("/idle/x", token)).assert_ok();
        wait_until_only(&gate, &["bucket/doubt", "bucket/flight", "bucket/upload"]);
    }
    stub.release("it");
    flight.join().unwrap().unwrap().assert_ok();
    upload.send("cd").reply().assert_ok();
    wait_until_only(&gate, &["bucket/doubt"]);
}

#[test]
fn a_forgotten_resource_opens_neither_for_a_write_without_a_token_nor_for_a_leap() {
    let rule = RULE.replace("Fencing-Token", "Fencing-Token, max_step: 10");
    let (_stub, gate) = start(FILE, &rule_with(&forgetting(&rule), "missing: pass_until_fenced"));
    gate.wait_for_log("ends missing: pass_until_fenced");
    gate.send(ask("PUT", "/a/x")).assert_ok();
    gate.send(put("/a/x", 34)).assert_ok();
    wait_until_only(&gate, &[]);
    let reply = gate.send(ask("PUT", "/a/x"));
    assert!(
        reply.assert_status(428, "missing-token").json()["detail"]
            .to_string()
            .contains("floor")
    );
    assert_eq!(gate.send(put("/a/x", 45)).reason(), "step-too-large");
    gate.send(put("/a/x", 44)).assert_ok();
}

#[test]
fn a_first_token_far_beyond_max_step_keeps_its_mark_and_lifts_no_floor() {
    const HUGE: u64 = 9_000_000_000_000;
    let rules = forgetting(&RULE.replace("Fencing-Token", "Fencing-Token, max_step: 100"));
    let (one, all) = (Etcd::one(), Etcd::one());
    let all_active = etcd_store(&all).replace("owner_ttl", "active: all, owner_ttl");
    for store in [FILE, &etcd_store(&one), &all_active] {
        let (_stub, mut gate) = start(store, &rules);
        gate.send(put("/wrong/x", HUGE)).assert_ok();
        gate.wait_for_log("a mark is kept past forget_after");
        gate.send(put("/a/x", 5000)).assert_ok();
        wait_until_only(&gate, &["bucket/wrong"]);
        gate.send(put("/wrong/x", HUGE + 1)).assert_ok();
        assert_eq!(gate.stop(), Some(0));
        gate.start();
        wait_until_active(&gate);
        gate.wait_for_log("a mark is kept past forget_after");
        gate.send(put("/b/x", 4999)).assert_status(412, "stale-token");
        gate.send(put("/b/x", 5100)).assert_ok();
        gate.send(put("/wrong/x", HUGE - 1))
            .assert_status(412, "stale-token");
        let hint = [
            "fences",
            "reset",
            "bucket/wrong",
            "5101",
            "--reason",
            "wrong",
            "--yes",
        ];
        run_ok(&gate, &hint);
        wait_until_only(&gate, &[]);
        for token in [5200, 5300, 5400] {
            gate.send(put("/long/x", token)).assert_ok();
        }
        wait_until_only(&gate, &[]);
        gate.send(put("/c/x", 5401)).assert_ok();
    }
}

#[test]
fn a_rule_without_the_key_keeps_its_marks_and_gets_a_warning() {
    let leader = "\n      - { name: leader, match: { path: /leader }, resource: bucket/leader, token: { header: Fencing-Token } }";
    let (_stub, gate) = start(FILE, &format!("{leader}{}", forgetting(RULE)));
    gate.wait_for_log("also covers the resource");
    gate.send(put("/leader", 2)).assert_ok();
    gate.send(put("/a/x", 34)).assert_ok();
    wait_until_only(&gate, &["bucket/leader"]);
    gate.send(put("/leader", 3)).assert_ok();
}

#[test]
fn floors_move_with_an_export_and_lift_the_marks_of_an_older_one() {
    let (_stub, mut gate) = start(FILE, RULE);
    gate.send(put("/a/x", 5)).assert_ok();
    gate.stop();
    let older = run_ok(&gate, &["store", "export"]);
    gate.setup.rules = forgetting(RULE);
    gate.start();
    gate.send(put("/a/x", 34)).assert_ok();
    wait_until_only(&gate, &[]);
    gate.stop();
    let newer = run_ok(&gate, &["store", "export"]);
    assert!(
        newer.contains("\"format\":2,") && newer.contains("\"is\":\"floor\""),
        "{newer}"
    );
    let etcd = Etcd::one();
    for (prefix, order) in [
        ("/1/", [&older, &newer, &newer]),
        ("/2/", [&newer, &older, &older]),
    ] {
        let shared = ConfiguredStore::with(&etcd_store(&etcd).replace("/f/", prefix));
        for store in [ConfiguredStore::new(), shared] {
            for export in order {
                store.write("marks.jsonl", export);
                store.run_ok(&["import", "marks.jsonl"]);
            }
            let found: Value = serde_json::from_str(&store.run_ok(&["inspect", "--json"])).unwrap();
            assert_eq!(
                [&found["marks"][0]["token"], &found["floors"][0]["token"]],
                ["34", "34"]
            );
        }
    }
}

#[test]
fn etcd_without_its_floors_is_refused() {
    let etcd = Etcd::one();
    let (_stub, mut gate) = start(&etcd_store(&etcd), &forgetting(RULE));
    gate.send(put("/a/x", 34)).assert_ok();
    wait_until_only(&gate, &[]);
    gate.stop();
    etcd.control().delete("/f/floors");
    gate.try_start();
    gate.wait_for_log("is missing");
    assert_eq!(gate.wait().code(), Some(1));
}

#[test]
fn no_write_goes_backwards_while_marks_come_and_go() {
    let etcd = Etcd::one();
    let rounds = if is_long_run() { 300.0 } else { 15.0 };
    for store in [FILE, &etcd_store(&etcd)] {
        let (stub, gate) = start(store, &rule_with(RULE, "forget_after: 1ms"));
        let port = gate.port;
        let mut token = 10;
        while gate.metric("fencegate_forgotten_marks_total", &[]) < rounds {
            token += 2;
            // A mark goes only after about 50 ms without a use, so the pauses must reach that on a fast disk too.
            std::thread::sleep(Duration::from_millis(token % 32));
            let target = format!("/{}/x", token % 3);
            let writes = [token - 7, token, token - 1].map(|token| put(&target, token).spawn(port));
            for write in writes {
                let status = write.join().unwrap().unwrap().status;
                assert!(matches!(status, 200 | 412 | 503), "{status}");
            }
        }
        assert_never_backwards(&stub.journal());
        wait_until_only(&gate, &[]);
    }
}

#[test]
fn the_file_shrinks_when_its_marks_have_gone() {
    let (_stub, mut gate) = start(FILE, RULE);
    let long = "x".repeat(7_000);
    let mut connection = Conn::open(gate.port);
    for n in 0..600 {
        connection
            .send(put(&format!("/{n}{long}/x"), 34).bytes())
            .reply()
            .assert_ok();
    }
    let file = gate.folder.path().join("data/marks");
    let size = || file.metadata().unwrap().len();
    assert!(size() > 4 << 20, "{}", size());
    gate.setup.rules = forgetting(RULE);
    gate.reload();
    wait_until("a smaller file", || size() < 3 << 20);
    gate.send(put("/a/x", 35)).assert_ok();
    wait_until_only(&gate, &[]);
    gate.kill();
    gate.start();
    assert_floor(&gate, "/a/x", 35);
}

#[test]
fn the_log_sums_up_raises_above_its_rate_and_the_history_says_so() {
    let (_stub, gate) = start_with(Setup::default().top("log: { max_raises_per_second: 1 }"));
    let mut token = 0;
    wait_until("a sum of raises", || {
        token += 1;
        let target = if token == 1 { "/a/x" } else { "/b/x" };
        gate.send(put(target, token)).assert_ok();
        gate.log().contains("raised again and again")
    });
    std::fs::write(gate.folder.path().join("log"), gate.log()).unwrap();
    let history = run_ok(&gate, &["fences", "history", "bucket/a", "--log", "log"]);
    assert!(
        history.contains("has left raises out") && history.contains("uncertain"),
        "{history}"
    );
}
