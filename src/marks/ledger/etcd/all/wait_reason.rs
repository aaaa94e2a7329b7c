//! Describes for people what a change of a resource's highest token waits for, where several gates are active at once
//! (`store.active: all`): other gates that use the resource, gates that have crashed, and old sessions at the store.

use std::time::Instant;

use super::lost;
use super::registration::Registration;
use super::values::RegistrationState;
use crate::decide::membership::{GateId, PendingChange, ResourceView};
use crate::decide::proof::RaiseWait;

/// Describes the gates and the sessions that a change waits for.
pub(super) fn why_waiting(registration: &Registration, name: &str, view: &ResourceView) -> String {
    const SHOWN_MAX: usize = 3;
    let roster = registration.roster.borrow();
    let unrecorded = registration.unrecorded_users(&roster, Some(name), RaiseWait::Over);
    let resetter = view.pending.and_then(|(pending_change, _)| match pending_change {
        PendingChange::Reset(_, by) if by != registration.id && view.others.is_empty() => Some(by),
        PendingChange::Reset(..) | PendingChange::Raise(_) => None,
    });
    let gates: Vec<GateId> = view
        .others
        .iter()
        .copied()
        .chain(unrecorded.filter(|id| !view.others.contains(id)))
        .chain(resetter)
        .collect();
    let describe = |id: &GateId| {
        let Some(gate) = roster.gates.get(id) else {
            return format!("gate {id}");
        };
        let unclean_run = gate.unclean_run.as_ref().zip(registration.keeper());
        let why = unclean_run
            .and_then(|(unclean_run, keeper)| unclean_run.why(Some(name), keeper.orphans(), Instant::now()));
        let why = why.as_deref().unwrap_or("its writes may still take effect");
        let state = match gate.value.state {
            RegistrationState::Active if Some(*id) == resetter => "resets the resource".to_owned(),
            RegistrationState::Active | RegistrationState::Stopped => {
                "has not finished its older writes".to_owned()
            }
            RegistrationState::Ended | RegistrationState::Retired if gate.value.uses_all => {
                return format!("{}: {why}", gate.value.who);
            }
            RegistrationState::Ended | RegistrationState::Retired => {
                format!("has not stopped cleanly, and {why}")
            }
        };
        format!("gate {id} ({}) {state}", gate.value.who)
    };
    let mut parts: Vec<String> = gates.iter().take(SHOWN_MAX).map(describe).collect();
    if gates.len() > SHOWN_MAX {
        parts.push(format!("{} more gates", gates.len() - SHOWN_MAX));
    }
    parts.extend(lost::wait_for(registration, name).map(|(_, why)| why));
    parts.join("; ")
}
