//! The endpoint of the admin API that reloads the configuration, and the types of a reload's request and result.
//!
//! The endpoint hands the work to the main loop in `server/running.rs`. New rules may give a resource another name.
//! Requests are then fenced under both names, until a reload has `forget_old_names`. After such a rename, the
//! endpoint also waits until the writes under the old names have *settled*: they can no longer take effect later.

use std::time::Duration;

use axum::Json;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::problem::AdminProblem;
use super::{AdminState, blocking, body};

/// A request to read the configuration file again, and to use it if it is valid.
#[derive(Debug)]
pub(crate) struct ReloadRequest {
    /// Stop fencing requests under earlier names of their resources.
    pub(crate) forget_old_names: bool,
    /// The channel for the outcome.
    pub(crate) reply: oneshot::Sender<Result<ReloadReport, ReloadError>>,
}

/// What a new configuration has changed.
#[derive(Clone, PartialEq, Eq, Serialize, Debug, Default)]
pub(crate) struct ReloadReport {
    /// The file that the gate has read.
    pub(crate) file: String,
    /// The keys whose values have changed.
    pub(crate) changed: Vec<String>,
    /// Warnings about the new configuration.
    pub(crate) warnings: Vec<String>,
    /// The listeners whose requests are also fenced under earlier names.
    pub(crate) old_names: Vec<String>,
    /// How many open sessions were ended, because they could have bypassed the new rules.
    pub(crate) ended_sessions: usize,
}

/// Why the new configuration was refused, with a line for each problem.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct ReloadError(pub(crate) String);

/// The body of the request.
#[derive(Deserialize, Debug, Default)]
#[serde(deny_unknown_fields, default)]
struct ReloadBody {
    forget_old_names: bool,
}

/// `POST /api/v1/config/reload`: answers when new requests use the new configuration, and the writes under old names have
/// settled.
pub(super) async fn reload(
    State(admin): State<AdminState>,
    request: Request,
) -> Result<Response, AdminProblem> {
    let ReloadBody { forget_old_names } = body::read_or_default(request).await?;
    let (reply, response) = oneshot::channel();
    let reload_request = ReloadRequest {
        forget_old_names,
        reply,
    };
    let stopping = || {
        AdminProblem::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "stopping",
            "the gate is stopping",
        )
    };
    admin.reloads.send(reload_request).await.map_err(|_| stopping())?;
    match response.await {
        Ok(Ok(reloaded)) => {
            let has_settled = timeout(OLD_WRITES_WAIT_MAX, wait_for_old_writes(&admin))
                .await
                .is_ok();
            // The response can be large: a new first rule changes the index in the keys of all other rules.
            blocking(move || match has_settled {
                true => Json(reloaded).into_response(),
                false => old_writes_problem(&reloaded).into_response(),
            })
            .await
        }
        Ok(Err(refused)) => Err(AdminProblem::new(
            StatusCode::UNPROCESSABLE_ENTITY,
            "config-refused",
            refused.0,
        )),
        Err(_) => Err(stopping()),
    }
}

/// Waits until the writes under old resource names have settled. It also waits for names that an earlier reload has
/// changed, so that a repeated reload request doesn't report success too early.
async fn wait_for_old_writes(admin: &AdminState) {
    while admin.keeper().has_old_writes() {
        sleep(OLD_WRITES_POLL_INTERVAL).await;
    }
}

fn old_writes_problem(reloaded: &ReloadReport) -> AdminProblem {
    tracing::warn!("{OLD_WRITES_MESSAGE}");
    AdminProblem::new(StatusCode::CONFLICT, "old-writes", OLD_WRITES_MESSAGE).with_reloaded(json!(reloaded))
}

/// How long a reload waits for the writes under old names.
pub(crate) const OLD_WRITES_WAIT_MAX: Duration = Duration::from_secs(45);
/// How often that wait checks for them.
const OLD_WRITES_POLL_INTERVAL: Duration = Duration::from_millis(20);
const OLD_WRITES_MESSAGE: &str = "the new file is in use, but writes under the old name of a resource have not settled. \
    `fencegate fences list` shows them. Higher tokens wait for them at this gate; reload again to wait longer";
