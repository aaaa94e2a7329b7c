//! The gate joins a resource whose fence is away, and takes the ledger's answer.

use super::cached_mark::CachedMark;
use super::effect::{JoinRequest, Notification, ResourceEffect};
use super::event::{JoinReply, LedgerAnswer, OfferOutcome, ResourceContext};
use super::{JoinState, Transition};
use crate::base::{Moment, TokenFormat};
use crate::decide::crew::{Level, Purpose, Standing};
use crate::decide::fence::{Claim, Comparison, Effects};

impl<O: Clone, C: ResourceContext> Transition<'_, O, C> {
    pub(super) fn fetch_mark(&mut self, format: TokenFormat) {
        self.machine.format.get_or_insert(format);
        if self.can_start_join() {
            self.start_join(JoinRequest {
                purpose: Purpose {
                    format,
                    ..Purpose::ANY
                },
                is_operator: false,
                offered_by: None,
            });
        }
    }

    pub(super) fn can_start_join(&self) -> bool {
        self.is_away() && !self.machine.is_joining()
    }

    pub(super) fn start_join(&mut self, request: JoinRequest<O>) {
        self.machine.join = JoinState::Pending;
        self.effects.push(ResourceEffect::Join(request));
    }

    /// The token that a join may raise the mark to. A shared ledger does that at once, so there is no offer while this
    /// gate waits for writes that the ledger doesn't know of.
    pub(super) fn offer_of(&self, purpose: &Purpose, now: Moment) -> Option<Level> {
        let Claim::Token(token) = purpose.claim else {
            return None;
        };
        let context = &self.context;
        let has_to_wait = || context.has_lost_session(now) || context.waits_for_rename(Some(token));
        let level = Level {
            token,
            format: purpose.format,
            is_vacant: false,
        };
        (!context.is_shared() || !has_to_wait()).then_some(level)
    }

    pub(super) fn joined(
        &mut self,
        mut request: JoinRequest<O>,
        answer: LedgerAnswer<JoinReply>,
        may_raise: bool,
        now: Moment,
    ) {
        self.machine.join = JoinState::Idle;
        self.effects.push(ResourceEffect::WakeWaiting);
        match answer {
            LedgerAnswer::Failed => self.machine.join = JoinState::Failed,
            LedgerAnswer::Shared(reply) if request.conflict_with(reply.standing.mark).is_some() => {
                self.machine.join = JoinState::Failed;
                self.effects.push(ResourceEffect::Leave);
            }
            // A raise has overtaken the join.
            _ if !self.is_away() => {}
            LedgerAnswer::Done => self.open_with_known_mark(),
            LedgerAnswer::Shared(reply) => self.take_reply(&mut request, &reply, now),
        }
        if let Some(origin) = request.offered_by.filter(|_| may_raise) {
            self.raise_unused_offer(&request.purpose, &origin, now);
        }
    }

    fn open_with_known_mark(&mut self) {
        let mark = self.machine.core.mark();
        self.machine.is_joined_without_mark = mark.is_none();
        self.machine.core.learn(self.door, mark, true);
    }

    /// Takes the origin out of `request` if the join has used its offer.
    fn take_reply(&mut self, request: &mut JoinRequest<O>, reply: &JoinReply, now: Moment) {
        let remembered = self.machine.core.mark();
        let has_raised = matches!(reply.offer, OfferOutcome::Raised { .. });
        let standing = &reply.standing;
        let mark = standing.mark.map(|mark| mark.token);
        self.machine.raised_by = None;
        self.door.set_vacant(reply.is_unheld && !has_raised);
        self.take_standing(standing, has_raised);
        self.machine.core.learn(self.door, mark, standing.is_joined);
        let mut effects = Effects::default();
        if let Some(want) = standing.want {
            effects = self.follow(want, now);
        } else if !standing.is_joined {
            self.cache_mark(standing, request.purpose.format, reply.asked_at);
        }
        if mark != remembered && !has_raised {
            self.notify(Notification::RaisedElsewhere);
        }
        // Before the effects, because the offer decides whether the want is this gate's own raise.
        self.note_offer(request, reply);
        self.pass_on(effects);
    }

    fn cache_mark(&mut self, standing: &Standing, format: TokenFormat, asked_at: Moment) {
        let mark = standing.mark.map(|mark| mark.token);
        let highest = mark.or_else(|| self.context.floor(format));
        self.machine.cached_mark = highest.map(|highest| CachedMark {
            highest,
            format,
            asked_at,
        });
    }

    fn note_offer(&mut self, request: &mut JoinRequest<O>, reply: &JoinReply) {
        let Some(level) = request.purpose.offer else {
            return;
        };
        let origin = request
            .offered_by
            .take_if(|_| reply.offer != OfferOutcome::Unused);
        match (reply.offer, origin) {
            (OfferOutcome::Raised { before }, Some(origin)) => {
                self.notify(Notification::RaisedByJoin {
                    level,
                    before,
                    origin,
                });
            }
            (OfferOutcome::Wanted, Some(origin)) => {
                self.machine.raised_by = Some(origin.clone());
                self.notify(Notification::RaiseBegun(origin));
            }
            _ if reply.standing.mark.is_some_and(|mark| mark.token == level.token) => {
                self.notify(Notification::HolderReturned);
            }
            _ => {}
        }
    }

    /// Another user or a new floor has kept the join from raising the mark. The raise starts now, and not only when the
    /// request arrives again. Otherwise a pipeline's commands would raise their marks one by one.
    fn raise_unused_offer(&mut self, purpose: &Purpose, origin: &O, now: Moment) {
        let Some(level) = purpose.offer else { return };
        let core = &self.machine.core;
        let is_raise = core.compare(purpose.claim) == Comparison::Raise
            && core.leaps(purpose.claim, purpose.max_step).is_none();
        if self.is_away() || !is_raise || self.floor_refusal(purpose, 0).is_some() {
            return;
        }
        let hold = self.context.hold(None, now);
        let effects = self.machine.core.raise(self.door, level.token, now, hold);
        self.accept_token(effects, || origin.clone(), now);
    }
}
