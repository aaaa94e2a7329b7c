//! Lets a new lock holder log in to a database while older sessions use all slots of `max_connections`.
//!
//! A token counts only after the server has accepted its login, so that login needs a connection before any older session
//! is closed. A few *spare* connections beyond the limit serve for this, and for nothing else: before a session begins, its
//! connection has to get a slot among `max_connections`.

use std::time::Duration;

use super::DatabaseDialect;
use super::connections::SqlSessionEnd;
use super::holder::SqlHolder;
use crate::decide::rules::verdict::Verdict;
use crate::gate::admission::{no_connection_refusal, resource_claims_of};
use crate::gate::upstream::{ConnPurpose, PoolError, UpstreamConn};

/// Connects for a login whose token is known.
pub(crate) async fn connect_for_token<D: DatabaseDialect>(
    holder: &SqlHolder<'_, D>,
) -> Result<UpstreamConn, SqlSessionEnd> {
    match may_raise(holder) {
        true => connect(holder, Duration::ZERO).await,
        false => holder.connect(ConnPurpose::FencedWrite).await,
    }
}

/// Connects for a client that has said nothing yet. It first waits for a slot, because with a spare connection
/// only a new holder is served.
pub(crate) async fn connect_before_login<D: DatabaseDialect>(
    holder: &SqlHolder<'_, D>,
) -> Result<UpstreamConn, SqlSessionEnd> {
    connect(holder, slot_timeout(holder)).await
}

async fn connect<D: DatabaseDialect>(
    holder: &SqlHolder<'_, D>,
    slot_wait: Duration,
) -> Result<UpstreamConn, SqlSessionEnd> {
    let (core, ..) = holder.parts();
    let mut connected = Err(PoolError::Full);
    for (pool, wait) in [
        (&core.pool, slot_wait),
        (&core.spare, slot_timeout(holder)),
        (&core.pool, Duration::ZERO),
    ] {
        if matches!(connected, Err(PoolError::Full)) {
            connected = pool.connect(ConnPurpose::FencedWrite, wait).await;
        }
    }
    let server = connected.map_err(|why| no_connection_refusal(&core.pool, &why, false))?;
    server.stream().keep_alive();
    Ok(server)
}

/// Call it before the token is compared. If the login is on a spare connection, and its token can't displace an older
/// session, the login needs a free slot now.
pub(crate) async fn take_slot_before_admission<D: DatabaseDialect>(
    holder: &SqlHolder<'_, D>,
    server: &mut UpstreamConn,
) -> Result<(), SqlSessionEnd> {
    match holder.parts().0.spare.counts(server) && !may_raise(holder) {
        true => take_slot(holder, server, false).await,
        false => Ok(()),
    }
}

/// Call it after the token was admitted. A login on a spare connection waits for the slot of an older session.
pub(crate) async fn take_slot_after_admission<D: DatabaseDialect>(
    holder: &SqlHolder<'_, D>,
    server: &mut UpstreamConn,
) -> Result<(), SqlSessionEnd> {
    match holder.parts().0.spare.counts(server) {
        true => take_slot(holder, server, true).await,
        false => Ok(()),
    }
}

async fn take_slot<D: DatabaseDialect>(
    holder: &SqlHolder<'_, D>,
    server: &mut UpstreamConn,
    raised: bool,
) -> Result<(), SqlSessionEnd> {
    let pool = &holder.parts().0.pool;
    let wait = if raised {
        slot_timeout(holder)
    } else {
        Duration::ZERO
    };
    let taken = pool.take_over(server, wait).await;
    taken.map_err(|why| no_connection_refusal(pool, &why, raised).into())
}

/// Whether the session's token may be higher than its resource's highest one. If it is stale instead, the comparison
/// refuses it.
fn may_raise<D: DatabaseDialect>(holder: &SqlHolder<'_, D>) -> bool {
    let (_, keeper, claims) = holder.parts();
    holder.has_token()
        && claims.verdict() == Verdict::Compare
        && keeper.try_admit(&resource_claims_of(claims), false).is_none()
}

/// The timeout for one wait for a connection. Two such waits have to leave time for the login.
fn slot_timeout<D: DatabaseDialect>(holder: &SqlHolder<'_, D>) -> Duration {
    let gate = holder.gate();
    let login_timeout = gate.settings.limits.login_timeout;
    gate.listener.upstream.connect_timeout.min(login_timeout / 3)
}
