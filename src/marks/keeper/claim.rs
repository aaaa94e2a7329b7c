//! What a request presents to the keeper, and why it can be refused.

use crate::base::{Token, TokenFormat};
use crate::decide::fence::{ArrivalDecision, Claim};
use crate::decide::membership::JoinPurpose;
use crate::decide::rules::MissingTokenPolicy;
use crate::observe::{DecisionCounters, RequestDecision};

/// What a request presents for one resource.
#[derive(Clone, Copy, Debug)]
pub struct FenceClaim<'a> {
    /// The resource's name.
    pub name: &'a str,
    /// The token, if the request has one.
    pub claim: Claim,
    /// How the resource's tokens are written.
    pub format: TokenFormat,
    /// By how much the token may raise the fence at most, if that is limited.
    pub max_step: Option<u64>,
}

impl<'a> FenceClaim<'a> {
    /// For the resource `name`, whose tokens are written in `format`. `missing` is what the rule does if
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
                // As a number it stays in registers. A copy of the packed value stalls the processor.
                Some(Token(number)) => Claim::Token(Token(number)),
                None => Claim::Without { until_fenced },
            },
            format,
            max_step,
        }
    }

    /// Counts a request with these asks that is let through. `raised` means that it was the first with its
    /// token.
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

    /// Counts a request with these asks that goes through because its rule only observes. `seen` comes from
    /// [`Keeper::observe`].
    pub fn count_observed(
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

    /// Whether the request has no token for this resource. Only a write can have such an ask.
    pub(super) fn has_no_token(&self) -> bool {
        matches!(self.claim, Claim::Without { .. })
    }

    /// Whether a floor can refuse this ask.
    pub(super) fn is_subject_to_floors(&self) -> bool {
        self.claim != Claim::Without { until_fenced: false }
    }

    /// Why this ask, which is number `index` of its request, is refused if `highest` is the highest token
    /// seen.
    pub(super) fn refusal(&self, index: usize, highest: Token) -> Option<AdmissionError> {
        AdmissionError::of(self.purpose().refusal(index, highest)?, |index| index)
    }

    /// The ask as the machine takes it.
    pub(super) fn purpose(&self) -> JoinPurpose {
        JoinPurpose {
            claim: self.claim,
            format: self.format,
            max_step: self.max_step,
            proposed_token: None,
        }
    }
}

/// Why a request was not admitted. `index` says which of its asks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AdmissionError {
    /// A higher token was seen.
    Stale {
        /// Which of the asks.
        index: usize,
        /// The highest token seen.
        highest: Token,
    },
    /// The resource is fenced now, and the request has no token.
    Missing {
        /// Which of the asks.
        index: usize,
    },
    /// The token is too far above the highest seen. Nothing was raised.
    StepTooLarge {
        /// Which of the asks.
        index: usize,
        /// The highest token seen.
        highest: Token,
    },
    /// The lock service says that the token is not the present holder's. Nothing was raised.
    Unknown {
        /// Which of the asks.
        index: usize,
    },
    /// The lock service could not say whose token it is. Nothing was raised.
    Unconfirmed {
        /// Which of the asks.
        index: usize,
    },
    /// Too many requests wait already. Nothing was raised.
    Overloaded,
    /// The ledger could not make the mark durable. The keeper tries again by itself.
    Unstored,
    /// This instance does not own the fences. Nothing was raised, or the raise ended with the tenure.
    NotOwner,
}

impl AdmissionError {
    /// `None` if the arrival is no refusal. `claim_index_of` gives the ask for the index of a fence.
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
