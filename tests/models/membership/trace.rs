//! Shows people the path to a broken rule: each step, with what it has changed.

use fencegate::internals::base::Token;

use super::steps::Action;
use super::world::{Fence, Resource, State, World};
use crate::decide::fence::{Claim, FenceStep};
use crate::decide::membership::PendingChange;

impl World {
    pub fn trace(&self, way: &[Action]) -> String {
        let mut state = self.first_state();
        let mut before = self.facts(&state);
        let mut lines = vec![format!("  at first\n      {}", before.join("\n      "))];
        for action in way {
            state = self.next(&state, *action);
            let after = self.facts(&state);
            let changed = after.iter().filter(|fact| !before.contains(fact));
            lines.push(format!("  {action:?}"));
            lines.extend(changed.map(|fact| format!("      {fact}")));
            before = after;
        }
        lines.join("\n")
    }

    /// One line for each request, for each resource in the store, and for each fence.
    fn facts(&self, state: &State) -> Vec<String> {
        let mut facts = Vec::new();
        for (at, (request, flight)) in self.requests.iter().zip(&state.flights).enumerate() {
            let claims = request.claimed().map(|(resource, claim)| match claim {
                Claim::Token(Token(token)) => format!("token {token} for resource {resource}"),
                Claim::Without { .. } => format!("no token for resource {resource}"),
            });
            let claims = claims.collect::<Vec<_>>().join(" and ");
            facts.push(format!(
                "request {at} at gate {}, {claims}: {:?}",
                request.gate, flight.phase
            ));
        }
        for (at, resource) in state.store.resources.iter().enumerate() {
            facts.push(format!("resource {at} in the store: {}", show_resource(resource)));
        }
        for (gate, own) in state.gates.iter().enumerate() {
            for (at, place) in own.places.iter().enumerate() {
                facts.push(format!(
                    "resource {at} at gate {gate}: {}",
                    show_fence(&place.fence)
                ));
            }
        }
        facts
    }
}

fn show_resource(resource: &Resource) -> String {
    let mark = resource.mark.map(|(level, _)| level.token.0);
    let pending_change = match resource.pending_change {
        Some((PendingChange::Raise(level), _)) => format!("a pending raise to {:?}", level.token),
        Some((PendingChange::Reset(level, _), _)) => format!("a pending reset to {:?}", level.token),
        None => "no pending change".to_owned(),
    };
    let users: Vec<usize> = (0..resource.users.len())
        .filter(|gate| resource.users[*gate])
        .collect();
    format!("mark {mark:?}, {pending_change}, used by {users:?}")
}

fn show_fence(fence: &Fence) -> String {
    let core = fence.machine.core();
    let step = match core.step() {
        FenceStep::Open if fence.machine.is_joining() => "joining",
        FenceStep::Open if fence.is_unjoined() => "unjoined",
        FenceStep::Open => "open",
        FenceStep::Draining => "draining",
        FenceStep::Committing(_) => "committing",
        FenceStep::Unstored { .. } => "waits to try the store again",
    };
    let reset = if core.is_resetting() {
        ", a reset is pending"
    } else {
        ""
    };
    format!(
        "{step}, highest token {:?}{reset}",
        core.highest().map(|token| token.0)
    )
}
