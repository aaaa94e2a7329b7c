//! This gate's *memberships*, and when each is due for an etcd transaction (`store.active: all`). There is no I/O here.
//!
//! A gate *joins* a resource before it admits writes to it, by storing a usage record, and *leaves* by deleting the
//! record. A change of the resource's mark (its highest token) waits as a *pending change* until the other gates have
//! left. A [`Membership`] is the state machine that plans these steps for one resource. The writer, the task that sends
//! the transactions, takes the planned operations from this table, and returns etcd's responses to it.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::handle::JoinWaiter;
use super::leaves::LazyLeaves;
use super::linger::FULL_BATCH;
use super::lost;
use super::raisers::ResourceRaisers;
use super::registration::Registration;
use super::resource_txn::ResourceOutcome;
use super::roster::RosterChange;
use super::wait_reason::why_waiting;
use crate::base::TokenFormat;
use crate::base::backoff::Backoff;
use crate::decide::membership::{
    GateId, JoinPurpose, MarkLevel, Membership, PendingChange, PlanContext, PlannedOp, PlannedStep,
    RequestedChange,
};
use crate::decide::owner::Revision;
use crate::decide::proof::{RaiseWait, ResourceId};
use crate::marks::ledger::{Floors, JoinResponse, LedgerError, RaisedBy, ResetAudit};

pub(super) struct MembershipTable {
    registration: Rc<Registration>,
    pub(crate) floors: Floors,
    slots: HashMap<ResourceId, MembershipSlot>,
    due_queue: BTreeSet<(Instant, ResourceId)>,
    pub(crate) leaves: LazyLeaves,
    /// The resources whose change waits for other gates.
    waiting: BTreeSet<ResourceId>,
    /// The latency of a transaction that doesn't queue in etcd.
    pub(crate) round_trip: Duration,
}

pub(super) struct MembershipSlot {
    pub(crate) name: Arc<str>,
    pub(crate) audit: Option<ResetAudit>,
    pub(crate) raisers: ResourceRaisers,
    membership: Membership,
    /// The format of this gate's own token. It selects the floor, the lowest valid token for a resource without a mark.
    format: TokenFormat,
    /// Whether this gate's join has just written a pending change.
    wrote_pending_change: bool,
    waiter: Option<JoinWaiter>,
    due: Option<Instant>,
    /// How long a waiting membership pauses before it reads the resource from etcd again.
    pause: Duration,
}

/// When a successful transaction was sent, and its revision.
#[derive(Clone, Copy)]
pub(super) struct TransactionCommit {
    pub(crate) sent_at: Instant,
    /// etcd's revision after the transaction.
    pub(crate) revision: Revision,
}

impl MembershipSlot {
    pub(super) fn pending_change(&self) -> Option<PendingChange> {
        self.membership
            .view()
            .pending
            .map(|(pending_change, _)| pending_change)
    }

    /// Applies a pending change from the watch of etcd. Returns what [`Membership::on_pending_change`] does: whether to pass it on.
    fn apply_pending_change(&mut self, pending: RosterChange) -> bool {
        let is_new = self
            .membership
            .on_pending_change(pending.pending_change, pending.revision);
        if self.membership.view().pending == Some((pending.pending_change, pending.revision)) {
            self.raisers.pending = pending.raised_by;
        }
        is_new
    }

    /// Drops the raisers (the records of who has sent a token) that etcd's latest response has made obsolete. They must
    /// not stay, because the same token can come again after a reset.
    fn update_raisers(&mut self, of_highest: RaisedBy) {
        self.raisers.pending = self.pending_change().and(of_highest);
        if !self.membership.has_own() && self.membership.proposed_token().is_none() {
            self.raisers.own = None;
        }
    }
}

impl MembershipTable {
    pub(super) fn new(registration: Rc<Registration>, floors: Floors) -> MembershipTable {
        MembershipTable {
            registration,
            floors,
            slots: HashMap::new(),
            due_queue: BTreeSet::new(),
            leaves: LazyLeaves::default(),
            waiting: BTreeSet::new(),
            round_trip: Duration::ZERO,
        }
    }

    pub(super) fn slot(&self, id: ResourceId) -> &MembershipSlot {
        &self.slots[&id]
    }

    pub(super) fn join(
        &mut self,
        name: Arc<str>,
        purpose: JoinPurpose,
        raised_by: RaisedBy,
        waiter: JoinWaiter,
    ) {
        let (id, slot) = self.attach_waiter(name, Some(purpose.format), waiter);
        slot.raisers.own = raised_by;
        slot.membership.join_for(purpose);
        self.schedule(id, Duration::ZERO);
    }

    /// Finishes a change of the mark: this gate's `own`, or another gate's if that is `None`.
    pub(super) fn conclude(
        &mut self,
        name: Arc<str>,
        own: Option<RequestedChange>,
        audit: Option<ResetAudit>,
        raised_by: RaisedBy,
        waiter: JoinWaiter,
    ) {
        let format = own.map(|own| own.level().format);
        let (id, slot) = self.attach_waiter(name, format, waiter);
        slot.audit = audit.or(slot.audit.take());
        slot.raisers.add_own(raised_by);
        slot.membership.conclude_change(own);
        // The other gates hear of the pending change at about the same time as this one. If a short wait lets them
        // leave first, this gate's next transaction can already join.
        let wait = match std::mem::take(&mut slot.wrote_pending_change) {
            true => self.round_trip / 8,
            false => Duration::ZERO,
        };
        self.schedule(id, wait);
    }

    fn attach_waiter(
        &mut self,
        name: Arc<str>,
        format: Option<TokenFormat>,
        waiter: JoinWaiter,
    ) -> (ResourceId, &mut MembershipSlot) {
        let id = ResourceId::of(&name);
        self.leaves.remove(id);
        let slot = self.slots.entry(id).or_insert_with(|| MembershipSlot {
            name,
            audit: None,
            raisers: ResourceRaisers::default(),
            membership: Membership::default(),
            format: TokenFormat::Integer,
            wrote_pending_change: false,
            waiter: None,
            due: None,
            pause: PAUSE_MIN,
        });
        slot.format = format.unwrap_or(slot.format);
        // Don't poll too soon: a read in flight would delay the reaction to an event of the watch.
        let pause = (4 * self.round_trip).clamp(PAUSE_MIN, PAUSE_MAX);
        slot.waiter = Some(waiter);
        slot.pause = pause;
        (id, slot)
    }

    /// Tells the other gates of a higher token, while this gate still waits for its own older writes.
    pub(super) fn announce(&mut self, name: &str, level: MarkLevel, raised_by: RaisedBy) {
        let id = ResourceId::of(name);
        let Some(slot) = self.slots.get_mut(&id) else {
            return;
        };
        slot.raisers.add_own(raised_by);
        slot.membership.announce(level);
        slot.format = level.format;
        // Most older writes end within this wait. Then one transaction is enough for the whole raise.
        let wait = if slot.membership.is_joined() {
            TYPICAL_DRAIN_TIME
        } else {
            Duration::ZERO
        };
        self.schedule(id, wait);
    }

    pub(super) fn leave(&mut self, id: ResourceId) {
        if let Some(slot) = self.slots.get_mut(&id).filter(|slot| slot.membership.is_joined()) {
            slot.membership.leave();
            match slot.pending_change() {
                Some(_) => self.schedule(id, Duration::ZERO),
                None => self.leaves.add(id),
            }
        }
    }

    /// Schedules the memberships that an event of the watch, or the end of a wait, may affect.
    pub(super) fn process_events(&mut self) {
        let changed_resources = std::mem::take(&mut self.registration.roster.borrow_mut().changed_resources);
        for id in changed_resources {
            self.forward_pending_change(id);
            let is_over = !self
                .registration
                .roster
                .borrow()
                .pending_changes
                .contains_key(&id);
            if is_over && self.waiting.contains(&id) {
                // The new holder's gate joins in the transaction that reads the outcome.
                if let Some(slot) = self.slots.get_mut(&id).filter(|slot| slot.membership.has_own()) {
                    slot.membership.conclude(None);
                }
                self.schedule(id, Duration::ZERO);
            } else if !is_over && self.leaves.remove(id) {
                self.schedule(id, Duration::ZERO);
            }
        }
        if self.registration.needs_recheck.take() {
            for id in self.waiting.clone() {
                self.schedule(id, Duration::ZERO);
            }
        }
    }

    /// Passes the resource's pending change, as known from the watch, on to the membership and to the keeper.
    fn forward_pending_change(&mut self, id: ResourceId) {
        let Some(slot) = self.slots.get_mut(&id) else {
            return;
        };
        let known = self
            .registration
            .roster
            .borrow()
            .pending_changes
            .get(&id)
            .cloned();
        let is_new = known.is_some_and(|pending| slot.apply_pending_change(pending));
        if let Some((pending_change, _)) = slot
            .membership
            .view()
            .pending
            .filter(|_| is_new || slot.membership.is_joined())
            && let Some(keeper) = self.registration.keeper()
        {
            keeper.on_pending_change(&slot.name, pending_change, slot.raisers.pending.clone());
        }
    }

    fn schedule(&mut self, id: ResourceId, wait: Duration) {
        let (Some(slot), at) = (self.slots.get_mut(&id), Instant::now() + wait) else {
            return;
        };
        if slot.due.is_none_or(|due| at < due) {
            if let Some(due) = slot.due.replace(at) {
                self.due_queue.remove(&(due, id));
            }
            self.due_queue.insert((at, id));
        }
    }

    /// When the next membership is due. Leaves that no gate waits for don't count.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.due_queue.first().map(|(at, _)| *at)
    }

    /// How many memberships are due, counted up to [`FULL_BATCH`].
    pub(super) fn count_due(&self, now: Instant) -> usize {
        self.due_queue
            .iter()
            .take(FULL_BATCH)
            .take_while(|(at, _)| *at <= now)
            .count()
    }

    /// Takes the next membership that only deletes its usage record. Report the outcome as for [`MembershipTable::next`].
    pub(super) fn next_leave(&mut self) -> Option<ResourceId> {
        loop {
            let id = self.leaves.pop()?;
            if matches!(self.take_plan(id), PlannedStep::Do(planned_ops) if planned_ops == [PlannedOp::DeleteUsage])
            {
                return Some(id);
            }
            self.schedule(id, Duration::ZERO);
        }
    }

    /// Applies the pending change that a leave has read. A leave doesn't read the mark, so the known one stays.
    pub(super) fn apply_leave_outcome(
        &mut self,
        id: ResourceId,
        mut outcome: ResourceOutcome,
        commit: TransactionCommit,
    ) {
        outcome.view.mark = self.slot(id).membership.view().mark;
        self.apply_outcome(id, outcome, commit);
    }

    fn take_plan(&mut self, id: ResourceId) -> PlannedStep {
        self.leaves.remove(id);
        if let Some(due) = self.slots.get_mut(&id).and_then(|slot| slot.due.take()) {
            self.due_queue.remove(&(due, id));
        }
        self.with_membership(id, |membership, context| membership.plan(context))
    }

    /// Takes the next due membership and its operations. With no operations, it only reads. Report the outcome with
    /// [`MembershipTable::apply_outcome`], [`MembershipTable::retry`] or [`MembershipTable::fail`] before anything else
    /// changes the membership.
    pub(super) fn next(&mut self, now: Instant) -> Option<(ResourceId, Vec<PlannedOp>)> {
        loop {
            let (_, id) = *self.due_queue.first().filter(|(at, _)| *at <= now)?;
            match self.take_plan(id) {
                PlannedStep::Do(planned_ops) => return Some((id, planned_ops)),
                PlannedStep::Wait => return Some((id, Vec::new())),
                PlannedStep::Rest => self.drop_if_empty(id),
            }
        }
    }

    /// Schedules the membership again, because its operations had no effect.
    pub(super) fn retry(&mut self, id: ResourceId) {
        self.schedule(id, Duration::ZERO);
    }

    /// Applies the response to a transaction, answers the [`JoinWaiter`] if possible, and plans the next step.
    pub(super) fn apply_outcome(
        &mut self,
        id: ResourceId,
        outcome: ResourceOutcome,
        commit: TransactionCommit,
    ) {
        let ResourceOutcome {
            view,
            before,
            raised_by,
        } = outcome;
        let is_own_work =
            |at: Revision| at == commit.revision && self.slot(id).membership.proposed_token().is_some();
        let has_raised = view.mark.is_some_and(|(_, at)| is_own_work(at));
        let wrote_pending_change = view.pending.is_some_and(|(_, at)| is_own_work(at));
        if view.pending.is_none()
            && let Entry::Occupied(known) = self.registration.roster.borrow_mut().pending_changes.entry(id)
            && known.get().revision <= commit.revision
        {
            known.remove();
        }
        let join_result = self.with_membership(id, |membership, context| membership.on_view(view, context));
        self.slots
            .entry(id)
            .and_modify(|slot| slot.update_raisers(raised_by.clone()));
        if let Some(join_result) = join_result {
            self.slots
                .entry(id)
                .and_modify(|slot| slot.wrote_pending_change = wrote_pending_change);
            let reply = JoinResponse {
                join_result,
                sent_at: commit.sent_at,
                has_raised,
                wrote_pending_change,
                before: before.map(|level| level.token),
                has_dropped_reset: self.slot(id).membership.has_dropped_reset(),
                raised_by,
            };
            self.notify_waiter(id, Ok(reply));
        }
        self.forward_pending_change(id);
        match self.with_membership(id, |membership, context| membership.plan(context)) {
            PlannedStep::Do(_) => self.schedule(id, Duration::ZERO),
            PlannedStep::Wait => self.wait(id),
            PlannedStep::Rest => self.drop_if_empty(id),
        }
    }

    /// Reports an error to the [`JoinWaiter`]. It is unknown whether the membership's operations took effect.
    pub(super) fn fail(&mut self, id: ResourceId, error: &LedgerError) {
        let Some(slot) = self.slots.get_mut(&id) else {
            return;
        };
        slot.membership.fail();
        if slot.membership.is_joined() {
            self.schedule(id, Backoff::jittered(PAUSE_MAX));
        } else {
            self.leaves.add(id);
        }
        self.notify_waiter(id, Err(error.clone()));
    }

    /// Handles a response that can't be decoded. The membership's operations did take effect.
    pub(super) fn fail_unreadable(&mut self, id: ResourceId, error: &LedgerError) {
        if self
            .slots
            .get(&id)
            .is_some_and(|slot| slot.waiter.is_none() && !slot.membership.is_joined())
        {
            // The gate has left the resource.
            self.slots.remove(&id);
        } else {
            self.fail(id, error);
        }
    }

    fn notify_waiter(&mut self, id: ResourceId, response: Result<JoinResponse, LedgerError>) {
        let Some(slot) = self.slots.get_mut(&id) else {
            return;
        };
        if self.waiting.remove(&id) {
            self.registration
                .group_state
                .wait_reasons
                .lock()
                .remove(&slot.name);
        }
        if let Some(on_response) = slot.waiter.take().and_then(|mut waiter| waiter.0.take()) {
            on_response(response);
        }
    }

    /// Lets a change wait for other gates. An event usually ends the wait; in case none comes, the resource is polled.
    fn wait(&mut self, id: ResourceId) {
        let Some(slot) = self.slots.get_mut(&id) else {
            return;
        };
        let pause = if slot.membership.has_own() {
            slot.pause
        } else {
            PAUSE_MAX
        };
        slot.pause = (2 * pause).min(PAUSE_MAX);
        let why = why_waiting(&self.registration, &slot.name, slot.membership.view());
        self.registration
            .group_state
            .wait_reasons
            .lock()
            .insert(Arc::clone(&slot.name), why);
        self.waiting.insert(id);
        self.schedule(id, pause);
    }

    fn drop_if_empty(&mut self, id: ResourceId) {
        if self.slots.get(&id).is_some_and(|slot| slot.membership.is_empty())
            && let Some(due) = self.slots.remove(&id).and_then(|slot| slot.due)
        {
            self.due_queue.remove(&(due, id));
        }
    }

    fn with_membership<T>(
        &mut self,
        id: ResourceId,
        work: impl FnOnce(&mut Membership, &PlanContext<'_>) -> T,
    ) -> T {
        let registration = &*self.registration;
        let slot = self.slots.get_mut(&id).expect("a due membership has a slot");
        let name = &*slot.name;
        let has_own = slot.membership.has_own() || slot.membership.proposed_token().is_some();
        // The new lock holder's login lets its gate ask the store whether old sessions are gone. A gate without such a
        // holder must not finish the raise before that has happened.
        let tolerated = || match has_own
            || registration
                .keeper()
                .is_some_and(|keeper| keeper.has_waiters(name))
        {
            true => RaiseWait::Unchecked,
            false => RaiseWait::Over,
        };
        let is_settled = |id: GateId| {
            let wait = registration
                .roster
                .borrow()
                .gates
                .get(&id)
                .and_then(|gate| registration.wait_for(gate, Some(name)));
            wait.is_some_and(|wait| wait <= tolerated())
        };
        let context = PlanContext {
            own_id: registration.id,
            floor: self
                .floors
                .floor_for(name, slot.format)
                .map(|floor| floor.mark.token),
            is_held: lost::is_blocked(registration, name, RaiseWait::Over)
                && lost::is_blocked(registration, name, tolerated()),
            is_retired: &|id| registration.roster.borrow().has_ended(id),
            is_settled: &is_settled,
        };
        work(&mut slot.membership, &context)
    }
}

const TYPICAL_DRAIN_TIME: Duration = Duration::from_millis(50);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(1);
