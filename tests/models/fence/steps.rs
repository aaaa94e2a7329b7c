//! The possible actions of the clients, the socket, the backend, the ledger, the clock and the operator. The
//! checker explores every order of them.

use stateright::{Model, Property};

use super::checks;
use super::mutants::Mutant;
use super::truth::{check_marks, lose_connection, take_effect, tick};
use super::world::{End, Phase, State, World};

/// One action. The numbers are indexes of requests or of fences.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// A request arrives.
    Arrive(usize),
    /// A request arrives while too many requests wait.
    ArriveOverloaded(usize),
    /// A request that was woken is compared again.
    Retry(usize),
    /// A waiting request reaches its `drain_timeout`.
    GiveUp(usize),
    /// A write reaches its commit point, and the socket accepts its last byte.
    Commit(usize),
    /// A write reaches its commit point, but the socket is full and doesn't accept the last byte.
    CommitShort(usize),
    /// The client of a committed write disconnects.
    ClientLeaves(usize),
    /// A write takes effect at the backend.
    TakesEffect(usize),
    /// The backend answers. Its work on the request is then done (A2).
    Response(usize),
    /// The connection is lost after the commit point.
    LoseResponse(usize),
    /// The ledger has written the change of this fence.
    Stored(usize),
    /// The ledger doesn't know the result of a write. `written` is the true result, which a restart finds.
    NotStored { fence: usize, written: bool },
    /// A timer of this fence fires. It may be late, but never early.
    Timer(usize),
    /// One tick of time passes.
    Tick,
    /// The wait after a crash is over, and the shell writes this to the ledger.
    HoldIsOver,
    /// The gate crashes and starts again. `written` has a bit for each fence whose unfinished ledger write is
    /// durable.
    Crash { written: u8 },
    /// The gate stops cleanly and starts again.
    CleanStop,
    /// An operator starts the next reset.
    Reset,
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
        for at in 0..state.flights.len() {
            self.flight_actions(state, at, actions);
        }
        for (at, fence) in state.fences.iter().enumerate() {
            if fence.persisting.is_some() {
                actions.push(Action::Stored(at));
                if state.faults_left.store_failures > 0 {
                    actions.extend([true, false].map(|written| Action::NotStored { fence: at, written }));
                }
            }
            if fence.timers.first().is_some_and(|due| *due <= state.now) {
                actions.push(Action::Timer(at));
            }
        }
        self.gate_actions(state, actions);
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        match action {
            Action::Arrive(at) => self.arrive(&mut state, at, true),
            Action::ArriveOverloaded(at) => self.arrive(&mut state, at, false),
            Action::Retry(at) => self.arrive(&mut state, at, true),
            Action::GiveUp(at) => state.flights[at].phase = Phase::Ended(End::Unavailable),
            Action::Commit(at) => self.commit(&mut state, at, true),
            Action::CommitShort(at) => {
                state.faults_left.short_writes -= 1;
                self.commit(&mut state, at, false);
            }
            Action::ClientLeaves(at) => {
                self.settle(&mut state, at);
                state.flights[at].phase = Phase::Ended(End::Forwarded);
                lose_connection(&mut state, at, self.settle_after(last.run));
            }
            Action::TakesEffect(at) => take_effect(&mut state, at),
            Action::Response(at) => {
                state.flights[at].sent = None;
                state.flights[at].phase = Phase::Ended(End::Forwarded);
                self.settle(&mut state, at);
            }
            Action::LoseResponse(at) => self.lose_answer(&mut state, at),
            Action::Stored(at) => self.stored(&mut state, at),
            Action::NotStored { fence, written } => self.not_stored(&mut state, fence, written),
            Action::Timer(at) => self.timer(&mut state, at),
            Action::Tick => tick(&mut state),
            Action::HoldIsOver => state.stored_settle_after = self.settle_after(state.run),
            Action::Crash { written } => self.crash(&mut state, written),
            Action::CleanStop => self.stop(&mut state),
            Action::Reset => self.reset(&mut state),
        }
        check_marks(last, &mut state);
        Some(state)
    }

    fn properties(&self) -> Vec<Property<World>> {
        checks::properties(self)
    }
}

// ---- the possible actions in a state

impl World {
    fn flight_actions(&self, state: &State, at: usize, actions: &mut Vec<Action>) {
        let flight = &state.flights[at];
        match flight.phase {
            Phase::New => {
                actions.push(Action::Arrive(at));
                if self.overload {
                    actions.push(Action::ArriveOverloaded(at));
                }
            }
            Phase::Waiting { woken } => {
                if woken {
                    actions.push(Action::Retry(at));
                }
                if self.give_up {
                    actions.push(Action::GiveUp(at));
                }
            }
            Phase::Admitted => {
                actions.push(Action::Commit(at));
                if state.faults_left.short_writes > 0 {
                    actions.push(Action::CommitShort(at));
                }
            }
            Phase::Committed => {
                actions.extend([Action::Response(at), Action::LoseResponse(at)]);
                if self.breaks(Mutant::ForgetsWhenClientLeaves) {
                    actions.push(Action::ClientLeaves(at));
                }
            }
            Phase::Ended(_) => {}
        }
        if flight.sent.as_ref().is_some_and(|sent| sent.pending) {
            actions.push(Action::TakesEffect(at));
        }
    }

    fn gate_actions(&self, state: &State, actions: &mut Vec<Action>) {
        if something_waits_for_time(state) {
            actions.push(Action::Tick);
        }
        if state.now >= state.hold && state.stored_settle_after != self.settle_after(state.run) {
            actions.push(Action::HoldIsOver);
        }
        if state.faults_left.crashes > 0 {
            let persisting = (0u8..).zip(&state.fences).filter(|(_, f)| f.persisting.is_some());
            let persisting = persisting.fold(0, |bits, (at, _)| bits | 1 << at);
            let subsets = (0..4u8).filter(|written| written & !persisting == 0);
            actions.extend(subsets.map(|written| Action::Crash { written }));
        }
        if state.faults_left.stops > 0 && self.is_clean(state) {
            actions.push(Action::CleanStop);
        }
        if state.faults_left.resets < self.resets.len() {
            actions.push(Action::Reset);
        }
    }

    /// Whether a stop at this moment counts as clean (S10).
    fn is_clean(&self, state: &State) -> bool {
        let settled = state.fences.iter().all(|f| f.fast_path.committed() == 0);
        let known = state.fences.iter().all(|f| f.core.in_doubt(state.now) == 0);
        (settled || self.breaks(Mutant::CleanInFlight))
            && (known || self.breaks(Mutant::CleanInDoubt))
            && (state.now >= state.hold || self.breaks(Mutant::CleanWithinHold))
    }
}

/// Whether something waits for the clock. If not, the clock stands still, because otherwise the number of
/// states would be infinite.
fn something_waits_for_time(state: &State) -> bool {
    let timers = state.fences.iter().flat_map(|f| f.timers.iter());
    let sent = state.flights.iter().filter_map(|f| f.sent.as_ref());
    let deadlines = sent.filter_map(|s| s.deadline.as_ref());
    timers
        .chain(deadlines)
        .chain([&state.hold])
        .any(|at| *at > state.now)
}
