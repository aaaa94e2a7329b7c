//! The state of each listener's backend, as the admin API shows it in the status, readiness, metrics and events: which
//! server is the primary, and whether the listener's *role* (its source of temporary keys for the store) has valid keys.
//!
//! It also has the endpoint with which an operator makes the gates forget which servers are old primaries.

use std::time::SystemTime;

use axum::Json;
use axum::extract::{Request, State};
use serde::Deserialize;
use serde_json::{Value, json};

use super::problem::AdminProblem;
use super::{AdminState, blocking, body};
use crate::base::Reason;
use crate::gate::upstream::UpstreamStatus;
use crate::observe::UpstreamChange;
use crate::observe::events::BoundedText;

/// The name and the status of each listener whose servers are polled.
fn statuses(admin: &AdminState) -> Vec<(String, UpstreamStatus)> {
    let gates = admin.gates.load();
    let found = gates
        .iter()
        .filter_map(|(listener, gate)| Some((listener.name.to_string(), gate.upstream_status()?)));
    found.collect()
}

/// The field `listeners` of the status.
pub(super) fn listeners_json(admin: &AdminState) -> Value {
    let one = |(name, status): (String, UpstreamStatus)| {
        json!({
            "name": name,
            "state": status.state.as_str(),
            "server": status.server.map(|server| server.to_string()),
            "trouble": status.error,
        })
    };
    statuses(admin).into_iter().map(one).collect()
}

/// Whether each listener leads to a primary, as far as that is known. `None` if the gate polls no server.
pub(super) fn have_primaries(admin: &AdminState) -> Option<bool> {
    let all = statuses(admin).into_iter();
    all.map(|(_, status)| !status.state.is_failing())
        .reduce(|all, one| all && one)
}

/// Whether each listener with a role has received its temporary keys at least once.
pub(super) fn all_roles_received_keys(admin: &AdminState) -> bool {
    let gates = admin.gates.load();
    let mut roles = gates.iter().filter_map(|(listener, _)| listener.role.as_ref());
    roles.all(|role| role.has_had_keys())
}

/// Names a listener whose role has no valid keys. The cause is left out, because `/readyz` needs no admin token.
pub(super) fn why_no_keys(admin: &AdminState) -> Option<String> {
    admin.gates.load().iter().find_map(|(listener, _)| {
        listener.role.as_ref()?.check(SystemTime::now()).err()?;
        Some(format!(
            "the role of listener {} has no valid keys; the log says why",
            listener.name
        ))
    })
}

pub(super) fn set_gauges(admin: &AdminState) {
    let all = statuses(admin);
    let all = all
        .iter()
        .map(|(name, status)| (&**name, status.state, status.error.is_some()));
    admin.metrics.set_upstreams(all);
    let gates = admin.gates.load();
    let levels = gates
        .iter()
        .map(|(listener, gate)| (&*listener.name, gate.upstream_levels()));
    admin.metrics.set_upstream_levels(levels);
}

/// The JSON fields of the event for a change of a listener's servers.
pub(super) fn event_fields(change: &UpstreamChange) -> Vec<(&'static str, Value)> {
    vec![
        ("listener", json!(change.listener)),
        ("state", json!(change.state.as_str())),
        ("server", json!(change.server)),
        ("before", json!(change.before)),
        ("closed", json!(change.closed)),
        ("reason", json!(change.error.as_ref().map(BoundedText::of))),
    ]
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
struct ForgetPrimaryBody {
    listener: String,
}

/// `POST /api/v1/upstreams/forget-primary`: all gates choose the listener's primary anew, from the servers that answer.
pub(super) async fn forget_primary(
    State(admin): State<AdminState>,
    request: Request,
) -> Result<Json<Value>, AdminProblem> {
    let ForgetPrimaryBody { listener } = body::read(request).await?;
    let gates = admin.gates.load_full();
    let gate = gates.iter().find(|(one, _)| *one.name == *listener).cloned();
    let outcome = blocking(move || gate?.1.forget_primary()).await?;
    let unknown =
        || AdminProblem::bad_request(format!("no listener with several servers is named {listener:?}"));
    outcome
        .ok_or_else(unknown)?
        .map_err(|why| AdminProblem::unavailable(Reason::StoreUnavailable, why))?;
    tracing::warn!(
        listener,
        "an operator has made the gates forget the newest primary"
    );
    Ok(Json(json!({ "listener": listener })))
}
