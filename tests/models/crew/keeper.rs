//! The keeper of one gate. It calls the real fences as `src/marks/keeper` does, in functions of the same names.

use crate::protocol::{Own, Purpose, Standing, Want};
use fencegate::base::{Moment, Token};
use fencegate::decide::fence::{self, Arrival, Claim, Comparison, Effects, Party, Step};

use super::checks::Rule;
use super::lost::Case;
use super::mutants::Mutant;
use super::world::{Command, Fence, Flight, Phase, Rank, Session, State, World, level, refuses};

/// The time of each call, except for those that end a wait. So equal states stay equal.
const NOW: Moment = Moment(0);
const NEXT_TICK: Moment = Moment(1);

impl State {
    fn fence(&mut self, gate: usize, resource: usize) -> &mut Fence {
        &mut self.gates[gate].places[resource].fence
    }

    /// Starts a join, if the fence is away and none is under way.
    fn join(&mut self, gate: usize, resource: usize, purpose: Purpose) {
        let fence = self.fence(gate, resource);
        if fence.is_away() && !std::mem::replace(&mut fence.is_joining, true) {
            self.gates[gate].commands.push((resource, Command::Join(purpose)));
        }
    }
}

impl World {
    /// A request arrives at its fences, for the first time or again.
    pub fn arrive(&self, state: &mut State, at: usize) {
        let request = self.requests[at];
        let gate = request.gate;
        state.flights[at].phase = Phase::Waiting;
        self.log_in(state, gate);
        if request
            .claimed()
            .any(|(resource, _)| state.fence(gate, resource).is_away())
        {
            let may_offer = request.may_offer && request.claimed().count() == 1;
            for (resource, claim) in request.claimed() {
                state.join(gate, resource, self.purpose(claim, may_offer));
            }
            return;
        }
        let floor = self.floor_at(state, gate);
        let own = &mut state.gates[gate];
        let places = own.places.iter_mut().zip(request.claims);
        let parties = places.filter_map(|(place, claim)| {
            Some(Party {
                core: &mut place.fence.core,
                door: &place.fence.door,
                claim: claim?,
                max_step: None,
                effects: Effects::default(),
            })
        });
        let mut parties: Vec<Party<'_>> = parties.collect();
        if parties.iter().any(|party| is_below(party, floor)) {
            state.flights[at].phase = Phase::Ended;
            return;
        }
        let arrival = fence::arrive(&mut parties, true, NOW, NOW);
        let effects: Vec<Effects> = parties.iter().map(|party| party.effects).collect();
        for ((resource, _), effects) in request.claimed().zip(effects) {
            state.fence(gate, resource).is_raised_here |= effects.wake;
            self.carry_out(state, gate, resource, effects);
        }
        match arrival {
            Arrival::Admitted => self.send(state, at),
            Arrival::Waits { .. } => {}
            _ => state.flights[at].phase = Phase::Ended,
        }
    }

    fn floor_at(&self, state: &State, gate: usize) -> Option<Token> {
        state.gates[gate]
            .floor
            .filter(|_| !self.breaks(Mutant::IgnoresTheFloor))
    }

    /// An admitted request goes to the backend.
    fn send(&self, state: &mut State, at: usize) {
        let request = self.requests[at];
        state.flights[at].phase = Phase::Ended;
        let own = &mut state.gates[request.gate];
        if request.is_write && self.needs_proof && own.session == Session::None {
            if own.retired_for.is_some() && !self.breaks(Mutant::RecordsWhileRetired) {
                return;
            }
            own.session = Session::Open;
        }
        // Proof covers only writes: the gate may pass a read with an old token until its validity ends.
        let may_be_old = own.has_proof && !request.is_write;
        state.admitted |= 1 << at;
        for (resource, claim) in request.claimed() {
            let stored = &mut state.store.resources[resource];
            // A write without a token must land before the next higher token is admitted.
            let mut rank = stored.admitted.max(stored.last);
            if let (Claim::Token(token), false) = (claim, may_be_old) {
                rank = Rank {
                    resets: stored.last.resets,
                    token: Some(token),
                };
                stored.admitted = stored.admitted.max(rank);
                let is_the_mark = stored.mark.is_some_and(|mark| mark.0.token == token);
                state.require(Rule::AdmitsTheMark, is_the_mark);
            }
            if request.is_write {
                assert!(state.fence(request.gate, resource).door.commit(claim));
                state.flights[at].phase = Phase::Sent;
                state.flights[at].may_land[resource] = Some(rank);
            }
        }
    }

    /// The backend answers a write.
    pub fn settle(&self, state: &mut State, at: usize) {
        self.end(state, at, |fence| {
            let is_last = fence.door.settle();
            is_last.then(|| fence.core.advance(&fence.door, NOW, NOW))
        });
    }

    /// The answer to a write is lost.
    pub fn lose(&self, state: &mut State, at: usize) {
        state.flights[at].phase = Phase::InDoubt;
        let until = self.end_of_doubt();
        self.at_fences(state, at, |fence| {
            Some(fence.core.doubt(&fence.door, until, NOW, NOW))
        });
    }

    /// The gate has proof that its own write in doubt has settled.
    pub fn prove(&self, state: &mut State, at: usize) {
        let until = self.end_of_doubt();
        self.end(state, at, |fence| {
            // Without a user, the doubt may be over, and one that ends at the same time is another write's.
            (!self.has_no_user).then(|| fence.core.prove(&fence.door, until, NOW, NOW))
        });
    }

    fn end_of_doubt(&self) -> Moment {
        if self.needs_proof && !self.has_no_user {
            Moment(u64::MAX)
        } else {
            NEXT_TICK
        }
    }

    fn end(&self, state: &mut State, at: usize, call: impl Fn(&mut Fence) -> Option<Effects>) {
        state.flights[at] = Flight::ENDED;
        self.at_fences(state, at, call);
    }

    fn at_fences(&self, state: &mut State, at: usize, call: impl Fn(&mut Fence) -> Option<Effects>) {
        let request = self.requests[at];
        for (resource, _) in request.claimed() {
            let effects = call(state.fence(request.gate, resource)).unwrap_or_default();
            self.carry_out(state, request.gate, resource, effects);
        }
    }

    /// The timer of a doubt runs out.
    pub fn end_doubts(&self, state: &mut State, gate: usize, resource: usize) {
        let fence = state.fence(gate, resource);
        let effects = fence.core.advance(&fence.door, NEXT_TICK, NOW);
        self.carry_out(state, gate, resource, effects);
    }

    /// The timer after a failure of the store runs out.
    pub fn retry(&self, state: &mut State, gate: usize, resource: usize) {
        let fence = state.fence(gate, resource);
        if let Step::Unstored { retry_at } = fence.core.step() {
            let effects = fence.core.advance(&fence.door, retry_at, NOW);
            self.carry_out(state, gate, resource, effects);
        }
    }

    /// An operator orders a reset. If the gate has to join first, the operator comes again.
    pub fn reset(&self, state: &mut State, at: usize) {
        let reset = self.resets[at];
        let fence = state.fence(reset.gate, reset.resource);
        if fence.is_away() {
            state.join(reset.gate, reset.resource, Purpose::ANY);
        } else if !fence.core.is_resetting() {
            fence.order = Some(at);
            let effects = fence.core.reset(&fence.door, Token(reset.token), NOW, NOW);
            state.orders[at].phase = Phase::Waiting;
            self.carry_out(state, reset.gate, reset.resource, effects);
        }
    }

    /// The gate leaves a resource if that is idle.
    pub fn leave_unused(&self, state: &mut State, gate: usize, resource: usize) {
        let is_pinned = self
            .requests_at(gate, resource)
            .any(|at| state.flights[at].phase == Phase::Waiting);
        let fence = state.fence(gate, resource);
        let rests = fence.core.is_at_rest() || self.breaks(Mutant::LeavesInDoubt);
        if !is_pinned && rests && !fence.is_away() && (fence.door.leave() || fence.door.leave()) {
            *fence = Fence::default();
            state.gates[gate].commands.push((resource, Command::Leave));
        }
    }

    fn requests_at(&self, gate: usize, resource: usize) -> impl Iterator<Item = usize> {
        (0..self.requests.len()).filter(move |at| {
            self.requests[*at].gate == gate && self.requests[*at].claims[resource].is_some()
        })
    }

    fn purpose(&self, claim: Claim, may_offer: bool) -> Purpose {
        let offer = match claim {
            Claim::Token(token) if may_offer => Some(level(token)),
            Claim::Token(_) | Claim::Without { .. } => None,
        };
        match self.breaks(Mutant::JoinsForAnyRequest) {
            true => Purpose {
                offer,
                ..Purpose::ANY
            },
            false => Purpose {
                claim,
                offer,
                ..Purpose::ANY
            },
        }
    }

    pub fn joined(
        &self,
        state: &mut State,
        gate: usize,
        resource: usize,
        standing: Option<Standing>,
        has_wanted: bool,
    ) {
        let fence = state.fence(gate, resource);
        fence.is_joining = false;
        let Some(standing) = standing else {
            for at in self.requests_at(gate, resource) {
                if state.flights[at].phase == Phase::Waiting {
                    state.flights[at] = Flight::ENDED;
                }
            }
            return;
        };
        let mark = standing.mark.map(|mark| mark.token);
        fence.core.learn(&fence.door, mark, standing.is_joined);
        match standing.want {
            Some(_) if has_wanted && self.breaks(Mutant::DropsItsOwnWant) => {}
            Some(want) => self.follow(state, gate, resource, want, has_wanted),
            None if standing.is_joined || self.breaks(Mutant::RefusesOnlyWithAUse) => {}
            None => self.refuse_by_reading(state, gate, resource, mark.or(self.floor_at(state, gate))),
        }
    }

    fn refuse_by_reading(&self, state: &mut State, gate: usize, resource: usize, highest: Option<Token>) {
        for at in self.requests_at(gate, resource) {
            let is_refused = self.requests[at].claims[resource].is_some_and(|claim| refuses(highest, claim));
            if is_refused && state.flights[at].phase == Phase::Waiting {
                state.flights[at] = Flight::ENDED;
            }
        }
    }

    pub fn wanted(&self, state: &mut State, gate: usize, resource: usize, want: Want) {
        if !state.fence(gate, resource).is_away() {
            self.follow(state, gate, resource, want, false);
        }
    }

    fn follow(&self, state: &mut State, gate: usize, resource: usize, want: Want, is_own: bool) {
        let fence = state.fence(gate, resource);
        let effects = match want {
            Want::Raise(level) if fence.core.compare(Claim::Token(level.token)) == Comparison::Raise => {
                fence.core.raise(&fence.door, level.token, NOW, NOW)
            }
            Want::Reset(level, _) if !fence.core.is_resetting() => {
                fence.core.reset(&fence.door, level.token, NOW, NOW)
            }
            Want::Raise(_) | Want::Reset(..) => return,
        };
        fence.is_raised_here = is_own;
        self.carry_out(state, gate, resource, effects);
    }

    pub fn durable(&self, state: &mut State, gate: usize, resource: usize, standing: Option<Standing>) {
        let fence = state.fence(gate, resource);
        let was_reset = matches!(fence.core.step(), Step::Committing(persist) if persist.reset);
        let effects = match standing {
            Some(standing) => {
                let is_joined = standing.is_joined || self.breaks(Mutant::OpensWithoutAUse);
                let mark = standing.mark.map(|mark| mark.token);
                fence.core.conclude(&fence.door, mark, is_joined, NOW, NOW)
            }
            None => fence.core.durable(&fence.door, false, NOW, NOW),
        };
        fence.is_raised_here &= fence.core.step() != Step::Open;
        if let Some(order) = fence.order.take_if(|_| was_reset && standing.is_some()) {
            state.orders[order].phase = Phase::Ended;
            state.require(Rule::ResetOnce, state.orders[order].audits == 1);
        }
        self.carry_out(state, gate, resource, effects);
    }

    /// Gives the shell what a transition of a fence asks for.
    fn carry_out(&self, state: &mut State, gate: usize, resource: usize, effects: Effects) {
        let own = &mut state.gates[gate];
        let fence = &own.places[resource].fence;
        let waits = matches!(fence.core.step(), Step::Draining | Step::Committing(_));
        let is_own_raise = effects.wake && fence.is_raised_here && !fence.core.is_resetting();
        if let Some(persist) = effects.persist {
            let level = level(persist.token);
            let command = if persist.reset {
                Command::Conclude(fence.order.map(|_| Own::Reset(level)), fence.order)
            } else {
                Command::Conclude(fence.is_raised_here.then_some(Own::Raise(level)), None)
            };
            own.commands.push((resource, command));
        } else if let Some(token) = fence.core.highest().filter(|_| waits && is_own_raise) {
            if self.has_slow_announcements {
                own.announcements.push((resource, level(token)));
            } else {
                own.commands.push((resource, Command::Announce(level(token))));
            }
        }
    }
}

impl Flight {
    pub const ENDED: Flight = Flight {
        phase: Phase::Ended,
        may_land: [None; 2],
        case: Case::NONE,
    };
}

/// Whether the floor refuses a claim.
fn is_below(party: &Party<'_>, floor: Option<Token>) -> bool {
    refuses(floor.filter(|_| party.core.highest().is_none()), party.claim)
}
