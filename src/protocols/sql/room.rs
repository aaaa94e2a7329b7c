//! Room for a new holder's login while older sessions have all of `max_connections`.
//!
//! A token counts only after the server has accepted its login, so that login needs a connection before any older
//! session is closed. A few spare connections serve for this, and for nothing else: before a session begins, its
//! connection has to get a place among `max_connections`.

use std::time::Duration;

use super::Dialect;
use super::holder::Holder;
use super::link::End;
use crate::decide::rules::verdict::Verdict;
use crate::gate::admission::{asks_of, no_connection};
use crate::gate::upstream::{Conn, NoConn, Use};

/// Connects for a login whose token is known.
pub(crate) async fn connect_for_token<D: Dialect>(holder: &Holder<'_, D>) -> Result<Conn, End> {
    match may_raise(holder) {
        true => connect(holder, Duration::ZERO).await,
        false => holder.connect(Use::FencedWrite).await,
    }
}

/// Connects for a client that has said nothing yet. It first waits for a place, because with a spare connection
/// only a new holder is served.
pub(crate) async fn connect_for_anyone<D: Dialect>(holder: &Holder<'_, D>) -> Result<Conn, End> {
    connect(holder, patience(holder)).await
}

async fn connect<D: Dialect>(holder: &Holder<'_, D>, for_a_place: Duration) -> Result<Conn, End> {
    let (core, ..) = holder.parts();
    let mut connected = Err(NoConn::Full);
    for (pool, patience) in [
        (&core.pool, for_a_place),
        (&core.spare, patience(holder)),
        (&core.pool, Duration::ZERO),
    ] {
        if matches!(connected, Err(NoConn::Full)) {
            connected = pool.connect(Use::FencedWrite, patience).await;
        }
    }
    let server = connected.map_err(|why| no_connection(&core.pool, &why, false))?;
    server.stream().keep_alive();
    Ok(server)
}

/// Before the token is compared: a login that can close no session needs its place now.
pub(crate) async fn take_free_place<D: Dialect>(
    holder: &Holder<'_, D>,
    server: &mut Conn,
) -> Result<(), End> {
    match holder.parts().0.spare.counts(server) && !may_raise(holder) {
        true => take_place(holder, server, false).await,
        false => Ok(()),
    }
}

/// After the token has counted: waits for the place of an older session.
pub(crate) async fn take_freed_place<D: Dialect>(
    holder: &Holder<'_, D>,
    server: &mut Conn,
) -> Result<(), End> {
    match holder.parts().0.spare.counts(server) {
        true => take_place(holder, server, true).await,
        false => Ok(()),
    }
}

async fn take_place<D: Dialect>(holder: &Holder<'_, D>, server: &mut Conn, raised: bool) -> Result<(), End> {
    let pool = &holder.parts().0.pool;
    let patience = if raised { patience(holder) } else { Duration::ZERO };
    let taken = pool.take_over(server, patience).await;
    taken.map_err(|why| no_connection(pool, &why, raised).into())
}

/// Whether the session has a token that is not the present one. If it is stale, the comparison refuses it.
fn may_raise<D: Dialect>(holder: &Holder<'_, D>) -> bool {
    let (_, keeper, claims) = holder.parts();
    holder.has_token()
        && claims.verdict() == Verdict::Compare
        && keeper.quick(&asks_of(claims), false).is_none()
}

/// Two waits have to leave time for the login.
fn patience<D: Dialect>(holder: &Holder<'_, D>) -> Duration {
    let gate = holder.gate();
    let login_timeout = gate.settings.limits.login_timeout;
    gate.listener.upstream.connect_timeout.min(login_timeout / 3)
}
