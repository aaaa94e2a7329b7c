//! The read-only endpoints of the admin API for recent activity: the latest refusals, and each resource's timeline
//! of *hand-overs* (changes of its highest token). The data are only in this process's memory (`observe/recent.rs`).
//! The *remarks* on an entry are extra details, such as the name that a client has given for itself.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::IpAddr;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use serde::Deserialize;
use serde_json::{Value, json};

use super::fences::{limit, parse_query};
use super::problem::AdminProblem;
use super::remarks::remark_fields;
use super::{AdminState, blocking};
use crate::base::time::rfc3339;
use crate::observe::recent::{HandOver, HandOverCause, MarkTimeline, RepeatedRefusal};
use crate::observe::statement::EventRemarks;

/// If not all refusals fit into a response, it has at most this many with the same client, listener and reason.
const SIMILAR_MAX: usize = 5;

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub(super) struct RefusalsQuery {
    search: Option<String>,
    client: Option<IpAddr>,
    resource: Option<String>,
    listener: Option<String>,
    /// The empty string selects the requests that no rule matches.
    rule: Option<String>,
    /// Selects by whether the request passed all the same, because its rule only observes.
    observed: Option<bool>,
    limit: Option<usize>,
}

/// `GET /api/v1/refusals`: the latest first.
pub(super) async fn refusals(
    State(admin): State<AdminState>,
    query: Result<Query<RefusalsQuery>, QueryRejection>,
) -> Result<Json<Value>, AdminProblem> {
    let query = parse_query(query)?;
    let limit = limit(query.limit)?;
    blocking(move || {
        let mut found = admin.metrics.recent.refusals();
        found.retain(|one| query.selects(one));
        found.sort_by_key(|one| (Reverse(one.last_ms), one.id));
        let total = found.len();
        if total > limit && query.client.is_none() {
            drop_excess_similar(&mut found);
        }
        let shown: Vec<Value> = found.iter().take(limit).map(show_refusal).collect();
        Json(json!({ "refusals": shown, "total": total }))
    })
    .await
}

impl RefusalsQuery {
    fn selects(&self, one: &RepeatedRefusal) -> bool {
        let refused = &one.example.refused;
        let is = |wanted: &Option<String>, text: Option<&str>| {
            wanted
                .as_deref()
                .is_none_or(|wanted| wanted == text.unwrap_or_default())
        };
        self.client.is_none_or(|client| client == refused.client)
            && self.observed.is_none_or(|observed| observed == refused.observed)
            && is(&self.resource, refused.resource.as_deref())
            && is(&self.listener, Some(&*refused.listener))
            && is(&self.rule, refused.rule.as_deref())
            && self
                .search
                .as_deref()
                .is_none_or(|words| contains_all_words(one, words))
    }
}

/// Whether each of the words occurs in some field of the refusal, ignoring case.
fn contains_all_words(one: &RepeatedRefusal, words: &str) -> bool {
    let refused = &one.example.refused;
    let mut text = format!(
        "{} {} {}",
        refused.client,
        &*refused.listener,
        refused.reason.as_str()
    );
    let others = [
        &refused.rule,
        &refused.resource,
        &refused.token,
        &refused.method,
        &refused.path,
        &one.example.subject,
    ];
    text.extend(others.into_iter().flatten().flat_map(|other| [" ", &**other]));
    let said = [
        one.remarks.client_login(),
        one.remarks.client_says(),
        one.remarks.client_says_lock(),
    ];
    text.extend(said.into_iter().flatten().flat_map(|said| [" ", said]));
    text.extend(refused.status.map(|status| format!(" {status}")));
    let text = text.to_lowercase();
    words
        .split_whitespace()
        .all(|word| text.contains(&word.to_lowercase()))
}

/// Drops similar refusals beyond [`SIMILAR_MAX`], so that a flood from one client doesn't hide the other clients.
fn drop_excess_similar(found: &mut Vec<RepeatedRefusal>) {
    let mut counts = HashMap::new();
    found.retain(|one| {
        let refused = &one.example.refused;
        let count = counts
            .entry((refused.client, refused.listener.to_string(), refused.reason))
            .or_insert(0);
        *count += 1;
        *count <= SIMILAR_MAX
    });
}

fn show_refusal(one: &RepeatedRefusal) -> Value {
    let refused = &one.example.refused;
    let mut shown = json!({
        "id": format!("{:x}", one.id),
        "count": one.count,
        "first_at": rfc3339(one.first_ms),
        "last_at": rfc3339(one.last_ms),
        "client": refused.client,
        "listener": refused.listener,
        "rule": refused.rule,
        "mode": if refused.observed { "observe" } else { "enforce" },
        "reason": refused.reason.as_str(),
        "detail": one.example.detail,
        "status": refused.status,
        "method": refused.method,
        "path": refused.path,
        "subject": one.example.subject,
        "resource": refused.resource,
        "token": refused.token,
        "highest": refused.highest,
        "raised_by": refused.last_raise.map(|last| last.by.to_string()),
        "raised_at": refused.last_raise.map(|last| rfc3339(last.at_ms)),
    });
    remark_fields(&one.remarks, true).for_each(|(name, value)| shown[name] = value);
    shown
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub(super) struct TimelinesQuery {
    resource: Option<String>,
    /// Selects by whether two clients have lately taken the resource from each other in turns.
    in_turns: Option<bool>,
    limit: Option<usize>,
}

/// `GET /api/v1/timelines`: the resource with the latest hand-over first.
pub(super) async fn timelines(
    State(admin): State<AdminState>,
    query: Result<Query<TimelinesQuery>, QueryRejection>,
) -> Result<Json<Value>, AdminProblem> {
    let query = parse_query(query)?;
    let limit = limit(query.limit)?;
    blocking(move || {
        let recent = &admin.metrics.recent;
        let mut found = match &query.resource {
            Some(resource) => Vec::from_iter(recent.timeline(resource)),
            None => recent.timelines(),
        };
        found.retain(|one| {
            query
                .in_turns
                .is_none_or(|wanted| wanted == one.in_turns().is_some())
        });
        found.sort_by_key(|one| Reverse(one.hand_overs.last().map(|last| last.at_ms)));
        let shown: Vec<Value> = found.iter().take(limit).map(|one| show_timeline(one)).collect();
        Json(json!({ "timelines": shown, "total": found.len() }))
    })
    .await
}

fn show_timeline(timeline: &MarkTimeline) -> Value {
    let hand_overs: Vec<Value> = timeline.hand_overs.iter().rev().map(show_hand_over).collect();
    json!({ "resource": timeline.resource, "in_turns": timeline.in_turns(), "hand_overs": hand_overs })
}

fn show_hand_over(one: &HandOver) -> Value {
    let (mut shown, remarks) = match &one.cause {
        HandOverCause::Raise { by, drained, raiser } => {
            let drained_ms = u64::try_from(drained.as_millis()).unwrap_or(u64::MAX);
            let shown = json!({ "type": "raise", "by": by.to_string(), "drained_ms": drained_ms });
            (shown, EventRemarks::of(raiser))
        }
        HandOverCause::Reset { by, reason } => (
            json!({ "type": "reset", "by": by, "reason": reason }),
            EventRemarks::default(),
        ),
    };
    shown["at"] = json!(rfc3339(one.at_ms));
    shown["token"] = json!(one.token);
    shown["before"] = json!(one.before);
    remark_fields(&remarks, false).for_each(|(name, value)| shown[name] = value);
    shown
}
