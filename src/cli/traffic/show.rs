//! Formats the report of `fencegate traffic` as text or JSON. Much of it comes from clients, so control characters
//! are escaped in every line.

use std::time::Duration;

use serde_json::{Value, json};

use crate::cli::text::{escape_controls, escaped_in_quotes, table};
use crate::observe::recent::traffic::{EnforcedOutcome, KindOfRequest, ListenerTraffic, TrafficAssessment};

pub(super) fn json(assessment: &TrafficAssessment) -> String {
    escaped_in_quotes(&json!(assessment).to_string())
}

pub(super) fn text(assessment: &TrafficAssessment) -> String {
    let gates = assessment.report.gates.len();
    let listeners = assessment.report.listeners.iter();
    let mut parts: Vec<String> = listeners.map(|one| listener(one, gates)).collect();
    parts.extend(list("warnings:", &assessment.warnings));
    parts.extend(list("this report can't judge:", &assessment.unjudged));
    parts.push(list("not ready to enforce:", &assessment.obstacles).unwrap_or(READY.into()));
    parts.join("\n\n")
}

fn listener(listener: &ListenerTraffic, gates: usize) -> String {
    let mut heading = format!(
        "listener {}, in the last {}",
        listener.name,
        time_span(listener.seconds)
    );
    if gates > 1 {
        heading += &format!(", at up to {gates} gates");
    }
    let rows: Vec<Value> = listener.kinds.iter().map(row).collect();
    let kinds = match rows.is_empty() {
        true => "no request was observed, refused or left unmatched".into(),
        false => table(&["count", "request", "rule", "enforcing", "last_client"], &rows),
    };
    let slowest = listener
        .slowest_write_ms
        .map(|ms| format!("{:?}", Duration::from_millis(ms)));
    format!(
        "{}:\n{kinds}\nslowest write: {}; settle_after: {:?}",
        escape_controls(&heading),
        slowest.as_deref().unwrap_or("none was timed"),
        Duration::from_millis(listener.settle_after_ms)
    )
}

fn row(kind: &KindOfRequest) -> Value {
    let reason = kind.reason.as_deref().unwrap_or_default();
    let enforcing = match kind.enforcing {
        EnforcedOutcome::Refuse if kind.forwarded => format!("would refuse: {reason}"),
        EnforcedOutcome::Refuse => format!("has refused: {reason}"),
        EnforcedOutcome::Pass if kind.write => "passes without a fence".into(),
        EnforcedOutcome::Pass => "passes as a read".into(),
        EnforcedOutcome::Admit => "admits its token".into(),
    };
    json!({
        "count": kind.count,
        "request": kind.request.to_string(),
        "rule": kind.rule,
        "enforcing": enforcing,
        "last_client": kind.last_client,
    })
}

/// A heading with a bulleted list. `None` for an empty list.
fn list(heading: &str, entries: &[impl AsRef<str>]) -> Option<String> {
    let lines: Vec<String> = entries
        .iter()
        .map(|entry| format!("- {}", escape_controls(entry.as_ref())))
        .collect();
    (!lines.is_empty()).then(|| format!("{heading}\n{}", lines.join("\n")))
}

/// Formats a number of seconds in one unit, rounded down.
pub(super) fn time_span(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds}s"),
        120..7200 => format!("{}m", seconds / 60),
        7200..172_800 => format!("{}h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}

const READY: &str =
    "ready to enforce: writes with tokens have come, and enforcing refuses nothing but stale tokens";
