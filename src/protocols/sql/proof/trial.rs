//! Tries the rights for proof. For `fencegate verify`, the gate ends the session that asks, as it would end a lost one.

use std::time::Duration;

use tokio::time::sleep;

use super::{Identity, POOLER, SessionQueries, SqlConnection, Unanswered, identify};
use crate::config::Upstream;
use crate::decide::proof::{Case, Finding};
use crate::gate::Gate;
use crate::gate::report::{PROOF_IS_OFF, proof_of};
use crate::gate::upstream::{OwnLogin, PollError};
use crate::protocols::sql::Database;
use crate::protocols::sql::holder::Holder;
use crate::protocols::sql::link::End;
use crate::report::Proof;

/// See [`crate::gate::Protocol::try_login`]. `open` logs in at a server as `upstream.username`.
pub(crate) async fn try_login<
    D: SessionQueries,
    L: SqlConnection,
    F: Future<Output = Result<L, PollError>>,
>(
    gate: &Gate<Database<D>>,
    open: impl FnOnce(Upstream) -> F,
) -> OwnLogin {
    let Some((_, reach)) = D::own_user(&gate.settings.options) else {
        return OwnLogin::Absent;
    };
    let mut trial = reach.begin_trial();
    let upstream = &gate.listener.upstream;
    // A wrong login keeps the gate from finding the primary.
    let first = || Some(upstream.at(upstream.url.several()?.hosts.first()?));
    let Some(server) = gate.primary().await.ok().or_else(first) else {
        return OwnLogin::Unknown;
    };
    let mut conn = match open(server).await {
        Ok(conn) => conn,
        Err(error) => return OwnLogin::after(error),
    };
    if !D::records_sessions(&gate.settings.options) {
        return OwnLogin::Works;
    }
    trial.has_logged_in = true;
    match D::missing_rights(&mut conn).await {
        Ok(rights) => {
            trial.has_rights = rights.is_empty() && matches!(D::sees_all(&mut conn).await, Ok(true));
            OwnLogin::lacking(&rights)
        }
        Err(Unanswered::Error { text, .. }) => OwnLogin::Fails(format!(
            "the gate's own user can't read its rights: {text}; {}",
            D::RIGHTS
        )),
        Err(Unanswered::Broken(_)) => OwnLogin::Unknown,
    }
}

/// The text of the report for a client that has just logged in. Its session is of no use afterwards.
pub(crate) async fn try_rights<D: SessionQueries>(
    holder: &mut Holder<'_, D>,
    conn: &mut impl SqlConnection,
    obstacle: Option<&str>,
) -> Result<String, End> {
    identify(holder, conn, obstacle).await?;
    let mut report = holder.report_for(&holder.login().user);
    report.proof = Some(match (&holder.proof_state.own, holder.gap()) {
        (None, _) => Proof::Unused(PROOF_IS_OFF.into()),
        (Some(Err(why)), _) if why.contains(POOLER) => Proof::Unused(why.to_string()),
        (Some(Err(why)), _) => Proof::Fails(format!("the job's user can't tell who its session is: {why}")),
        (_, Some(why)) => Proof::Unused(why.to_string()),
        _ if D::has_user(&holder.gate().settings.options) => by_own_user(holder).await,
        (Some(Ok(own)), _) => {
            holder
                .in_time(async { Ok(by_client::<D>(conn, &own.whole()).await) })
                .await?
        }
    });
    Ok(report.text())
}

async fn by_own_user<D: SessionQueries>(holder: &Holder<'_, D>) -> Proof {
    let cases = [Case::unregistered(holder.session())];
    let mut finding = D::prove(holder.gate(), &cases).await.pop();
    // A session needs a moment to end.
    for pause in [20, 100, 500, 2000] {
        if finding == Some(Finding::Alive) {
            sleep(Duration::from_millis(pause)).await;
            finding = D::prove(holder.gate(), &cases).await.pop();
        }
    }
    proof_of(
        finding,
        "upstream.username has ended a session of the job's user",
        D::RIGHTS,
    )
}

async fn by_client<D: SessionQueries>(conn: &mut impl SqlConnection, own: &Identity) -> Proof {
    let is_ended = matches!(D::end(conn, own, &[own]).await, Err(Unanswered::Broken(_)))
        || conn.ask("SELECT 1").await.is_err();
    let works =
        "the job's user may end its own sessions. That is enough while all holders log in as this user";
    proof_of(is_ended.then_some(Finding::Gone), works, D::RIGHTS)
}
