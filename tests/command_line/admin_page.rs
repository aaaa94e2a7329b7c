//! The page at the admin address, and the parts of the API that it reads.

use std::process::Command;

use serde_json::{Value, json};

use crate::harness::admin::{Backend, Connection, Gate, OBJECTS};
use crate::harness::backends::{installed, python};

fn start() -> (Backend, Gate) {
    let backend = Backend::start();
    let gate = Gate::start(&backend, "memory", &[OBJECTS]);
    (backend, gate)
}

#[track_caller]
fn assert_has(found: &Value, members: &Value) {
    for (name, value) in members.as_object().unwrap() {
        assert_eq!(&found[name], value, "{name} of {found}");
    }
}

#[test]
fn each_screen_and_action_works_in_a_browser() {
    let script = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/command_line/admin_page/visit.py"
    );
    installed(&std::env::var("CHROMIUM").unwrap_or_else(|_| "chromium".into()));
    let output = Command::new(python())
        .args(["-B", script, env!("CARGO_BIN_EXE_fencegate")])
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

#[test]
fn a_refusal_is_kept_without_a_listener_and_outlasts_a_flood() {
    let (_backend, gate) = start();
    gate.put("/a", "9007199254740993");
    for _ in 0..3 {
        assert_eq!(gate.put("/a?signature=secret", "33").status, 412);
    }
    let mut flood = Connection::open(gate.listen);
    for n in 0..2100 {
        assert_eq!(flood.ask("PUT", &format!("/flood{n}"), &[], "").status, 428);
    }
    let all = gate.get("/api/v1/refusals").json();
    assert_eq!(all["total"], 2048);
    let stale = json!({ "count": 3, "path": "/a", "token": "33", "highest": "9007199254740993", "raised_by": "127.0.0.1" });
    assert_has(&all["refusals"][5], &stale);
    for (query, total) in [
        ("search=STALE+put+412", 1),
        ("resource=object/a", 1),
        ("client=10.0.0.1", 0),
        ("observed=true", 0),
        ("rule=", 0),
    ] {
        assert_eq!(
            gate.get(&format!("/api/v1/refusals?{query}")).json()["total"],
            total,
            "{query}"
        );
    }
}

#[test]
fn a_time_line_keeps_the_latest_hand_overs() {
    let (_backend, gate) = start();
    for token in 1..=40 {
        gate.put("/a", &token.to_string());
    }
    // The store finishes this raise after it has reported all earlier ones.
    gate.put("/b", "1");
    let found = gate.get("/api/v1/timelines?resource=object/a").json();
    let hand_overs = found["timelines"][0]["hand_overs"].as_array().unwrap();
    assert_eq!(hand_overs.len(), 32);
    assert_has(
        &hand_overs[0],
        &json!({ "token": "40", "before": "39", "by": "127.0.0.1" }),
    );
    assert_eq!(gate.get("/api/v1/timelines?in_turns=true").json()["total"], 0);
}

#[test]
fn a_search_finds_parts_of_names_page_by_page() {
    let (_backend, gate) = start();
    for path in ["/a-Docs", "/b", "/c-docs", "/d"] {
        gate.put(path, "1");
    }
    let search = "/api/v1/fences/search?text=docs&limit=1";
    let first = gate.get(search).json();
    assert_eq!(first["fences"][0]["resource"], "object/a-Docs");
    let second = gate
        .get(&format!("{search}&after={}", first["next"].as_str().unwrap()))
        .json();
    assert_eq!(second["fences"][0]["resource"], "object/c-docs");
    assert_eq!(second["next"], Value::Null);
}

#[test]
fn rules_and_explanations_follow_a_reload() {
    let (_backend, gate) = start();
    gate.put("/a", "2");
    gate.put("/a", "1");
    let rules = || gate.get("/api/v1/rules").json()["rules"].clone();
    assert_has(&rules()[0]["decisions"], &json!({ "raised": 1, "stale": 1 }));
    assert_has(&rules()[1], &json!({ "name": null, "hits": 0 }));
    let file = gate.folder.path().join("gate.yaml");
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, text.replace("name: object,", "name: renamed,")).unwrap();
    assert_eq!(gate.post("/api/v1/config/reload", &json!({})).status, 200);
    let question = json!({ "listener": "objects", "words": ["PUT", "/a"], "headers": ["Fencing-Token: 9"] });
    let response = gate.post("/api/v1/explain", &question);
    assert!(response.body.contains("renamed"), "{response:?}");
    assert_has(&rules()[0], &json!({ "name": "renamed", "hits": 0 }));
    assert_eq!(gate.fence("object/a")["highest"], "2");
    assert_eq!(
        gate.post("/api/v1/explain", &json!({ "listener": "other" }))
            .status,
        400
    );
}

#[test]
fn another_site_can_neither_frame_the_page_nor_use_its_api() {
    let (_backend, gate) = start();
    let head = gate.get("/").head;
    assert!(
        head.contains("default-src 'none'") && head.contains("frame-ancestors 'none'"),
        "{head}"
    );
    let status = |method, path: &str, field| {
        let fields = [field, ("Content-Type", "application/json")];
        Connection::open(gate.admin)
            .ask(method, &format!("/api/v1/{path}"), &fields, "")
            .status
    };
    for path in ["status", "refusals", "timelines", "rules", "fences/waiting"] {
        assert_eq!(status("GET", path, ("Host", "evil.example")), 403, "{path}");
    }
    for path in ["explain", "upstreams/check"] {
        assert_eq!(
            status("POST", path, ("Origin", "http://evil.example")),
            403,
            "{path}"
        );
    }
}
