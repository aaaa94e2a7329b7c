//! Lowers the marks and floors of a lock service whose tokens went back. One request lists them. Another names
//! those to lower, so that nothing is lowered that the operator hasn't seen.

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
use super::operate::{refused, still_waits};
use super::problem::Problem;
use super::serve::Peer;
use super::{Admin, blocking};
use crate::base::{Reason, Token};
use crate::marks::keeper::{Reset, ResetOutcome};
use crate::marks::watcher::{Plan, Service};

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
struct Question {
    service: String,
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
struct Order {
    service: String,
    reason: String,
    old_holders_stopped: bool,
    #[serde(default)]
    marks: Vec<String>,
    #[serde(default)]
    floors: Vec<String>,
    timeout: Option<String>,
}

/// `POST /api/v1/locks/plan`: changes nothing.
pub(super) async fn plan(State(admin): State<Admin>, request: Request) -> Result<Json<Value>, Problem> {
    let question: Question = body::read(request).await?;
    let (service, keeper) = (named(&admin, &question.service)?, admin.keeper());
    let planning = blocking(move || {
        let mut marks = Vec::new();
        service
            .each_mark(&keeper, |name, mark| marks.push((name, mark)))
            .map_err(unavailable)?;
        let plan = service.plan(marks, service.floors(&keeper)).map_err(unanswered)?;
        let (mut answer, mut others) = (shown(&service, &plan), Service::all_of(&keeper));
        others.retain(|other| other.config.url == service.config.url && !Arc::ptr_eq(other, &service));
        answer["same_url"] = others.iter().map(|other| &*other.config.name).collect();
        answer["went_back"] = service.sign().into();
        Ok(answer)
    });
    planning.await?
}

/// `POST /api/v1/locks/reset`: asks the service again, and answers with what it has lowered.
pub(super) async fn reset(
    State(admin): State<Admin>,
    Extension(Peer(peer)): Extension<Peer>,
    request: Request,
) -> Result<Json<Value>, Problem> {
    let order: Order = body::read(request).await?;
    let reason = format!("lock service {}: {}", order.service, check_reason(&order.reason)?);
    let wait_max = wait_max(order.timeout.as_deref())?;
    if !order.old_holders_stopped {
        return Err(Problem::bad(
            "old_holders_stopped: first stop all holders from before the restore",
        ));
    }
    let (service, keeper) = (named(&admin, &order.service)?, admin.keeper());
    service.watch_anew();
    let shared = (Arc::clone(&service), Arc::clone(&keeper), reason.clone());
    let lowering_floors = blocking(move || {
        let (service, keeper, reason) = shared;
        let mut floors = service.floors(&keeper);
        floors.retain(|(floor, _)| order.floors.iter().any(|name| name == floor.pattern.as_str()));
        let marks = service.marks_of(&keeper, order.marks).map_err(unavailable)?;
        let plan = service.plan(marks, floors).map_err(unanswered)?;
        for (floor, to) in plan.floors.iter().filter_map(|(floor, to)| Some((floor, (*to)?))) {
            keeper
                .reset_floor(floor, to, reason.clone(), peer.to_string())
                .map_err(unavailable)?;
        }
        Ok::<_, Problem>(plan)
    });
    let (mut plan, format) = (lowering_floors.await??, service.config.format);
    let (admin, keeper, reason) = (&admin, &keeper, &reason);
    let mut resets = Vec::new();
    for (resource, from, to) in &mut plan.marks {
        let Some(token) = *to else { continue };
        let order = Reset {
            resource: resource.clone(),
            token,
            format,
            was: format,
            reason: reason.clone(),
            by: peer.to_string(),
        };
        resets.push(async move {
            let outcome = timeout(wait_max, keeper.reset_from(order, Some(*from))).await;
            let outcome = outcome.map_err(|_late| still_waits(admin, resource))?;
            let outcome = outcome.map_err(|error| refused(&error, resource, format, false))?;
            *to = to.filter(|_| outcome != ResetOutcome::MarkChanged);
            Ok::<_, Problem>(())
        });
    }
    let outcomes = join_all(resets).await;
    service.watch_anew();
    outcomes.into_iter().collect::<Result<(), _>>()?;
    Ok(shown(&service, &plan))
}

fn named(admin: &Admin, name: &str) -> Result<Arc<Service>, Problem> {
    check_owner(&admin.keeper())?;
    let all = Service::all_of(&admin.keeper());
    all.iter()
        .find(|service| service.config.name == name)
        .cloned()
        .ok_or_else(|| {
            let names: Vec<_> = all.iter().map(|service| &service.config.name).collect();
            let detail = format!("no entry of locks has this name and a url; those with a url are {names:?}. If yours has none, add it and reload");
            Problem::new(StatusCode::NOT_FOUND, "not-found", detail)
        })
}

fn unanswered(trouble: impl std::fmt::Display) -> Problem {
    unavailable(format!("the lock service can't be asked: {trouble}"))
}

fn unavailable(error: impl std::fmt::Display) -> Problem {
    Problem::later(Reason::StoreUnavailable, format!("{error}; try again"))
}

fn shown(service: &Service, plan: &Plan) -> Json<Value> {
    let show = |token: Token| service.config.format.show(token).to_string();
    let row = |name: &str, from: Token, to: Option<Token>| json!({ "name": name, "from": show(from), "to": to.map(show) });
    let marks = plan.marks.iter().map(|(name, from, to)| row(name, *from, *to));
    let floors = plan
        .floors
        .iter()
        .map(|(floor, to)| row(floor.pattern.as_str(), floor.mark.token, *to));
    Json(json!({ "marks": marks.collect::<Value>(), "floors": floors.collect::<Value>() }))
}
