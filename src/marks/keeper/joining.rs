//! The way of a join to the ledger and back, and the other calls of a shared ledger to the keeper.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use super::active::{self, WaiterId, WaiterKind};
use super::fences::is_away;
use super::raises::{OfferFlag, Source};
use super::{Fence, Keeper, LapseWaiter, Refused};
use crate::base::{Token, TokenFormat};
use crate::decide::crew::{Level, Want};
use crate::decide::fence::Key;
use crate::decide::proof::{Case, CaseRegistry, Finding, NameId};
use crate::decide::resource::{JoinReply, JoinRequest, LedgerAnswer, OfferOutcome, ResourceEvent};
use crate::marks::ledger::{CrewReply, Floors, KeeperHandle, Presence, RaisedBy, StoreError};
use crate::observe::events::Actor;
use crate::observe::paced;
use crate::observe::statement::Raiser;

/// A join that the ledger has not answered yet.
struct PendingJoin {
    key: Key,
    name: Arc<str>,
    request: JoinRequest<Source>,
    offer_flag: Option<OfferFlag>,
}

impl Keeper {
    /// Gives a join to the ledger. The caller holds no lock.
    pub(super) fn join(
        self: &Arc<Self>,
        key: Key,
        name: Arc<str>,
        request: JoinRequest<Source>,
        offer_flag: Option<OfferFlag>,
    ) {
        let keeper = Arc::clone(self);
        let purpose = request.purpose;
        let join = PendingJoin {
            key,
            name: Arc::clone(&name),
            request,
            offer_flag,
        };
        self.fences.let_deletions_pass();
        match self.ledger.footprint().presence {
            Presence::Shared(crew) => {
                let offer = join.request.offered_by().zip(purpose.offer);
                let raised_by = offer.and_then(|(origin, level)| origin.record_for(level.token));
                let on_reply = move |result: Result<_, _>| keeper.joined(join, result.map(Some));
                crew.join(name, purpose, raised_by, Box::new(on_reply));
            }
            Presence::Alone(uses) => {
                let done = move |result: Result<(), _>| keeper.joined(join, result.map(|()| None));
                uses.join(NameId::of(&name), Box::new(done));
            }
            Presence::Unrecorded => unreachable!("a fence is away only if the ledger records uses"),
        }
    }

    /// Only a shared ledger has a reply.
    fn joined(self: &Arc<Self>, join: PendingJoin, result: Result<Option<CrewReply>, StoreError>) {
        let fence = &self
            .fences
            .at(join.key)
            .expect("a fence that joins stays in the table");
        // A ledger of one gate remembers a failed join too, until the gate leaves.
        if result.is_ok() || !self.fences.is_one_of_several {
            self.in_use.add(join.key, &join.name);
        }
        // Before the door opens, because a pipeline's command passes it without the lock.
        if let (Ok(Some(CrewReply { has_raised: true, .. })), Some(offer_flag)) = (&result, &join.offer_flag)
        {
            offer_flag.set();
        }
        let event = ResourceEvent::Joined {
            answer: self.join_answer(&join, &result),
            may_raise: join.request.has_offer() && self.is_owner() && !self.issuers.must_confirm(&join.name),
            request: join.request,
        };
        let mut slot = fence.active();
        let active = slot
            .as_deref_mut()
            .expect("a fence that joins keeps its active state");
        let deferred = self.handle(fence, active, event);
        if let Ok(Some(reply)) = &result {
            self.note_raiser(join.key, active, reply.raised_by.as_deref());
        }
        // The offer has begun a raise, so the door is still shut.
        if let Some(offer_flag) = join.offer_flag.filter(|_| deferred.has_raised) {
            offer_flag.set();
        }
        active::rest(&mut slot);
        drop(slot);
        self.carry_out(fence, deferred);
    }

    /// The ledger's result as the machine takes it. A failure goes to the log.
    fn join_answer(
        &self,
        join: &PendingJoin,
        result: &Result<Option<CrewReply>, StoreError>,
    ) -> LedgerAnswer<JoinReply> {
        match result {
            Ok(None) => LedgerAnswer::Done,
            Ok(Some(reply)) => LedgerAnswer::Shared(self.complete_reply(join, reply)),
            Err(error) => {
                log_failure(&join.name, error);
                LedgerAnswer::Failed
            }
        }
    }

    /// Adds what the watch knows of the resource's lock. A mark that the request can't be compared with goes to the log.
    fn complete_reply(&self, join: &PendingJoin, reply: &CrewReply) -> JoinReply {
        let mark = reply.standing.mark;
        let conflict = join.request.conflict_with(mark);
        if let Some(format) = conflict {
            log_failure(&join.name, &conflict_error(format, join.request.purpose.format));
        }
        let issuers = self
            .issuers
            .get()
            .filter(|_| mark.is_some() && conflict.is_none());
        JoinReply {
            standing: reply.standing,
            asked_at: self.clock.moment(reply.asked_at),
            offer: OfferOutcome::of(reply.has_raised, reply.has_wanted, reply.before),
            is_unheld: issuers
                .inspect(|issuers| issuers.note_raise(&join.name))
                .is_some_and(|issuers| issuers.is_unheld(&join.name)),
        }
    }
}

fn conflict_error(of_mark: TokenFormat, of_token: TokenFormat) -> StoreError {
    StoreError::Failed(format!(
        "its mark is a token of the format {}, which can't be compared with one of the format {}; give the resource \
         another name, or reset it",
        of_mark.as_str(),
        of_token.as_str()
    ))
}

fn log_failure(resource: &str, error: &StoreError) {
    if !matches!(error, StoreError::NotOwner) {
        paced!(error, resource, %error, "the use of a resource can't be recorded: its requests get 503");
    }
}

/// Waits until a fence has the store's mark, and raises nothing.
pub(super) struct MarkFetch<'a, 'k> {
    keeper: &'k Arc<Keeper>,
    fence: &'a Fence<'k>,
    name: &'a str,
    format: TokenFormat,
    waiter: Option<WaiterId>,
    lapse: Option<LapseWaiter>,
}

impl<'a, 'k> MarkFetch<'a, 'k> {
    pub(super) fn new(
        keeper: &'k Arc<Keeper>,
        fence: &'a Fence<'k>,
        name: &'a str,
        format: TokenFormat,
    ) -> Self {
        MarkFetch {
            keeper,
            fence,
            name,
            format,
            waiter: None,
            lapse: keeper.ownership.lapse_waiter(),
        }
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Refused>> {
        if self
            .lapse
            .as_mut()
            .is_some_and(|lapse| lapse.poll_lapsed(cx).is_ready())
        {
            return Poll::Ready(Err(Refused::NotOwner));
        }
        let mut slot = self.fence.active();
        if !self.keeper.fences.is_one_of_several || !is_away(self.fence, slot.as_deref()) {
            return Poll::Ready(Ok(()));
        }
        let active = active::open(&mut slot, self.fence);
        active.set_name(self.name);
        if self.waiter.is_some() && active.machine.has_join_failed() {
            return Poll::Ready(Err(Refused::Unstored));
        }
        let event = ResourceEvent::FetchMark { format: self.format };
        let deferred = self.keeper.handle(self.fence, active, event);
        active.register(&mut self.waiter, WaiterKind::Waiting, cx.waker());
        drop(slot);
        self.keeper.carry_out(self.fence, deferred);
        Poll::Pending
    }
}

impl Drop for MarkFetch<'_, '_> {
    fn drop(&mut self) {
        if let Some(id) = self.waiter {
            active::forget(self.fence, id);
        }
    }
}

impl KeeperHandle for Keeper {
    fn wanted(self: Arc<Self>, name: &str, want: Want, raised_by: RaisedBy) {
        let Some(fence) = self.fences.get(name) else {
            return;
        };
        let mut slot = fence.active();
        let active = active::open(&mut slot, &fence);
        active.set_name(name);
        let deferred = self.handle(&fence, active, ResourceEvent::Wanted(want));
        self.note_raiser(fence.key(), active, raised_by.as_deref());
        active::rest(&mut slot);
        drop(slot);
        self.carry_out(&fence, deferred);
    }

    fn leave_early(&self) -> Option<Duration> {
        self.end_brief_uses()
    }

    fn has_waiters(&self, name: &str) -> bool {
        let fence = self.fences.get(name);
        fence.is_some_and(|fence| {
            fence
                .active()
                .as_ref()
                .is_some_and(|active| active.count(WaiterKind::Waiting) > 0)
        })
    }

    fn is_new_name(&self, name: &str) -> bool {
        self.doubts.name_before(name).is_none()
    }

    fn set_floors(&self, floors: Floors) {
        self.fences.floors.store(Arc::new(floors));
    }

    fn lifted(&self, name: &str, before: Token, level: Level) {
        let source = self
            .raises
            .source(level.token, level.format, Actor::Watch, Raiser::default());
        self.raises.tell_raise(name, level, Some(before), &source);
        self.raises.remember(self.fences.key(name), source);
    }

    fn forgotten(&self, names: &[Arc<str>]) {
        self.metrics.forgetting.marks.inc_by(names.len() as u64);
        names.iter().for_each(|name| self.note_forgotten(name));
    }

    fn lost_case(&self, number: u64) -> Option<Arc<Case>> {
        self.doubts.lost_case(number)
    }

    fn found(self: Arc<Self>, case: Arc<Case>, finding: Finding) {
        self.report([(case, finding)]);
    }

    fn is_settled(&self) -> bool {
        Keeper::is_settled(self) && !self.doubts.has_open_cases()
    }

    fn follows_marks(&self) -> bool {
        self.issuers.get().is_some()
    }

    fn hear_of_mark(&self, name: &str, exists: bool) {
        match exists {
            true => self.issuers.note_raise(name),
            false => self.note_forgotten(name),
        }
    }

    fn cases(&self) -> &CaseRegistry {
        &self.doubts.cases
    }
}
