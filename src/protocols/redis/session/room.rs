//! Room for a new holder while idle connections of an older one have all of `max_connections`.
//!
//! A token counts only after the server has accepted its client, and only a command tells the resource. So a client
//! gets that far on one of a few spare connections. Once its token is admitted, idle sessions that are overtaken close
//! themselves, and it takes the place of one. No write runs on a spare connection, so it can be closed at any time.

use std::time::Duration;

use super::End;
use super::admit::{Occasion, Request};
use super::decision::NotSent;
use super::login::{check_login, log_in};
use super::relay::Relay;
use super::resource::{Resource, error_reply};
use super::server::Spare;
use crate::gate::admission::no_connection;
use crate::gate::upstream::{Conn, NoConn, Use};
use crate::protocols::redis::Core;

/// Opens a connection to the server, if need be a spare one. A client that neither has a token nor `logs_in` first
/// waits for a place.
pub(super) async fn connect(relay: &mut Relay<'_>, logs_in: bool) -> Result<Conn, NotSent> {
    let Core { pool, spare, .. } = relay.env.core();
    let wanted = relay.profile.wanted(relay.env.rules());
    let may_be_spare = relay.env.rules().takes_tokens_of_connections();
    let is_urgent = may_be_spare && (logs_in || relay.profile.is_holder);
    let connecting = async move {
        let mut connected = Err(NoConn::Full);
        for (is_tried, pool, wanted, patience) in [
            (is_urgent, pool, wanted, Duration::ZERO),
            (is_urgent, spare, Use::FencedWrite, Duration::ZERO),
            (true, pool, wanted, pool.upstream().connect_timeout),
            (may_be_spare, spare, Use::FencedWrite, Duration::ZERO),
        ] {
            if is_tried && matches!(connected, Err(NoConn::Full)) {
                connected = pool.connect(wanted, patience).await;
            }
        }
        connected
    };
    let connected = relay.meanwhile(Box::pin(connecting)).await?;
    let mut conn = connected.map_err(|why| error_reply(no_connection(pool, &why, false), &[]))?;
    log_in(relay, &mut conn).await?;
    relay.server.spare = spare.counts(&conn).then(|| Spare::from_now(false));
    Ok(conn)
}

/// Gets a place for a command that may not run on a spare connection, and that has no token to compare.
pub(super) async fn need_place(relay: &mut Relay<'_>) -> Result<(), NotSent> {
    make_room(relay, None).await.map(drop)
}

/// Gets a place in exchange for a spare connection. Returns whether the request's tokens have raised a mark.
/// They have to be compared again afterwards.
pub(super) async fn make_room(relay: &mut Relay<'_>, request: Option<&Request>) -> Result<bool, NotSent> {
    let Some(spare) = relay.server.spare else {
        return Ok(false);
    };
    let holder = request.filter(|request| request.resources.iter().any(Resource::has_token));
    if holder.is_some() {
        check_login(relay)?;
    }
    // It is taken out, because the waits have limits of their own.
    relay.server.spare = None;
    let placed = match holder.map_or(Ok(()), |holder| holder.look(relay.env.keeper)) {
        Err(refused) => Err(refused),
        Ok(()) if spare.is_refused => Err(no_place(relay, false)),
        Ok(()) => Box::pin(wait_for_place(relay, holder)).await,
    };
    if placed.is_err() {
        let first_refusal = (!spare.is_refused).then(|| Spare::from_now(true));
        relay.server.spare = first_refusal.or(Some(spare));
    }
    placed
}

/// Waits for a place. The tokens of a `holder` count first, so that it gets the place of a session that is overtaken.
async fn wait_for_place(relay: &mut Relay<'_>, holder: Option<&Request>) -> Result<bool, NotSent> {
    let (pool, mut raised, mut slot) = (&relay.env.core().pool, false, None);
    if let Some(holder) = holder {
        let outcome = holder.wait(relay, Occasion::Room).await?;
        raised = outcome.ok_or(End::Gone)??.raised;
        slot = pool.free_slot(Use::FencedWrite);
    }
    if slot.is_none() {
        let _waiting = holder.map(|_| pool.demand().announce());
        let wanted = relay.profile.wanted(relay.env.rules());
        slot = relay.meanwhile(pool.next_slot(wanted)).await?;
    }
    let slot = slot.ok_or_else(|| no_place(relay, raised))?;
    relay.server.count_in(slot);
    Ok(raised)
}

fn no_place(relay: &Relay<'_>, raised: bool) -> NotSent {
    error_reply(no_connection(&relay.env.core().pool, &NoConn::Full, raised), &[]).into()
}
