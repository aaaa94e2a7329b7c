//! What can happen in a state, and what follows from it.

use std::panic::{AssertUnwindSafe, catch_unwind};

use fencegate::internals::base::{Token, TokenFormat};
use fencegate::internals::decide::owner::Revision;

use super::checks::Rule;
use super::mutants::Mutant;
use super::world::{
    Command, Fence, Flight, Gate, NOBODY, Order, Phase, Place, Rank, Resource, Session, State, Store, World,
    level,
};
use crate::decide::membership::Membership;
use crate::decide::resource::ResourceEvent;

/// One step. A lone number is the index of a request, a reset or a gate. A gate comes before its resource.
#[derive(Clone, Copy, Debug)]
pub enum Action {
    /// A request arrives for the first time.
    Request(usize),
    ArriveAgain(usize),
    GiveUp(usize),
    /// The backend answers a write.
    Response(usize),
    LoseResponse(usize),
    /// The gate learns that its write in doubt has settled.
    Prove(usize),
    Reset(usize),
    /// The store carries out a gate's next transaction for these resources, which are given as bits.
    Transact(usize, u8),
    /// The same transaction gets no response.
    TimeOut(usize, u8),
    /// A slow response of the store reaches its gate.
    Receive(usize),
    /// A transaction without a response takes effect. With its index among the gate's late transactions.
    Land(usize, usize),
    /// The ledger of a single gate carries out the command with this index.
    StoreCommand(usize),
    FailCommand(usize),
    /// A fence asks the store again after a failure.
    Retry(usize, usize),
    /// A slow announcement reaches the gate's queue of commands.
    Announce(usize),
    /// A gate hears of the present pending change.
    Hear(usize, usize),
    /// A membership waits for a pending change that has gone.
    HearOfEnd(usize, usize),
    /// With the index among the resource's old pending changes.
    HearOld(usize, usize, usize),
    LeaveIdle(usize, usize),
    /// Another gate deletes the keys of this one.
    ClearUp(usize),
    /// Some gate finishes the pending change of this resource, which has no users.
    FinishAbandonedChange(usize),
    /// Some gate plans to shut out the holder of this resource, without joining it.
    PlanLift(usize),
    LandLift,
    /// The floor rises to the mark of this resource, so that [`Action::Forget`] may delete the mark.
    RaiseFloor(usize),
    Forget,
    Crash(usize),
    RetireCrashed(usize),
    RetireWrongly(usize),
    ProbeSessions(usize),
    EndSession(usize),
    HearOfLost(usize),
    /// A retired gate records that it has stopped cleanly.
    ReportSettled(usize),
    /// `settle_after` and `owner_ttl` go by.
    Tick,
    /// The lifetime of a cached mark goes by.
    Delay,
}

/// Whether one can count on an action.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    /// It comes soon.
    Progress,
    /// It comes only when a gate is idle, or after a long time.
    Cleanup,
    /// It may never come.
    Chance,
}

impl World {
    pub fn first_state(&self) -> State {
        let resource = |mark: &Option<u128>| Resource {
            mark: mark.map(|token| (level(Token(token)), Revision(1))),
            revision: Revision(1),
            last: Rank {
                resets: 0,
                token: mark.or(self.floor).map(Token),
            },
            ..Resource::default()
        };
        let place = |mark: &Option<u128>| Place {
            // Only a single gate reads all marks at its start.
            fence: Fence::unjoined(mark.filter(|_| self.is_alone).map(Token)),
            membership: Membership::default(),
            callback: None,
            audit: None,
        };
        let gate = Gate {
            places: self.marks.iter().map(place).collect(),
            floor: self.floor.map(Token),
            ..Gate::default()
        };
        let mut state = State {
            store: Store {
                resources: self.marks.iter().map(resource).collect(),
                floor: self.floor.map(Token),
                is_held: self.is_held,
            },
            gates: vec![gate; self.gates],
            flights: vec![Flight::NEW; self.requests.len()],
            orders: vec![Order::default(); self.resets.len()],
            lift: None,
            deletion: None,
            faults_left: self.faults,
            delays: 0,
            broken: 0,
            admitted: 0,
        };
        for &(gate, resource) in &self.users {
            let format = TokenFormat::Integer;
            self.handle(&mut state, gate, resource, ResourceEvent::FetchMark { format });
            self.take_commands(&mut state, gate);
            self.transact(&mut state, gate, 1 << resource);
            if self.has_slow_responses {
                self.receive(&mut state, gate);
            }
        }
        self.finish_step(&mut state);
        state
    }

    /// The actions that may change the state.
    pub fn actions(&self, state: &State) -> Vec<(Action, Kind)> {
        let mut all = Actions {
            list: Vec::new(),
            has_cleanup: self.has_early_cleanup || state.is_quiet(),
        };
        self.actions_of_clients(state, &mut all);
        for gate in 0..self.gates {
            self.actions_on(state, gate, &mut all);
            if self.is_alone {
                self.actions_of_single_gate(state, &mut all);
            } else if state.gates[gate].is_up() {
                self.actions_of(state, gate, &mut all);
            }
        }
        for (at, resource) in state.store.resources.iter().enumerate() {
            let may_forget = state.faults_left.forgettings > 0 && resource.mark.is_some();
            all.chance(may_forget, Action::RaiseFloor(at));
            all.chance(state.faults_left.lifts > 0, Action::PlanLift(at));
            all.cleanup(
                resource.pending_change.is_some() && !self.breaks(Mutant::AbandonedChangesStay),
                Action::FinishAbandonedChange(at),
            );
        }
        all.chance(state.faults_left.delays > 0, Action::Delay);
        all.chance(state.lift.is_some(), Action::LandLift);
        all.chance(state.deletion.is_some(), Action::Forget);
        let has_timer = state.store.is_held
            || self.has_no_user
            || state.flights.iter().any(|flight| flight.phase == Phase::InDoubt)
            || state.gates.iter().any(|gate| gate.retired_for.is_some());
        all.progress(has_timer, Action::Tick);
        all.list
    }

    fn actions_of_clients(&self, state: &State, all: &mut Actions) {
        for (at, flight) in state.flights.iter().enumerate() {
            let is_up = state.gates[self.requests[at].gate].is_up();
            match flight.phase {
                Phase::New => all.chance(true, Action::Request(at)),
                Phase::Waiting => {
                    // A task can be polled at any time, but only a wake-up makes that certain.
                    all.progress(flight.wait.is_woken, Action::ArriveAgain(at));
                    all.chance(!flight.wait.is_woken, Action::ArriveAgain(at));
                    all.chance(state.faults_left.give_ups > 0, Action::GiveUp(at));
                }
                Phase::Sent => {
                    all.progress(true, Action::Response(at));
                    all.chance(state.faults_left.lost_responses > 0, Action::LoseResponse(at));
                }
                Phase::InDoubt => all.progress(self.needs_proof && is_up, Action::Prove(at)),
                Phase::Ended => {}
            }
        }
        for (at, order) in state.orders.iter().enumerate() {
            all.chance(order.phase == Phase::New, Action::Reset(at));
        }
    }

    /// What can happen to a gate, also after its end.
    fn actions_on(&self, state: &State, gate: usize, all: &mut Actions) {
        let (own, faults) = (&state.gates[gate], state.faults_left);
        let is_member = own.retired_for.is_none();
        all.chance(
            own.is_up() && is_member && faults.crashes > 0,
            Action::Crash(gate),
        );
        all.chance(
            own.is_up() && is_member && faults.wrong_retirements > 0,
            Action::RetireWrongly(gate),
        );
        all.progress(!own.is_up() && is_member, Action::RetireCrashed(gate));
        all.chance(self.may_report_settled(state, gate), Action::ReportSettled(gate));
        all.progress(self.may_probe(own), Action::ProbeSessions(gate));
        all.progress(own.session == Session::Killed, Action::EndSession(gate));
        all.cleanup(
            self.is_settled(own) && !self.breaks(Mutant::NoClearingUp),
            Action::ClearUp(gate),
        );
        for at in 0..own.late.len() {
            all.chance(true, Action::Land(gate, at));
        }
    }

    fn actions_of_single_gate(&self, state: &State, all: &mut Actions) {
        let own = &state.gates[0];
        let in_reach = &own.commands[..self.commands_in_reach(state)];
        for (at, (_, command)) in in_reach.iter().enumerate() {
            let may_fail = state.faults_left.store_failures > 0 && !matches!(command, Command::Leave);
            all.progress(true, Action::StoreCommand(at));
            all.chance(may_fail, Action::FailCommand(at));
        }
        for (at, place) in own.places.iter().enumerate() {
            all.progress(place.fence.retry_at.is_some(), Action::Retry(0, at));
            all.cleanup(!place.fence.is_unjoined(), Action::LeaveIdle(0, at));
        }
    }

    /// What one of several running gates can do.
    fn actions_of(&self, state: &State, gate: usize, all: &mut Actions) {
        let (own, faults) = (&state.gates[gate], state.faults_left);
        let due = self.due(state, gate);
        for resources in (1..=due).filter(|resources| resources & !due == 0) {
            all.progress(true, Action::Transact(gate, resources));
            all.chance(faults.store_failures > 0, Action::TimeOut(gate, resources));
        }
        let publishes =
            self.unpublished(state, gate) != 0 && own.response.is_none() && own.retired_for.is_none();
        all.progress(publishes, Action::Transact(gate, 0));
        all.chance(publishes && faults.store_failures > 0, Action::TimeOut(gate, 0));
        all.chance(
            self.published(state) & !self.known(state, gate) != 0,
            Action::HearOfLost(gate),
        );
        all.progress(own.response.is_some(), Action::Receive(gate));
        all.progress(!own.announcements.is_empty(), Action::Announce(gate));
        for (at, (place, resource)) in own.places.iter().zip(&state.store.resources).enumerate() {
            let has_state = place.membership.is_joined() || !place.fence.machine.can_be_dropped();
            all.progress(place.fence.retry_at.is_some(), Action::Retry(gate, at));
            all.cleanup(has_state, Action::LeaveIdle(gate, at));
            if place.membership.is_empty() {
                continue;
            }
            let is_news = resource.pending_change.is_some()
                && resource.pending_change != place.membership.view().pending;
            all.progress(is_news, Action::Hear(gate, at));
            all.chance(self.may_hear_of_end(state, gate, at), Action::HearOfEnd(gate, at));
            for old in 0..resource.old_pending_changes.len() {
                all.chance(true, Action::HearOld(gate, at, old));
            }
        }
    }

    /// The state after an action.
    pub fn next(&self, state: &State, action: Action) -> State {
        let mut next = state.clone();
        let step = AssertUnwindSafe(|| {
            self.apply(&mut next, action);
            self.finish_step(&mut next);
        });
        if catch_unwind(step).is_err() {
            next = state.clone();
            next.require(Rule::Assertions, false);
        }
        next.require(Rule::Promise, next.keeps_the_promise());
        next.require(Rule::UseIsRecorded, !self.is_alone || next.has_uses_for_writes());
        next
    }

    fn finish_step(&self, state: &mut State) {
        for gate in 0..self.gates {
            self.drop_idle_machines(state, gate);
            self.take_commands(state, gate);
        }
        self.note_refusable(state);
    }

    fn apply(&self, state: &mut State, action: Action) {
        state.count(action);
        match action {
            Action::Request(at) | Action::ArriveAgain(at) => self.arrive(state, at),
            Action::GiveUp(at) => state.flights[at] = Flight::ENDED,
            Action::Response(at) => self.settle(state, at),
            Action::LoseResponse(at) => self.lose(state, at),
            Action::Prove(at) => self.prove(state, at),
            Action::Reset(at) => self.reset(state, at),
            Action::Transact(gate, resources) => self.transact(state, gate, resources),
            Action::TimeOut(gate, resources) => self.time_out(state, gate, resources),
            Action::Receive(gate) => self.receive(state, gate),
            Action::Land(gate, at) => self.land(state, gate, at),
            Action::StoreCommand(at) => self.store_command(state, at),
            Action::FailCommand(at) => self.fail_command(state, at),
            Action::Retry(gate, resource) => self.retry(state, gate, resource),
            Action::Announce(gate) => {
                let (resource, level) = state.gates[gate].announcements.remove(0);
                state.gates[gate]
                    .commands
                    .push((resource, Command::Announce(level)));
            }
            Action::Hear(gate, resource) => {
                self.hear(
                    state,
                    gate,
                    resource,
                    state.store.resources[resource].pending_change.unwrap(),
                );
            }
            Action::HearOld(gate, resource, at) => {
                self.hear(
                    state,
                    gate,
                    resource,
                    state.store.resources[resource].old_pending_changes[at],
                );
                if state.faults_left.old_news == 0 {
                    (state.store.resources.iter_mut())
                        .for_each(|resource| resource.old_pending_changes.clear());
                }
            }
            Action::HearOfEnd(gate, resource) => state.gates[gate].places[resource].membership.conclude(None),
            Action::LeaveIdle(gate, resource) => self.leave_unused(state, gate, resource),
            Action::ClearUp(gate) => self.clear_up(state, gate),
            Action::FinishAbandonedChange(resource) => {
                if let Some(lift) = self.lift(state, resource, 0) {
                    self.execute(state, NOBODY, &lift);
                }
            }
            Action::PlanLift(resource) => state.lift = self.lift(state, resource, 1),
            Action::LandLift => {
                let lift = state.lift.take().unwrap();
                self.execute(state, NOBODY, &lift);
            }
            Action::RaiseFloor(resource) => self.raise_floor(state, resource),
            Action::Forget => self.forget(state),
            Action::Crash(gate) => self.stop(state, gate),
            Action::RetireCrashed(gate) | Action::RetireWrongly(gate) => self.retire(state, gate),
            Action::ProbeSessions(gate) => self.probe(&mut state.gates[gate]),
            Action::EndSession(gate) => self.end_session(state, gate),
            Action::HearOfLost(gate) => self.hear_of_lost(state, gate),
            Action::ReportSettled(gate) => state.gates[gate].has_proof = true,
            Action::Tick => self.tick(state),
            Action::Delay => state.delay(),
        }
    }
}

impl State {
    fn count(&mut self, action: Action) {
        let left = &mut self.faults_left;
        *match action {
            Action::GiveUp(_) => &mut left.give_ups,
            Action::LoseResponse(_) => &mut left.lost_responses,
            Action::TimeOut(..) | Action::FailCommand(_) => &mut left.store_failures,
            Action::Delay => &mut left.delays,
            Action::HearOld(..) => &mut left.old_news,
            Action::RaiseFloor(_) => &mut left.forgettings,
            Action::PlanLift(_) => &mut left.lifts,
            Action::Crash(_) => &mut left.crashes,
            Action::RetireWrongly(_) => &mut left.wrong_retirements,
            _ => return,
        } -= 1;
    }
}

struct Actions {
    list: Vec<(Action, Kind)>,
    has_cleanup: bool,
}

impl Actions {
    fn progress(&mut self, is_possible: bool, action: Action) {
        self.list.extend(is_possible.then_some((action, Kind::Progress)));
    }

    fn cleanup(&mut self, is_possible: bool, action: Action) {
        self.list
            .extend((is_possible && self.has_cleanup).then_some((action, Kind::Cleanup)));
    }

    fn chance(&mut self, is_possible: bool, action: Action) {
        self.list.extend(is_possible.then_some((action, Kind::Chance)));
    }
}
