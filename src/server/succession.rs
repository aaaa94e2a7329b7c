//! Which listeners of a new configuration take the place of the old ones, and get their clients.

use crate::config::{Configured, Listener, Target};
use crate::gate::Settings;
use crate::rules::Fenced;

/// A listener of a configuration.
pub type One = Configured<Box<dyn Settings>>;

/// Which of the old listeners `before` is replaced by `listener`, one of the new ones `all`. It is the old
/// listener with the same name. If there is none, it is the one at the same address, unless its name is still
/// in use.
pub fn replaced_by<'l>(
    listener: &Listener,
    all: &[One],
    before: impl Iterator<Item = &'l Listener> + Clone,
) -> Option<usize> {
    let mut same_name = before.clone();
    let mut same_address = before;
    same_name
        .position(|old| old.name == listener.name && old.protocol == listener.protocol)
        .or_else(|| {
            same_address.position(|old| {
                old.bind == listener.bind && old.protocol == listener.protocol && is_gone(old, all)
            })
        })
}

/// Which of the old listeners `before`, each with the number of its rules, hand their names for resources over
/// to `listener`. The replaced one comes first. The others have the same backend, and were removed or have
/// lost rules: their clients may come to `listener` now.
pub fn predecessors(listener: &Listener, all: &[One], before: &[(&Listener, usize)]) -> Vec<usize> {
    let replaced = replaced_by(listener, all, before.iter().map(|(old, _)| *old));
    let merged = (0..before.len()).filter(|at| {
        let (old, rules) = before[*at];
        let keeps_its_rules = |one: &One| {
            replaced_by(&one.listener, all, before.iter().map(|(old, _)| *old)) == Some(*at)
                && one.rules >= rules
        };
        Some(*at) != replaced
            && (old.protocol, &old.upstream.url) == (listener.protocol, &listener.upstream.url)
            && !all.iter().any(keeps_its_rules)
    });
    replaced.into_iter().chain(merged).collect()
}

/// Whether the rules of `new` may guard data that the clients of `old` can write. `fences` are those of `old`.
/// One server can have several names, so only its port is compared.
pub fn may_share_data(old: &Listener, fences: &[Fenced], new: &One) -> bool {
    let is_same_server = match (&old.upstream.url.target, &new.listener.upstream.url.target) {
        (Target::Tcp { port, .. }, Target::Tcp { port: other, .. }) => port == other,
        (target, other) => target == other,
    };
    let is_shared = |fence: &Fenced| {
        let mut others = new.fences.iter().map(|(_, other)| other);
        others.any(|other| {
            fence
                .shape
                .overlaps(&other.shape, fence.fold_case || other.fold_case)
        })
    };
    is_same_server || old.bind == new.listener.bind || fences.iter().any(is_shared)
}

fn is_gone(old: &Listener, all: &[One]) -> bool {
    all.iter().all(|one| one.listener.name != old.name)
}
