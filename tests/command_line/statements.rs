//! What clients say about themselves, and reads that shut out a writer: in the log, at the admin address and
//! in `fences history`.

use std::process::Command;

use serde_json::{Value, json};

use crate::harness::gate::{Ask, Conn, Gate, Setup, ask, program, put, start_with};
use crate::harness::redis;

const WRITER: &str = "host=worker-3,pid=4711,program=ingest";
const READER: &str = "host=worker-9,pid=12,program=report";
const LOCKS: &str = r#"locks: [{ name: tables, lock: "tables/{t}", resource: "bucket/{t}" }]"#;

fn logging(format: &str) -> Setup {
    Setup::default().top(&format!("log: {{ format: {format} }}"))
}

fn saying(ask: Ask, holder: &str, lock: &str) -> Ask {
    ask.field("Fencing-Holder", holder).field("Fencing-Lock", lock)
}

fn get(target: &str, token: u64) -> Ask {
    ask("GET", target).token(token)
}

fn api(gate: &Gate, path: &str) -> Value {
    let request = format!("GET /api/v1/{path} HTTP/1.1\r\nHost: localhost\r\n\r\n");
    Conn::open(gate.admin).send(request).reply().json()
}

/// The refusals of one resource. The gate keeps a refusal before it answers.
fn refusals(gate: &Gate, resource: &str) -> Vec<Value> {
    let found = api(gate, &format!("refusals?resource={resource}"));
    found["refusals"].as_array().unwrap().clone()
}

fn has_advice(gate: &Gate, resource: &str) -> bool {
    let [refusal] = &refusals(gate, resource)[..] else {
        panic!("{resource} has not one refusal")
    };
    assert_eq!(refusal["raised_by_read"] == true, refusal["advice"].is_string());
    refusal["advice"].is_string()
}

#[track_caller]
fn assert_has(found: &Value, members: &Value) {
    for (name, value) in members.as_object().unwrap() {
        assert_eq!(&found[name], value, "{name} of {found}");
    }
}

fn whole_log(gate: &Gate) -> String {
    gate.signal(libc::SIGTERM);
    gate.wait_for_log("stopped cleanly");
    gate.log()
}

/// The history as a table, and as JSON.
fn history(log: &str, resource: &str) -> (String, Value) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, log).unwrap();
    let run = |more: &[&str]| {
        let mut command = Command::new(program());
        command.args(["fences", "history", resource, "--log"]);
        let output = command.arg(file.path()).args(more).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    (run(&[]), serde_json::from_str(&run(&["--json"])).unwrap())
}

fn last_of<'h>(history: &'h Value, kind: &str) -> &'h Value {
    let mut events = history["events"].as_array().unwrap().iter();
    events.rfind(|event| event["event"] == kind).unwrap()
}

/// A client of the event stream. HTTP/1.0 gets it without chunks.
fn listen(gate: &Gate) -> Conn {
    let mut stream = Conn::open(gate.admin);
    stream.send("GET /api/v1/events HTTP/1.0\r\nHost: localhost\r\n\r\n");
    stream.read_head().unwrap();
    stream
}

/// Reads events until each of the wanted ones has come, in any order. Each is found by its type and token.
fn assert_events(stream: &mut Conn, mut wanted: Vec<Value>) {
    while !wanted.is_empty() {
        let mut line = Vec::new();
        while !line.ends_with(b"\n") {
            line.extend(stream.read_exactly(1).unwrap());
        }
        let Some(data) = line.strip_prefix(b"data: ") else {
            continue;
        };
        let event: Value = serde_json::from_slice(data).unwrap();
        let is_it = |one: &mut Value| one["type"] == event["type"] && one["token"] == event["token"];
        wanted
            .extract_if(.., is_it)
            .for_each(|one| assert_has(&event, &one));
    }
}

#[test]
fn a_read_that_shuts_out_a_writer_is_shown_everywhere_with_both_statements() {
    let raise =
        json!({ "token": "20", "by_read": true, "client_says": READER, "client_says_lock": "tables/report" });
    let refusal = json!({
        "token": "10", "raised_by_read": true, "client_says": WRITER, "client_says_lock": "tables/raw",
        "raiser_says": READER, "raiser_says_lock": "tables/report",
    });
    let typed = |members: &Value, kind: &str| {
        let mut members = members.clone();
        members["type"] = kind.into();
        members
    };
    for format in ["text", "json"] {
        let (_stub, gate) = start_with(logging(format));
        let mut stream = listen(&gate);
        let write = || gate.send(saying(put("/raw/k", 10), WRITER, "tables/raw"));
        write().assert_ok();
        gate.send(saying(get("/raw/k", 20), READER, "tables%2Freport"));
        let refused = write();
        let told = refused.assert_status(412, "stale-token").json().to_string();
        assert!(
            !told.contains("report"),
            "the client learns who the reader is: {told}"
        );

        assert_events(
            &mut stream,
            vec![typed(&raise, "raise"), typed(&refusal, "refusal")],
        );
        assert_has(&refusals(&gate, "bucket/raw")[0], &refusal);
        let hand_overs = &api(&gate, "timelines")["timelines"][0]["hand_overs"];
        assert_has(&hand_overs[0], &raise);
        assert_has(&hand_overs[1], &json!({ "client_says": WRITER, "by_read": null }));

        let log = whole_log(&gate);
        assert!(log.contains("`locks:`"), "{log}");
        let (table, found) = history(&log, "bucket/raw");
        assert_has(last_of(&found, "raised"), &raise);
        assert_has(last_of(&found, "refused"), &refusal);
        assert_has(
            &found["answer"],
            &json!({ "by": "127.0.0.1", "client_says": READER }),
        );
        assert!(table.contains(found["advice"].as_str().unwrap()), "{table}");
        let holder = format!("by 127.0.0.1 (says: {READER:?}, lock \"tables/report\") with a read");
        assert!(table.lines().last().unwrap().contains(&holder), "{table}");
    }
}

#[test]
fn a_successor_that_reads_first_causes_no_advice() {
    let locks = LOCKS.replace("bucket/{t}", "bucket/guarded-{t}");
    let (_stub, gate) = start_with(Setup::default().top(&locks));
    let named = |ask: Ask, lock| ask.field("Fencing-Lock", lock);
    let claim = ask("HEAD", "/claims/k").field("Fencegate-Claim", "PUT");
    let listed = ask("GET", "/guarded-b/k").field("Fencing-Tokens", "tables/a=1,tables/b=2");
    for (bucket, successor, stale) in [
        (
            "writes",
            vec![get("/writes/k", 2), put("/writes/k", 2)],
            put("/writes/k", 1),
        ),
        ("claims", vec![claim.token(2)], put("/claims/k", 1)),
        (
            "same",
            vec![named(get("/same/k", 2), "l")],
            named(put("/same/k", 1), "l"),
        ),
        ("reads", vec![get("/reads/k", 2)], get("/reads/k", 1)),
        (
            "guarded-a",
            vec![named(get("/guarded-a/k", 2), "tables/a")],
            put("/guarded-a/k", 1),
        ),
        ("guarded-b", vec![listed], put("/guarded-b/k", 1)),
    ] {
        for ask in successor {
            gate.send(ask);
        }
        gate.send(stale).assert_status(412, "stale-token");
        assert!(!has_advice(&gate, &format!("bucket/{bucket}")), "{bucket}");
    }
}

#[test]
fn of_a_command_with_two_keys_only_the_key_that_is_read_gets_the_advice() {
    let (_server, gate) = redis::start();
    let (mut old, mut new) = (redis::Client::holder(&gate, 1), redis::Client::holder(&gate, 2));
    // The first command raises both marks, and the second one takes the fast path.
    for _ in 0..2 {
        new.ask("SUNIONSTORE orders:to orders:from");
    }
    for (key, advice) in [("from", true), ("to", false)] {
        redis::assert_contains(&old.ask(&format!("SADD orders:{key} x")), &["stale token"]);
        assert_eq!(has_advice(&gate, &format!("orders/{key}")), advice, "{key}");
    }
    new.ask("SADD orders:from x");
    old.ask("SADD orders:from x");
    assert!(!has_advice(&gate, "orders/from"), "the reader has written");
}

#[test]
fn holders_behind_one_address_are_told_apart_and_a_statement_ends_with_its_request() {
    let (_stub, gate) = start_with(Setup::default());
    gate.send(saying(put("/b/k", 2), READER, "l")).assert_ok();
    gate.send(put("/b/k", 3)).assert_ok();
    let mut conn = Conn::open(gate.port);
    for ask in [saying(put("/b/k", 1), WRITER, "l"), put("/b/k", 1)] {
        conn.send(ask.bytes()).reply().assert_status(412, "stale-token");
    }
    let found = refusals(&gate, "bucket/b");
    let mut said: Vec<_> = found.iter().map(|one| one["client_says"].as_str()).collect();
    said.sort_unstable();
    assert_eq!(said, [None, Some(WRITER)]);
    assert!(found.iter().all(|one| one["raiser_says"].is_null()), "{found:?}");
    assert_eq!(api(&gate, "refusals?search=INGEST")["total"], 1);
}

#[test]
fn a_statement_is_never_refused_and_stays_short_plain_text() {
    let odd = format!("a%22 token=9%0A%1B[2J%E2%80%AE%ff%zz{}", "x".repeat(5000));
    for format in ["text", "json"] {
        let (_stub, gate) = start_with(logging(format));
        let twice = put("/b/k", 2).field("Fencing-Holder", "");
        gate.send(twice.field("Fencing-Holder", &odd)).assert_ok();
        gate.send(saying(put("/b/k", 1), &odd, &odd))
            .assert_status(412, "stale-token");
        let log = whole_log(&gate);
        let (table, found) = history(&log, "bucket/b");
        for text in [&log, &table] {
            assert!(!text.contains(['\u{1b}', '\u{202e}']), "{text}");
        }
        assert_eq!(found["files"][0]["skipped_lines"], 0, "{log}");
        assert_eq!(found["answer"]["token"], "2");
        for name in ["client_says", "client_says_lock", "raiser_says"] {
            let said = last_of(&found, "refused")[name].as_str().unwrap();
            assert!(said.starts_with("a\" token=9��[2J��%zzx"), "{said}");
            assert_eq!(said.strip_suffix('…').unwrap().len(), 256);
        }
    }
}

#[test]
fn a_write_with_a_wrong_lock_is_counted_and_shown_with_the_lock_that_it_names() {
    let (_stub, gate) = start_with(Setup::default().top(LOCKS));
    let mut stream = listen(&gate);
    gate.send(saying(put("/raw/k", 20), READER, "tables/report"))
        .assert_status(403, "wrong-lock");
    let event =
        json!({ "type": "refusal", "reason": "wrong-lock", "resource": "bucket/raw", "client_says": READER });
    assert_events(&mut stream, vec![event]);
    assert!(gate.decided("bucket", "unmatched") > 0.0);
    assert_eq!(api(&gate, "status")["locks"], json!([]));
    let entry = json!({ "name": "tables", "url": null, "watch": false, "confirm": false });
    assert_has(&api(&gate, "config")["locks"][0], &entry);
    let (table, _) = history(&whole_log(&gate), "bucket/raw");
    for text in ["reason=wrong-lock", "client_says_lock=tables/report"] {
        assert!(table.contains(text), "{table}");
    }
}
