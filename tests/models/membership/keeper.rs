//! The model's shell around the gate's real machine, `src/decide/resource`. Like `src/marks/keeper`, it gives the machine
//! its events and carries out the effects. It decides nothing about a fence.
//!
//! A mutant of the keeper changes an event or drops an effect, because the machine has no hooks for mistakes.

use std::time::Duration;

use fencegate::internals::base::{Moment, Token, TokenFormat};

use super::checks::Rule;
use super::mutants::Mutant;
use super::world::{Command, Fence, Order, Phase, State, World};
use crate::decide::fence::FenceStep;
use crate::decide::membership::{PendingChange, RequestedChange};
use crate::decide::resource::{
    CachedMark, ChangeReply, JoinReply, JoinRequest, LedgerResponse, ResourceContext, ResourceEffect,
    ResourceEvent, ResourceMachine, ResourceTransition,
};

/// The clock stands still, except for a few steps of [`CachedMark::TTL`]. So equal states stay equal.
const START: Moment = Moment(1_000_000_000);
/// When a doubt ends or a `not_before` is reached. Only the event that ends it comes at this moment.
pub const NEXT_TICK: Moment = Moment(1_000_000_000_000);
pub const NEVER: Moment = Moment(u64::MAX);

impl State {
    pub fn fence(&mut self, gate: usize, resource: usize) -> &mut Fence {
        &mut self.gates[gate].places[resource].fence
    }

    pub fn now(&self) -> Moment {
        START.plus(CachedMark::TTL * u32::from(self.delays))
    }
}

/// The model has no renames and no eager release. Its lost sessions block a change in the membership; see `lost.rs`.
#[derive(Clone, Copy)]
pub struct ModelContext {
    is_shared: bool,
    floor: Option<Token>,
    hold: Moment,
}

impl ResourceContext for ModelContext {
    fn is_shared(&self) -> bool {
        self.is_shared
    }

    fn floor(&self, _: TokenFormat) -> Option<Token> {
        self.floor
    }

    fn not_before(&self, _: Option<Token>, _: Moment) -> Moment {
        self.hold
    }

    fn waits_for_rename(&self, _: Option<Token>) -> bool {
        false
    }

    fn waits_for_old_writes(&self, _: Token) -> bool {
        false
    }

    fn has_lost_session(&self, _: Moment) -> bool {
        false
    }

    fn prefers_eager_release(&self, _: TokenFormat) -> bool {
        false
    }
}

// ---- events

impl World {
    pub fn context(&self, state: &State, gate: usize) -> ModelContext {
        // With several gates, the membership waits for the run before.
        let is_held = self.is_alone && state.store.is_held && !self.breaks(Mutant::IgnoresTheHold);
        ModelContext {
            is_shared: !self.is_alone,
            floor: state.gates[gate]
                .floor
                .filter(|_| !self.breaks(Mutant::IgnoresTheFloor)),
            hold: if is_held { NEXT_TICK } else { Moment(0) },
        }
    }

    pub fn handle(&self, state: &mut State, gate: usize, resource: usize, event: ResourceEvent<()>) {
        self.handle_at(state, gate, resource, event, state.now());
    }

    fn handle_at(
        &self,
        state: &mut State,
        gate: usize,
        resource: usize,
        event: ResourceEvent<()>,
        now: Moment,
    ) {
        let context = self.context(state, gate);
        let fence = state.fence(gate, resource);
        let effects =
            ResourceTransition::new(&mut fence.machine, &fence.fast_path, context).handle(event, now);
        self.carry_out(state, gate, resource, effects);
    }

    pub fn joined(
        &self,
        state: &mut State,
        gate: usize,
        resource: usize,
        request: JoinRequest<()>,
        mut response: LedgerResponse<JoinReply>,
    ) {
        if let LedgerResponse::Shared(reply) = &mut response {
            self.falsify(reply, &request);
        }
        let event = ResourceEvent::Joined {
            request,
            response,
            may_raise: true,
        };
        self.handle(state, gate, resource, event);
    }

    fn falsify(&self, reply: &mut JoinReply, request: &JoinRequest<()>) {
        match self.mutant {
            Some(Mutant::RefusesOnlyWithAUsageRecord) => reply.asked_at = Moment(0),
            Some(Mutant::KeepsACachedMark) => reply.asked_at = reply.asked_at.plus(Duration::from_secs(60)),
            Some(Mutant::DropsItsOwnPendingChange) => {
                let own_change = request.purpose.proposed_token.map(PendingChange::Raise);
                reply
                    .join_result
                    .pending
                    .take_if(|change| Some(*change) == own_change);
            }
            _ => {}
        }
    }

    pub fn durable(
        &self,
        state: &mut State,
        gate: usize,
        resource: usize,
        mut response: LedgerResponse<ChangeReply>,
    ) {
        if let LedgerResponse::Shared(reply) = &mut response {
            reply.join_result.is_joined |= self.breaks(Mutant::OpensWithoutAUse);
        }
        self.handle(state, gate, resource, ResourceEvent::Durable(response));
    }

    /// The timer of a doubt or of a `not_before` runs out, if the machine has set it.
    pub fn end_waits(&self, state: &mut State, gate: usize, resource: usize) {
        if std::mem::take(&mut state.fence(gate, resource).awaits_tick) {
            self.handle_at(state, gate, resource, ResourceEvent::Advance, NEXT_TICK);
        }
    }

    /// The timer after a failure of the store runs out.
    pub fn retry(&self, state: &mut State, gate: usize, resource: usize) {
        let retry_at = state.fence(gate, resource).retry_at.take().unwrap();
        self.handle_at(state, gate, resource, ResourceEvent::Advance, retry_at);
    }

    /// An operator orders a reset, as in `operator.rs`. If the gate has to join first, the operator comes again.
    pub fn reset(&self, state: &mut State, at: usize) {
        let reset = self.resets[at];
        let format = TokenFormat::Integer;
        let fence = state.fence(reset.gate, reset.resource);
        if fence.is_unjoined() && !self.is_alone {
            self.handle(
                state,
                reset.gate,
                reset.resource,
                ResourceEvent::FetchMark { format },
            );
        } else if !fence.machine.core().is_resetting() {
            fence.order = Some(at);
            let highest_seen = fence.machine.core().highest();
            let is_committing = matches!(fence.machine.core().step(), FenceStep::Committing(_));
            let stored = &state.store.resources[reset.resource];
            let knows_only_the_token = is_committing || !stored.users[reset.gate];
            state.orders[at] = Order {
                phase: Phase::Waiting,
                audits: 0,
                ordered_for: stored.rank(),
                resets_before: stored.last.resets,
                highest_seen,
                knows_only_the_token,
            };
            let token = Token(reset.token);
            self.handle(
                state,
                reset.gate,
                reset.resource,
                ResourceEvent::Reset { token, format },
            );
        }
    }
}

// ---- effects

impl World {
    pub fn carry_out(
        &self,
        state: &mut State,
        gate: usize,
        resource: usize,
        effects: Vec<ResourceEffect<()>>,
    ) {
        for effect in effects.into_iter().filter(|effect| !self.drops(effect)) {
            let own = &mut state.gates[gate];
            let fence = &mut own.places[resource].fence;
            match effect {
                ResourceEffect::Join(request) => own.commands.push((resource, Command::Join(request))),
                ResourceEffect::Leave => own.commands.push((resource, Command::Leave)),
                ResourceEffect::Announce(level) if self.has_slow_announcements => {
                    own.announcements.push((resource, level));
                }
                ResourceEffect::Announce(level) => own.commands.push((resource, Command::Announce(level))),
                ResourceEffect::Persist(change) => {
                    let audit = fence
                        .order
                        .filter(|_| matches!(change, Some(RequestedChange::Reset { .. })));
                    own.commands.push((resource, Command::Conclude(change, audit)));
                }
                ResourceEffect::WakeAll => self.wake(state, gate, resource, false),
                ResourceEffect::WakeWaiting => self.wake(state, gate, resource, true),
                ResourceEffect::SetTimer(NEVER) => {}
                ResourceEffect::SetTimer(NEXT_TICK) => fence.awaits_tick = true,
                ResourceEffect::SetTimer(at) => fence.retry_at = Some(at),
                ResourceEffect::ResetDropped(_) => {
                    let at = fence.order.take().expect("an operator waits");
                    state.orders[at].phase = Phase::Ended;
                    state.require(Rule::ResetOnce, state.orders[at].audits == 0);
                }
                ResourceEffect::ResetDone(_) => {
                    let order = fence.order.take().expect("an operator waits");
                    state.orders[order].phase = Phase::Ended;
                    state.require(Rule::ResetOnce, state.orders[order].audits == 1);
                }
                ResourceEffect::PlanRelease { .. } | ResourceEffect::Notify(_) => {}
            }
        }
    }

    fn drops(&self, effect: &ResourceEffect<()>) -> bool {
        match effect {
            ResourceEffect::Leave => self.breaks(Mutant::StaysAfterAConflict),
            ResourceEffect::WakeAll => self.breaks(Mutant::NoWakeUpAfterAChange),
            ResourceEffect::WakeWaiting => self.breaks(Mutant::NoWakeUpAfterAJoin),
            ResourceEffect::SetTimer(_) => self.breaks(Mutant::NoTimer),
            _ => false,
        }
    }

    fn wake(&self, state: &mut State, gate: usize, resource: usize, stays_registered: bool) {
        for at in self.requests_at(gate, resource) {
            let wait = &mut state.flights[at].wait;
            wait.is_woken |= wait.is_registered[resource];
            wait.is_registered[resource] &= stays_registered;
        }
    }
}

// ---- fences that nothing uses

impl World {
    /// Drops the machines that are not needed, as `active::drop_if_idle` does.
    pub fn drop_idle_machines(&self, state: &mut State, gate: usize) {
        for resource in 0..state.gates[gate].places.len() {
            let mut requests = self.requests_at(gate, resource);
            let has_waiters = requests.any(|at| state.flights[at].wait.is_registered[resource]);
            let fence = state.fence(gate, resource);
            if fence.machine.can_be_dropped() && !has_waiters && !self.keeps_idle_machines {
                fence.machine = ResourceMachine::new(&fence.fast_path);
            }
            // Such a timer would change nothing.
            if !matches!(fence.machine.core().step(), FenceStep::Unstored { .. }) {
                fence.retry_at = None;
            }
        }
    }

    /// The gate leaves a resource if that is idle, as `FenceTable::leave` does.
    pub fn leave_unused(&self, state: &mut State, gate: usize, resource: usize) {
        let is_pinned = self
            .requests_at(gate, resource)
            .any(|at| state.flights[at].phase == Phase::Waiting);
        let fence = state.fence(gate, resource);
        let is_idle = fence.machine.is_idle() || self.breaks(Mutant::LeavesInDoubt) && !fence.is_unjoined();
        let was_unjoined = fence.is_unjoined();
        if is_pinned || !is_idle || !(fence.fast_path.leave() || fence.fast_path.leave()) {
            return;
        }
        // A single gate keeps its marks in memory.
        if !self.is_alone || fence.fast_path.is_unmarked() {
            *fence = Fence::unjoined(None);
        }
        if !was_unjoined {
            state.gates[gate].commands.push((resource, Command::Leave));
        }
    }
}
