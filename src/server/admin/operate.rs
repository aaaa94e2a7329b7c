//! The endpoints of the admin API that change a resource's *mark*, which is its highest token. A *raise* shuts out
//! older lock holders, as a request with a higher token does. A *reset* sets the mark to any token, and is the only
//! way to lower it.
//!
//! Both wait until older writes are *settled*, which means that they can no longer take effect later. If the
//! operator's request times out, the change still goes on.

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use serde::Serialize;

use super::AdminState;
use super::body::{self, RaiseBody, ResetBody, TokenText, check_reason, check_resource, wait_max};
use super::fences::{FenceJson, idle_view, show};
use super::problem::AdminProblem;
use super::serve::AdminPeer;
use crate::base::{Reason, Token, TokenFormat};
use crate::marks::keeper::{OperatorError, RaiseBlocker, ResetOutcome, ResetRequest};
use crate::marks::ledger::LedgerError;

/// `POST /api/v1/fences/raise`: raises the mark as a request with this token would. It answers when older
/// writes are settled and the mark is durable.
pub(super) async fn raise(
    State(admin): State<AdminState>,
    request: Request,
) -> Result<Json<FenceJson>, AdminProblem> {
    let body: RaiseBody = body::read(request).await?;
    check_resource(&body.resource)?;
    let wait_max = wait_max(body.timeout.as_deref())?;
    let resource = body.resource;
    let known = known_format(&admin, &resource).await?;
    let format = match (known, body.format.map(TokenFormat::from)) {
        (Some(known), Some(requested)) if known != requested => {
            let detail = format!(
                "format: this resource's tokens are {}; only a reset changes that",
                known.as_str()
            );
            return Err(AdminProblem::bad_request(detail).about(&resource));
        }
        (known, requested) => format_or_default(&admin, known.or(requested))?,
    };
    let token = parse_token(&admin, &resource, &body.token, format)?;
    let keeper = admin.keeper();
    let raising = keeper.raise(&resource, token, format);
    match tokio::time::timeout(wait_max, raising).await {
        Ok(Ok(())) => Ok(Json(fence_after_change(&admin, resource, token, format).await)),
        Ok(Err(error)) => {
            let is_floor = keeper.fences.floor_if_unseen(&resource, format).is_some();
            Err(refusal_problem(&error, &resource, format, is_floor)
                .with_token(format.show(token).to_string()))
        }
        Err(_late) => Err(timeout_problem(&admin, &resource)),
    }
}

/// The response to a reset.
#[derive(Serialize, Debug)]
pub(super) struct ResetResponse {
    resource: String,
    /// The highest token seen before the reset. `None` if there was none.
    before: Option<String>,
    after: String,
    fence: FenceJson,
}

/// `POST /api/v1/fences/reset`: the only way to lower a mark. It aborts the writes whose last byte has not gone to the
/// store yet, and waits for the others. Then it stores the mark together with its line of the audit trail, and answers.
pub(super) async fn reset(
    State(admin): State<AdminState>,
    Extension(AdminPeer(peer)): Extension<AdminPeer>,
    request: Request,
) -> Result<Json<ResetResponse>, AdminProblem> {
    let body: ResetBody = body::read(request).await?;
    check_resource(&body.resource)?;
    let reason = check_reason(&body.reason)?.to_owned();
    let wait_max = wait_max(body.timeout.as_deref())?;
    let resource = body.resource;
    let known = known_format(&admin, &resource).await?;
    let format = format_or_default(&admin, body.format.map(TokenFormat::from).or(known))?;
    let token = parse_token(&admin, &resource, &body.token, format)?;
    let was = known.unwrap_or(format);
    tracing::warn!(?resource, to = %format.show(token), ?reason, %peer, "an operator is resetting a fence");
    let keeper = admin.keeper();
    let reset = ResetRequest {
        resource: resource.clone(),
        token,
        format,
        was,
        reason,
        by: peer.to_string(),
    };
    match tokio::time::timeout(wait_max, keeper.reset(reset, None)).await {
        Ok(Ok(ResetOutcome::MarkChanged)) => {
            Err(AdminProblem::new(StatusCode::CONFLICT, "mark-changed", MARK_CHANGED).about(&resource))
        }
        Ok(Ok(ResetOutcome::Done(before))) => Ok(Json(ResetResponse {
            before: before.map(|token| was.show(token).to_string()),
            after: format.show(token).to_string(),
            fence: fence_after_change(&admin, resource.clone(), token, format).await,
            resource,
        })),
        Ok(Err(error)) => Err(refusal_problem(&error, &resource, format, false)),
        Err(_late) => Err(timeout_problem(&admin, &resource)),
    }
}

const MARK_CHANGED: &str = "another gate has changed the mark while this reset waited, so it was dropped; look at the \
    fence, and reset it again if that is still right";

/// The format of this resource's tokens, if a token was ever seen. It fails if the marks can't be read, and then
/// nothing may be changed.
async fn known_format(admin: &AdminState, resource: &str) -> Result<Option<TokenFormat>, AdminProblem> {
    let view = show(admin, resource.to_owned()).await?;
    Ok(view
        .filter(|view| view.highest.is_some() || view.mark.is_some())
        .map(|view| view.format))
}

/// Returns `format` if it is given, or else the format that all rules share.
fn format_or_default(admin: &AdminState, format: Option<TokenFormat>) -> Result<TokenFormat, AdminProblem> {
    format.or(admin.effective.load().format).ok_or_else(|| {
        AdminProblem::bad_request(
            "format: no token was seen for this resource, and the rules have different formats; set format to integer, hex or pair",
        )
    })
}

/// Parses the token. Refuses a format that can't be compared with the tokens of the rules.
fn parse_token(
    admin: &AdminState,
    resource: &str,
    text: &TokenText,
    format: TokenFormat,
) -> Result<Token, AdminProblem> {
    let effective = admin.effective.load();
    let Some(other) = effective.kinds.first_of_other_kind(resource, format) else {
        return text.read(format).map_err(|problem| problem.about(resource));
    };
    let detail = format!(
        "format: rule {:?} can name this resource, and its tokens are {}; {} tokens can't be compared with them",
        other.rule,
        other.format.as_str(),
        format.as_str()
    );
    Err(AdminProblem::bad_request(detail).about(resource))
}

/// The fence after a change. The change is done, so if the marks can't be read at this moment, the result is built
/// from the new token.
async fn fence_after_change(
    admin: &AdminState,
    resource: String,
    token: Token,
    format: TokenFormat,
) -> FenceJson {
    let view = show(admin, resource.clone()).await.ok().flatten();
    FenceJson::from(view.unwrap_or_else(|| idle_view(resource, Some(token), format)))
}

/// The response to a change that was refused. `is_floor` says that the token was compared with a *floor*, because the
/// resource has no mark. A floor is the lowest token that is still accepted after marks were deleted.
pub(super) fn refusal_problem(
    error: &OperatorError,
    resource: &str,
    format: TokenFormat,
    is_floor: bool,
) -> AdminProblem {
    let problem = match error {
        OperatorError::Stale { highest } => {
            let highest = format.show(*highest).to_string();
            let detail = match is_floor {
                true => format!(
                    "the token is lower than {highest}, the floor of forgotten marks; only a reset can set a lower mark"
                ),
                false => format!(
                    "the token is lower than {highest}, the highest one seen; only a reset can lower the mark"
                ),
            };
            AdminProblem::new(
                StatusCode::PRECONDITION_FAILED,
                Reason::StaleToken.as_str(),
                detail,
            )
            .with_highest(highest)
        }
        OperatorError::ResetUnderWay => {
            AdminProblem::new(StatusCode::CONFLICT, "reset-under-way", error.to_string())
        }
        OperatorError::NotOwner | OperatorError::Store(LedgerError::NotOwner) => {
            AdminProblem::unavailable(Reason::NotOwner, error.to_string())
        }
        OperatorError::Unstored | OperatorError::Store(_) => {
            AdminProblem::unavailable(Reason::StoreUnavailable, error.to_string())
        }
    };
    problem.about(resource)
}

/// The response when the operator's timeout has passed. The raise or reset goes on.
pub(super) fn timeout_problem(admin: &AdminState, resource: &str) -> AdminProblem {
    let keeper = admin.keeper();
    let problem = if keeper.ledger_is_failing() {
        AdminProblem::unavailable(
            Reason::StoreUnavailable,
            "the mark can't be stored now; fencegate keeps trying",
        )
    } else {
        let detail = match keeper.blocker_of(resource) {
            None => "older writes have not settled yet; the change is made as soon as they have".to_owned(),
            Some((RaiseBlocker::EarlierRun | RaiseBlocker::LostMarks, why)) => format!(
                "{why}: the wait after a crash lasts for another {} ms; the change is made after that",
                keeper.recovery_wait_left().as_millis()
            ),
            Some((_, why)) => format!("{why}; the change is made when this wait is over"),
        };
        AdminProblem::unavailable(Reason::Draining, detail)
    };
    problem.about(resource)
}
