//! The transitions of a resource's state machine while the gate *joins* the resource.
//!
//! A gate must join before it admits a request: it writes a usage record to the *ledger* (its durable storage), so that
//! new lock holders wait for its writes, also after a crash. A ledger that several active gates share also returns the
//! *mark*, the resource's highest token. A join can carry a *proposed token*. In the same transaction, a shared ledger
//! then *raises* the mark to that token, or stores it as a *pending change* if other gates must finish first.

use super::cached_mark::CachedMark;
use super::effect::{JoinRequest, ResourceEffect, ResourceNotification};
use super::event::{JoinReply, LedgerResponse, ProposalOutcome, ResourceContext};
use super::{JoinState, ResourceTransition};
use crate::base::{Moment, TokenFormat};
use crate::decide::fence::{Claim, ClaimComparison, FenceEffects};
use crate::decide::membership::{JoinPurpose, JoinResult, MarkLevel};

impl<O: Clone, C: ResourceContext> ResourceTransition<'_, O, C> {
    pub(super) fn fetch_mark(&mut self, format: TokenFormat) {
        self.machine.format.get_or_insert(format);
        if self.can_start_join() {
            self.start_join(JoinRequest {
                purpose: JoinPurpose {
                    format,
                    ..JoinPurpose::ANY
                },
                is_operator: false,
                proposed_by: None,
            });
        }
    }

    pub(super) fn can_start_join(&self) -> bool {
        self.is_unjoined() && !self.machine.is_joining()
    }

    pub(super) fn start_join(&mut self, request: JoinRequest<O>) {
        self.machine.join = JoinState::Pending;
        self.effects.push(ResourceEffect::Join(request));
    }

    /// The token that a join may raise the mark to. A shared ledger raises at once, so no token is proposed while this
    /// gate waits for writes that the ledger doesn't know of.
    pub(super) fn proposed_token_of(&self, purpose: &JoinPurpose, now: Moment) -> Option<MarkLevel> {
        let Claim::Token(token) = purpose.claim else {
            return None;
        };
        let context = &self.context;
        let has_to_wait = || context.has_lost_session(now) || context.waits_for_rename(Some(token));
        let level = MarkLevel {
            token,
            format: purpose.format,
            is_vacant: false,
        };
        (!context.is_shared() || !has_to_wait()).then_some(level)
    }

    pub(super) fn joined(
        &mut self,
        mut request: JoinRequest<O>,
        response: LedgerResponse<JoinReply>,
        may_raise: bool,
        now: Moment,
    ) {
        self.machine.join = JoinState::Idle;
        self.effects.push(ResourceEffect::WakeWaiting);
        match response {
            LedgerResponse::Failed => self.machine.join = JoinState::Failed,
            LedgerResponse::Shared(reply) if request.conflict_with(reply.join_result.mark).is_some() => {
                self.machine.join = JoinState::Failed;
                self.effects.push(ResourceEffect::Leave);
            }
            // A raise has begun while the join was under way, so the join's response no longer matters.
            _ if !self.is_unjoined() => {}
            LedgerResponse::Done => self.open_with_known_mark(),
            LedgerResponse::Shared(reply) => self.apply_reply(&mut request, &reply, now),
        }
        if let Some(origin) = request.proposed_by.filter(|_| may_raise) {
            self.raise_unused_proposal(&request.purpose, &origin, now);
        }
    }

    fn open_with_known_mark(&mut self) {
        let mark = self.machine.core.mark();
        self.machine.is_joined_without_mark = mark.is_none();
        self.machine.core.load_mark(self.fast_path, mark, true);
    }

    /// Applies a shared ledger's reply. Takes the origin out of `request` if the join has used the proposed token.
    fn apply_reply(&mut self, request: &mut JoinRequest<O>, reply: &JoinReply, now: Moment) {
        let remembered = self.machine.core.mark();
        let has_raised = matches!(reply.proposal, ProposalOutcome::Raised { .. });
        let join_result = &reply.join_result;
        let mark = join_result.mark.map(|mark| mark.token);
        self.machine.raised_by = None;
        self.fast_path.set_vacant(reply.is_unheld && !has_raised);
        self.apply_join_result(join_result, has_raised);
        self.machine
            .core
            .load_mark(self.fast_path, mark, join_result.is_joined);
        let mut effects = FenceEffects::default();
        if let Some(pending_change) = join_result.pending {
            effects = self.follow(pending_change, now);
        } else if !join_result.is_joined {
            self.cache_mark(join_result, request.purpose.format, reply.asked_at);
        }
        if mark != remembered && !has_raised {
            self.notify(ResourceNotification::RaisedElsewhere);
        }
        // This comes before the effects, because it decides whether the pending change is this gate's own raise.
        self.record_proposal(request, reply);
        self.push_effects(effects);
    }

    fn cache_mark(&mut self, join_result: &JoinResult, format: TokenFormat, asked_at: Moment) {
        let mark = join_result.mark.map(|mark| mark.token);
        let highest = mark.or_else(|| self.context.floor(format));
        self.machine.cached_mark = highest.map(|highest| CachedMark {
            highest,
            format,
            asked_at,
        });
    }

    /// Reports what the join has done with its proposed token.
    fn record_proposal(&mut self, request: &mut JoinRequest<O>, reply: &JoinReply) {
        let Some(level) = request.purpose.proposed_token else {
            return;
        };
        let origin = request
            .proposed_by
            .take_if(|_| reply.proposal != ProposalOutcome::Unused);
        match (reply.proposal, origin) {
            (ProposalOutcome::Raised { before }, Some(origin)) => {
                self.notify(ResourceNotification::RaisedByJoin {
                    level,
                    before,
                    origin,
                });
            }
            (ProposalOutcome::Pending, Some(origin)) => {
                self.machine.raised_by = Some(origin.clone());
                self.notify(ResourceNotification::RaiseBegun(origin));
            }
            _ if reply
                .join_result
                .mark
                .is_some_and(|mark| mark.token == level.token) =>
            {
                self.notify(ResourceNotification::HolderReturned);
            }
            _ => {}
        }
    }

    /// Starts a raise for a proposed token that the join has not used, because another gate or a changed floor has
    /// prevented that. (A floor is the lowest valid token of a resource without a mark.) If the raise waited for the
    /// request's next arrival, a pipeline's commands would raise their marks one by one.
    fn raise_unused_proposal(&mut self, purpose: &JoinPurpose, origin: &O, now: Moment) {
        let Some(level) = purpose.proposed_token else {
            return;
        };
        let core = &self.machine.core;
        let is_raise = core.compare(purpose.claim) == ClaimComparison::Raise
            && core.exceeds_max_step(purpose.claim, purpose.max_step).is_none();
        if self.is_unjoined() || !is_raise || self.floor_refusal(purpose, 0).is_some() {
            return;
        }
        let not_before = self.context.not_before(None, now);
        let effects = self
            .machine
            .core
            .raise(self.fast_path, level.token, now, not_before);
        self.accept_token(effects, || origin.clone(), now);
    }
}
