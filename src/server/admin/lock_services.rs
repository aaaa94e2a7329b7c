//! The endpoints of the admin API for a lock service whose tokens have gone backwards, for example after a restore
//! from a backup. Its new holders are refused as stale until an operator lowers the *marks* (each resource's highest
//! token) and the *floors* (the lowest tokens that resources accept whose marks were deleted).
//!
//! There are two steps. `plan` lists the service's marks and floors. The operator then names the ones to lower in
//! a request to `reset`, so that nothing is lowered that the operator hasn't seen.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use futures_util::future::join_all;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::body::{self, check_reason, wait_max};
use super::floors::check_owner;
use super::operate::{refusal_problem, timeout_problem};
use super::problem::AdminProblem;
use super::serve::AdminPeer;
use super::{AdminState, blocking};
use crate::base::{Reason, Token};
use crate::marks::keeper::{ResetOutcome, ResetRequest};
use crate::marks::watcher::{ResetPlan, WatchedService};

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
struct LockPlanBody {
    service: String,
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
struct LockResetBody {
    service: String,
    reason: String,
    /// The operator's confirmation that no lock holder from before the restore still runs.
    old_holders_stopped: bool,
    #[serde(default)]
    marks: Vec<String>,
    #[serde(default)]
    floors: Vec<String>,
    timeout: Option<String>,
}

/// `POST /api/v1/locks/plan`: lists what a reset would lower. It changes nothing.
pub(super) async fn plan(
    State(admin): State<AdminState>,
    request: Request,
) -> Result<Json<Value>, AdminProblem> {
    let body: LockPlanBody = body::read(request).await?;
    let service = find_service(&admin, &body.service)?;
    let keeper = admin.keeper();
    let planning = blocking(move || {
        let mut marks = Vec::new();
        service
            .each_mark(&keeper, |name, mark| marks.push((name, mark)))
            .map_err(unavailable)?;
        let plan = service
            .plan(marks, service.floors(&keeper))
            .map_err(service_unavailable)?;
        let mut response = plan_json(&service, &plan);
        let mut others = WatchedService::all_of(&keeper);
        others.retain(|other| other.config.url == service.config.url && !Arc::ptr_eq(other, &service));
        response["same_url"] = others.iter().map(|other| &*other.config.name).collect();
        response["went_back"] = service.rollback_symptom().into();
        Ok(response)
    });
    planning.await?
}

/// `POST /api/v1/locks/reset`: queries the service again, lowers the named marks and floors, and lists the result.
pub(super) async fn reset(
    State(admin): State<AdminState>,
    Extension(AdminPeer(peer)): Extension<AdminPeer>,
    request: Request,
) -> Result<Json<Value>, AdminProblem> {
    let order: LockResetBody = body::read(request).await?;
    let reason = format!("lock service {}: {}", order.service, check_reason(&order.reason)?);
    let wait_max = wait_max(order.timeout.as_deref())?;
    if !order.old_holders_stopped {
        return Err(AdminProblem::bad_request(
            "old_holders_stopped: first stop all holders from before the restore",
        ));
    }
    let service = find_service(&admin, &order.service)?;
    let keeper = admin.keeper();
    service.restart_watch();
    let shared = (Arc::clone(&service), Arc::clone(&keeper), reason.clone());
    let lowering_floors = blocking(move || {
        let (service, keeper, reason) = shared;
        let mut floors = service.floors(&keeper);
        floors.retain(|(floor, _)| order.floors.iter().any(|name| name == floor.pattern.as_str()));
        let marks = service.marks_of(&keeper, order.marks).map_err(unavailable)?;
        let plan = service.plan(marks, floors).map_err(service_unavailable)?;
        for (floor, to) in plan.floors.iter().filter_map(|(floor, to)| Some((floor, (*to)?))) {
            keeper
                .reset_floor(floor, to, reason.clone(), peer.to_string())
                .map_err(unavailable)?;
        }
        Ok::<_, AdminProblem>(plan)
    });
    let mut plan = lowering_floors.await??;
    let format = service.config.format;
    let admin = &admin;
    let keeper = &keeper;
    let reason = &reason;
    let mut resets = Vec::new();
    for (resource, from, to) in &mut plan.marks {
        let Some(token) = *to else { continue };
        let order = ResetRequest {
            resource: resource.clone(),
            token,
            format,
            was: format,
            reason: reason.clone(),
            by: peer.to_string(),
        };
        resets.push(async move {
            let outcome = timeout(wait_max, keeper.reset(order, Some(*from))).await;
            let outcome = outcome.map_err(|_late| timeout_problem(admin, resource))?;
            let outcome = outcome.map_err(|error| refusal_problem(&error, resource, format, false))?;
            *to = to.filter(|_| outcome != ResetOutcome::MarkChanged);
            Ok::<_, AdminProblem>(())
        });
    }
    let outcomes = join_all(resets).await;
    service.restart_watch();
    outcomes.into_iter().collect::<Result<(), _>>()?;
    Ok(plan_json(&service, &plan))
}

fn find_service(admin: &AdminState, name: &str) -> Result<Arc<WatchedService>, AdminProblem> {
    check_owner(&admin.keeper())?;
    let all = WatchedService::all_of(&admin.keeper());
    all.iter()
        .find(|service| service.config.name == name)
        .cloned()
        .ok_or_else(|| {
            let names: Vec<_> = all.iter().map(|service| &service.config.name).collect();
            let detail = format!("no entry of locks has this name and a url; those with a url are {names:?}. If yours has none, add it and reload");
            AdminProblem::new(StatusCode::NOT_FOUND, "not-found", detail)
        })
}

fn service_unavailable(error: impl std::fmt::Display) -> AdminProblem {
    unavailable(format!("the lock service can't be asked: {error}"))
}

fn unavailable(error: impl std::fmt::Display) -> AdminProblem {
    AdminProblem::unavailable(Reason::StoreUnavailable, format!("{error}; try again"))
}

fn plan_json(service: &WatchedService, plan: &ResetPlan) -> Json<Value> {
    let show = |token: Token| service.config.format.show(token).to_string();
    let row = |name: &str, from: Token, to: Option<Token>| json!({ "name": name, "from": show(from), "to": to.map(show) });
    let marks = plan.marks.iter().map(|(name, from, to)| row(name, *from, *to));
    let floors = plan
        .floors
        .iter()
        .map(|(floor, to)| row(floor.pattern.as_str(), floor.mark.token, *to));
    Json(json!({ "marks": marks.collect::<Value>(), "floors": floors.collect::<Value>() }))
}
