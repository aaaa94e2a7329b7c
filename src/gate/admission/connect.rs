//! A connection to the backend for a request that was admitted.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use super::{Refusal, asks_of};
use crate::base::Reason;
use crate::decide::rules::Scratch;
use crate::gate::upstream::{Conn, NoConn, Pool, Use};
use crate::marks::keeper::{Cut, Flight, Keeper};

/// Opens a connection, unless the flight is cut meanwhile.
///
/// If all connections are in use, it waits for one. `raised` is the rule's `drain_timeout` if the request was
/// the first with its token. It then waits for that long, as it would for older writes, and may use the
/// connections that are reserved for fenced writes. So nobody can keep a new holder out by holding every
/// connection.
///
/// # Errors
/// There is no connection, or the flight was cut. `scratch` has what the flight claimed.
pub async fn connect(
    pool: &Pool,
    flight: &Flight<'_>,
    raised: Option<Duration>,
    scratch: &Scratch,
    keeper: &Keeper,
) -> Result<Conn, Refusal> {
    let patience = raised.unwrap_or(pool.upstream().connect_timeout);
    let wanted = match raised {
        Some(_) => Use::FencedWrite,
        None => Use::of(flight),
    };
    let mut connecting = pin!(pool.connect(wanted, patience));
    let mut watch = flight.is_fenced_write().then(|| flight.watch());
    let mut lapse = flight.lapse_waiter();
    let outcome = poll_fn(|cx| {
        if let Some(watch) = &mut watch
            && watch.poll_shut(cx).is_ready()
        {
            return Poll::Ready(Err(flight.cut()));
        }
        if let Some(lapse) = &mut lapse
            && lapse.poll_lapsed(cx).is_ready()
        {
            return Poll::Ready(Err(Cut::NotOwner));
        }
        connecting.as_mut().poll(cx).map(Ok)
    })
    .await;
    match outcome {
        Ok(connected) => connected.map_err(|why| no_connection(pool, &why, raised.is_some())),
        Err(cut) => Err(Refusal::cut(cut, &asks_of(&scratch.claims), keeper)),
    }
}

/// Opens a connection for a client of which nothing is admitted yet.
///
/// # Errors
/// There is no connection.
pub async fn connect_early(pool: &Pool, wanted: Use) -> Result<Conn, Refusal> {
    let connected = pool.connect(wanted, pool.upstream().connect_timeout).await;
    connected.map_err(|why| no_connection(pool, &why, false))
}

/// The refusal for a client without a connection. `raised` says that its token has raised a mark.
pub(crate) fn no_connection(pool: &Pool, why: &NoConn, raised: bool) -> Refusal {
    match why {
        NoConn::Full => {
            // `overloaded` would tell the client that nothing was raised.
            let reason = if raised {
                Reason::Draining
            } else {
                Reason::Overloaded
            };
            Refusal::new(reason, "max_connections to the store are in use")
        }
        NoConn::Unreachable(error) => {
            pool.note_unreachable(error);
            let detail = format!("the gate can't connect to the store: {error}");
            Refusal::new(Reason::UpstreamUnreachable, detail)
        }
    }
}
