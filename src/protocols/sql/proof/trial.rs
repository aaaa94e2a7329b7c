//! Tests in advance whether the gate could kill a database session whose response is lost. One test checks the rights of
//! the gate's own user. The other is for `fencegate verify`: the gate really kills the session that asks.

use std::time::Duration;

use tokio::time::sleep;

use super::{BEHIND_POOLER, SessionQueries, SqlConnection, SqlQueryError, SqlSessionId, identify};
use crate::config::UpstreamConfig;
use crate::decide::proof::{OrphanedSession, ProbeFinding};
use crate::gate::Gate;
use crate::gate::report::{PROOF_IS_OFF, proof_status};
use crate::gate::upstream::{OwnLoginStatus, PollError};
use crate::protocols::sql::SqlProtocol;
use crate::protocols::sql::connections::SqlSessionEnd;
use crate::protocols::sql::holder::SqlHolder;
use crate::report::ProofStatus;

/// See [`crate::gate::Protocol::try_login`]. `open` logs in at a server as `upstream.username`.
pub(crate) async fn try_login<
    D: SessionQueries,
    L: SqlConnection,
    F: Future<Output = Result<L, PollError>>,
>(
    gate: &Gate<SqlProtocol<D>>,
    open: impl FnOnce(UpstreamConfig) -> F,
) -> OwnLoginStatus {
    let Some((_, kill_rights)) = D::own_user(&gate.settings.options) else {
        return OwnLoginStatus::Absent;
    };
    let mut trial = kill_rights.begin_trial();
    let upstream = &gate.listener.upstream;
    // With a wrong login the gate finds no primary, so the test then uses the first server.
    let first = || Some(upstream.at(upstream.url.server_list()?.hosts.first()?));
    let Some(server) = gate.primary().await.ok().or_else(first) else {
        return OwnLoginStatus::Unknown;
    };
    let mut conn = match open(server).await {
        Ok(conn) => conn,
        Err(error) => return OwnLoginStatus::from_error(error),
    };
    if !D::records_sessions(&gate.settings.options) {
        return OwnLoginStatus::Works;
    }
    trial.has_logged_in = true;
    match D::missing_rights(&mut conn).await {
        Ok(rights) => {
            trial.has_rights = rights.is_empty() && matches!(D::sees_all(&mut conn).await, Ok(true));
            OwnLoginStatus::from_missing_rights(&rights)
        }
        Err(SqlQueryError::Error { text, .. }) => OwnLoginStatus::Fails(format!(
            "the gate's own user can't read its rights: {text}; {}",
            D::RIGHTS_HINT
        )),
        Err(SqlQueryError::Broken(_)) => OwnLoginStatus::Unknown,
    }
}

/// Tests the kill on the session of a client that has just logged in, and returns the report for `fencegate verify`.
/// The session is of no use afterwards.
pub(crate) async fn try_rights<D: SessionQueries>(
    holder: &mut SqlHolder<'_, D>,
    conn: &mut impl SqlConnection,
    skip_reason: Option<&str>,
) -> Result<String, SqlSessionEnd> {
    identify(holder, conn, skip_reason).await?;
    let mut report = holder.report_for(&holder.login().user);
    report.proof = Some(match (&holder.proof_state.own, holder.gap()) {
        (None, _) => ProofStatus::Unused(PROOF_IS_OFF.into()),
        (Some(Err(why)), _) if why.contains(BEHIND_POOLER) => ProofStatus::Unused(why.to_string()),
        (Some(Err(why)), _) => {
            ProofStatus::Fails(format!("the job's user can't tell who its session is: {why}"))
        }
        (_, Some(why)) => ProofStatus::Unused(why.to_string()),
        _ if D::has_user(&holder.gate().settings.options) => try_kill_as_own_user(holder).await,
        (Some(Ok(own)), _) => {
            holder
                .in_time(async { Ok(try_kill_as_client::<D>(conn, &own.whole()).await) })
                .await?
        }
    });
    Ok(report.text())
}

async fn try_kill_as_own_user<D: SessionQueries>(holder: &SqlHolder<'_, D>) -> ProofStatus {
    let orphans = [OrphanedSession::unregistered(holder.session())];
    let mut finding = D::prove(holder.gate(), &orphans).await.pop();
    // A session needs a moment to end.
    for pause in [20, 100, 500, 2000] {
        if finding == Some(ProbeFinding::Alive) {
            sleep(Duration::from_millis(pause)).await;
            finding = D::prove(holder.gate(), &orphans).await.pop();
        }
    }
    proof_status(
        finding,
        "upstream.username has ended a session of the job's user",
        D::RIGHTS_HINT,
    )
}

async fn try_kill_as_client<D: SessionQueries>(
    conn: &mut impl SqlConnection,
    own: &SqlSessionId,
) -> ProofStatus {
    let is_ended = matches!(D::end(conn, own, &[own]).await, Err(SqlQueryError::Broken(_)))
        || conn.query("SELECT 1").await.is_err();
    let works =
        "the job's user may end its own sessions. That is enough while all holders log in as this user";
    proof_status(is_ended.then_some(ProbeFinding::Gone), works, D::RIGHTS_HINT)
}
