//! The true state of the backend, of the ledger and of the clock, and the rules that are judged by it. The
//! shell can't see it.

use fencegate::internals::base::Moment;
use fencegate::internals::decide::fence::{ArrivalDecision, Claim, PersistRequest};

use super::checks::{F1, F2, F3, MAX_STEP, PROMISE, S1, S3};
use super::mutants::Mutant;
use super::world::{Fence, Rank, Sent, State, TICK, World};

/// A request takes effect at the backend. This is the only place that judges the promise.
pub fn take_effect(state: &mut State, at: usize) {
    let sent = state.flights[at]
        .sent
        .as_mut()
        .expect("this action exists only while the request may take effect");
    sent.pending = false;
    let ranks = sent.ranks;
    if sent.deadline.is_some() {
        state.flights[at].sent = None; // no one waits for its response
    }
    let mut judged = state.fences.iter().zip(ranks);
    if judged.any(|(fence, rank)| rank.is_some_and(|rank| rank < fence.newest_forwarded)) {
        state.note_broken(PROMISE);
    }
}

/// After its connection was lost, a request may take effect within `settle_after`, or never (A4).
pub fn lose_connection(state: &mut State, at: usize, settle_after: u64) {
    let now = state.now;
    let sent = &mut state.flights[at].sent;
    match sent {
        Some(message) if message.pending => {
            message.deadline.get_or_insert(later(now, settle_after));
        }
        _ => *sent = None,
    }
}

pub fn tick(state: &mut State) {
    state.now = later(state.now, TICK);
    let now = state.now;
    for flight in &mut state.flights {
        let expired = |sent: &Sent| sent.deadline.is_some_and(|deadline| deadline <= now);
        if flight.sent.as_ref().is_some_and(expired) {
            flight.sent = None;
        }
    }
}

/// Writes a change to the ledger. A raise never lowers the mark.
pub fn write_to_ledger(fence: &mut Fence, persist: PersistRequest) {
    if persist.reset {
        fence.ledger.resets += 1;
        fence.ledger.token = Some(persist.token);
    } else {
        fence.ledger.token = fence.ledger.token.max(Some(persist.token));
    }
}

pub fn later(now: Moment, wait: u64) -> Moment {
    Moment(now.0 + wait)
}

impl World {
    /// The request wasn't refused, so its token counts as seen. From now on, lower tokens must be refused at
    /// once (S3).
    pub fn note_seen(&self, state: &mut State, at: usize) {
        if self.claims(state, at).any(is_too_old) {
            state.note_broken(S3);
        }
        if self
            .claims(state, at)
            .any(|claim| self.exceeds_max_step(at, claim))
        {
            state.note_broken(MAX_STEP);
        }
        for (fence, claim) in state.fences.iter_mut().zip(&self.requests[at].claims) {
            let Some(Claim::Token(token)) = *claim else {
                continue;
            };
            if fence.resetting.is_some() || fence.seen >= Some(token) {
                continue; // requests during a reset are judged when the reset is durable
            }
            fence.seen = Some(token);
            if self.breaks(Mutant::StoresBeforeDrain) {
                let reset = false;
                write_to_ledger(fence, PersistRequest { token, reset });
            }
        }
    }

    /// On arrival, only requests that are too old may be refused, and those that exceed `max_step`.
    pub fn judge_refusal(&self, state: &mut State, at: usize, arrival: ArrivalDecision) {
        let refused = matches!(
            arrival,
            ArrivalDecision::Stale { .. } | ArrivalDecision::Missing { .. }
        );
        if refused && !self.claims(state, at).any(is_too_old) {
            state.note_broken(S1);
        }
        let too_large = self
            .claims(state, at)
            .any(|claim| self.exceeds_max_step(at, claim));
        if matches!(arrival, ArrivalDecision::StepTooLarge { .. }) && !too_large {
            state.note_broken(S1);
        }
    }

    /// Whether the token is more than `max_step` above the highest seen token.
    fn exceeds_max_step(&self, at: usize, (fence, claim): (&Fence, Claim)) -> bool {
        match (claim, fence.seen, self.requests[at].max_step) {
            (Claim::Token(token), Some(seen), Some(max)) => token.0 > seen.0 + u128::from(max),
            _ => false,
        }
    }

    /// A write may be cut only because it is too old now, or because of a reset.
    pub fn judge_cut(&self, state: &mut State, at: usize) {
        let has_cause = |(fence, claim): (&Fence, Claim)| {
            let by_reset = fence.resetting.is_some() || fence.ledger.resets > 0;
            // A write without a token is older than the token of any raise that is under way.
            let by_raise = matches!(claim, Claim::Without { .. }) && fence.fast_path.is_shut();
            by_reset || by_raise || is_too_old((fence, claim))
        };
        if !self.claims(state, at).any(has_cause) {
            state.note_broken(S1);
        }
    }

    fn claims<'a>(&'a self, state: &'a State, at: usize) -> impl Iterator<Item = (&'a Fence, Claim)> {
        let both = state.fences.iter().zip(self.requests[at].claims);
        both.filter_map(|(fence, claim)| Some((fence, claim?)))
    }

    pub fn message(&self, state: &State, at: usize) -> Sent {
        let rank = |place: usize| {
            let fence = state.fences.get(place)?;
            let token = match self.requests[at].claims[place]? {
                Claim::Token(token) => Some(token),
                Claim::Without { until_fenced: true } => None,
                Claim::Without { until_fenced: false } => fence.ledger.token,
            };
            let resets = fence.ledger.resets;
            Some(Rank { resets, token })
        };
        Sent {
            ranks: [rank(0), rank(1)],
            pending: true,
            deadline: None,
        }
    }

    /// Judges a request that is forwarded. From now on, no older write may take effect.
    pub fn judge_forwarded(&self, state: &mut State, at: usize) {
        for place in 0..state.fences.len() {
            let Some(claim) = self.requests[at].claims[place] else {
                continue;
            };
            let fence = &mut state.fences[place];
            let Claim::Token(token) = claim else {
                if claim == (Claim::Without { until_fenced: true }) && fence.ledger.token.is_some() {
                    state.note_broken(F1);
                }
                continue;
            };
            let (below, unseen) = (Some(token) < fence.ledger.token, Some(token) < fence.seen);
            let rank = Rank {
                resets: fence.ledger.resets,
                token: Some(token),
            };
            fence.newest_forwarded = fence.newest_forwarded.max(rank);
            if below {
                state.note_broken(F1);
            }
            if unseen {
                state.note_broken(S3);
            }
            let mut sent = state.flights.iter().filter_map(|f| f.sent.as_ref());
            if sent.any(|s| s.ranks[place].is_some_and(|older| older < rank)) {
                state.note_broken(F3);
            }
        }
    }
}

/// Compares two states for F2: only a reset lowers a mark, and a crash loses none.
pub fn check_marks(last: &State, state: &mut State) {
    let fell = |(before, after): (&Fence, &Fence)| {
        let same_run = last.run == state.run;
        let same_resets = before.ledger.resets == after.ledger.resets;
        let ledger_fell = after.ledger < before.ledger;
        let gate_fell = same_run
            && same_resets
            && (after.core.highest() < before.core.highest()
                || after.fast_path.mark() < before.fast_path.mark());
        let start_lost = !same_run && after.fast_path.mark() != after.ledger.token;
        ledger_fell || gate_fell || start_lost
    };
    if last.fences.iter().zip(&state.fences).any(fell) {
        state.note_broken(F2);
    }
}

fn is_too_old((fence, claim): (&Fence, Claim)) -> bool {
    match claim {
        Claim::Token(token) => fence.seen > Some(token),
        Claim::Without { until_fenced } => until_fenced && fence.seen.is_some(),
    }
}
