//! The possible actions of the clients, the backend, the store, the network, the clock and the operator. The
//! checker explores every order of them.

use stateright::{Model, Property};

use super::checks;
use super::mutants::Mutant;
use super::term::awaited_transaction;
use super::truth::{check_marks, settle_requests_of_paused, tick};
use super::world::{Operation, Phase, Role, State, Term, World};
use fencegate::internals::decide::fence::{ClaimComparison, FenceStep};

/// One action. If it is about a request, the first number is the request's index, and the second one is the
/// instance's. Otherwise the only number is the instance's index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    Arrive(usize, usize),
    /// A waiting request is compared again, because its fence has changed.
    Retry(usize, usize),
    /// A write reaches its commit point.
    Commit(usize, usize),
    /// For [`Mutant::PausedAfterTheCheck`]: the last byte is sent, as a step of its own.
    SendLastByte(usize, usize),
    Response(usize, usize),
    /// The connection breaks after the commit point.
    LoseResponse(usize, usize),
    /// A timer of the fence fires.
    Timer(usize),
    /// A standby sends its transaction to take over.
    TryTakeOver(usize),
    /// The transaction with this index of [`State::network`] reaches the store.
    Deliver(usize),
    /// An instance gets the response to its transaction.
    Reply(usize),
    /// No response came in time, and the instance reads the store again.
    ReadAgain(usize),
    /// No response to a raise came in time, and the store can't be read.
    GiveUpRaise(usize),
    /// The instance notices that its validity has ended.
    Expire(usize),
    /// The lease is renewed.
    Renew(usize),
    /// The lease is renewed, but the response is late.
    RenewWithLateResponse(usize),
    /// The late response arrives.
    LateResponse(usize),
    /// The wait after a crash is over, and the instance writes this to the store.
    HoldIsOver(usize),
    /// The process is paused. Only its clock continues.
    Pause(usize),
    /// A paused process continues.
    Resume(usize),
    Crash(usize),
    /// A graceful shutdown begins.
    BeginShutdown(usize),
    /// The process ends, and all its writes have settled.
    EndClean(usize),
    /// The process ends because of `shutdown_timeout`, with unsettled writes.
    EndUnclean(usize),
    /// An operator starts the next reset.
    Reset(usize),
    /// The leader of the store changes, and every lease starts again.
    ExtendLeases,
    /// The store ends the owner's lease before its time. The owner learns that only by asking.
    EndLeaseEarly,
    /// One tick of time passes.
    Tick,
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![self.start()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if self.mutant.is_none() && state.broken != 0 {
            return; // the counterexample is complete
        }
        if !self.is_done(state) {
            for request in 0..state.flights.len() {
                self.request_actions(state, request, actions);
            }
            for instance in 0..state.instances.len() {
                if state.instances[instance].paused {
                    actions.push(Action::Resume(instance));
                } else {
                    self.instance_actions(state, instance, actions);
                }
            }
            for (place, transaction) in state.network.iter().enumerate() {
                if transaction.outcome.is_none() && !transaction.given_up {
                    actions.push(Action::Deliver(place));
                }
            }
            let after_last_fault = state.now >= self.faults_until;
            if !after_last_fault {
                self.faults(state, actions);
            }
            if state.now < self.end && self.time_may_pass(state, after_last_fault, actions) {
                actions.push(Action::Tick);
            }
            if after_last_fault && !self.every_order {
                actions.truncate(1);
            }
        }
        self.late_actions(state, actions);
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        self.apply(&mut state, action);
        settle_requests_of_paused(self, &mut state);
        self.remove_hopeless_transactions(&mut state);
        check_marks(last, &mut state);
        Some(state)
    }

    fn properties(&self) -> Vec<Property<World>> {
        checks::properties(self)
    }
}

impl World {
    fn apply(&self, state: &mut State, action: Action) {
        match action {
            Action::Arrive(request, instance) | Action::Retry(request, instance) => {
                self.arrive(state, request, instance);
            }
            Action::Commit(request, instance) => self.commit(state, request, instance),
            Action::SendLastByte(request, instance) => self.send_last_byte(state, request, instance),
            Action::Response(request, instance) => self.answer(state, request, instance),
            Action::LoseResponse(request, instance) => {
                state.faults_left.lost_connections -= 1;
                self.lose_answer(state, request, instance);
            }
            Action::Timer(instance) => self.timer(state, instance),
            Action::TryTakeOver(instance) => self.try_take_over(state, instance),
            Action::Deliver(place) => self.deliver(state, place),
            Action::Reply(instance) => self.reply(state, instance),
            Action::ReadAgain(instance) => {
                state.faults_left.timeouts -= 1;
                self.read_again(state, instance);
            }
            Action::GiveUpRaise(instance) => {
                state.faults_left.timeouts -= 1;
                self.give_up_raise(state, instance);
            }
            Action::Expire(instance) => self.expire(state, instance),
            Action::Renew(instance) => self.renew(state, instance),
            Action::RenewWithLateResponse(instance) => {
                state.faults_left.late_renewals -= 1;
                self.send_renewal(state, instance);
            }
            Action::LateResponse(instance) => self.renewed(state, instance),
            Action::HoldIsOver(instance) => self.note_settle_after(state, instance),
            Action::Pause(instance) => {
                state.faults_left.pauses -= 1;
                state.instances[instance].paused = true;
            }
            Action::Resume(instance) => state.instances[instance].paused = false,
            Action::Crash(instance) => {
                state.faults_left.crashes -= 1;
                self.crash(state, instance);
            }
            Action::BeginShutdown(instance) => {
                state.faults_left.shutdowns -= 1;
                self.begin_shutdown(state, instance);
            }
            Action::EndClean(instance) => self.end_process(state, instance, true),
            Action::EndUnclean(instance) => self.end_process(state, instance, false),
            Action::Reset(instance) => self.reset(state, instance),
            Action::ExtendLeases => self.extend_leases(state),
            Action::EndLeaseEarly => {
                state.faults_left.early_lease_ends -= 1;
                state.store.ended_early.extend(state.store.owner.take());
            }
            Action::Tick => tick(self, state),
        }
    }

    fn extend_leases(&self, state: &mut State) {
        state.faults_left.lease_extensions -= 1;
        let anew = state.now + self.ttl;
        if let Some(owner) = &mut state.store.owner {
            owner.lease_end = anew;
        }
        for transaction in &mut state.network {
            if let Operation::TakeOver { lease_end, .. } = &mut transaction.operation {
                *lease_end = anew;
            }
        }
    }
}

// ---- the possible actions in a state

impl World {
    fn request_actions(&self, state: &State, request: usize, actions: &mut Vec<Action>) {
        let phase = state.flights[request].phase;
        if phase == Phase::New {
            let may_serve = |at: &usize| self.may_serve(state, request, *at);
            let arrivals = (0..state.instances.len()).filter(may_serve);
            actions.extend(arrivals.map(|at| Action::Arrive(request, at)));
        }
        let Some(at) = phase.at().filter(|at| !state.instances[*at].paused) else {
            return;
        };
        match phase {
            Phase::Waiting(_) if self.fence_has_moved(state, request, at) => {
                actions.push(Action::Retry(request, at));
            }
            Phase::Admitted(_) => actions.push(Action::Commit(request, at)),
            Phase::PastCommitPoint(_) => actions.push(Action::SendLastByte(request, at)),
            Phase::Committed(_) => actions.push(Action::Response(request, at)),
            Phase::New | Phase::Waiting(_) | Phase::Ended(_) => {}
        }
    }

    fn may_serve(&self, state: &State, request: usize, instance: usize) -> bool {
        let sure = self.knows_it_owns(state, instance) || self.reads_anyway(request);
        let here = &state.instances[instance];
        sure && !here.paused && here.term().is_some_and(|term| !term.shutting_down)
    }

    fn fence_has_moved(&self, state: &State, request: usize, instance: usize) -> bool {
        let term = state.instances[instance].term();
        term.is_some_and(|term| {
            term.core.compare(self.claim(request)) != ClaimComparison::Pending
                || matches!(term.core.step(), FenceStep::Unstored { .. })
        })
    }

    fn instance_actions(&self, state: &State, instance: usize, actions: &mut Vec<Action>) {
        if let Some(place) = awaited_transaction(state, instance)
            && state.network[place].outcome.is_some()
        {
            actions.push(Action::Reply(instance));
        }
        match &state.instances[instance].role {
            Role::Standby => {
                let free =
                    state.store.owner.is_none() || (self.ignores_owner && state.now < self.faults_until);
                if free && !self.breaks(Mutant::NeverTakesOver) {
                    actions.push(Action::TryTakeOver(instance));
                }
            }
            Role::Candidate(_) => {}
            Role::Owner(term) => self.owner_actions(state, instance, term, actions),
        }
    }

    fn owner_actions(&self, state: &State, instance: usize, term: &Term, actions: &mut Vec<Action>) {
        let now = self.clock(state, instance);
        if self.has_expired(state, instance) {
            actions.push(Action::Expire(instance));
        } else if term.renewal.is_some() {
            actions.push(Action::LateResponse(instance));
        } else if self.wants_renewal(state, instance, term) {
            actions.push(Action::Renew(instance));
        }
        if term.timers.first().is_some_and(|due| *due <= now) {
            actions.push(Action::Timer(instance));
        }
        let settle_after = self.settle_after(instance);
        let over = now >= term.hold || self.breaks(Mutant::HoldIsOverTooEarly);
        let owner = state.store.term() == Some(term.since);
        if over && owner && state.store.marker.settle_after != settle_after {
            actions.push(Action::HoldIsOver(instance));
        }
        if term.shutting_down && self.may_end_clean(term, now) {
            actions.push(Action::EndClean(instance));
        }
        let starts_reset = usize::from(state.faults_left.resets_begun) < self.resets.len();
        if starts_reset && !term.shutting_down && self.knows_it_owns(state, instance) {
            actions.push(Action::Reset(instance));
        }
    }

    fn may_end_clean(&self, term: &Term, now: fencegate::internals::base::Moment) -> bool {
        let in_flight = term.fast_path.committed() > 0 && !self.breaks(Mutant::CleanInFlight);
        let in_doubt = term.core.in_doubt(now) > 0 && !self.breaks(Mutant::CleanInDoubt);
        let holds = now < term.hold && !self.breaks(Mutant::CleanWithinHold);
        let may = !in_flight && !in_doubt && !holds;
        assert!(
            may || !term.is_settled(now),
            "a settled instance may always stop cleanly"
        );
        may
    }

    fn faults(&self, state: &State, actions: &mut Vec<Action>) {
        let faults_left = state.faults_left;
        for (request, flight) in state.flights.iter().enumerate() {
            if let Phase::Committed(at) = flight.phase
                && faults_left.lost_connections > 0
                && !state.instances[at].paused
            {
                actions.push(Action::LoseResponse(request, at));
            }
        }
        for (at, instance) in state.instances.iter().enumerate() {
            let busy = instance.role != Role::Standby;
            if faults_left.crashes > 0 && busy {
                actions.push(Action::Crash(at));
            }
            if instance.paused {
                continue;
            }
            if faults_left.pauses > 0 && busy {
                actions.push(Action::Pause(at));
            }
            if faults_left.timeouts > 0 && awaited_transaction(state, at).is_some() {
                actions.push(Action::ReadAgain(at));
                if instance.term().is_some() {
                    actions.push(Action::GiveUpRaise(at));
                }
            }
            let Some(term) = instance.term() else {
                continue;
            };
            if faults_left.shutdowns > 0 && !term.shutting_down {
                actions.push(Action::BeginShutdown(at));
            }
            let renews = self.wants_renewal(state, at, term);
            let alive = state.store.term() == Some(term.since);
            if faults_left.late_renewals > 0 && renews && alive && !self.has_expired(state, at) {
                actions.push(Action::RenewWithLateResponse(at));
            }
        }
        let leased = state
            .store
            .owner
            .is_some_and(|owner| owner.lease_end < state.now + self.ttl);
        if faults_left.lease_extensions > 0 && leased {
            actions.push(Action::ExtendLeases);
        }
        if faults_left.early_lease_ends > 0 && state.store.owner.is_some() {
            actions.push(Action::EndLeaseEarly);
        }
    }

    /// An instance notices an expiry in the same tick, unless it is paused. An instance that needs longer
    /// counts as paused. After the last fault, time passes only when no other action is left.
    fn time_may_pass(&self, state: &State, after_last_fault: bool, actions: &[Action]) -> bool {
        let waits_to_see = |at: usize| !state.instances[at].paused && self.has_expired(state, at);
        let unseen = (0..state.instances.len()).any(waits_to_see);
        !unseen && (!after_last_fault || actions.is_empty())
    }

    /// Actions that may happen at any time, even after the last fault, or never.
    fn late_actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (place, transaction) in state.network.iter().enumerate() {
            if transaction.given_up {
                actions.push(Action::Deliver(place));
            }
        }
        for (at, instance) in state.instances.iter().enumerate() {
            let now = self.clock(state, at);
            let must_still_settle = |term: &Term| term.shutting_down && !term.is_settled(now);
            if !instance.paused && instance.term().is_some_and(must_still_settle) {
                actions.push(Action::EndUnclean(at));
            }
        }
    }
}
