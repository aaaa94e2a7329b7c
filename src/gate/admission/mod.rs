//! Admits requests, for every protocol: carries out the verdict of the rules, compares the tokens with the
//! marks, lets a request wait where older writes have to settle first, and connects to the backend. A request
//! that may not go through gets a [`Refusal`], which each gate writes in its own protocol.

mod connect;
pub(crate) mod fast_path;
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
use crate::decide::rules::verdict::{MergedClaim, ObservingRule, RequestClaims, Verdict};
use crate::decide::rules::{MissingTokenPolicy, RuleMode, RuleScratch, RuleTerms};
use crate::marks::keeper::{
    AdmissionError, AdmittedFlight, FenceClaim, Flight, Keeper, PendingAdmission, ResourceAccess,
    StartedRaise, WaitLimit,
};
use crate::net::DeadlineTimer;
use crate::observe::events::RaiseSource;
use crate::observe::statement::RawStatement;
use crate::observe::{DecisionCounters, ListenerWarnings};
#[doc(hidden)]
pub use crate::released::names::gate::admission::*;

/// What a request presents, for each of its resources.
pub type ResourceClaims<'a> = SmallVec<[FenceClaim<'a>; 2]>;

/// What a request presents, as the rules have read it. `missing` is the rule's setting.
#[must_use]
pub fn asks(scratch: &RuleScratch, missing: MissingTokenPolicy) -> ResourceClaims<'_> {
    scratch
        .claims()
        .map(|claim| FenceClaim::new(claim.resource, claim.token, missing, claim.format, claim.max_step))
        .collect()
}

/// The question to the fences for one claim.
#[inline]
pub(crate) fn resource_claim(claim: MergedClaim<'_>) -> FenceClaim<'_> {
    FenceClaim::new(
        claim.resource,
        claim.token,
        claim.missing,
        claim.format,
        claim.max_step,
    )
}

/// What the request does with the resource of this claim.
#[inline]
pub(crate) fn access(claim: &MergedClaim<'_>) -> ResourceAccess {
    ResourceAccess::of(claim.write, claim.is_own_read)
}

/// The questions for all claims of a request that one rule takes.
pub(crate) fn resource_claims_of(claims: &RequestClaims) -> ResourceClaims<'_> {
    claims.all().map(resource_claim).collect()
}

/// What the admission of a request needs, besides its claims.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AdmissionContext<'a> {
    /// The counters of the request's rule.
    pub(crate) decisions: &'a DecisionCounters,
    /// Limits how many requests wait at once.
    pub(crate) wait_limit: &'a WaitLimit,
    /// The request may change something.
    pub(crate) write: bool,
    /// The client.
    pub(crate) by: RaiseSource,
    /// What the client says about itself.
    pub(crate) stated: &'a RawStatement,
}

/// What else decides about a request, besides its tokens.
#[derive(Clone, Copy, Debug)]
pub struct AdmissionTerms<'a> {
    /// The request's rule.
    pub rule: &'a RuleTerms,
    /// The rule's counters.
    pub decisions: &'a DecisionCounters,
    /// Limits how many requests wait at once.
    pub wait_limit: &'a WaitLimit,
    /// The request may change something.
    pub write: bool,
    /// The client.
    pub by: RaiseSource,
}

/// A request that was let through.
#[derive(Debug)]
pub struct AdmittedRequest<'k> {
    /// Its flight, with which it can be sent.
    pub flight: Flight<'k>,
    /// It was the first to present its token.
    pub raised: bool,
    /// The refusal that it would have got if its rule did not only observe.
    pub observed: Option<Refusal>,
}

impl AdmittedRequest<'_> {
    fn unfenced(observed: Option<Refusal>) -> Self {
        AdmittedRequest {
            flight: Flight::unfenced(),
            raised: false,
            observed,
        }
    }
}

/// Carries out the verdict on a request that at most one rule takes. It waits for older writes where that is
/// needed. The wait ends when `client_left` ends: then the client has left.
///
/// # Errors
/// The request may not go through. If the client has left, the refusal goes to the log only.
pub(crate) async fn enter<'k>(
    keeper: &'k Arc<Keeper>,
    claims: &RequestClaims,
    context: AdmissionContext<'_>,
    alarm: &mut DeadlineTimer,
    client_left: impl Future<Output = ()>,
) -> Result<AdmittedRequest<'k>, Refusal> {
    let observed = match claims.verdict() {
        Verdict::Refuse(objection) => return Err(Refusal::from_objection(objection, claims)),
        Verdict::Compare => {
            return compare(
                keeper,
                &resource_claims_of(claims),
                |index| {
                    claims
                        .get(index)
                        .map_or(ResourceAccess::Write, |claim| access(&claim))
                },
                context,
                claims.drain_timeout(),
                alarm,
                client_left,
            )
            .await;
        }
        Verdict::Observe => {
            let mut observers = claims.observers();
            observers.find_map(|observer| observe(keeper, claims, observer, context.decisions))
        }
        Verdict::Pass => {
            context.decisions.count_free(claims.writes_unmatched());
            None
        }
    };
    Ok(AdmittedRequest::unfenced(observed))
}

/// Counts the decision of a rule that only observes. Returns the refusal that the request would have got.
pub(crate) fn observe(
    keeper: &Keeper,
    claims: &RequestClaims,
    observer: ObservingRule,
    decisions: &DecisionCounters,
) -> Option<Refusal> {
    if let Some(objection) = observer.objection {
        decisions.count_refused(objection.reason(), true);
        if objection.reason() == Reason::UnmatchedWrite {
            decisions.count_unfenced();
        }
        return Some(Refusal::from_objection(objection, claims));
    }
    let resource_claims: ResourceClaims<'_> = claims.observed_by(observer).map(resource_claim).collect();
    // Another rule's claims may stand for all of this rule's.
    (!resource_claims.is_empty()).then(|| observe_claims(keeper, &resource_claims, decisions))?
}

fn observe_claims(
    keeper: &Keeper,
    resource_claims: &[FenceClaim<'_>],
    decisions: &DecisionCounters,
) -> Option<Refusal> {
    let seen = keeper.observe(resource_claims);
    FenceClaim::count_observed(resource_claims, seen, decisions);
    seen.err()
        .map(|refused| Refusal::from_marks(refused, resource_claims, keeper))
}

/// Admits a request of a protocol that makes its asks itself. It compares the tokens, and waits for older
/// writes where that is needed. The wait ends when `client_left` ends: then the client has left.
///
/// # Errors
/// The request may not go through. If the client has left, the refusal goes to the log only.
pub async fn admit<'k>(
    keeper: &'k Arc<Keeper>,
    resource_claims: &[FenceClaim<'_>],
    terms: &AdmissionTerms<'_>,
    alarm: &mut DeadlineTimer,
    client_left: impl Future<Output = ()>,
) -> Result<AdmittedRequest<'k>, Refusal> {
    if terms.rule.mode == RuleMode::Observe {
        return Ok(AdmittedRequest::unfenced(observe_claims(
            keeper,
            resource_claims,
            terms.decisions,
        )));
    }
    let context = AdmissionContext {
        decisions: terms.decisions,
        wait_limit: terms.wait_limit,
        write: terms.write,
        by: terms.by,
        stated: RawStatement::NOTHING,
    };
    let access = |_| ResourceAccess::of(context.write, false);
    compare(
        keeper,
        resource_claims,
        access,
        context,
        terms.rule.drain_timeout,
        alarm,
        client_left,
    )
    .await
}

/// `access` says for each ask what the request does with its resource.
async fn compare<'k>(
    keeper: &'k Arc<Keeper>,
    resource_claims: &[FenceClaim<'_>],
    access: impl Fn(usize) -> ResourceAccess,
    context: AdmissionContext<'_>,
    drain_timeout: Duration,
    alarm: &mut DeadlineTimer,
    client_left: impl Future<Output = ()>,
) -> Result<AdmittedRequest<'k>, Refusal> {
    let (flight, raised) =
        if let Some(flight) = try_fast_path(keeper, resource_claims, context.write, &access) {
            (flight, false)
        } else {
            let request = WaitingRequest {
                wait_limit: context.wait_limit,
                write: context.write,
                by: context.by,
                stated: context.stated,
                warnings: &context.decisions.warnings,
            };
            let waiting = request.wait(keeper, resource_claims, access, drain_timeout, alarm, client_left);
            let admitted = waiting.await?;
            (admitted.flight, admitted.raised)
        };
    FenceClaim::count(resource_claims, raised, context.decisions);
    Ok(AdmittedRequest {
        flight,
        raised,
        observed: None,
    })
}

/// The flight of a request whose tokens are all open. This counts nothing.
#[inline(always)]
pub(crate) fn try_fast_path<'k>(
    keeper: &'k Arc<Keeper>,
    resource_claims: &[FenceClaim<'_>],
    write: bool,
    access: impl Fn(usize) -> ResourceAccess,
) -> Option<Flight<'k>> {
    let flight = match resource_claims {
        [resource_claim] => keeper.quick_one(resource_claim, write, None)?,
        _ => keeper.quick(resource_claims, write)?,
    };
    flight.record_writes(|index| access(index) == ResourceAccess::Write);
    Some(flight)
}

/// The same for one claim, and a flight in its final place. See [`Keeper::quick_into`].
#[inline(always)]
#[must_use]
pub(crate) fn try_fast_path_into<'k>(
    flight: &mut Flight<'k>,
    keeper: &'k Arc<Keeper>,
    claim: MergedClaim<'_>,
    write: bool,
    before: Option<&Flight<'k>>,
) -> bool {
    let is_open = keeper.quick_into(flight, &resource_claim(claim), write, before);
    flight.record_writes(|_| access(&claim) == ResourceAccess::Write);
    is_open
}

/// A request that [`try_fast_path`] has not admitted. It is an [`AdmissionContext`] without counters, because it may fall under
/// several rules.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitingRequest<'a> {
    pub(crate) wait_limit: &'a WaitLimit,
    pub(crate) write: bool,
    pub(crate) by: RaiseSource,
    pub(crate) stated: &'a RawStatement,
    pub(crate) warnings: &'a ListenerWarnings,
}

impl<'a> WaitingRequest<'a> {
    /// Compares the tokens, raises marks, and waits for older writes, or until `client_left` ends.
    pub(crate) fn wait<'k>(
        self,
        keeper: &'k Arc<Keeper>,
        resource_claims: &'a [FenceClaim<'a>],
        access: impl Fn(usize) -> ResourceAccess,
        drain_timeout: Duration,
        alarm: &mut DeadlineTimer,
        client_left: impl Future<Output = ()>,
    ) -> impl Future<Output = Result<AdmittedFlight<'k>, Refusal>> {
        let admission = keeper.admit(resource_claims, self.wait_limit, self.write, self.by);
        let admission = admission
            .with_description(self.stated, access)
            .with_warnings(self.warnings);
        wait(
            keeper,
            admission,
            resource_claims,
            drain_timeout,
            alarm,
            client_left,
        )
    }

    /// Only starts the raises and joins. They go on by themselves, and keep no place of `max_waiting` from others.
    pub(crate) fn begin(
        self,
        keeper: &Arc<Keeper>,
        resource_claims: &[FenceClaim<'_>],
        access: impl Fn(usize) -> ResourceAccess,
    ) -> Option<StartedRaise> {
        let admission = keeper.admit(resource_claims, self.wait_limit, self.write, self.by);
        let mut admission = admission
            .with_description(self.stated, access)
            .with_warnings(self.warnings);
        let _goes_on = admission.poll(&mut Context::from_waker(Waker::noop()));
        admission.started_raise()
    }
}

/// The part of [`admit`] that takes time. It counts nothing. A protocol needs it if its commands can fall
/// under several rules at once.
///
/// # Errors
/// The request may not go through.
pub async fn wait<'k>(
    keeper: &Keeper,
    mut admission: PendingAdmission<'k, '_>,
    resource_claims: &[FenceClaim<'_>],
    drain_timeout: Duration,
    alarm: &mut DeadlineTimer,
    client_left: impl Future<Output = ()>,
) -> Result<AdmittedFlight<'k>, Refusal> {
    let deadline = Instant::now() + drain_timeout;
    let mut client_left = pin!(client_left);
    let waited = poll_fn(|cx| match admission.poll(cx) {
        Poll::Ready(outcome) => Poll::Ready(Ok(outcome)),
        // This frees its `max_waiting` place.
        Poll::Pending if client_left.as_mut().poll(cx).is_ready() => Poll::Ready(Err(Refusal::new(
            Reason::Draining,
            "the client left while it waited",
        ))),
        Poll::Pending => alarm
            .poll(cx, deadline)
            .map(|()| match admission.waits_for_confirmation() {
                Some(index) => Ok(Err(AdmissionError::Unconfirmed { index })),
                None => Err(Refusal::late(admission.waits_for_ledger(), resource_claims)
                    .with_cause(resource_claims, keeper)),
            }),
    })
    .await;
    waited?.map_err(|refused| Refusal::refused(refused, resource_claims, keeper))
}
