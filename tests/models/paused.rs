//! Model checks of a gate that is paused between its check of the ownership and its send (S16).
//!
//! The gate runs the real `KillDeadline`. It has two threads that send, and one that renews the lease. Time can pass between
//! any two of their steps, which is a pause. Another gate can depose this one at any time, because a lease can end early.

use std::collections::HashSet;
use std::time::Duration;

use self::kill_deadline::{KILL_GRACE, KillDeadline};
use crate::base::Moment;

#[path = "../../src/decide/owner/kill_deadline.rs"]
mod kill_deadline;

const TICK: Duration = KILL_GRACE;
const LEASE: Duration = TICK.saturating_mul(2);
const END: Duration = TICK.saturating_mul(8);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mutant {
    NoTimer,
    SendsBeforeTheTimerIsSet,
    DisarmsAtTheStop,
    OneThreadConfirmsForAll,
    AsksBeforeItStops,
    ConfirmationOutlastsARenewal,
    ConfirmationCountsForALaterStop,
    ResignsWithTheTimerOfTheLease,
    OthersDoNotWaitForTheGrace,
    NeverDisarms,
    RenewalLeavesTheTimer,
}

#[derive(PartialEq, Eq, Debug)]
enum Fault {
    LateByte,
    DiesWithoutAPause,
}

/// A step of the thread that renews the lease.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Step {
    SetTimer(Moment),
    Publish(Moment),
    Withdraw,
    AskThreads,
    Resign,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Thread {
    has_checked: bool,
    stops_to_confirm: u8,
}

#[derive(Clone, PartialEq, Eq, Hash, Default)]
struct State {
    now: Moment,
    valid_until: Option<Moment>,
    is_over: bool,
    timer: KillDeadline,
    /// The kernel's timer.
    kills_at: Option<Moment>,
    steps: Vec<Step>,
    threads: [Thread; 2],
    /// From here on, the other gates count the configured `settle_after`.
    written_off_at: Option<Moment>,
    was_paused: bool,
}

struct Model(Option<Mutant>);

impl Model {
    fn is(&self, mutant: Mutant) -> bool {
        self.0 == Some(mutant)
    }

    /// Gives the number of states.
    fn explore(&self) -> Result<usize, Fault> {
        let mut known = HashSet::new();
        let mut open = vec![State::default()];
        while let Some(state) = open.pop() {
            let has_come = |moment: Option<Moment>| moment.is_some_and(|moment| moment <= state.now);
            if has_come(state.kills_at) && !self.is(Mutant::NoTimer) {
                match state.was_paused {
                    true => continue,
                    false => return Err(Fault::DiesWithoutAPause),
                }
            }
            if has_come(state.written_off_at) && state.threads.iter().any(|thread| thread.has_checked) {
                return Err(Fault::LateByte);
            }
            open.extend(
                self.next(&state)
                    .into_iter()
                    .filter(|next| known.insert(next.clone())),
            );
        }
        Ok(known.len())
    }

    fn next(&self, state: &State) -> Vec<State> {
        let mut all = Vec::new();
        let mut when = |is_possible: bool, change: &dyn Fn(&mut State)| {
            if is_possible {
                let mut next = state.clone();
                change(&mut next);
                all.push(next);
            }
        };
        let is_valid = state.valid_until.is_some_and(|until| state.now < until);
        let has_expired = state.valid_until.is_some() && !is_valid;
        let has_work = has_expired || !state.steps.is_empty() || state.threads != [Thread::default(); 2];
        when(state.now.since(Moment(0)) < END, &|next| {
            next.now = next.now.plus(TICK);
            next.was_paused |= has_work;
        });
        let is_deposed = state.written_off_at.is_some();
        when(!is_deposed, &|next| self.write_off(next, LEASE));
        let is_free = state.steps.is_empty() && !state.is_over;
        when(is_free && !is_deposed && !has_expired, &|next| self.renew(next));
        when(is_free && has_expired, &|next| self.stop(next));
        when(is_free, &|next| {
            self.stop(next);
            next.steps.push(Step::Resign);
            next.is_over = true;
        });
        when(!state.steps.is_empty(), &|next| self.take_step(next));
        for (at, thread) in state.threads.iter().enumerate() {
            when(is_valid, &|next| next.threads[at].has_checked = true);
            when(thread.has_checked, &|next| next.threads[at].has_checked = false);
            when(!thread.has_checked && thread.stops_to_confirm > 0, &|next| {
                self.confirm(next, at)
            });
        }
        all
    }

    fn renew(&self, state: &mut State) {
        let until = state.now.plus(LEASE);
        state.steps = vec![Step::SetTimer(until), Step::Publish(until)];
        if self.is(Mutant::SendsBeforeTheTimerIsSet) {
            state.steps.reverse();
        }
    }

    fn stop(&self, state: &mut State) {
        state.steps = vec![Step::Withdraw, Step::AskThreads];
        if self.is(Mutant::AsksBeforeItStops) {
            state.steps.reverse();
        }
    }

    fn take_step(&self, state: &mut State) {
        match state.steps.remove(0) {
            Step::SetTimer(_) if self.is(Mutant::RenewalLeavesTheTimer) && state.valid_until.is_some() => {}
            Step::SetTimer(until) => {
                state.timer.allow(until);
                state.kills_at = state.timer.at();
            }
            Step::Publish(until) => state.valid_until = Some(until),
            Step::Withdraw => state.valid_until = None,
            Step::AskThreads => {
                state.timer.stop(state.now);
                if !self.is(Mutant::ResignsWithTheTimerOfTheLease) {
                    state.kills_at = state.timer.at().filter(|_| !self.is(Mutant::DisarmsAtTheStop));
                }
                state
                    .threads
                    .iter_mut()
                    .for_each(|thread| thread.stops_to_confirm += 1);
            }
            Step::Resign => self.write_off(state, Duration::ZERO),
        }
    }

    fn confirm(&self, state: &mut State, at: usize) {
        state.threads[at].stops_to_confirm -= 1;
        let is_last = state.threads[at].stops_to_confirm >= state.threads[1 - at].stops_to_confirm;
        if is_last && !self.is(Mutant::NeverDisarms) {
            state.timer.confirm();
            state.kills_at = state.timer.at();
        }
        let has_stopped = state.valid_until.is_none() && state.steps.is_empty();
        let is_latest_stop = state.threads[at].stops_to_confirm == 0;
        let disarms = match self.0 {
            Some(Mutant::OneThreadConfirmsForAll) => has_stopped && is_latest_stop,
            Some(Mutant::ConfirmationOutlastsARenewal) => is_last && is_latest_stop,
            Some(Mutant::ConfirmationCountsForALaterStop) => is_last && has_stopped,
            _ => false,
        };
        state.kills_at.take_if(|_| disarms);
    }

    /// The others begin their wait for this gate.
    fn write_off(&self, state: &mut State, lease: Duration) {
        let at = match self.is(Mutant::OthersDoNotWaitForTheGrace) {
            true => state.now.plus(lease),
            false => state.now.plus(lease + KILL_GRACE),
        };
        state.written_off_at = Some(state.written_off_at.map_or(at, |before| before.min(at)));
    }
}

#[test]
fn a_paused_gate_sends_nothing_late_and_a_running_one_never_dies() {
    println!("{} states", Model(None).explore().unwrap());
}

#[test]
fn each_mistake_with_the_timer_is_found() {
    for (mutant, fault) in [
        (Mutant::NoTimer, Fault::LateByte),
        (Mutant::SendsBeforeTheTimerIsSet, Fault::LateByte),
        (Mutant::DisarmsAtTheStop, Fault::LateByte),
        (Mutant::OneThreadConfirmsForAll, Fault::LateByte),
        (Mutant::AsksBeforeItStops, Fault::LateByte),
        (Mutant::ConfirmationOutlastsARenewal, Fault::LateByte),
        (Mutant::ConfirmationCountsForALaterStop, Fault::LateByte),
        (Mutant::ResignsWithTheTimerOfTheLease, Fault::LateByte),
        (Mutant::OthersDoNotWaitForTheGrace, Fault::LateByte),
        (Mutant::NeverDisarms, Fault::DiesWithoutAPause),
        (Mutant::RenewalLeavesTheTimer, Fault::DiesWithoutAPause),
    ] {
        assert_eq!(Model(Some(mutant)).explore(), Err(fault), "{mutant:?}");
    }
}
