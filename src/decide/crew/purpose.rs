//! The request that a gate joins a resource for, and the transaction of that join.
//!
//! A gate that only refuses a request must leave no use: after its crash, the next holder would wait for it. So the
//! first attempt records a use only where the store can tell that the token passes. If it can't tell, the answer does.

use super::{Act, Around, Level, Test, Want};
use crate::base::{Token, TokenFormat};
use crate::decide::fence::{Arrival, Claim};
use crate::decide::owner::Revision;

/// A token that a join may make the mark at once, if it is higher and no other gate is involved.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Offer {
    /// The token.
    pub level: Level,
    /// By how much it may raise the mark at most.
    pub max_step: Option<u64>,
}

/// What a request presents for the resource.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Purpose {
    pub(crate) claim: Claim,
    pub(crate) format: TokenFormat,
    pub(crate) max_step: Option<u64>,
    /// The claim's token, if the join may also raise the mark to it.
    pub(crate) offer: Option<Level>,
}

impl Purpose {
    /// For a join that no mark refuses.
    pub(crate) const ANY: Purpose = Purpose {
        claim: Claim::Without { until_fenced: false },
        format: TokenFormat::Integer,
        max_step: None,
        offer: None,
    };

    /// Whether the request is refused where this is the mark, or the floor of a resource without one.
    pub(crate) fn is_refused_by(&self, highest: Option<Token>) -> bool {
        highest.is_some_and(|highest| self.refusal(0, highest).is_some())
    }

    /// Why it is refused there, as part number `index` of its request.
    pub(crate) fn refusal(&self, index: usize, highest: Token) -> Option<Arrival> {
        match self.claim {
            Claim::Token(token) if token < highest => Some(Arrival::Stale { index, highest }),
            Claim::Token(token) => {
                (highest < self.least(token)).then_some(Arrival::StepTooLarge { index, highest })
            }
            Claim::Without { until_fenced } => until_fenced.then_some(Arrival::Missing { index }),
        }
    }

    /// The lowest mark from which the token is within reach.
    fn least(&self, token: Token) -> Token {
        Token(
            self.max_step
                .map_or(0, |step| token.0.saturating_sub(step.into())),
        )
    }

    /// The transaction. `has_passed` says that the last view doesn't refuse the request.
    pub(super) fn acts(&self, has_passed: bool, around: &Around<'_>) -> Vec<Act> {
        let (cases, otherwise) = match has_passed || self.claim == Purpose::ANY.claim {
            true => (self.raises(around), vec![Act::Use]),
            false => (
                [self.raises(around), self.passes(around)].concat(),
                vec![Act::Unuse],
            ),
        };
        #[cfg(fence_mistakes)]
        let (cases, otherwise) = match crate::mistakes::makes("join-records-no-use") {
            true => (self.raises(around), Vec::new()),
            false => (cases, otherwise),
        };
        let first_that_holds = cases.into_iter().rfold(otherwise, |otherwise, (tests, then)| {
            vec![Act::If(tests, then, otherwise)]
        });
        let has_no_want = vec![Test::WantIs(Revision(0))];
        vec![Act::If(has_no_want, first_that_holds, vec![Act::Unuse])]
    }

    /// Where the offer is higher than the mark: it becomes the mark, or a want if somebody is in the way.
    fn raises(&self, around: &Around<'_>) -> Vec<Case> {
        let Some(level) = self.offer else {
            return Vec::new();
        };
        let is_higher = Test::MarkBetween(level.format, self.least(level.token), level.token);
        let (raise, mut cases) = (vec![Act::Use, Act::Mark(level)], Vec::new());
        if !around.is_held {
            cases.push((vec![Test::NoOthers, is_higher], raise.clone()));
        }
        if !around.is_held && !self.is_refused_by(around.floor) {
            cases.push(([&[Test::NoOthers], &HAS_NO_MARK[..]].concat(), raise));
        }
        cases.push((vec![is_higher], vec![Act::Want(Want::Raise(level)), Act::Unuse]));
        cases
    }

    /// Where the request is not refused, and the join raises nothing.
    fn passes(&self, around: &Around<'_>) -> Vec<Case> {
        let mut cases = Vec::new();
        if let Claim::Token(token) = self.claim {
            let above = Token(token.0.saturating_add(1));
            let is_in_reach = Test::MarkBetween(self.format, self.least(token), above);
            cases.push((vec![is_in_reach], vec![Act::Use]));
        }
        // An offer has its own case for this, and each further one costs the store time at every raise.
        if self.offer.is_none() && !self.is_refused_by(around.floor) {
            cases.push((HAS_NO_MARK.to_vec(), vec![Act::Use]));
        }
        cases
    }
}

impl From<Offer> for Purpose {
    fn from(Offer { level, max_step }: Offer) -> Purpose {
        Purpose {
            claim: Claim::Token(level.token),
            format: level.format,
            max_step,
            offer: Some(level),
        }
    }
}

/// Tests, and what to do if they hold.
type Case = (Vec<Test>, Vec<Act>);

const HAS_NO_MARK: [Test; 2] = [Test::MarkIs(Revision(0)), Test::FloorsAreKnown];
