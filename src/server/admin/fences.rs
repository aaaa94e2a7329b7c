//! The read-only endpoints of the admin API for fences and for the audit trail of resets. A *fence* is the state of one
//! resource, and its *mark* is the highest token that is stored durably.
//!
//! A fence is shown with its mark, its writes in flight, and what a change of its mark waits for. If several gates are
//! active, that includes the *pending changes*: new marks that are recorded in etcd and wait for other gates. Reading
//! the marks can block, so it runs on a blocking thread.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use serde::{Deserialize, Serialize};

use super::problem::AdminProblem;
use super::{AdminState, blocking};
use crate::base::time::rfc3339;
use crate::base::{Token, TokenFormat};
use crate::decide::membership::PendingChange;
use crate::marks::keeper::{FencePage, FenceView, Keeper};
use crate::marks::ledger::etcd::WaitingChange;
use crate::marks::ledger::{AuditEntry, LedgerError, RaiseRecord};

/// One fence. Tokens are strings, because many programs round JSON numbers above 2^53.
#[derive(Serialize, Debug)]
pub(super) struct FenceJson {
    resource: String,
    /// The highest token seen.
    highest: Option<String>,
    /// The highest token that is durable; lower while a raise is under way.
    mark: Option<String>,
    format: &'static str,
    in_flight: u64,
    /// Writes whose response was lost, and that may still take effect.
    in_doubt: u64,
    waiting: u64,
    raised_at: Option<String>,
    refused: u64,
    /// What the change of the mark waits for.
    #[serde(skip_serializing_if = "Option::is_none")]
    waits_for: Option<String>,
    /// Only the response about a single resource has these fields.
    #[serde(flatten)]
    raiser: Option<MarkRaiser>,
}

/// The client that has raised the durable mark. The fields have the same names as in a refusal.
#[derive(Serialize, Debug)]
struct MarkRaiser {
    raised_by: String,
    #[serde(rename = "raiser_gate", skip_serializing_if = "Option::is_none")]
    gate: Option<String>,
    #[serde(rename = "raiser_login", skip_serializing_if = "Option::is_none")]
    login: Option<Box<str>>,
    #[serde(rename = "raiser_says", skip_serializing_if = "Option::is_none")]
    says: Option<Box<str>>,
    #[serde(rename = "raiser_says_lock", skip_serializing_if = "Option::is_none")]
    says_lock: Option<Box<str>>,
}

impl MarkRaiser {
    fn of(record: &RaiseRecord) -> MarkRaiser {
        let statement = record.statement.as_deref();
        MarkRaiser {
            raised_by: record.raise.by.to_string(),
            gate: record.gate.as_deref().map(str::to_owned),
            login: statement.and_then(|statement| statement.login.clone()),
            says: statement.and_then(|statement| statement.holder.clone()),
            says_lock: statement.and_then(|statement| statement.lock.clone()),
        }
    }
}

impl FenceJson {
    /// Converts a view, and adds what a change of the mark waits for, or would wait for. `pending` is the change that
    /// etcd had just before the view was taken.
    fn explained(mut view: FenceView, keeper: &Keeper, mut pending: Option<WaitingChange>) -> FenceJson {
        pending
            .take_if(|pending| matches!(pending.pending_change, PendingChange::Raise(level) if view.mark >= Some(level.token)));
        let here = match (view.in_flight, view.in_doubt) {
            _ if !is_changing(&view) => None,
            (0, 0) => None,
            (_, 0) => Some("older writes at this gate have no answer yet"),
            _ => Some(
                "an answer was lost at this gate, and its write may take effect until settle_after is over",
            ),
        };
        let awaited = keeper.blocker_of(&view.resource);
        let waits_for = awaited.map(|(_, why)| why).or(here.map(str::to_owned));
        if let Some(PendingChange::Raise(level)) = pending.as_ref().map(|pending| pending.pending_change) {
            view.highest = view.highest.max(Some(level.token));
        }
        FenceJson {
            waits_for: waits_for.or(pending.and_then(|pending| pending.why)),
            ..view.into()
        }
    }
}

fn is_changing(view: &FenceView) -> bool {
    view.highest != view.mark || view.waiting > 0
}

/// A view of a fence from its pending change alone, for a change in which this gate has no part.
fn view_of_pending(pending: &WaitingChange) -> FenceView {
    let (PendingChange::Raise(level) | PendingChange::Reset(level, _)) = pending.pending_change;
    let mark = pending.mark.map(|mark| mark.token);
    let format = pending.mark.unwrap_or(level).format;
    idle_view(pending.resource.clone(), mark, format)
}

/// A view of a fence of which only the mark is known.
pub(super) fn idle_view(resource: String, mark: Option<Token>, format: TokenFormat) -> FenceView {
    FenceView {
        resource,
        highest: mark,
        mark,
        format,
        in_flight: 0,
        in_doubt: 0,
        waiting: 0,
        raised_at_ms: None,
        refused: 0,
    }
}

impl From<FenceView> for FenceJson {
    fn from(view: FenceView) -> FenceJson {
        let shown = |token| view.format.show(token).to_string();
        FenceJson {
            highest: view.highest.map(shown),
            mark: view.mark.map(shown),
            format: view.format.as_str(),
            in_flight: view.in_flight,
            in_doubt: view.in_doubt,
            waiting: view.waiting,
            raised_at: view.raised_at_ms.map(rfc3339),
            refused: view.refused,
            resource: view.resource,
            waits_for: None,
            raiser: None,
        }
    }
}

/// A page of fences.
#[derive(Serialize, Debug)]
pub(super) struct FencePageJson {
    fences: Vec<FenceJson>,
    /// The value of `after` for the next page.
    next: Option<String>,
}

impl FencePageJson {
    /// A page of the fences whose names start with `prefix`. Only a fence with a change under way gets `waits_for`.
    fn listed(
        admin: &AdminState,
        prefix: &str,
        read: impl FnOnce() -> Result<FencePage, LedgerError>,
    ) -> Result<FencePageJson, LedgerError> {
        let keeper = admin.keeper();
        let mut pending = pending(admin, prefix, LIMIT_DEFAULT);
        // Read the page after the pending changes. A change that ends in between then shows in both, and is not missed.
        let page = read()?;
        let fence = |view: FenceView| match pending.remove(&view.resource) {
            None if !is_changing(&view) => view.into(),
            pending => FenceJson::explained(view, &keeper, pending),
        };
        Ok(FencePageJson {
            fences: page.fences.into_iter().map(fence).collect(),
            next: page.next,
        })
    }

    /// The fence of one resource, with the client that has raised its mark.
    fn single(admin: &AdminState, keeper: &Keeper, resource: &str) -> Result<FencePageJson, LedgerError> {
        let mut pending = pending(admin, resource, 1);
        pending.retain(|name, _| name == resource);
        let view = keeper.show(resource)?;
        let mark = view.as_ref().and_then(|view| view.mark);
        let mut page = FencePageJson::explained(view.into_iter().collect(), keeper, pending);
        if let Some((fence, mark)) = page.fences.first_mut().zip(mark) {
            fence.raiser = keeper.raised_by(resource, mark)?.as_deref().map(MarkRaiser::of);
        }
        Ok(page)
    }

    /// The fences of this gate and those of the `pending` changes, each with what it waits for.
    fn explained(
        views: Vec<FenceView>,
        keeper: &Keeper,
        mut pending: BTreeMap<String, WaitingChange>,
    ) -> FencePageJson {
        let views = pending.values().map(view_of_pending).chain(views);
        let views: BTreeMap<_, _> = views.map(|view| (view.resource.clone(), view)).collect();
        let fence = |(name, view)| FenceJson::explained(view, keeper, pending.remove(&name));
        FencePageJson {
            fences: views.into_iter().take(LIMIT_DEFAULT).map(fence).collect(),
            next: None,
        }
    }
}

/// The pending changes that wait for an active gate, by resource. It blocks the thread.
fn pending(admin: &AdminState, prefix: &str, limit: usize) -> BTreeMap<String, WaitingChange> {
    let all = admin.agent.iter().flat_map(|agent| agent.pending(prefix, limit));
    all.map(|pending| (pending.resource.clone(), pending)).collect()
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub(super) struct ListQuery {
    prefix: Option<String>,
    after: Option<String>,
    limit: Option<usize>,
    resource: Option<String>,
}

/// `GET /api/v1/fences`.
pub(super) async fn list(
    State(admin): State<AdminState>,
    query: Result<Query<ListQuery>, QueryRejection>,
) -> Result<Json<FencePageJson>, AdminProblem> {
    let query = parse_query(query)?;
    let limit = limit(query.limit)?;
    if query.resource.is_some() && (query.prefix.is_some() || query.after.is_some()) {
        return Err(AdminProblem::bad_request(
            "resource can't be combined with prefix or after: it names one fence",
        ));
    }
    let fences = read(&admin.clone(), move |keeper| {
        let Some(resource) = query.resource else {
            let prefix = query.prefix.unwrap_or_default();
            return FencePageJson::listed(&admin, &prefix, || {
                keeper.list(&prefix, query.after.as_deref(), limit)
            });
        };
        FencePageJson::single(&admin, keeper, &resource)
    })
    .await?;
    Ok(Json(fences))
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub(super) struct SearchQuery {
    text: String,
    after: Option<String>,
    limit: Option<usize>,
}

/// `GET /api/v1/fences/search`.
pub(super) async fn search(
    State(admin): State<AdminState>,
    query: Result<Query<SearchQuery>, QueryRejection>,
) -> Result<Json<FencePageJson>, AdminProblem> {
    let query = parse_query(query)?;
    let limit = limit(query.limit)?;
    let fences = read(&admin.clone(), move |keeper| {
        FencePageJson::listed(&admin, "", || keeper.search(&query.text, query.after, limit))
    })
    .await?;
    Ok(Json(fences))
}

/// `GET /api/v1/fences/waiting`.
pub(super) async fn waiting(State(admin): State<AdminState>) -> Result<Json<FencePageJson>, AdminProblem> {
    let fences = blocking(move || {
        let keeper = admin.keeper();
        FencePageJson::explained(
            keeper.waiting(LIMIT_DEFAULT),
            &keeper,
            pending(&admin, "", LIMIT_DEFAULT),
        )
    });
    Ok(Json(fences.await?))
}

/// One reset in the audit trail.
#[derive(Serialize, Debug)]
struct AuditLine {
    sequence: u64,
    resource: String,
    /// The highest token seen before the reset. `None` if there was none.
    from: Option<String>,
    to: String,
    at: String,
    reason: String,
    by: String,
}

impl From<AuditEntry> for AuditLine {
    fn from(entry: AuditEntry) -> AuditLine {
        AuditLine {
            sequence: entry.sequence,
            resource: entry.name,
            from: Some(entry.audit.from).filter(|from| !from.is_empty()),
            to: entry.mark.format.show(entry.mark.token).to_string(),
            at: rfc3339(entry.mark.raised_at_ms),
            reason: entry.audit.reason,
            by: entry.audit.by,
        }
    }
}

/// The latest resets. The newest is the first.
#[derive(Serialize, Debug)]
pub(super) struct AuditTrail {
    audit: Vec<AuditLine>,
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub(super) struct AuditQuery {
    limit: Option<usize>,
}

/// `GET /api/v1/audit`.
pub(super) async fn audit(
    State(admin): State<AdminState>,
    query: Result<Query<AuditQuery>, QueryRejection>,
) -> Result<Json<AuditTrail>, AdminProblem> {
    let limit = limit(parse_query(query)?.limit)?;
    let entries = read(&admin, move |keeper| keeper.audit_trail(limit)).await?;
    Ok(Json(AuditTrail {
        audit: entries.into_iter().map(AuditLine::from).collect(),
    }))
}

/// One fence, if a token was seen for this resource.
pub(super) async fn show(admin: &AdminState, resource: String) -> Result<Option<FenceView>, AdminProblem> {
    read(admin, move |keeper| keeper.show(&resource)).await
}

/// Queries the keeper on a blocking thread, because that may wait for the disk.
async fn read<T: Send + 'static>(
    admin: &AdminState,
    query: impl FnOnce(&Keeper) -> Result<T, LedgerError> + Send + 'static,
) -> Result<T, AdminProblem> {
    let keeper = admin.keeper();
    let response = blocking(move || query(&keeper)).await?;
    response.map_err(|error| AdminProblem::ledger_unreadable(&error))
}

pub(super) fn parse_query<T>(query: Result<Query<T>, QueryRejection>) -> Result<T, AdminProblem> {
    query
        .map(|Query(query)| query)
        .map_err(|rejection| AdminProblem::bad_request(rejection.body_text()))
}

/// The size of a page: the requested one up to a maximum, or else the default.
pub(super) fn limit(requested: Option<usize>) -> Result<usize, AdminProblem> {
    match requested {
        None => Ok(LIMIT_DEFAULT),
        Some(0) => Err(AdminProblem::bad_request("limit: at least 1")),
        Some(n) => Ok(n.min(LIMIT_MAX)),
    }
}

const LIMIT_DEFAULT: usize = 100;
const LIMIT_MAX: usize = 1000;
