//! The endpoints of the admin API behind `fencegate traffic`. The report counts the requests that the listeners have
//! observed, refused or left unmatched. An operator reads it to see what would break if the rules were enforced.

use axum::Json;
use axum::extract::State;
use serde_json::{Value, json};

use super::problem::AdminProblem;
use super::{AdminState, blocking};
use crate::base::time::rfc3339;
use crate::observe::instance;
use crate::observe::recent::traffic::{TrafficAssessment, TrafficReport};

/// `GET /api/v1/traffic`.
pub(super) async fn show(State(admin): State<AdminState>) -> Result<Json<TrafficAssessment>, AdminProblem> {
    blocking(move || {
        let gates = admin.gates.load_full();
        Json(TrafficAssessment::of(TrafficReport {
            gates: [format!(
                "{} since {}",
                instance(),
                rfc3339(admin.metrics.recent.since_ms)
            )]
            .into(),
            listeners: gates.iter().map(|(_, gate)| gate.traffic()).collect(),
        }))
    })
    .await
}

/// `POST /api/v1/traffic/reset`: begins a new report. It also forgets the highest tokens that rules in observe mode
/// have seen. Otherwise one token that was too high by mistake would make all later ones look stale.
pub(super) async fn reset(State(admin): State<AdminState>) -> Result<Json<Value>, AdminProblem> {
    blocking(move || {
        admin
            .gates
            .load()
            .iter()
            .for_each(|(_, gate)| gate.reset_traffic());
        admin.keeper().forget_observed();
        tracing::info!("an operator has begun a new report of the traffic");
        Json(json!({ "reset": true }))
    })
    .await
}
