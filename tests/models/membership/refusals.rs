//! What the checks need to know about refusals: which requests can never pass, and how old a cached mark's refusal is.

use fencegate::internals::base::Token;

use super::checks::Rule;
use super::world::{Phase, Request, RequestWait, State, World};
use crate::decide::fence::{ArrivalDecision, Claim};

impl World {
    /// Whether no run admits this request.
    pub fn never_admits(&self, request: &Request) -> bool {
        let mut claims = request.claimed();
        self.gate_with_pairs == Some(request.gate)
            || claims.any(|(resource, claim)| self.always_refuses(resource, claim))
    }

    /// Whether a gate has more to do with a resource than to refuse.
    pub fn may_use(&self, gate: usize, resource: usize) -> bool {
        let of_gate = self.requests.iter().filter(|request| request.gate == gate);
        let mut claims = of_gate.filter_map(|request| request.claims[resource]);
        claims.any(|claim| !self.always_refuses(resource, claim))
            || self.users.contains(&(gate, resource))
            || !self.resets.is_empty()
    }

    /// Whether a lift, or a request that some run admits, can bring this token.
    pub fn may_raise_to(&self, resource: usize, token: Token) -> bool {
        let brings = |request: &Request| request.claims[resource] == Some(Claim::Token(token));
        let mut requests = self.requests.iter();
        self.faults.lifts > 0 || requests.any(|request| brings(request) && !self.never_admits(request))
    }

    fn always_refuses(&self, resource: usize, claim: Claim) -> bool {
        let first = self.marks[resource].or(self.floor).map(Token);
        let is_stale = self.resets.is_empty() && refuses(first, claim, None);
        is_stale || matches!(claim, Claim::Token(token) if self.is_out_of_reach(resource, token))
    }

    /// Whether `max_step` keeps this token from becoming the mark, whichever other tokens come first.
    fn is_out_of_reach(&self, resource: usize, token: Token) -> bool {
        let Some(mark) = self.marks[resource] else {
            return false;
        };
        let resets = self.resets.iter().map(|reset| (reset.token, None));
        let requests = self
            .requests
            .iter()
            .filter_map(|request| match request.claims[resource]? {
                Claim::Token(token) => Some((token.0, request.max_step)),
                Claim::Without { .. } => None,
            });
        let all = requests.chain(resets).chain([(mark, None)]);
        let others = all
            .clone()
            .map(|(other, _)| other)
            .filter(|other| *other != token.0);
        let highest = others.max().unwrap_or_default() + u128::from(self.faults.lifts);
        let mut max_steps = all
            .filter(|(own, _)| *own == token.0)
            .map(|(_, max_step)| max_step);
        token.0 > highest
            && max_steps.all(|step| step.is_some_and(|step| token.0 > highest + u128::from(step)))
    }

    /// Notes for each request that has no response yet whether the store refuses it now.
    pub fn note_refusable(&self, state: &mut State) {
        // Without a clock, no refusal can be too old.
        if self.faults.delays == 0 {
            return;
        }
        for (flight, request) in state.flights.iter_mut().zip(&self.requests) {
            for (resource, claim) in request.claimed() {
                let mark = state.store.resources[resource].mark.map(|mark| mark.0.token);
                let is_refusable = refuses(mark.or(state.store.floor), claim, request.max_step);
                if is_refusable && matches!(flight.phase, Phase::New | Phase::Waiting) {
                    flight.wait.delays_since_refusable[resource] = 0;
                }
            }
        }
    }

    /// A stale token may be refused for the lifetime of a cached mark after a reset. A step may not, because any raise can
    /// bring it within reach.
    pub fn check_cached_refusal(&self, state: &mut State, at: usize, refusal: ArrivalDecision) {
        let (part, delays_max) = match refusal {
            ArrivalDecision::Stale { index, .. } | ArrivalDecision::Missing { index } => (index, 1),
            ArrivalDecision::StepTooLarge { index, .. } => (index, 0),
            _ => return,
        };
        let (resource, _) = self.requests[at].claimed().nth(part).unwrap();
        let delays = state.flights[at].wait.delays_since_refusable[resource];
        state.require(
            Rule::RefusalsAreFresh,
            self.faults.delays == 0 || delays <= delays_max,
        );
    }
}

impl State {
    /// The clock moves on by the lifetime of a cached mark.
    pub fn delay(&mut self) {
        self.delays += 1;
        for flight in self
            .flights
            .iter_mut()
            .filter(|flight| flight.phase == Phase::New)
        {
            for delays in &mut flight.wait.delays_since_refusable {
                *delays = RequestWait::LONG_AGO.min(*delays + 1);
            }
        }
    }
}

/// The checks have their own comparison, so that they don't share a mistake with the gate.
fn refuses(highest: Option<Token>, claim: Claim, max_step: Option<u64>) -> bool {
    highest.is_some_and(|highest| match claim {
        Claim::Token(token) => {
            token < highest || max_step.is_some_and(|step| token.0 > highest.0 + u128::from(step))
        }
        Claim::Without { until_fenced } => until_fenced,
    })
}
