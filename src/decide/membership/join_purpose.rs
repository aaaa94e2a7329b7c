//! Builds the transaction with which one of several active gates *joins* a resource, before it admits requests there.
//! The gate writes a *usage record* to the shared ledger (etcd), so that the other gates wait for its writes. It also
//! reads the resource's *mark*, its highest token. The transaction depends on the request that has caused the join.
//!
//! A gate that only refuses a request must leave no usage record. If it crashed, the next lock holder would wait for
//! it. So the first attempt writes the record only if the transaction's conditions show that the token passes. If they
//! can't show that, the gate compares the token with the mark in the response, and tries again if the token passes.

use super::{MarkLevel, PendingChange, PlanContext, PlannedOp, TxnCondition};
use crate::base::{Token, TokenFormat};
use crate::decide::fence::{ArrivalDecision, Claim};
use crate::decide::owner::Revision;

/// A token that comes with a join. It becomes the mark at once if it is higher and no other gate uses the resource.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct ProposedToken {
    /// The token.
    pub(crate) level: MarkLevel,
    /// The largest step by which the token may raise the mark.
    pub(crate) max_step: Option<u64>,
}

/// What the request that causes a join presents for the resource.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct JoinPurpose {
    pub(crate) claim: Claim,
    pub(crate) format: TokenFormat,
    pub(crate) max_step: Option<u64>,
    /// The proposed token: the claim's token, if the join may also raise the mark to it.
    pub(crate) proposed_token: Option<MarkLevel>,
}

impl JoinPurpose {
    /// The purpose of a join that succeeds whatever the mark is.
    pub(crate) const ANY: JoinPurpose = JoinPurpose {
        claim: Claim::Without { until_fenced: false },
        format: TokenFormat::Integer,
        max_step: None,
        proposed_token: None,
    };

    /// Whether `highest` refuses the request. `highest` is the mark. For a resource without a mark it is the floor, the
    /// lowest token that is accepted where marks may have been forgotten.
    pub(crate) fn is_refused_by(&self, highest: Option<Token>) -> bool {
        highest.is_some_and(|highest| self.refusal(0, highest).is_some())
    }

    /// Why `highest` refuses the request, if it does. `index` is the resource's position in the request.
    pub(crate) fn refusal(&self, index: usize, highest: Token) -> Option<ArrivalDecision> {
        match self.claim {
            Claim::Token(token) if token < highest => Some(ArrivalDecision::Stale { index, highest }),
            Claim::Token(token) => (highest < self.lowest_mark_for(token))
                .then_some(ArrivalDecision::StepTooLarge { index, highest }),
            Claim::Without { until_fenced } => until_fenced.then_some(ArrivalDecision::Missing { index }),
        }
    }

    /// The lowest mark from which `max_step` allows a raise to this token.
    fn lowest_mark_for(&self, token: Token) -> Token {
        Token(
            self.max_step
                .map_or(0, |step| token.0.saturating_sub(step.into())),
        )
    }

    /// The transaction of the join. `has_passed` says that the mark in the last response doesn't refuse the request.
    pub(super) fn txn_ops(&self, has_passed: bool, context: &PlanContext<'_>) -> Vec<PlannedOp> {
        let (branches, otherwise) = match has_passed || self.claim == JoinPurpose::ANY.claim {
            true => (self.raise_branches(context), vec![PlannedOp::PutUsage]),
            false => (
                [self.raise_branches(context), self.pass_branches(context)].concat(),
                vec![PlannedOp::DeleteUsage],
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
        let has_no_pending_change = vec![TxnCondition::PendingChangeIs(Revision(0))];
        vec![PlannedOp::If(
            has_no_pending_change,
            first_that_holds,
            vec![PlannedOp::DeleteUsage],
        )]
    }

    /// The branches for a proposed token that is higher than the mark. The token becomes the mark at once, or is stored
    /// as a pending change if another gate must first finish its writes.
    fn raise_branches(&self, context: &PlanContext<'_>) -> Vec<TxnBranch> {
        let Some(level) = self.proposed_token else {
            return Vec::new();
        };
        let is_higher =
            TxnCondition::MarkBetween(level.format, self.lowest_mark_for(level.token), level.token);
        let raise = vec![PlannedOp::PutUsage, PlannedOp::Mark(level)];
        let mut branches = Vec::new();
        if !context.is_held {
            branches.push((vec![TxnCondition::NoOthers, is_higher], raise.clone()));
        }
        if !context.is_held && !self.is_refused_by(context.floor) {
            branches.push(([&[TxnCondition::NoOthers], &HAS_NO_MARK[..]].concat(), raise));
        }
        branches.push((
            vec![is_higher],
            vec![
                PlannedOp::PutPendingChange(PendingChange::Raise(level)),
                PlannedOp::DeleteUsage,
            ],
        ));
        branches
    }

    /// The branches in which the request is not refused, and the join raises nothing.
    fn pass_branches(&self, context: &PlanContext<'_>) -> Vec<TxnBranch> {
        let mut branches = Vec::new();
        if let Claim::Token(token) = self.claim {
            let above = Token(token.0.saturating_add(1));
            let is_in_reach = TxnCondition::MarkBetween(self.format, self.lowest_mark_for(token), above);
            branches.push((vec![is_in_reach], vec![PlannedOp::PutUsage]));
        }
        // A proposed token has its own branch for a resource without a mark. Each further branch would cost the
        // ledger time at every raise.
        if self.proposed_token.is_none() && !self.is_refused_by(context.floor) {
            branches.push((HAS_NO_MARK.to_vec(), vec![PlannedOp::PutUsage]));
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

/// Some conditions, and the operations to run if they all hold.
type TxnBranch = (Vec<TxnCondition>, Vec<PlannedOp>);

const HAS_NO_MARK: [TxnCondition; 2] = [TxnCondition::MarkIs(Revision(0)), TxnCondition::FloorsAreKnown];
