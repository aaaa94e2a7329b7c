//! Sends a *join* to the ledger, and gives the response to the resource's state machine. The ledger is the durable
//! storage of the marks, each resource's highest token. A gate joins a resource before it admits a request there: it
//! records in the ledger that it uses the resource. If several gates share the ledger, the response has the present
//! mark. A join can carry a *proposed token*, which raises the mark in the same step.
//!
//! This file also implements [`KeeperHandle`], through which a ledger that several active gates share calls the keeper.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use super::active::{self, WaiterId, WaiterKind};
use super::fences::is_unjoined;
use super::raises::{ProposalFlag, TokenOrigin};
use super::{AdmissionError, ExpiryWaiter, Fence, Keeper};
use crate::base::{Token, TokenFormat};
use crate::decide::fence::ResourceKey;
use crate::decide::membership::{MarkLevel, PendingChange};
use crate::decide::proof::{OrphanRegistry, OrphanedSession, ProbeFinding, ResourceId};
use crate::decide::resource::{JoinReply, JoinRequest, LedgerResponse, ProposalOutcome, ResourceEvent};
use crate::marks::ledger::{Floors, JoinResponse, KeeperHandle, LedgerError, RaisedBy, UsageTracking};
use crate::observe::events::RaiseSource;
use crate::observe::paced;
use crate::observe::statement::RaiserInfo;

/// A join that the ledger has not answered yet.
struct PendingJoin {
    key: ResourceKey,
    name: Arc<str>,
    request: JoinRequest<TokenOrigin>,
    proposal_flag: Option<ProposalFlag>,
}

impl Keeper {
    /// Submits a join to the ledger. The caller holds no lock.
    pub(super) fn join(
        self: &Arc<Self>,
        key: ResourceKey,
        name: Arc<str>,
        request: JoinRequest<TokenOrigin>,
        proposal_flag: Option<ProposalFlag>,
    ) {
        let keeper = Arc::clone(self);
        let purpose = request.purpose;
        let join = PendingJoin {
            key,
            name: Arc::clone(&name),
            request,
            proposal_flag,
        };
        self.fences.wait_for_deletions();
        match self.ledger.recovery_record().usage_tracking {
            UsageTracking::Shared(group) => {
                let proposal = join.request.proposed_by().zip(purpose.proposed_token);
                let raised_by = proposal.and_then(|(origin, level)| origin.record_for(level.token));
                let on_reply = move |result: Result<_, _>| keeper.on_join_response(join, result.map(Some));
                group.join(name, purpose, raised_by, Box::new(on_reply));
            }
            UsageTracking::Alone(uses) => {
                let done = move |result: Result<(), _>| keeper.on_join_response(join, result.map(|()| None));
                uses.join(ResourceId::of(&name), Box::new(done));
            }
            UsageTracking::Unrecorded => {
                unreachable!("a fence is unjoined only if the ledger has usage records")
            }
        }
    }

    /// Handles the ledger's response to a join. Only a shared ledger gives a reply; a single gate's gives `Ok(None)`.
    fn on_join_response(
        self: &Arc<Self>,
        join: PendingJoin,
        result: Result<Option<JoinResponse>, LedgerError>,
    ) {
        let fence = &self
            .fences
            .at(join.key)
            .expect("a fence that joins stays in the table");
        // A single gate's ledger remembers a failed join too, until the gate leaves.
        if result.is_ok() || !self.fences.is_one_of_several {
            self.in_use.add(join.key, &join.name);
        }
        // Set the flag before the fast path opens, because a pipelined command takes that path without the lock.
        if let (Ok(Some(JoinResponse { has_raised: true, .. })), Some(proposal_flag)) =
            (&result, &join.proposal_flag)
        {
            proposal_flag.set();
        }
        let event = ResourceEvent::Joined {
            response: self.join_response(&join, &result),
            may_raise: join.request.has_proposal()
                && self.is_owner()
                && !self.issuers.must_confirm(&join.name),
            request: join.request,
        };
        let mut slot = fence.active();
        let active = slot
            .as_deref_mut()
            .expect("a fence that joins keeps its active state");
        let deferred = self.handle(fence, active, event);
        if let Ok(Some(reply)) = &result {
            self.record_raiser(join.key, active, reply.raised_by.as_deref());
        }
        // The proposed token has begun a raise, so the fast path is still shut.
        if let Some(proposal_flag) = join.proposal_flag.filter(|_| deferred.has_raised) {
            proposal_flag.set();
        }
        active::drop_if_idle(&mut slot);
        drop(slot);
        self.carry_out(fence, deferred);
    }

    /// Converts the ledger's result for the state machine, and logs a failure.
    fn join_response(
        &self,
        join: &PendingJoin,
        result: &Result<Option<JoinResponse>, LedgerError>,
    ) -> LedgerResponse<JoinReply> {
        match result {
            Ok(None) => LedgerResponse::Done,
            Ok(Some(reply)) => LedgerResponse::Shared(self.complete_reply(join, reply)),
            Err(error) => {
                log_failure(&join.name, error);
                LedgerResponse::Failed
            }
        }
    }

    /// Adds to the reply what the lock services know of the resource's lock. Logs an error if the mark's format can't
    /// be compared with the request's.
    fn complete_reply(&self, join: &PendingJoin, reply: &JoinResponse) -> JoinReply {
        let mark = reply.join_result.mark;
        let conflict = join.request.conflict_with(mark);
        if let Some(format) = conflict {
            log_failure(&join.name, &conflict_error(format, join.request.purpose.format));
        }
        let issuers = self
            .issuers
            .get()
            .filter(|_| mark.is_some() && conflict.is_none());
        JoinReply {
            join_result: reply.join_result,
            asked_at: self.clock.moment(reply.sent_at),
            proposal: ProposalOutcome::of(reply.has_raised, reply.wrote_pending_change, reply.before),
            is_unheld: issuers
                .inspect(|issuers| issuers.record_raise(&join.name))
                .is_some_and(|issuers| issuers.is_unheld(&join.name)),
        }
    }
}

fn conflict_error(of_mark: TokenFormat, of_token: TokenFormat) -> LedgerError {
    LedgerError::Failed(format!(
        "its mark is a token of the format {}, which can't be compared with one of the format {}; give the resource \
         another name, or reset it",
        of_mark.as_str(),
        of_token.as_str()
    ))
}

fn log_failure(resource: &str, error: &LedgerError) {
    if !matches!(error, LedgerError::NotOwner) {
        paced!(error, resource, %error, "the use of a resource can't be recorded: its requests get 503");
    }
}

/// Waits until a resource's state in memory has the shared ledger's mark. It joins if needed, and raises nothing.
pub(super) struct MarkFetch<'a, 'k> {
    keeper: &'k Arc<Keeper>,
    fence: &'a Fence<'k>,
    name: &'a str,
    format: TokenFormat,
    waiter: Option<WaiterId>,
    expiry: Option<ExpiryWaiter>,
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
            expiry: keeper.ownership.expiry_waiter(),
        }
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), AdmissionError>> {
        if self
            .expiry
            .as_mut()
            .is_some_and(|expiry| expiry.poll_expired(cx).is_ready())
        {
            return Poll::Ready(Err(AdmissionError::NotOwner));
        }
        let mut slot = self.fence.active();
        if !self.keeper.fences.is_one_of_several || !is_unjoined(self.fence, slot.as_deref()) {
            return Poll::Ready(Ok(()));
        }
        let active = active::get_or_create(&mut slot, self.fence);
        active.set_name(self.name);
        if self.waiter.is_some() && active.machine.has_join_failed() {
            return Poll::Ready(Err(AdmissionError::Unstored));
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
            active::remove_waiter(self.fence, id);
        }
    }
}

impl KeeperHandle for Keeper {
    fn on_pending_change(self: Arc<Self>, name: &str, pending_change: PendingChange, raised_by: RaisedBy) {
        let Some(fence) = self.fences.get(name) else {
            return;
        };
        let mut slot = fence.active();
        let active = active::get_or_create(&mut slot, &fence);
        active.set_name(name);
        let deferred = self.handle(&fence, active, ResourceEvent::ChangePending(pending_change));
        self.record_raiser(fence.key(), active, raised_by.as_deref());
        active::drop_if_idle(&mut slot);
        drop(slot);
        self.carry_out(&fence, deferred);
    }

    fn release_eagerly(&self) -> Option<Duration> {
        self.release_eagerly()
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
        self.doubts.name_in_previous_run(name).is_none()
    }

    fn set_floors(&self, floors: Floors) {
        self.fences.floors.store(Arc::new(floors));
    }

    fn on_unjoined_raise(&self, name: &str, before: Token, level: MarkLevel) {
        let source = self.raises.origin(
            level.token,
            level.format,
            RaiseSource::Watch,
            RaiserInfo::default(),
        );
        self.raises
            .report_immediate_raise(name, level, Some(before), &source);
        self.raises.remember(self.fences.key(name), source);
    }

    fn on_marks_forgotten(&self, names: &[Arc<str>]) {
        self.metrics.forgetting.marks.inc_by(names.len() as u64);
        names.iter().for_each(|name| self.record_forgotten(name));
    }

    fn lost_session_orphan(&self, number: u64) -> Option<Arc<OrphanedSession>> {
        self.doubts.lost_orphan(number)
    }

    fn on_probe_finding(self: Arc<Self>, orphan: Arc<OrphanedSession>, finding: ProbeFinding) {
        self.report([(orphan, finding)]);
    }

    fn is_settled(&self) -> bool {
        Keeper::is_settled(self) && !self.doubts.has_open_orphans()
    }

    fn follows_marks(&self) -> bool {
        self.issuers.get().is_some()
    }

    fn on_mark_event(&self, name: &str, exists: bool) {
        match exists {
            true => self.issuers.record_raise(name),
            false => self.record_forgotten(name),
        }
    }

    fn orphans(&self) -> &OrphanRegistry {
        &self.doubts.orphans
    }
}
