//! Gets a backend connection from the pool for a request, or turns the failure into a [`Refusal`].
//!
//! This step usually follows the *admission*, in which the request's token was checked. So the request already has a
//! *flight*: the record of an admitted request. A higher token can *cut* the flight, which aborts the request. The
//! wait for a connection ends as soon as that happens.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use super::{Refusal, resource_claims_of};
use crate::base::Reason;
use crate::decide::rules::RuleScratch;
use crate::gate::upstream::{ConnPurpose, PoolError, UpstreamConn, UpstreamPool};
use crate::marks::keeper::{Flight, FlightCut, Keeper};

/// Opens a backend connection for an admitted request, unless its flight is cut meanwhile.
///
/// If all connections are in use, the request waits until one is free. `raised` is the rule's `drain_timeout` if the
/// request was the first with its token. Such a request waits for up to that time, and it may use
/// the connections that are reserved for fenced writes. So other clients can't keep a new holder out by occupying
/// every connection.
///
/// # Errors
/// There is no connection, or the flight was cut. The refusal for a cut takes its resource and token from `scratch`.
pub async fn connect(
    pool: &UpstreamPool,
    flight: &Flight<'_>,
    raised: Option<Duration>,
    scratch: &RuleScratch,
    keeper: &Keeper,
) -> Result<UpstreamConn, Refusal> {
    let timeout = raised.unwrap_or(pool.upstream().connect_timeout);
    let purpose = match raised {
        Some(_) => ConnPurpose::FencedWrite,
        None => ConnPurpose::of(flight),
    };
    let mut connecting = pin!(pool.connect(purpose, timeout));
    let mut watch = flight.is_fenced_write().then(|| flight.watch());
    let mut expiry = flight.expiry_waiter();
    let outcome = poll_fn(|cx| {
        if let Some(watch) = &mut watch
            && watch.poll_shut(cx).is_ready()
        {
            return Poll::Ready(Err(flight.cut()));
        }
        if let Some(expiry) = &mut expiry
            && expiry.poll_expired(cx).is_ready()
        {
            return Poll::Ready(Err(FlightCut::NotOwner));
        }
        connecting.as_mut().poll(cx).map(Ok)
    })
    .await;
    match outcome {
        Ok(connected) => connected.map_err(|why| no_connection_refusal(pool, &why, raised.is_some())),
        Err(cut) => Err(Refusal::cut(cut, &resource_claims_of(&scratch.claims), keeper)),
    }
}

/// Opens a backend connection for a client that has no admitted request yet.
///
/// # Errors
/// There is no connection.
pub(crate) async fn connect_early(
    pool: &UpstreamPool,
    purpose: ConnPurpose,
) -> Result<UpstreamConn, Refusal> {
    let connected = pool.connect(purpose, pool.upstream().connect_timeout).await;
    connected.map_err(|why| no_connection_refusal(pool, &why, false))
}

/// The refusal for a client that got no backend connection. `raised` says that its token has become the highest one
/// of a resource.
pub(crate) fn no_connection_refusal(pool: &UpstreamPool, why: &PoolError, raised: bool) -> Refusal {
    match why {
        PoolError::Full => {
            // `overloaded` would tell the client that its token has not become the highest one.
            let reason = if raised {
                Reason::Draining
            } else {
                Reason::Overloaded
            };
            Refusal::new(reason, "max_connections to the store are in use")
        }
        PoolError::Unreachable(error) => {
            pool.record_unreachable(error);
            let detail = format!("the gate can't connect to the store: {error}");
            Refusal::new(Reason::UpstreamUnreachable, detail)
        }
    }
}
