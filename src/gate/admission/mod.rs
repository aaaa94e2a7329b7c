//! Admits requests, for every protocol: carries out the verdict of the rules, compares the tokens with the
//! marks, lets a request wait where older writes have to settle first, and connects to the backend. A request
//! that may not go through gets a [`Refusal`], which each gate writes in its own protocol.

mod connect;
pub(crate) mod open;
mod refusal;

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use smallvec::SmallVec;

pub(crate) use self::connect::no_connection;
pub use self::connect::{connect, connect_early};
pub use self::refusal::Refusal;
pub(crate) use self::refusal::report;
use crate::base::Reason;
use crate::decide::rules::verdict::{Claims, Merged, Observer, Verdict};
use crate::decide::rules::{Missing, Mode, RuleTerms, Scratch};
use crate::marks::keeper::{Access, Admission, Admitted, Ask, Begun, Flight, Keeper, Refused, WaitLimit};
use crate::net::Alarm;
use crate::observe::events::Actor;
use crate::observe::statement::Stated;
use crate::observe::{Decisions, Warnings};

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

/// The question to the fences for one claim.
#[inline]
pub(crate) fn ask(claim: Merged<'_>) -> Ask<'_> {
    Ask::new(
        claim.resource,
        claim.token,
        claim.missing,
        claim.format,
        claim.max_step,
    )
}

/// What the request does with the resource of this claim.
#[inline]
pub(crate) fn access(claim: &Merged<'_>) -> Access {
    Access::of(claim.write, claim.is_own_read)
}

/// The questions for all claims of a request that one rule takes.
pub(crate) fn asks_of(claims: &Claims) -> Asks<'_> {
    claims.all().map(ask).collect()
}

/// What the admission of a request needs, besides its claims.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entrance<'a> {
    /// The counters of the request's rule.
    pub(crate) decisions: &'a Decisions,
    /// Limits how many requests wait at once.
    pub(crate) wait_limit: &'a WaitLimit,
    /// The request may change something.
    pub(crate) write: bool,
    /// The client.
    pub(crate) by: Actor,
    /// What the client says about itself.
    pub(crate) stated: &'a Stated,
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

impl Entered<'_> {
    fn unfenced(observed: Option<Refusal>) -> Self {
        Entered {
            flight: Flight::unfenced(),
            raised: false,
            observed,
        }
    }
}

/// Carries out the verdict on a request that at most one rule takes. It waits for older writes where that is
/// needed. The wait ends when `left` ends: then the client has left.
///
/// # Errors
/// The request may not go through. If the client has left, the refusal goes to the log only.
pub(crate) async fn enter<'k>(
    keeper: &'k Arc<Keeper>,
    claims: &Claims,
    entrance: Entrance<'_>,
    alarm: &mut Alarm,
    left: impl Future<Output = ()>,
) -> Result<Entered<'k>, Refusal> {
    let observed = match claims.verdict() {
        Verdict::Refuse(objection) => return Err(Refusal::objected(objection, claims)),
        Verdict::Compare => {
            return compare(
                keeper,
                &asks_of(claims),
                |index| claims.get(index).map_or(Access::Write, |claim| access(&claim)),
                entrance,
                claims.drain_timeout(),
                alarm,
                left,
            )
            .await;
        }
        Verdict::Observe => {
            let mut observers = claims.observers();
            observers.find_map(|observer| observe(keeper, claims, observer, entrance.decisions))
        }
        Verdict::Pass => {
            entrance.decisions.count_free(claims.writes_unmatched());
            None
        }
    };
    Ok(Entered::unfenced(observed))
}

/// Counts the decision of a rule that only observes. Returns the refusal that the request would have got.
pub(crate) fn observe(
    keeper: &Keeper,
    claims: &Claims,
    observer: Observer,
    decisions: &Decisions,
) -> Option<Refusal> {
    if let Some(objection) = observer.objection {
        decisions.count_refused(objection.reason(), true);
        if objection.reason() == Reason::UnmatchedWrite {
            decisions.count_unfenced();
        }
        return Some(Refusal::objected(objection, claims));
    }
    let asks: Asks<'_> = claims.observed_by(observer).map(ask).collect();
    // Another rule's claims may stand for all of this rule's.
    (!asks.is_empty()).then(|| observe_asks(keeper, &asks, decisions))?
}

fn observe_asks(keeper: &Keeper, asks: &[Ask<'_>], decisions: &Decisions) -> Option<Refusal> {
    let seen = keeper.observe(asks);
    Ask::count_observed(asks, seen, decisions);
    seen.err().map(|refused| Refusal::of_marks(refused, asks, keeper))
}

/// Admits a request of a protocol that makes its asks itself. It compares the tokens, and waits for older
/// writes where that is needed. The wait ends when `left` ends: then the client has left.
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
        return Ok(Entered::unfenced(observe_asks(keeper, asks, terms.decisions)));
    }
    let entrance = Entrance {
        decisions: terms.decisions,
        wait_limit: terms.wait_limit,
        write: terms.write,
        by: terms.by,
        stated: Stated::NOTHING,
    };
    let access = |_| Access::of(entrance.write, false);
    compare(
        keeper,
        asks,
        access,
        entrance,
        terms.rule.drain_timeout,
        alarm,
        left,
    )
    .await
}

/// `access` says for each ask what the request does with its resource.
async fn compare<'k>(
    keeper: &'k Arc<Keeper>,
    asks: &[Ask<'_>],
    access: impl Fn(usize) -> Access,
    entrance: Entrance<'_>,
    drain_timeout: Duration,
    alarm: &mut Alarm,
    left: impl Future<Output = ()>,
) -> Result<Entered<'k>, Refusal> {
    let (flight, raised) = if let Some(flight) = at_once(keeper, asks, entrance.write, &access) {
        (flight, false)
    } else {
        let applicant = Applicant {
            wait_limit: entrance.wait_limit,
            write: entrance.write,
            by: entrance.by,
            stated: entrance.stated,
            warnings: &entrance.decisions.warnings,
        };
        let waiting = applicant.wait(keeper, asks, access, drain_timeout, alarm, left);
        let admitted = waiting.await?;
        (admitted.flight, admitted.raised)
    };
    Ask::count(asks, raised, entrance.decisions);
    Ok(Entered {
        flight,
        raised,
        observed: None,
    })
}

/// The flight of a request whose tokens are all open. This counts nothing.
#[inline(always)]
pub(crate) fn at_once<'k>(
    keeper: &'k Arc<Keeper>,
    asks: &[Ask<'_>],
    write: bool,
    access: impl Fn(usize) -> Access,
) -> Option<Flight<'k>> {
    let flight = match asks {
        [ask] => keeper.quick_one(ask, write, None)?,
        _ => keeper.quick(asks, write)?,
    };
    flight.note_writes(|index| access(index) == Access::Write);
    Some(flight)
}

/// The same for one claim, and a flight in its final place. See [`Keeper::quick_into`].
#[inline(always)]
#[must_use]
pub(crate) fn at_once_into<'k>(
    flight: &mut Flight<'k>,
    keeper: &'k Arc<Keeper>,
    claim: Merged<'_>,
    write: bool,
    before: Option<&Flight<'k>>,
) -> bool {
    let is_open = keeper.quick_into(flight, &ask(claim), write, before);
    flight.note_writes(|_| access(&claim) == Access::Write);
    is_open
}

/// A request that [`at_once`] has not admitted. It is an [`Entrance`] without counters, because it may fall under
/// several rules.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Applicant<'a> {
    pub(crate) wait_limit: &'a WaitLimit,
    pub(crate) write: bool,
    pub(crate) by: Actor,
    pub(crate) stated: &'a Stated,
    pub(crate) warnings: &'a Warnings,
}

impl<'a> Applicant<'a> {
    /// Compares the tokens, raises marks, and waits for older writes, or until `left` ends.
    pub(crate) fn wait<'k>(
        self,
        keeper: &'k Arc<Keeper>,
        asks: &'a [Ask<'a>],
        access: impl Fn(usize) -> Access,
        drain_timeout: Duration,
        alarm: &mut Alarm,
        left: impl Future<Output = ()>,
    ) -> impl Future<Output = Result<Admitted<'k>, Refusal>> {
        let admission = keeper.admit(asks, self.wait_limit, self.write, self.by);
        let admission = admission.described(self.stated, access).warning_to(self.warnings);
        wait(keeper, admission, asks, drain_timeout, alarm, left)
    }

    /// Only starts the raises and joins. They go on by themselves, and keep no place of `max_waiting` from others.
    pub(crate) fn begin(
        self,
        keeper: &Arc<Keeper>,
        asks: &[Ask<'_>],
        access: impl Fn(usize) -> Access,
    ) -> Option<Begun> {
        let admission = keeper.admit(asks, self.wait_limit, self.write, self.by);
        let mut admission = admission.described(self.stated, access).warning_to(self.warnings);
        let _goes_on = admission.poll(&mut Context::from_waker(Waker::noop()));
        admission.begun()
    }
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
                None => Err(Refusal::late(admission.waits_for_the_store(), asks).with_cause(asks, keeper)),
            }),
    })
    .await;
    waited?.map_err(|refused| Refusal::refused(refused, asks, keeper))
}
