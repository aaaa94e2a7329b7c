//! Admission: the step between reading a request and forwarding it. All protocols share this code.
//!
//! The rules have already turned the request into *claims* (a resource and the token presented for it) and a
//! *verdict* (pass, observe, compare or refuse). This module carries out the verdict. The [`Keeper`] compares each
//! token with its resource's *mark*, which is the highest token so far. A higher token *raises* the mark, and its
//! request waits until older writes can no longer take effect. An admitted request gets a [`Flight`], without which it
//! can't be sent. Any other request gets a [`Refusal`], which each gate writes in its own protocol.

mod connect;
pub(crate) mod fast_path;
mod refusal;

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use smallvec::SmallVec;

pub use self::connect::connect;
pub(crate) use self::connect::{connect_early, no_connection_refusal};
pub use self::refusal::Refusal;
pub(crate) use self::refusal::report;
use crate::base::Reason;
use crate::decide::rules::verdict::{MergedClaim, ObservingRule, RequestClaims, Verdict};
use crate::decide::rules::{RuleMode, RuleTerms};
use crate::marks::keeper::{
    AdmissionError, AdmittedFlight, FenceClaim, Flight, Keeper, PendingAdmission, ResourceAccess,
    StartedRaise, WaitLimit,
};
use crate::net::DeadlineTimer;
use crate::observe::events::RaiseSource;
use crate::observe::statement::RawStatement;
use crate::observe::{DecisionCounters, ListenerWarnings};

/// The claims of a request in the form that the [`Keeper`] compares with the marks, one for each resource.
pub(crate) type ResourceClaims<'a> = SmallVec<FenceClaim<'a>, 2>;

/// Converts one claim into the keeper's form.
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

/// Whether the request reads or writes the resource of this claim.
#[inline]
pub(crate) fn access(claim: &MergedClaim<'_>) -> ResourceAccess {
    ResourceAccess::of(claim.write, claim.is_own_read)
}

/// Converts all claims of a request that matches one rule into the keeper's form.
pub(crate) fn resource_claims_of(claims: &RequestClaims) -> ResourceClaims<'_> {
    claims.all().map(resource_claim).collect()
}

/// The inputs of an admission, besides the request's claims.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AdmissionContext<'a> {
    /// The counters of the request's rule.
    pub(crate) decisions: &'a DecisionCounters,
    /// Limits how many requests wait at once.
    pub(crate) wait_limit: &'a WaitLimit,
    /// The request may change something.
    pub(crate) write: bool,
    /// The client, which is recorded as the source of a raise.
    pub(crate) by: RaiseSource,
    /// What the client says about itself: its name and its lock.
    pub(crate) stated: &'a RawStatement,
}

/// The inputs of [`admit`], besides the request's tokens.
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
    /// The client, which is recorded as the source of a raise.
    pub by: RaiseSource,
}

/// A request that was let through.
#[derive(Debug)]
pub struct AdmittedRequest<'k> {
    /// The request's flight, which is needed to send it.
    pub flight: Flight<'k>,
    /// The request was the first to present its token.
    pub(crate) raised: bool,
    /// If the rule only observes: the refusal that an enforcing rule would have given.
    pub(crate) observed: Option<Refusal>,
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

/// Carries out the verdict on a request that matches at most one rule, and waits for older writes if necessary.
/// The future `client_left` completes when the client disconnects, which ends the wait.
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
            context.decisions.count_unchecked(claims.writes_unmatched());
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
    // The list can be empty, because another rule's claims can replace all claims of this rule.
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

/// Admits a request of a protocol that builds its own [`FenceClaim`] values. It compares the tokens, and waits for older
/// writes if necessary. The future `client_left` completes when the client disconnects, which ends the wait.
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

/// Compares the tokens with the marks: first on the fast path, and otherwise with a wait. `access` says for the
/// index of each claim whether the request reads or writes that resource.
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

/// The fast path: returns a flight if all tokens of the request can be admitted without a wait. It updates no
/// counter.
#[inline(always)]
pub(crate) fn try_fast_path<'k>(
    keeper: &'k Arc<Keeper>,
    resource_claims: &[FenceClaim<'_>],
    write: bool,
    access: impl Fn(usize) -> ResourceAccess,
) -> Option<Flight<'k>> {
    let flight = match resource_claims {
        [resource_claim] => keeper.try_admit_one(resource_claim, write, None)?,
        _ => keeper.try_admit(resource_claims, write)?,
    };
    flight.record_writes(|index| access(index) == ResourceAccess::Write);
    Some(flight)
}

/// [`try_fast_path`] for a single claim. It fills `flight` in place: see [`Keeper::try_admit_into`].
#[inline(always)]
#[must_use]
pub(crate) fn try_fast_path_into<'k>(
    flight: &mut Flight<'k>,
    keeper: &'k Arc<Keeper>,
    claim: MergedClaim<'_>,
    write: bool,
    before: Option<&Flight<'k>>,
) -> bool {
    let is_open = keeper.try_admit_into(flight, &resource_claim(claim), write, before);
    flight.record_writes(|_| access(&claim) == ResourceAccess::Write);
    is_open
}

/// A request that the fast path ([`try_fast_path`]) has not admitted. Unlike an [`AdmissionContext`] it has no counters, because
/// it may match several rules.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitingRequest<'a> {
    pub(crate) wait_limit: &'a WaitLimit,
    pub(crate) write: bool,
    pub(crate) by: RaiseSource,
    pub(crate) stated: &'a RawStatement,
    pub(crate) warnings: &'a ListenerWarnings,
}

impl<'a> WaitingRequest<'a> {
    /// Compares the tokens, raises marks, and waits for older writes. The wait also ends when `client_left` completes.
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

    /// Starts the request's raises without waiting for them. It also starts to record this gate as a user of each
    /// resource. Both continue in the background, and don't count towards `max_waiting`.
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

/// The waiting part of [`admit`]. It updates no counter. A protocol calls it directly if its commands can match
/// several rules at once.
///
/// # Errors
/// The request may not go through.
pub(crate) async fn wait<'k>(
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
        // Ending the wait frees the request's place in `max_waiting`.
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
