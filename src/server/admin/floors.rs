//! The endpoints of the admin API that list and reset floors. With `forget_after`, the gate deletes the mark (the
//! highest token) of an unused resource. A *floor* takes its place: the lowest token that is accepted for all resources
//! of a pattern that have no mark.

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use serde::Deserialize;
use serde_json::{Value, json};

use super::body::{self, FormatName, TokenText, check_reason};
use super::problem::AdminProblem;
use super::serve::AdminPeer;
use super::{AdminState, blocking};
use crate::base::time::rfc3339;
use crate::base::{Reason, TokenFormat};
use crate::marks::keeper::Keeper;
use crate::marks::ledger::{Floor, LedgerError};

/// `GET /api/v1/floors`.
pub(super) async fn list(State(admin): State<AdminState>) -> Result<Json<Value>, AdminProblem> {
    let keeper = admin.keeper();
    check_owner(&keeper)?;
    Ok(Json(
        json!({ "floors": keeper.fences.floors().all().iter().map(floor_json).collect::<Value>() }),
    ))
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
struct FloorResetBody {
    pattern: String,
    token: TokenText,
    reason: String,
    format: Option<FormatName>,
}

/// `POST /api/v1/floors/reset`: sets a floor, also to a lower token. It answers when the floor and its line of
/// the audit trail are durable.
pub(super) async fn reset(
    State(admin): State<AdminState>,
    Extension(AdminPeer(peer)): Extension<AdminPeer>,
    request: Request,
) -> Result<Json<Value>, AdminProblem> {
    let body: FloorResetBody = body::read(request).await?;
    let reason = check_reason(&body.reason)?.to_owned();
    let keeper = admin.keeper();
    check_owner(&keeper)?;
    let floor = find_floor(&keeper, &body)?;
    let format = floor.mark.format;
    let token = body.token.read(format)?;
    let resetting = blocking(move || {
        let before = keeper.reset_floor(&floor, token, reason, peer.to_string())?;
        let pattern = floor.pattern.as_str();
        let from = format.show(before);
        let to = format.show(token);
        let before = from.to_string();
        let after = to.to_string();
        Ok(json!({ "pattern": pattern, "format": format.as_str(), "before": before, "after": after }))
    });
    resetting.await?.map(Json).map_err(|error| match error {
        LedgerError::NotOwner => AdminProblem::unavailable(Reason::NotOwner, error.to_string()),
        _ => AdminProblem::unavailable(
            Reason::StoreUnavailable,
            format!("{error}; reset the floor again"),
        ),
    })
}

/// Refuses the request on a standby. A standby doesn't know the floors, and must not say that there are none.
pub(super) fn check_owner(keeper: &Keeper) -> Result<(), AdminProblem> {
    if keeper.is_owner() {
        return Ok(());
    }
    let (reason, detail) = keeper.why_no_owner();
    Err(AdminProblem::unavailable(reason, detail))
}

fn find_floor(keeper: &Keeper, body: &FloorResetBody) -> Result<Floor, AdminProblem> {
    let floors = keeper.fences.floors();
    let format = body.format.map(TokenFormat::from);
    let mut named = floors.all().iter().filter(|floor| {
        floor.pattern.as_str() == body.pattern && format.is_none_or(|format| format == floor.mark.format)
    });
    match (named.next(), named.next()) {
        (Some(floor), None) => Ok(floor.clone()),
        (Some(_), Some(_)) => Err(AdminProblem::bad_request(
            "format: this pattern has several floors; set format to integer, hex or pair",
        )),
        (None, _) => Err(AdminProblem::new(
            StatusCode::NOT_FOUND,
            "not-found",
            "there is no such floor; `fencegate fences floors` lists them",
        )),
    }
}

/// A floor as JSON, for the admin API and for `fencegate store inspect`.
pub(crate) fn floor_json(Floor { pattern, mark }: &Floor) -> Value {
    json!({
        "pattern": pattern.as_str(),
        "token": mark.format.show(mark.token).to_string(),
        "format": mark.format.as_str(),
        "raised_at": rfc3339(mark.raised_at_ms),
    })
}
