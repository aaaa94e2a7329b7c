//! The request that a gate joins a resource for, and the transaction of that join.
//!
//! A gate that only refuses a request must leave no use: after its crash, the next holder would wait for it. So the
//! first attempt records a use only where the store can tell that the token passes. If it can't tell, the answer does.

use super::{MarkLevel, PendingChange, PlanContext, PlannedOp, TxnCondition};
use crate::base::{Token, TokenFormat};
use crate::decide::fence::{ArrivalDecision, Claim};
use crate::decide::owner::Revision;

/// A token that a join may make the mark at once, if it is higher and no other gate is involved.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ProposedToken {
    /// The token.
    pub level: MarkLevel,
    /// By how much it may raise the mark at most.
    pub max_step: Option<u64>,
}

/// What a request presents for the resource.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct JoinPurpose {
    pub(crate) claim: Claim,
    pub(crate) format: TokenFormat,
    pub(crate) max_step: Option<u64>,
    /// The claim's token, if the join may also raise the mark to it.
    pub(crate) proposed_token: Option<MarkLevel>,
}

impl JoinPurpose {
    /// For a join that no mark refuses.
    pub(crate) const ANY: JoinPurpose = JoinPurpose {
        claim: Claim::Without { until_fenced: false },
        format: TokenFormat::Integer,
        max_step: None,
        proposed_token: None,
    };

    /// Whether the request is refused where this is the mark, or the floor of a resource without one.
    pub(crate) fn is_refused_by(&self, highest: Option<Token>) -> bool {
        highest.is_some_and(|highest| self.refusal(0, highest).is_some())
    }

    /// Why it is refused there, as part number `index` of its request.
    pub(crate) fn refusal(&self, index: usize, highest: Token) -> Option<ArrivalDecision> {
        match self.claim {
            Claim::Token(token) if token < highest => Some(ArrivalDecision::Stale { index, highest }),
            Claim::Token(token) => (highest < self.lowest_mark_for(token))
                .then_some(ArrivalDecision::StepTooLarge { index, highest }),
            Claim::Without { until_fenced } => until_fenced.then_some(ArrivalDecision::Missing { index }),
        }
    }

    /// The lowest mark from which the token is within reach.
    fn lowest_mark_for(&self, token: Token) -> Token {
        Token(
            self.max_step
                .map_or(0, |step| token.0.saturating_sub(step.into())),
        )
    }

    /// The transaction. `has_passed` says that the last view doesn't refuse the request.
    pub(super) fn txn_ops(&self, has_passed: bool, context: &PlanContext<'_>) -> Vec<PlannedOp> {
        let (branches, otherwise) = match has_passed || self.claim == JoinPurpose::ANY.claim {
            true => (self.raise_branches(context), vec![PlannedOp::Use]),
            false => (
                [self.raise_branches(context), self.pass_branches(context)].concat(),
                vec![PlannedOp::Unuse],
            ),
        };
        #[cfg(fence_mistakes)]
        let (branches, otherwise) = match crate::mistakes::makes("join-records-no-use") {
            true => (self.raise_branches(context), Vec::new()),
            false => (branches, otherwise),
        };
        let first_that_holds = branches.into_iter().rfold(otherwise, |otherwise, (tests, then)| {
            vec![PlannedOp::If(tests, then, otherwise)]
        });
        let has_no_pending_change = vec![TxnCondition::WantIs(Revision(0))];
        vec![PlannedOp::If(
            has_no_pending_change,
            first_that_holds,
            vec![PlannedOp::Unuse],
        )]
    }

    /// Where the offer is higher than the mark: it becomes the mark, or a want if somebody is in the way.
    fn raise_branches(&self, context: &PlanContext<'_>) -> Vec<TxnBranch> {
        let Some(level) = self.proposed_token else {
            return Vec::new();
        };
        let is_higher =
            TxnCondition::MarkBetween(level.format, self.lowest_mark_for(level.token), level.token);
        let (raise, mut branches) = (vec![PlannedOp::Use, PlannedOp::Mark(level)], Vec::new());
        if !context.is_held {
            branches.push((vec![TxnCondition::NoOthers, is_higher], raise.clone()));
        }
        if !context.is_held && !self.is_refused_by(context.floor) {
            branches.push(([&[TxnCondition::NoOthers], &HAS_NO_MARK[..]].concat(), raise));
        }
        branches.push((
            vec![is_higher],
            vec![PlannedOp::Want(PendingChange::Raise(level)), PlannedOp::Unuse],
        ));
        branches
    }

    /// Where the request is not refused, and the join raises nothing.
    fn pass_branches(&self, context: &PlanContext<'_>) -> Vec<TxnBranch> {
        let mut branches = Vec::new();
        if let Claim::Token(token) = self.claim {
            let above = Token(token.0.saturating_add(1));
            let is_in_reach = TxnCondition::MarkBetween(self.format, self.lowest_mark_for(token), above);
            branches.push((vec![is_in_reach], vec![PlannedOp::Use]));
        }
        // An offer has its own case for this, and each further one costs the store time at every raise.
        if self.proposed_token.is_none() && !self.is_refused_by(context.floor) {
            branches.push((HAS_NO_MARK.to_vec(), vec![PlannedOp::Use]));
        }
        branches
    }
}

impl From<ProposedToken> for JoinPurpose {
    fn from(ProposedToken { level, max_step }: ProposedToken) -> JoinPurpose {
        JoinPurpose {
            claim: Claim::Token(level.token),
            format: level.format,
            max_step,
            proposed_token: Some(level),
        }
    }
}

/// Tests, and what to do if they hold.
type TxnBranch = (Vec<TxnCondition>, Vec<PlannedOp>);

const HAS_NO_MARK: [TxnCondition; 2] = [TxnCondition::MarkIs(Revision(0)), TxnCondition::FloorsAreKnown];
