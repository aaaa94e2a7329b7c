//! The input and the error of an admission, the step in which the keeper compares a request's tokens with the highest
//! ones seen. For each resource that a request names, the protocol's code passes one [`FenceClaim`] with the request's
//! token. [`AdmissionError`] says why the request was not admitted.
//!
//! A *fence* is the state of one resource. A higher token *raises* it, and lower tokens are refused from then on.

use crate::base::{Token, TokenFormat};
use crate::decide::fence::{ArrivalDecision, Claim};
use crate::decide::membership::JoinPurpose;
use crate::decide::rules::MissingTokenPolicy;
use crate::observe::{DecisionCounters, RequestDecision};

/// A request's claim on one resource: the resource's name, the token, and the rule's limits for it.
#[derive(Clone, Copy, Debug)]
pub struct FenceClaim<'a> {
    /// The resource's name.
    pub name: &'a str,
    /// The token, if the request has one.
    pub claim: Claim,
    /// How the resource's tokens are written.
    pub format: TokenFormat,
    /// The largest step by which the token may raise the fence, if that is limited.
    pub max_step: Option<u64>,
}

impl<'a> FenceClaim<'a> {
    /// A claim on the resource `name`, whose tokens are written in `format`. `missing` is what the rule does if
    /// there is no token.
    #[must_use]
    pub fn new(
        name: &'a str,
        token: Option<Token>,
        missing: MissingTokenPolicy,
        format: TokenFormat,
        max_step: Option<u64>,
    ) -> FenceClaim<'a> {
        let until_fenced = missing == MissingTokenPolicy::PassUntilFenced;
        FenceClaim {
            name,
            claim: match token {
                // Rebuilding the token from its number keeps it in registers. A copy of the packed value stalls the processor.
                Some(Token(number)) => Claim::Token(Token(number)),
                None => Claim::Without { until_fenced },
            },
            format,
            max_step,
        }
    }

    /// Updates the metrics for an admitted request with these claims. `raised` means that it was the first with its
    /// token.
    #[inline]
    pub fn count(claims: &[FenceClaim<'_>], raised: bool, decisions: &DecisionCounters) {
        let without_token = claims
            .iter()
            .filter(|fence_claim| fence_claim.has_no_token())
            .count();
        decisions.count(match (raised, without_token < claims.len()) {
            (true, _) => RequestDecision::Raised,
            (false, true) => RequestDecision::Admitted,
            (false, false) => RequestDecision::Passed,
        });
        if without_token > 0 {
            decisions.count_unfenced();
        }
    }

    /// Updates the metrics for a request that passes because its rule only observes. `seen` comes from
    /// [`Keeper::observe`](super::Keeper::observe).
    pub(crate) fn count_observed(
        claims: &[FenceClaim<'_>],
        seen: Result<RequestDecision, AdmissionError>,
        decisions: &DecisionCounters,
    ) {
        decisions.count(match seen {
            Ok(decision) => decision,
            Err(AdmissionError::Stale { .. }) => RequestDecision::Stale,
            Err(AdmissionError::Missing { .. }) => RequestDecision::Missing,
            Err(AdmissionError::StepTooLarge { .. } | AdmissionError::Unknown { .. }) => {
                RequestDecision::Malformed
            }
            Err(
                AdmissionError::Unconfirmed { .. }
                | AdmissionError::Overloaded
                | AdmissionError::Unstored
                | AdmissionError::NotOwner,
            ) => RequestDecision::Unavailable,
        });
        if claims.iter().any(FenceClaim::has_no_token) {
            decisions.count_unfenced();
        }
    }

    /// Whether the request has no token for this resource. Only a write can have such a claim.
    pub(super) fn has_no_token(&self) -> bool {
        matches!(self.claim, Claim::Without { .. })
    }

    /// Whether a floor can refuse this claim. A floor is the lowest valid token for a resource whose highest token
    /// was forgotten.
    pub(super) fn is_subject_to_floors(&self) -> bool {
        self.claim != Claim::Without { until_fenced: false }
    }

    /// Why this claim is refused if `highest` is the highest token seen. `index` is the claim's position in its
    /// request.
    pub(super) fn refusal(&self, index: usize, highest: Token) -> Option<AdmissionError> {
        AdmissionError::of(self.purpose().refusal(index, highest)?, |index| index)
    }

    /// The claim in the form that the resource's state machine takes.
    pub(super) fn purpose(&self) -> JoinPurpose {
        JoinPurpose {
            claim: self.claim,
            format: self.format,
            max_step: self.max_step,
            proposed_token: None,
        }
    }
}

/// Why a request was not admitted. `index` says which of its claims is the cause.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AdmissionError {
    /// A higher token was seen.
    Stale {
        /// The position of the refused claim.
        index: usize,
        /// The highest token seen.
        highest: Token,
    },
    /// The resource is fenced now, and the request has no token.
    Missing {
        /// The position of the refused claim.
        index: usize,
    },
    /// The token is too far above the highest seen. Nothing was raised.
    StepTooLarge {
        /// The position of the refused claim.
        index: usize,
        /// The highest token seen.
        highest: Token,
    },
    /// The lock service says that the token is not the present holder's. Nothing was raised.
    Unknown {
        /// The position of the refused claim.
        index: usize,
    },
    /// The lock service could not say whose token it is. Nothing was raised.
    Unconfirmed {
        /// The position of the refused claim.
        index: usize,
    },
    /// Too many requests wait already. Nothing was raised.
    Overloaded,
    /// The ledger could not make the mark durable. The keeper tries again by itself.
    Unstored,
    /// This instance does not own the fences. Nothing was raised, or the raise ended with the term of ownership.
    NotOwner,
}

impl AdmissionError {
    /// The refusal in a decision of the state machines, if any. `claim_index_of` maps the position of a fence to the
    /// position of its claim in the request.
    pub(super) fn of(
        arrival: ArrivalDecision,
        claim_index_of: impl Fn(usize) -> usize,
    ) -> Option<AdmissionError> {
        Some(match arrival {
            ArrivalDecision::Admitted | ArrivalDecision::Waits { .. } => return None,
            ArrivalDecision::Stale { index, highest } => AdmissionError::Stale {
                index: claim_index_of(index),
                highest,
            },
            ArrivalDecision::Missing { index } => AdmissionError::Missing {
                index: claim_index_of(index),
            },
            ArrivalDecision::StepTooLarge { index, highest } => AdmissionError::StepTooLarge {
                index: claim_index_of(index),
                highest,
            },
            ArrivalDecision::Overloaded => AdmissionError::Overloaded,
            ArrivalDecision::Unstored => AdmissionError::Unstored,
        })
    }
}
