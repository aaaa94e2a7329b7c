//! Builds the [`Refusal`] for a request that may not go through: a reason, a text for people, and the resource and
//! tokens involved. The texts are the same for every protocol. Each gate wraps them in its own error format.
//!
//! The [`Keeper`] compares the request's *claims* (each a resource with its token) with the *marks* (each resource's
//! highest token). Some refusals come from a *floor* instead: the lowest token that is accepted for resources whose
//! marks were forgotten.

use std::net::IpAddr;

use crate::base::reason::TOKENS_WENT_BACK_DETAIL;
use crate::base::{Reason, Token};
use crate::decide::fence::Claim;
use crate::decide::rules::verdict::{RequestClaims, RuleObjection};
use crate::marks::keeper::{AdmissionError, FenceClaim, FlightCut, Keeper, RaiseBlocker};
use crate::observe::statement::{EventRemarks, RawStatement};
use crate::observe::{Metrics, events};

/// The end of the text of each refusal by a floor.
const FORGOTTEN_MARK_SUFFIX: &str = "has no mark, but may have had one that was forgotten (forget_after)";

/// A refused request: the reason, and the resource and tokens as far as they are known.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refusal {
    /// The reason, as a fixed code.
    pub reason: Reason,
    /// The reason, as a text for people.
    pub detail: String,
    /// The resource that the refusal is about.
    pub resource: Option<String>,
    /// The token that was presented, in the rule's format.
    pub token: Option<String>,
    /// The highest token seen, in the rule's format.
    pub highest: Option<String>,
    /// The index of that resource among the request's claims.
    pub index: Option<usize>,
}

impl Refusal {
    /// A refusal that names no resource.
    #[must_use]
    pub fn new(reason: Reason, detail: impl Into<String>) -> Refusal {
        Refusal {
            reason,
            detail: detail.into(),
            resource: None,
            token: None,
            highest: None,
            index: None,
        }
    }

    /// The refusal for a request to which the rules object. `claims` are the request's claims.
    pub(crate) fn from_objection(objection: RuleObjection, claims: &RequestClaims) -> Refusal {
        let claim = objection.claim.and_then(|index| claims.get(index));
        // Another claim on the same resource may have had a token.
        let has_token = !matches!(
            objection.reason(),
            Reason::MissingToken | Reason::MalformedToken | Reason::WrongLock
        );
        let token = claim
            .filter(|_| has_token)
            .and_then(|claim| Some(claim.format.show(claim.token?)));
        Refusal {
            resource: claim.map(|claim| claim.resource.to_owned()),
            token: token.map(|token| token.to_string()),
            index: objection.claim,
            ..Refusal::new(objection.reason(), claims.detail(objection))
        }
    }

    /// The refusal for a request that the keeper has not admitted.
    #[must_use]
    pub fn refused(refused: AdmissionError, resource_claims: &[FenceClaim<'_>], keeper: &Keeper) -> Refusal {
        let refusal = Refusal::from_marks(refused, resource_claims, keeper);
        match refusal.reason {
            Reason::StaleToken | Reason::MissingToken | Reason::StepTooLarge => refusal
                .with_floor(resource_claims, keeper)
                .with_token_regression(refused, resource_claims, keeper),
            _ => refusal,
        }
    }

    /// Like [`Refusal::refused`], but ignores floors, as a rule that only observes does.
    pub(super) fn from_marks(
        refused: AdmissionError,
        resource_claims: &[FenceClaim<'_>],
        keeper: &Keeper,
    ) -> Refusal {
        match refused {
            AdmissionError::Stale { index, highest } => {
                Refusal::out_of_range_token(Reason::StaleToken, resource_claims, index, highest)
            }
            AdmissionError::Missing { index } => Refusal::missing(resource_claims, index),
            AdmissionError::StepTooLarge { index, highest } => {
                Refusal::out_of_range_token(Reason::StepTooLarge, resource_claims, index, highest)
            }
            AdmissionError::Unknown { index } => {
                let detail = format!(
                    "this token does not hold {}; check that the job still holds a lock with this name",
                    keeper.describe_lock(resource_claims[index].name)
                );
                Refusal::new(Reason::UnknownToken, detail).about(resource_claims, index)
            }
            AdmissionError::Unconfirmed { index } => {
                let detail = format!(
                    "fencegate can't find out now who holds {}; try again",
                    keeper.describe_lock(resource_claims[index].name)
                );
                Refusal::new(Reason::StoreUnavailable, detail).about(resource_claims, index)
            }
            AdmissionError::Overloaded => Refusal::new(
                Reason::Overloaded,
                "too many requests are already waiting (max_waiting)",
            ),
            AdmissionError::Unstored => {
                let detail = "the gate can't save the token now; fencegate keeps trying";
                Refusal::new(Reason::StoreUnavailable, detail).about(resource_claims, 0)
            }
            AdmissionError::NotOwner => Refusal::not_owner(keeper),
        }
    }

    /// The refusal for a request that was admitted, and was then cut (aborted) before it was sent completely.
    #[must_use]
    pub fn cut(cut: FlightCut, resource_claims: &[FenceClaim<'_>], keeper: &Keeper) -> Refusal {
        match cut {
            FlightCut::Stale { index, highest } => {
                Refusal::out_of_range_token(Reason::StaleToken, resource_claims, index, highest)
            }
            FlightCut::Fenced { index } => Refusal::missing(resource_claims, index),
            FlightCut::Reset => Refusal::new(
                Reason::Draining,
                "an operator is resetting the mark of this resource, or has renamed it",
            ),
            FlightCut::NotOwner => Refusal::not_owner(keeper),
        }
    }

    /// The refusal for a request that has waited until `drain_timeout`: either for older writes, or for the new mark to
    /// be saved durably (`waits_for_ledger`).
    #[must_use]
    pub fn late(waits_for_ledger: bool, resource_claims: &[FenceClaim<'_>]) -> Refusal {
        let (reason, detail) = match waits_for_ledger {
            true => (Reason::StoreUnavailable, "the gate has not saved the token yet"),
            false => (
                Reason::Draining,
                "older writes have not settled yet; the raise continues in the background",
            ),
        };
        Refusal::new(reason, detail).about(resource_claims, 0)
    }

    /// Adds what a request was waiting for when it timed out. The text names no gate, host or session, because the
    /// client sees it.
    pub(super) fn with_cause(mut self, resource_claims: &[FenceClaim<'_>], keeper: &Keeper) -> Refusal {
        let mut all = resource_claims
            .iter()
            .enumerate()
            .filter(|_| self.reason == Reason::Draining);
        let Some((index, awaited)) =
            all.find_map(|(index, resource_claim)| Some((index, keeper.blocker_of(resource_claim.name)?.0)))
        else {
            return self;
        };
        self.detail += &match awaited {
            RaiseBlocker::Session => ", and waits for the end of an old session at the store".into(),
            RaiseBlocker::EarlierRun => {
                ", and waits for the writes of a gate that has not stopped cleanly".into()
            }
            RaiseBlocker::LostMarks => ", and waits for writes from before the loss of the marks".into(),
            RaiseBlocker::Gates => ", and waits for another gate".into(),
            RaiseBlocker::AbandonedWrite => {
                ", and waits for a write whose client has left; `fencegate fences show` names it".into()
            }
            RaiseBlocker::Closed(closed) => format!(", and waits for settle_after: {closed}"),
        };
        self.about(resource_claims, index)
    }

    /// The refusal of an instance that may not admit fenced requests, because it doesn't own the marks.
    #[must_use]
    pub fn not_owner(keeper: &Keeper) -> Refusal {
        let (reason, detail) = keeper.why_no_owner();
        Refusal::new(reason, detail)
    }

    /// Adds the resource and the token of the claim with this index.
    #[must_use]
    pub fn about(mut self, resource_claims: &[FenceClaim<'_>], index: usize) -> Refusal {
        if let Some(resource_claim) = resource_claims.get(index) {
            self.index = Some(index);
            self.resource = Some(resource_claim.name.to_owned());
            self.token = match resource_claim.claim {
                Claim::Token(token) => Some(resource_claim.format.show(token).to_string()),
                Claim::Without { .. } => None,
            };
        }
        self
    }

    /// The refusal as the log and the event stream report it. The gate then adds the fields of its protocol.
    #[must_use]
    pub fn event<'a>(
        &'a self,
        listener: &'a str,
        client: IpAddr,
        keeper: &Keeper,
    ) -> events::RefusalDetails<'a> {
        let resource = self.resource.as_deref();
        let stale = resource.filter(|_| self.reason == Reason::StaleToken);
        let last_raise = |resource| {
            keeper
                .explain_stale(resource, self.highest.as_deref(), None, false)
                .0
        };
        events::RefusalDetails {
            listener,
            resource,
            token: self.token.as_deref(),
            highest: self.highest.as_deref(),
            last_raise: stale.and_then(last_raise),
            detail: &self.detail,
            ..events::RefusalDetails::new(self.reason, client)
        }
    }

    /// Whether the request with these claims would have changed the resource that the refusal is about.
    pub(crate) fn concerns_write(&self, claims: &RequestClaims) -> bool {
        let claim = self.index.and_then(|index| claims.get(index));
        claim.is_some_and(|claim| claim.write)
    }

    /// Whether `highest` is a floor, and not a mark.
    pub(crate) fn is_by_floor(&self) -> bool {
        self.detail.ends_with(FORGOTTEN_MARK_SUFFIX)
    }

    /// Whether `highest` is above the tokens that the resource's lock service issues now. That can happen after the
    /// service was restored from a backup.
    pub(crate) fn is_by_token_regression(&self) -> bool {
        self.detail.starts_with(TOKENS_WENT_BACK_DETAIL)
    }

    /// Names the lock service in the text, if its tokens have gone backwards.
    fn with_token_regression(
        mut self,
        refused: AdmissionError,
        resource_claims: &[FenceClaim<'_>],
        keeper: &Keeper,
    ) -> Refusal {
        if let AdmissionError::Stale { index, highest } = refused
            && let Some(resource_claim) = resource_claims.get(index)
            && let (Claim::Token(token), Some(issuers)) = (resource_claim.claim, keeper.issuers())
            && let Some(service) = issuers.record_stale(resource_claim.name, token, highest)
        {
            self.detail = format!("{TOKENS_WENT_BACK_DETAIL} {service}: {}", self.detail);
        }
        self
    }

    /// Names the floor in the text, if the refusal comes from a floor and not from a mark.
    fn with_floor(mut self, resource_claims: &[FenceClaim<'_>], keeper: &Keeper) -> Refusal {
        let Some(resource_claim) = self.index.and_then(|index| resource_claims.get(index)) else {
            return self;
        };
        let Some(floor) = keeper
            .fences
            .floor_if_unseen(resource_claim.name, resource_claim.format)
        else {
            return self;
        };
        let resource = resource_claim.name;
        let pattern = floor.pattern;
        let [token, highest] = [&self.token, &self.highest].map(|text| text.as_deref().unwrap_or_default());
        let what = match self.reason {
            Reason::StaleToken => format!("token {token} is lower than {highest}, the floor of {pattern}"),
            Reason::StepTooLarge => {
                format!("token {token} is more than max_step above {highest}, the floor of {pattern}")
            }
            _ => format!("the client sent no token, and {pattern} has a floor"),
        };
        self.detail = format!("{what}: {resource} {FORGOTTEN_MARK_SUFFIX}");
        self
    }

    fn missing(resource_claims: &[FenceClaim<'_>], index: usize) -> Refusal {
        Refusal::new(
            Reason::MissingToken,
            "the resource is fenced, and the client sent no token",
        )
        .about(resource_claims, index)
    }

    /// The refusal for a token that is lower than the highest one seen, or too far above it.
    fn out_of_range_token(
        reason: Reason,
        resource_claims: &[FenceClaim<'_>],
        index: usize,
        highest: Token,
    ) -> Refusal {
        let resource_claim = resource_claims.get(index);
        let mut refusal = Refusal::new(reason, "").about(resource_claims, index);
        refusal.highest =
            resource_claim.map(|resource_claim| resource_claim.format.show(highest).to_string());
        let token = refusal.token.as_deref().unwrap_or_default();
        let highest = refusal.highest.as_deref().unwrap_or_default();
        let resource = refusal.resource.as_deref().unwrap_or_default();
        refusal.detail = if reason == Reason::StepTooLarge {
            let max_step = resource_claim
                .and_then(|resource_claim| resource_claim.max_step)
                .unwrap_or_default();
            format!(
                "token {token} is more than max_step ({max_step}) above {highest}, the highest seen for {resource}; \
                 an operator can raise it"
            )
        } else {
            format!("token {token} is lower than {highest}, the highest seen for {resource}")
        };
        refusal
    }
}

/// Reports a refusal in the log and at the admin address, with what the client says about itself. `write` says
/// whether the request would have changed the refusal's resource.
pub(crate) fn report(
    metrics: &Metrics,
    keeper: &Keeper,
    stated: &RawStatement,
    write: bool,
    mut event: events::RefusalDetails<'_>,
) {
    let client = stated.decoded();
    // A rule that only observes keeps separate marks, and nothing records who has raised them.
    let is_stale = event.reason == Reason::StaleToken && !event.observed;
    let remarks = match event.resource.filter(|_| is_stale) {
        Some(resource) => {
            let (last_raise, remarks) = keeper.explain_stale(resource, event.highest, client, write);
            event.last_raise = last_raise;
            remarks
        }
        None => EventRemarks {
            client,
            ..EventRemarks::default()
        },
    };
    metrics.refusal(event, &remarks);
}
