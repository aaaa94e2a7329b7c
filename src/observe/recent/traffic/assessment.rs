//! Judges from a traffic report whether the rules are ready to go from `mode: observe` to enforcing. The result lists
//! *obstacles* (such as requests that enforcing would refuse), warnings, and what the report can't judge. It is shown
//! by `fencegate traffic`. This module does no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::report::SimilarNames;
use super::shape::IdForm;
use super::{EnforcedOutcome, KINDS_MAX, KindOfRequest, ListenerTraffic, TrafficReport};
use crate::base::Reason;

/// A report with its conclusions. The texts are for people.
#[derive(Debug, Serialize)]
pub(crate) struct TrafficAssessment {
    /// There is no obstacle.
    pub(crate) ready: bool,
    pub(crate) obstacles: Vec<String>,
    pub(crate) warnings: Vec<String>,
    /// What the report can't judge.
    pub(crate) unjudged: Vec<&'static str>,
    #[serde(flatten)]
    pub(crate) report: TrafficReport,
}

impl TrafficAssessment {
    pub(crate) fn of(report: TrafficReport) -> TrafficAssessment {
        let mut obstacles = of_each_listener(&report, obstacles);
        if !report
            .listeners
            .iter()
            .any(|one| one.observes || has_write_with_token(one))
        {
            obstacles.push(NOTHING_OBSERVES.into());
        }
        TrafficAssessment {
            ready: obstacles.is_empty(),
            obstacles,
            warnings: of_each_listener(&report, warnings),
            unjudged: unjudged(&report),
            report,
        }
    }
}

fn of_each_listener(report: &TrafficReport, texts: fn(&ListenerTraffic) -> Vec<String>) -> Vec<String> {
    let mut all = Vec::new();
    for listener in &report.listeners {
        all.extend(
            texts(listener)
                .iter()
                .map(|text| format!("{}: {text}", listener.name)),
        );
    }
    all
}

fn obstacles(listener: &ListenerTraffic) -> Vec<String> {
    let mut by_reason = BTreeMap::<&str, u64>::new();
    for kind in listener.kinds.iter().filter(|kind| kind.blocks_enforcing()) {
        let count = by_reason
            .entry(kind.reason.as_deref().unwrap_or_default())
            .or_default();
        *count = count.saturating_add(kind.count);
    }
    let refused = |(reason, count)| {
        format!(
            "enforcing refuses {} ({reason}); {}",
            requests(count),
            hint(reason)
        )
    };
    let mut obstacles: Vec<String> = by_reason.into_iter().map(refused).collect();
    let is_admitted_write = |kind: &KindOfRequest| kind.write && kind.enforcing == EnforcedOutcome::Admit;
    if listener.observes && !listener.kinds.iter().any(is_admitted_write) {
        obstacles.push("no write with a valid token has come yet".into());
    }
    if listener.observes && listener.older_sessions > 0 {
        obstacles.push(format!(
            "the report lacks the open sessions that are older than it ({}); let their clients connect again",
            listener.older_sessions
        ));
    }
    if listener.left_out > 0 {
        obstacles.push(format!(
            "{} did not fit into the report's {KINDS_MAX} kinds; add rules, because the paths or keys of a rule count as one kind",
            requests(listener.left_out)
        ));
    }
    obstacles
}

fn hint(reason: &str) -> &'static str {
    let hints = [
        (
            Reason::UnmatchedWrite,
            "write rules for them, or get a draft from `fencegate traffic --suggest`",
        ),
        (
            Reason::MissingToken,
            "give their clients tokens, then begin a new report with `fencegate traffic --reset`",
        ),
    ];
    let known = hints.into_iter().find(|(known, _)| known.as_str() == reason);
    known.map_or("the gate's log and the page of refusals say why", |(_, hint)| {
        hint
    })
}

fn has_write_with_token(listener: &ListenerTraffic) -> bool {
    listener.kinds.iter().any(|kind| kind.write && kind.token)
}

fn warnings(listener: &ListenerTraffic) -> Vec<String> {
    let count = |is_meant: fn(&KindOfRequest) -> bool| {
        let counts = listener
            .kinds
            .iter()
            .filter(|kind| is_meant(kind))
            .map(|kind| kind.count);
        counts.reduce(u64::saturating_add).map(requests)
    };
    let mut warnings = Vec::new();
    if let Some(requests) = count(|kind| kind.is_refused_for(Reason::StaleToken)) {
        warnings.push(format!(
            "enforcing refuses {requests} (stale-token); check that each one is late, and has no token of another lock"
        ));
    }
    if let Some(requests) = count(|kind| kind.is_unmatched_write() && kind.enforcing == EnforcedOutcome::Pass)
    {
        warnings.push(format!(
            "no rule matches {requests} that may write, and unmatched.writes lets them pass without a fence"
        ));
    }
    let fences = listener
        .resources
        .chunk_by(|a, b| a.rule == b.rule && a.fence == b.fence);
    warnings.extend(fences.filter_map(warning_about_odd_names));
    if let Some(slowest) = listener
        .slowest_write_ms
        .filter(|ms| *ms > listener.settle_after_ms)
    {
        warnings.push(format!(
            "a write took {:?}, so it could land behind a new holder's; set upstream.settle_after above that",
            Duration::from_millis(slowest)
        ));
    }
    warnings
}

/// Warns of resources whose names look unlike the other names from the same resource pattern of a rule. `forms` groups
/// the names by the form of their ids. The usual group has many names, or else has the most integers and UUIDs as ids.
fn warning_about_odd_names(forms: &[SimilarNames]) -> Option<String> {
    let plain_ids = |form: &SimilarNames| {
        form.ids
            .iter()
            .filter(|id| matches!(id, IdForm::Int | IdForm::Uuid))
            .count()
    };
    let usual = forms
        .iter()
        .max_by_key(|form| (form.has_more, plain_ids(form), form.ids.len(), form.names.len()))?;
    let unlike = forms
        .iter()
        .filter(|form| !form.has_more && form.ids != usual.ids);
    let names: Vec<&str> = unlike.flat_map(|form| &form.names).map(String::as_str).collect();
    let example = usual.names.first().filter(|_| !names.is_empty())?;
    Some(format!(
        "rule {} has resources that look unlike {example}: {}. Each has its own fence, so check that it is other data",
        usual.rule,
        names.join(", ")
    ))
}

fn unjudged(report: &TrafficReport) -> Vec<&'static str> {
    let speaks = |protocols: &[&str]| {
        report
            .listeners
            .iter()
            .any(|one| protocols.contains(&&*one.protocol))
    };
    let limits = [
        (true, "clients that have not come yet, or that go past the gate"),
        (
            true,
            "whether all requests that change the same data get the same resource",
        ),
        (
            speaks(&["http"]),
            "whether a request that counts as a read changes data",
        ),
        (
            speaks(&["postgres"]),
            "whether a session that would start as read-only writes",
        ),
        (
            true,
            "what saved marks, floors, confirm and watch refuse, and how long new holders wait",
        ),
        (
            report.gates.len() > 1,
            "whether a token is stale by one that came to another gate",
        ),
    ];
    let applying = limits.into_iter().filter(|(applies, _)| *applies);
    applying.map(|(_, text)| text).collect()
}

fn requests(count: u64) -> String {
    format!("{count} request{}", if count == 1 { "" } else { "s" })
}

const NOTHING_OBSERVES: &str =
    "no listener or rule has mode: observe, and the report doesn't count the writes that rules admit";
