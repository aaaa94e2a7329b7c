//! Admits requests, for every protocol: compares their tokens with the marks, lets them wait where older
//! writes have to settle first, and connects to the backend. A request that may not go through gets a
//! [`Refusal`], which each gate writes in its own protocol.

mod connect;
mod refusal;

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use smallvec::SmallVec;

pub use self::connect::{connect, connect_early};
pub use self::refusal::Refusal;
use crate::base::Reason;
use crate::keeper::{Admission, Admitted, Ask, Flight, Keeper, Refused, WaitLimit};
use crate::net::Alarm;
use crate::observe::Decisions;
use crate::observe::events::Actor;
use crate::rules::{Missing, Mode, RuleTerms, Scratch};

/// What a request presents, for each of its resources.
pub type Asks<'a> = SmallVec<[Ask<'a>; 2]>;

/// What a request presents, as the rules have read it. `missing` is the rule's setting.
#[must_use]
pub fn asks(scratch: &Scratch, missing: Missing) -> Asks<'_> {
    scratch
        .claims()
        .map(|claim| Ask::new(claim.resource, claim.token, missing, claim.format, claim.max_step))
        .collect()
}

/// What else decides about a request, besides its tokens.
#[derive(Clone, Copy, Debug)]
pub struct Terms<'a> {
    /// The request's rule.
    pub rule: &'a RuleTerms,
    /// The rule's counters.
    pub decisions: &'a Decisions,
    /// Limits how many requests wait at once.
    pub wait_limit: &'a WaitLimit,
    /// The request may change something.
    pub write: bool,
    /// The client.
    pub by: Actor,
}

/// A request that was let through.
#[derive(Debug)]
pub struct Entered<'k> {
    /// Its flight, with which it can be sent.
    pub flight: Flight<'k>,
    /// It was the first to present its token.
    pub raised: bool,
    /// The refusal that it would have got if its rule did not only observe.
    pub observed: Option<Refusal>,
}

/// Compares the tokens, and waits for older writes where that is needed. The wait ends when `left` ends: then
/// the client has left.
///
/// # Errors
/// The request may not go through. If the client has left, the refusal goes to the log only.
pub async fn admit<'k>(
    keeper: &'k Arc<Keeper>,
    asks: &[Ask<'_>],
    terms: &Terms<'_>,
    alarm: &mut Alarm,
    left: impl Future<Output = ()>,
) -> Result<Entered<'k>, Refusal> {
    if terms.rule.mode == Mode::Observe {
        let seen = keeper.observe(asks);
        Ask::count_observed(asks, seen, terms.decisions);
        return Ok(Entered {
            flight: Flight::unfenced(),
            raised: false,
            observed: seen.err().map(|refused| Refusal::refused(refused, asks, keeper)),
        });
    }
    let (flight, raised) = if let Some(flight) = keeper.quick(asks, terms.write) {
        (flight, false)
    } else {
        let admission = keeper.admit(asks, terms.wait_limit, terms.write, terms.by);
        let admitted = wait(keeper, admission, asks, terms.rule.drain_timeout, alarm, left).await?;
        (admitted.flight, admitted.raised)
    };
    Ask::count(asks, raised, terms.decisions);
    Ok(Entered {
        flight,
        raised,
        observed: None,
    })
}

/// The part of [`admit`] that takes time. It counts nothing. A protocol needs it if its commands can fall
/// under several rules at once.
///
/// # Errors
/// The request may not go through.
pub async fn wait<'k>(
    keeper: &Keeper,
    mut admission: Admission<'k, '_>,
    asks: &[Ask<'_>],
    drain_timeout: Duration,
    alarm: &mut Alarm,
    left: impl Future<Output = ()>,
) -> Result<Admitted<'k>, Refusal> {
    let deadline = Instant::now() + drain_timeout;
    let mut left = pin!(left);
    let waited = poll_fn(|cx| match admission.poll(cx) {
        Poll::Ready(outcome) => Poll::Ready(Ok(outcome)),
        // This frees its `max_waiting` place.
        Poll::Pending if left.as_mut().poll(cx).is_ready() => Poll::Ready(Err(Refusal::new(
            Reason::Draining,
            "the client left while it waited",
        ))),
        Poll::Pending => alarm
            .poll(cx, deadline)
            .map(|()| match admission.waits_for_confirmation() {
                Some(index) => Ok(Err(Refused::Unconfirmed { index })),
                None => Err(Refusal::late(admission.waits_for_the_store(), asks)),
            }),
    })
    .await;
    waited?.map_err(|refused| Refusal::refused(refused, asks, keeper))
}
