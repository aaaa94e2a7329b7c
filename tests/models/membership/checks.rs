//! The rules that must hold.

use crate::decide::fence::FenceStep;

use super::world::{Phase, State};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rule {
    /// No write can take effect after any gate has admitted a higher token of its resource.
    Promise,
    /// An admitted token is the store's mark.
    AdmitsTheMark,
    /// Only a reset lowers a mark, also one that was forgotten.
    MarksRise,
    /// No mark changes while a run that has written no usage records may still write.
    Hold,
    /// A reset sets its own token, at most once. It has happened when the operator gets the response.
    ResetOnce,
    /// A reset undoes no change that came after its order, except for a raise that its gate had seen by then.
    ResetAsOrdered,
    /// A gate that only refuses requests for a resource never uses it, so nobody waits for it after its crash.
    NoUseToRefuse,
    /// A single gate has a usage record for as long as a write can take effect.
    UseIsRecorded,
    /// A request that needs a lock service's confirmation raises nothing before it.
    ConfirmedFirst,
    /// A token never becomes the mark if its request is stale at another resource, or is beyond its `max_step`.
    RefusedRaisesNothing,
    /// A cached mark refuses only what the store would have refused a moment ago. A failed join refuses only the requests
    /// that have waited.
    RefusalsAreFresh,
    /// No assertion of the gate's code fails.
    Assertions,
    /// From each state, all that waits can finish. That needs no new request, and no gate has to become idle.
    Finishes,
    /// From each state, all usage records and pending changes can go without a new request.
    NothingIsLeft,
}

impl Rule {
    /// The rules that one step can break.
    pub const OF_STEPS: [Rule; 12] = [
        Rule::Promise,
        Rule::AdmitsTheMark,
        Rule::MarksRise,
        Rule::Hold,
        Rule::ResetOnce,
        Rule::ResetAsOrdered,
        Rule::NoUseToRefuse,
        Rule::UseIsRecorded,
        Rule::ConfirmedFirst,
        Rule::RefusedRaisesNothing,
        Rule::RefusalsAreFresh,
        Rule::Assertions,
    ];

    /// Its bit in [`State::broken`].
    pub fn bit(self) -> u16 {
        1 << self as u16
    }
}

impl State {
    pub fn require(&mut self, rule: Rule, holds: bool) {
        if !holds {
            self.broken |= rule.bit();
        }
    }

    pub fn keeps_the_promise(&self) -> bool {
        self.flights.iter().all(|flight| {
            let mut writes = flight.may_land.iter().zip(&self.store.resources);
            writes.all(|(rank, resource)| rank.is_none_or(|rank| rank >= resource.admitted))
        })
    }

    /// Whether the first gate uses each resource that a write can still change.
    pub fn has_uses_for_writes(&self) -> bool {
        self.flights.iter().all(|flight| {
            let mut writes = flight.may_land.iter().zip(&self.store.resources);
            writes.all(|(rank, resource)| rank.is_none() || resource.users[0])
        })
    }

    /// Whether no request, raise or reset waits.
    pub fn is_quiet(&self) -> bool {
        let places = self.gates.iter().flat_map(|gate| &gate.places);
        let mut machines = places.map(|place| &place.fence.machine);
        self.flights.iter().all(|flight| flight.phase != Phase::Waiting)
            && self.orders.iter().all(|order| order.phase != Phase::Waiting)
            && machines.all(|machine| machine.core().step() == FenceStep::Open && !machine.is_joining())
    }

    /// Whether the store has only marks, and the gates have no memberships.
    pub fn is_tidy(&self) -> bool {
        let mut places = self.gates.iter().flat_map(|gate| &gate.places);
        let mut resources = self.store.resources.iter();
        self.is_quiet()
            && places.all(|place| place.membership.is_empty())
            && resources.all(|resource| resource.pending_change.is_none() && resource.users == [false; 3])
    }
}
