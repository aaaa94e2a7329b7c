//! Shows the gates that share their stored tokens with this one in etcd, and why this gate is on standby if it is. The
//! list is for the admin API. Readiness and the metrics use the same data.

use axum::Json;
use axum::extract::State;
use serde::Serialize;
use serde_json::{Value, json};

use super::AdminState;
use crate::base::time::rfc3339;
use crate::marks::ledger::etcd::{GateStatus, GateStatusKind};
use crate::observe::instance;

/// One gate. With `store.active: one`, nothing but the name is known about a gate other than this one.
#[derive(Serialize, Default, Debug)]
struct GateJson {
    name: String,
    /// Identifies one run of the gate, as in the keys in etcd.
    id: Option<String>,
    state: &'static str,
    this: bool,
    version: Option<String>,
    since: Option<String>,
    /// For a gate that the others have retired (declared dead): how long new lock holders of its resources still wait,
    /// unless the store confirms earlier that its sessions are gone.
    wait_ms: Option<u64>,
    /// Why this gate stands by, or what else new holders wait for after a gate was retired.
    why: Option<String>,
}

impl From<GateStatus> for GateJson {
    fn from(member: GateStatus) -> GateJson {
        let state = state_label(&member.state);
        let (wait_ms, why) = match member.state {
            GateStatusKind::Retired { wait_left, why } => (u64::try_from(wait_left.as_millis()).ok(), why),
            GateStatusKind::Active | GateStatusKind::Stopped => (None, None),
        };
        GateJson {
            name: member.who,
            id: Some(member.id.to_string()),
            state,
            this: member.is_this,
            version: Some(member.version),
            since: Some(rfc3339(member.since_ms)),
            wait_ms,
            why,
        }
    }
}

/// `GET /api/v1/gates`. It shows what this gate knew last, so it also answers while etcd is unreachable.
pub(super) async fn list(State(admin): State<AdminState>) -> Json<Value> {
    let members = members(&admin);
    let is_active = admin.keeper().is_owner();
    let mode = if members.is_some() { "all" } else { "one" };
    let mut gates: Vec<GateJson> = members.into_iter().flatten().map(GateJson::from).collect();
    let owner = admin.agent.as_ref().and_then(|agent| agent.status().owner);
    let other_owner = owner.filter(|owner| !is_active && *owner != instance());
    gates.extend(other_owner.map(|name| GateJson {
        name,
        state: "active",
        ..GateJson::default()
    }));
    if !gates.iter().any(|gate| gate.this) {
        gates.push(GateJson {
            name: instance(),
            state: "active",
            this: true,
            version: Some(env!("CARGO_PKG_VERSION").to_owned()),
            since: Some(rfc3339(admin.metrics.recent.since_ms)),
            ..GateJson::default()
        });
    }
    for gate in gates.iter_mut().filter(|gate| gate.this && !is_active) {
        gate.state = "standby";
        gate.why = Some(why_standing_by(&admin));
    }
    gates.sort_by(|one, other| (&one.name, &one.since).cmp(&(&other.name, &other.since)));
    Json(json!({ "active": mode, "gates": gates }))
}

/// Why this gate lets no fenced request through. Call it only while the gate is not active.
pub(super) fn why_standing_by(admin: &AdminState) -> String {
    let Some(agent) = &admin.agent else {
        return admin.keeper().why_no_owner().1.to_owned();
    };
    let status = agent.status();

    let other_owner = status.owner.filter(|owner| *owner != instance());
    let why = status
        .history
        .or(status.unreachable)
        .or_else(|| agent.why_standing_by());
    why.or_else(|| other_owner.map(|owner| format!("{owner} is the active gate")))
        .unwrap_or_else(|| "etcd has not confirmed yet that this gate may be active".to_owned())
}

pub(super) fn set_gauges(admin: &AdminState) {
    let space = admin.agent.as_ref().and_then(|agent| agent.fullest_database());
    let (size, quota) = space.map_or((0, 0), |space| (space.size, space.quota()));
    admin.metrics.owner.set_etcd_bytes(size, quota);
    if let Some(members) = members(admin) {
        for state in ["active", "stopped", "retired"] {
            let count = members
                .iter()
                .filter(|one| state_label(&one.state) == state)
                .count();
            admin.metrics.owner.set_gates(state, count);
        }
    }
}

fn members(admin: &AdminState) -> Option<Vec<GateStatus>> {
    admin.agent.as_ref()?.gates()
}

fn state_label(state: &GateStatusKind) -> &'static str {
    match state {
        GateStatusKind::Active => "active",
        GateStatusKind::Stopped => "stopped",
        GateStatusKind::Retired { .. } => "retired",
    }
}
