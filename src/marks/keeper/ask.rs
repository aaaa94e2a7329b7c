//! What a request presents to the keeper, and why it can be refused.

use crate::base::{Token, TokenFormat};
use crate::decide::crew::Purpose;
use crate::decide::fence::{Arrival, Claim};
use crate::decide::rules::Missing;
use crate::observe::{Decision, Decisions};

/// What a request presents for one resource.
#[derive(Clone, Copy, Debug)]
pub struct Ask<'a> {
    /// The resource's name.
    pub name: &'a str,
    /// The token, if the request has one.
    pub claim: Claim,
    /// How the resource's tokens are written.
    pub format: TokenFormat,
    /// By how much the token may raise the fence at most, if that is limited.
    pub max_step: Option<u64>,
}

impl<'a> Ask<'a> {
    /// For the resource `name`, whose tokens are written in `format`. `missing` is what the rule does if
    /// there is no token.
    #[must_use]
    pub fn new(
        name: &'a str,
        token: Option<Token>,
        missing: Missing,
        format: TokenFormat,
        max_step: Option<u64>,
    ) -> Ask<'a> {
        let until_fenced = missing == Missing::PassUntilFenced;
        Ask {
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
    pub fn count(asks: &[Ask<'_>], raised: bool, decisions: &Decisions) {
        let bare = asks.iter().filter(|ask| ask.is_bare()).count();
        decisions.count(match (raised, bare < asks.len()) {
            (true, _) => Decision::Raised,
            (false, true) => Decision::Admitted,
            (false, false) => Decision::Passed,
        });
        if bare > 0 {
            decisions.count_unfenced();
        }
    }

    /// Counts a request with these asks that goes through because its rule only observes. `seen` comes from
    /// [`Keeper::observe`].
    pub fn count_observed(asks: &[Ask<'_>], seen: Result<Decision, Refused>, decisions: &Decisions) {
        decisions.count(match seen {
            Ok(decision) => decision,
            Err(Refused::Stale { .. }) => Decision::Stale,
            Err(Refused::Missing { .. }) => Decision::Missing,
            Err(Refused::StepTooLarge { .. } | Refused::Unknown { .. }) => Decision::Malformed,
            Err(
                Refused::Unconfirmed { .. } | Refused::Overloaded | Refused::Unstored | Refused::NotOwner,
            ) => Decision::Unavailable,
        });
        if asks.iter().any(Ask::is_bare) {
            decisions.count_unfenced();
        }
    }

    /// Whether the request has no token for this resource. Only a write can have such an ask.
    pub(super) fn is_bare(&self) -> bool {
        matches!(self.claim, Claim::Without { .. })
    }

    /// Whether a floor can refuse this ask.
    pub(super) fn minds_floors(&self) -> bool {
        self.claim != Claim::Without { until_fenced: false }
    }

    /// Why this ask, which is number `index` of its request, is refused if `highest` is the highest token
    /// seen.
    pub(super) fn refusal(&self, index: usize, highest: Token) -> Option<Refused> {
        Refused::of(self.purpose().refusal(index, highest)?, |index| index)
    }

    /// The ask as the machine takes it.
    pub(super) fn purpose(&self) -> Purpose {
        Purpose {
            claim: self.claim,
            format: self.format,
            max_step: self.max_step,
            offer: None,
        }
    }
}

/// Why a request was not admitted. `index` says which of its asks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refused {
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

impl Refused {
    /// `None` if the arrival is no refusal. `ask_of` gives the ask for the index of a fence.
    pub(super) fn of(arrival: Arrival, ask_of: impl Fn(usize) -> usize) -> Option<Refused> {
        Some(match arrival {
            Arrival::Admitted | Arrival::Waits { .. } => return None,
            Arrival::Stale { index, highest } => Refused::Stale {
                index: ask_of(index),
                highest,
            },
            Arrival::Missing { index } => Refused::Missing { index: ask_of(index) },
            Arrival::StepTooLarge { index, highest } => Refused::StepTooLarge {
                index: ask_of(index),
                highest,
            },
            Arrival::Overloaded => Refused::Overloaded,
            Arrival::Unstored => Refused::Unstored,
        })
    }
}
