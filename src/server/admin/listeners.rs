//! The endpoints of the admin API about listeners: how often their rules match, their warnings, what they would do
//! with a request, and whether their backends are reachable. Nothing here changes a resource's highest token or
//! sends a write.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use axum::Json;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tokio::task::JoinSet;

use super::problem::AdminProblem;
use super::{AdminState, blocking, body};
use crate::config::ListenerConfig;
use crate::decide::rules::RuleMode;
use crate::gate::{AnyGate, ExplainQuery};

/// The listeners in use, in the order of the configuration. Each comes with its gate, which handles its requests.
pub(crate) type ListenerGates = Vec<(Arc<ListenerConfig>, Arc<dyn AnyGate>)>;

/// `GET /api/v1/rules`. The requests that no rule matches have an entry without a name.
pub(super) async fn rules(State(admin): State<AdminState>) -> Result<Response, AdminProblem> {
    let gates = admin.gates.load_full();
    blocking(move || counters(&gates).into_response()).await
}

fn counters(gates: &ListenerGates) -> Json<Value> {
    let mut rules = Vec::new();
    for (listener, gate) in gates {
        for (rule, counters) in gate.rule_counters() {
            let decisions: Map<String, Value> = counters
                .counts()
                .map(|(name, count)| (name.to_owned(), count.into()))
                .collect();
            let of_listener = listener.only_observes().then_some(listener.mode);
            rules.push(json!({
                "listener": &*listener.name,
                "name": rule.map(|rule| &*rule.name),
                "mode": rule.map(|rule| rule.mode).or(of_listener).map(RuleMode::as_str),
                "hits": decisions.values().filter_map(Value::as_u64).sum::<u64>(),
                "decisions": decisions,
                "unfenced_writes": counters.unfenced_writes(),
            }));
        }
    }
    Json(json!({ "rules": rules }))
}

/// The field `warnings` of the status: warnings about requests that have passed.
pub(super) fn warnings(gates: &ListenerGates) -> Value {
    let mut all = Vec::new();
    for (listener, gate) in gates {
        let kept = gate
            .rule_counters()
            .into_iter()
            .flat_map(|(_, counters)| counters.warnings.all());
        all.extend(kept.map(|warning| {
            json!({
                "listener": &*listener.name,
                "kind": warning.kind,
                "message": warning.message,
                "client": warning.client.to_string(),
                "subject": warning.miss.subject,
                "nearest_rule": warning.miss.rule.as_deref(),
                "why": warning.miss.why,
                "advice": warning.advice,
            })
        }));
    }
    all.into()
}

/// The arguments of `fencegate explain`.
#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
struct ExplainBody {
    listener: String,
    #[serde(default)]
    words: Vec<String>,
    #[serde(default)]
    headers: Vec<String>,
    body: Option<String>,
    resource: Option<String>,
    token: Option<String>,
    from: Option<IpAddr>,
}

/// `POST /api/v1/explain`: like `fencegate explain`, with the configuration in use.
pub(super) async fn explain(
    State(admin): State<AdminState>,
    request: Request,
) -> Result<Json<Value>, AdminProblem> {
    let body: ExplainBody = body::read(request).await?;
    let gates = admin.gates.load_full();
    let found = gates
        .iter()
        .find(|(listener, _)| *listener.name == *body.listener);
    let Some((_, gate)) = found.cloned() else {
        return Err(AdminProblem::bad_request(format!(
            "no listener is named {:?}",
            body.listener
        )));
    };
    let query = ExplainQuery {
        words: body.words,
        fields: body.headers,
        resource: body.resource,
        token: body.token,
        body: body.body.map(String::into_bytes),
        from: body.from.unwrap_or(Ipv4Addr::LOCALHOST.into()),
    };
    let text = blocking(move || gate.explain(&query))
        .await?
        .map_err(AdminProblem::bad_request)?;
    let findings = text.lines().filter_map(|line| line.split_once(' '));
    let findings: Vec<Value> = findings
        .map(|(label, text)| json!({ "label": label, "text": text.trim_start() }))
        .collect();
    Ok(Json(json!({ "findings": findings })))
}

/// `POST /api/v1/upstreams/check`: probes all backends, as at the start. It is a POST, so that a page of another
/// site can't make the gate open connections.
pub(super) async fn check_upstreams(State(admin): State<AdminState>) -> Json<Value> {
    let mut probes = JoinSet::new();
    for (index, (listener, gate)) in admin.gates.load_full().iter().cloned().enumerate() {
        probes.spawn(async move {
            let error = match Arc::clone(&gate).probe().await {
                Ok(()) => gate.try_login().await.error().map(str::to_owned),
                Err(probe_error) => Some(probe_error.to_string()),
            };
            (index, json!({ "listener": &*listener.name, "trouble": error }))
        });
    }
    let mut found = probes.join_all().await;
    found.sort_by_key(|(index, _)| *index);
    let upstreams: Vec<Value> = found.into_iter().map(|(_, upstream)| upstream).collect();
    Json(json!({ "upstreams": upstreams }))
}
