//! Shows the floors, and sets one for an operator.

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use serde::Deserialize;
use serde_json::{Value, json};

use super::body::{self, FormatName, TokenText, check_reason};
use super::problem::Problem;
use super::serve::Peer;
use super::{Admin, blocking};
use crate::base::time::rfc3339;
use crate::base::{Reason, TokenFormat};
use crate::marks::keeper::Keeper;
use crate::marks::ledger::{Floor, StoreError};

/// `GET /api/v1/floors`.
pub(super) async fn list(State(admin): State<Admin>) -> Result<Json<Value>, Problem> {
    let keeper = admin.keeper();
    check_owner(&keeper)?;
    Ok(Json(
        json!({ "floors": keeper.fences.floors().all().iter().map(shown).collect::<Value>() }),
    ))
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
struct Order {
    pattern: String,
    token: TokenText,
    reason: String,
    format: Option<FormatName>,
}

/// `POST /api/v1/floors/reset`: sets a floor, also to a lower token. It answers when the floor and its line of
/// the audit trail are durable.
pub(super) async fn reset(
    State(admin): State<Admin>,
    Extension(Peer(peer)): Extension<Peer>,
    request: Request,
) -> Result<Json<Value>, Problem> {
    let order: Order = body::read(request).await?;
    let reason = check_reason(&order.reason)?.to_owned();
    let keeper = admin.keeper();
    check_owner(&keeper)?;
    let floor = chosen(&keeper, &order)?;
    let format = floor.mark.format;
    let token = order.token.read(format)?;
    let resetting = blocking(move || {
        let before = keeper.reset_floor(&floor, token, reason, peer.to_string())?;
        let (pattern, from, to) = (floor.pattern.as_str(), format.show(before), format.show(token));
        let (before, after) = (from.to_string(), to.to_string());
        Ok(json!({ "pattern": pattern, "format": format.as_str(), "before": before, "after": after }))
    });
    resetting.await?.map(Json).map_err(|error| match error {
        StoreError::NotOwner => Problem::later(Reason::NotOwner, error.to_string()),
        _ => Problem::later(
            Reason::StoreUnavailable,
            format!("{error}; reset the floor again"),
        ),
    })
}

/// A standby doesn't know the floors, and must not say that there are none.
pub(super) fn check_owner(keeper: &Keeper) -> Result<(), Problem> {
    if keeper.is_owner() {
        return Ok(());
    }
    let (reason, detail) = keeper.why_no_owner();
    Err(Problem::later(reason, detail))
}

fn chosen(keeper: &Keeper, order: &Order) -> Result<Floor, Problem> {
    let (floors, format) = (keeper.fences.floors(), order.format.map(TokenFormat::from));
    let mut named = floors.all().iter().filter(|floor| {
        floor.pattern.as_str() == order.pattern && format.is_none_or(|format| format == floor.mark.format)
    });
    match (named.next(), named.next()) {
        (Some(floor), None) => Ok(floor.clone()),
        (Some(_), Some(_)) => Err(Problem::bad(
            "format: this pattern has several floors; set format to integer, hex or pair",
        )),
        (None, _) => Err(Problem::new(
            StatusCode::NOT_FOUND,
            "not-found",
            "there is no such floor; `fencegate fences floors` lists them",
        )),
    }
}

/// A floor as the admin address and `fencegate store inspect` show it.
pub(crate) fn shown(Floor { pattern, mark }: &Floor) -> Value {
    json!({
        "pattern": pattern.as_str(),
        "token": mark.format.show(mark.token).to_string(),
        "format": mark.format.as_str(),
        "raised_at": rfc3339(mark.raised_at_ms),
    })
}
