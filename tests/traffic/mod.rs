//! A listener that only observes, and `fencegate traffic`. The SQL protocols are in `databases/observing.rs`.

mod check;
mod http;
mod redis;
mod report;
mod suggestions;
mod tcp;

use serde_json::Value;

use crate::harness::gate::{Front, Gate, Setup, api};

pub const OBSERVE: &str = "mode: observe";
const ORDERS: &str = r#"
      - { name: order, match: { path: "/orders/{id}" }, resource: "order/{id}", token: { header: Fencing-Token } }
"#;

fn observing(rules: &str) -> Setup {
    Setup::rules(rules).front(Front::Http1).listener(OBSERVE)
}

/// The kinds of the only listener.
pub fn kinds(gate: &Gate) -> Vec<Value> {
    let report = api(gate, "traffic");
    report["listeners"][0]["kinds"].as_array().unwrap().clone()
}

/// The gate notes a write's time after the client has its response.
pub fn slowest_write_ms(gate: &Gate) -> Option<u64> {
    api(gate, "traffic")["listeners"][0]["slowest_write_ms"].as_u64()
}

/// The reasons for which enforcing refuses, each as often as it has come.
pub fn reasons(gate: &Gate) -> Vec<String> {
    let mut reasons = Vec::new();
    for kind in kinds(gate) {
        let times = kind["count"].as_u64().unwrap() as usize;
        reasons.extend(
            kind["reason"]
                .as_str()
                .map(|reason| vec![reason.to_owned(); times])
                .unwrap_or_default(),
        );
    }
    reasons.sort();
    reasons
}

/// The exit code of `fencegate traffic`, and its output with single spaces between the columns.
pub fn traffic(gate: &Gate) -> (i32, String) {
    let (code, said) = gate.command("traffic");
    let lines = said
        .lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
    (code.unwrap(), lines.collect::<Vec<_>>().join("\n"))
}

#[track_caller]
pub fn assert_shows(gate: &Gate, code: i32, parts: &[&str]) {
    let (exit, said) = traffic(gate);
    assert_eq!(exit, code, "{said}");
    for part in parts {
        assert!(said.contains(part), "{part:?} is not in:\n{said}");
    }
}

/// Reloads the gate with the rules that it suggests, and returns the draft.
#[track_caller]
pub fn adopt_suggestions(gate: &mut Gate) -> String {
    let (code, draft) = gate.command("traffic --suggest");
    assert_eq!(code, Some(0), "{draft}");
    let (_, rules) = draft.split_once("\nrules:").expect(&draft);
    gate.setup.rules = rules.replace('\n', "\n    ") + "\n";
    gate.reload();
    draft
}

/// Reloads the gate without the listener's `mode`.
pub fn enforce(gate: &mut Gate) {
    gate.setup.listener.retain(|line| line != OBSERVE);
    gate.reload();
}
