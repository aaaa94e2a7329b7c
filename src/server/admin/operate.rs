//! Raises and resets fences for an operator. If the operator stops waiting, the raise or reset still goes on.

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use serde::Serialize;

use super::Admin;
use super::body::{self, RaiseOrder, ResetOrder, TokenText, check_reason, check_resource, wait_max};
use super::fences::{Fence, idle_view, show};
use super::problem::Problem;
use super::serve::Peer;
use crate::base::{Reason, Token, TokenFormat};
use crate::marks::keeper::{Awaited, OperatorError, Reset, ResetOutcome};
use crate::marks::ledger::StoreError;

/// `POST /api/v1/fences/raise`: raises the mark as a request with this token would. It answers when older
/// writes are settled and the mark is durable.
pub(super) async fn raise(State(admin): State<Admin>, request: Request) -> Result<Json<Fence>, Problem> {
    let order: RaiseOrder = body::read(request).await?;
    check_resource(&order.resource)?;
    let wait_max = wait_max(order.timeout.as_deref())?;
    let resource = order.resource;
    let known = known_format(&admin, &resource).await?;
    let format = match (known, order.format.map(TokenFormat::from)) {
        (Some(known), Some(asked)) if known != asked => {
            let detail = format!(
                "format: this resource's tokens are {}; only a reset changes that",
                known.as_str()
            );
            return Err(Problem::bad(detail).about(&resource));
        }
        (known, asked) => chosen(&admin, known.or(asked))?,
    };
    let token = token(&admin, &resource, &order.token, format)?;
    let keeper = admin.keeper();
    let raising = keeper.raise(&resource, token, format);
    match tokio::time::timeout(wait_max, raising).await {
        Ok(Ok(())) => Ok(Json(after(&admin, resource, token, format).await)),
        Ok(Err(error)) => {
            let is_floor = keeper.fences.floor_of(&resource, format).is_some();
            Err(refused(&error, &resource, format, is_floor).with_token(format.show(token).to_string()))
        }
        Err(_late) => Err(still_waits(&admin, &resource)),
    }
}

/// What a reset did.
#[derive(Serialize, Debug)]
pub(super) struct Done {
    resource: String,
    /// The highest token seen before the reset. `None` if there was none.
    before: Option<String>,
    after: String,
    fence: Fence,
}

/// `POST /api/v1/fences/reset`: the only way to lower a mark. It cuts flights that have not passed their
/// commit point, and waits for the others. Then it stores the mark together with its line of the audit trail,
/// and answers.
pub(super) async fn reset(
    State(admin): State<Admin>,
    Extension(Peer(peer)): Extension<Peer>,
    request: Request,
) -> Result<Json<Done>, Problem> {
    let order: ResetOrder = body::read(request).await?;
    check_resource(&order.resource)?;
    let reason = check_reason(&order.reason)?.to_owned();
    let wait_max = wait_max(order.timeout.as_deref())?;
    let resource = order.resource;
    let known = known_format(&admin, &resource).await?;
    let format = chosen(&admin, order.format.map(TokenFormat::from).or(known))?;
    let token = token(&admin, &resource, &order.token, format)?;
    let was = known.unwrap_or(format);
    tracing::warn!(?resource, to = %format.show(token), ?reason, %peer, "an operator is resetting a fence");
    let keeper = admin.keeper();
    let reset = Reset {
        resource: resource.clone(),
        token,
        format,
        was,
        reason,
        by: peer.to_string(),
    };
    match tokio::time::timeout(wait_max, keeper.reset_from(reset, None)).await {
        Ok(Ok(ResetOutcome::MarkChanged)) => {
            Err(Problem::new(StatusCode::CONFLICT, "mark-changed", MARK_CHANGED).about(&resource))
        }
        Ok(Ok(ResetOutcome::Done(before))) => Ok(Json(Done {
            before: before.map(|token| was.show(token).to_string()),
            after: format.show(token).to_string(),
            fence: after(&admin, resource.clone(), token, format).await,
            resource,
        })),
        Ok(Err(error)) => Err(refused(&error, &resource, format, false)),
        Err(_late) => Err(still_waits(&admin, &resource)),
    }
}

const MARK_CHANGED: &str = "another gate has changed the mark while this reset waited, so it was dropped; look at the \
    fence, and reset it again if that is still right";

/// The format of this resource's tokens, if a token was ever seen. If the store can't be read, nothing may be
/// changed.
async fn known_format(admin: &Admin, resource: &str) -> Result<Option<TokenFormat>, Problem> {
    let view = show(admin, resource.to_owned()).await?;
    Ok(view
        .filter(|view| view.highest.is_some() || view.mark.is_some())
        .map(|view| view.format))
}

/// This format. If there is none, the format that all rules have.
fn chosen(admin: &Admin, format: Option<TokenFormat>) -> Result<TokenFormat, Problem> {
    format.or(admin.effective.load().format).ok_or_else(|| {
        Problem::bad(
            "format: no token was seen for this resource, and the rules have different formats; set format to integer, hex or pair",
        )
    })
}

/// Reads the token. Refuses a format that can't be compared with the tokens of the rules.
fn token(admin: &Admin, resource: &str, text: &TokenText, format: TokenFormat) -> Result<Token, Problem> {
    let effective = admin.effective.load();
    let Some(other) = effective.kinds.other(resource, format) else {
        return text.read(format).map_err(|problem| problem.about(resource));
    };
    let detail = format!(
        "format: rule {:?} can name this resource, and its tokens are {}; {} tokens can't be compared with them",
        other.rule,
        other.format.as_str(),
        format.as_str()
    );
    Err(Problem::bad(detail).about(resource))
}

/// The fence as it stands now. What was asked for is done, also where the store can't be read at this moment.
async fn after(admin: &Admin, resource: String, token: Token, format: TokenFormat) -> Fence {
    let view = show(admin, resource.clone()).await.ok().flatten();
    Fence::from(view.unwrap_or_else(|| idle_view(resource, Some(token), format)))
}

/// `is_floor` says that the resource has no mark, and falls under a floor.
pub(super) fn refused(error: &OperatorError, resource: &str, format: TokenFormat, is_floor: bool) -> Problem {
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
            Problem::new(
                StatusCode::PRECONDITION_FAILED,
                Reason::StaleToken.as_str(),
                detail,
            )
            .with_highest(highest)
        }
        OperatorError::ResetUnderWay => {
            Problem::new(StatusCode::CONFLICT, "reset-under-way", error.to_string())
        }
        OperatorError::NotOwner | OperatorError::Store(StoreError::NotOwner) => {
            Problem::later(Reason::NotOwner, error.to_string())
        }
        OperatorError::Unstored | OperatorError::Store(_) => {
            Problem::later(Reason::StoreUnavailable, error.to_string())
        }
    };
    problem.about(resource)
}

/// The answer when the time of the operator is over. The raise or reset goes on.
pub(super) fn still_waits(admin: &Admin, resource: &str) -> Problem {
    let keeper = admin.keeper();
    let problem = if keeper.store_is_failing() {
        Problem::later(
            Reason::StoreUnavailable,
            "the mark can't be stored now; fencegate keeps trying",
        )
    } else {
        let detail = match keeper.awaited(resource) {
            None => "older writes have not settled yet; the change is made as soon as they have".to_owned(),
            Some((Awaited::EarlierRun | Awaited::LostMarks, why)) => format!(
                "{why}: the wait after a crash lasts for another {} ms; the change is made after that",
                keeper.hold_left().as_millis()
            ),
            Some((_, why)) => format!("{why}; the change is made when this wait is over"),
        };
        Problem::later(Reason::Draining, detail)
    };
    problem.about(resource)
}
