//! Matches the listeners of a new configuration with those of the old one, for a reload.
//!
//! A new listener *replaces* at most one old listener, and keeps its connections. It can have further *predecessors*:
//! old listeners whose clients may come to it now. It goes on checking tokens under the resource names of all its
//! predecessors, because the highest tokens so far are stored under those names.

use std::cell::LazyCell;
use std::collections::HashSet;
use std::net::ToSocketAddrs;

use crate::config::{CheckedListener, ListenerConfig, UpstreamTarget, UpstreamUrl};
use crate::decide::rules::{FenceIndex, FenceRename, FenceSummary};
use crate::gate::AnySettings;

/// A listener of a configuration, with its settings and fences.
pub(crate) type ConfiguredListener = CheckedListener<Box<dyn AnySettings>>;

/// The index of the old listener in `before` that `listener` replaces. `all` are the new listeners. The match is the
/// old listener with the same name. If there is none, the match is the old listener at the same address, provided
/// that its name is not among the new listeners.
pub(crate) fn replaced_by<'l>(
    listener: &ListenerConfig,
    all: &[ConfiguredListener],
    before: impl Iterator<Item = &'l ListenerConfig> + Clone,
) -> Option<usize> {
    let mut alike = before
        .enumerate()
        .filter(|(_, old)| old.protocol == listener.protocol);
    let same_name = alike.clone().find(|(_, old)| old.name == listener.name);
    let same_address = || alike.find(|(_, old)| old.bind == listener.bind && is_name_removed(old, all));
    same_name.or_else(same_address).map(|(at, _)| at)
}

/// The old listeners that a new listener takes over from, by their indexes.
pub(crate) struct ListenerSuccession {
    /// The old listener that it replaces.
    pub(crate) replaced: Option<usize>,
    /// The old listeners whose resource names it keeps. The replaced one comes first. The others have the same backend,
    /// and were removed or have lost rules, so their clients may come to the new listener.
    pub(crate) predecessors: Vec<usize>,
}

/// The [`ListenerSuccession`] for each of the new listeners `all`. Each old listener comes with the number of its rules.
pub(crate) fn successors(
    all: &[ConfiguredListener],
    before: &[(&ListenerConfig, usize)],
) -> Vec<ListenerSuccession> {
    let replaces = |configured: &ConfiguredListener| {
        replaced_by(&configured.listener, all, before.iter().map(|(old, _)| *old))
    };
    let replaced: Vec<Option<usize>> = all.iter().map(replaces).collect();
    let keeps_its_rules = |at: usize| {
        let mut all = all.iter().zip(&replaced);
        all.any(|(configured, replaced)| *replaced == Some(at) && configured.rules >= before[at].1)
    };
    let losers: Vec<usize> = (0..before.len()).filter(|at| !keeps_its_rules(*at)).collect();
    let successor = |(configured, replaced): (&ConfiguredListener, &Option<usize>)| {
        let merged = losers.iter().copied().filter(|at| {
            let old = before[*at].0;
            let new = &configured.listener;
            Some(*at) != *replaced && (old.protocol, &old.upstream.url) == (new.protocol, &new.upstream.url)
        });
        ListenerSuccession {
            replaced: *replaced,
            predecessors: replaced.iter().copied().chain(merged).collect(),
        }
    };
    all.iter().zip(&replaced).map(successor).collect()
}

/// Each of the listeners `all`, with what it takes over from the configuration `before`.
pub(crate) fn with_successors<'a>(
    all: &'a [ConfiguredListener],
    before: &[ConfiguredListener],
) -> Vec<(&'a ConfiguredListener, ListenerSuccession)> {
    let before: Vec<_> = before.iter().map(|old| (&*old.listener, old.rules)).collect();
    all.iter().zip(successors(all, &before)).collect()
}

/// Gives the listeners `all` the earlier names that a reload from `before` keeps.
pub(crate) fn inherit(all: &[ConfiguredListener], before: &[ConfiguredListener]) {
    for (configured, ListenerSuccession { predecessors, .. }) in with_successors(all, before) {
        let earlier: Vec<_> = predecessors.iter().map(|at| &*before[*at].settings).collect();
        configured.settings.inherit(&earlier);
    }
}

/// The renames that are not finished: the listeners still fence under the old names too.
pub(crate) fn renames_of(all: &[ConfiguredListener]) -> Vec<FenceRename> {
    all.iter()
        .flat_map(|configured| configured.settings.renamed_fences(None))
        .collect()
}

/// The renames that a reload from `before` brings, whether it keeps the old names or not.
pub(crate) fn new_renames(all: &[ConfiguredListener], before: &[ConfiguredListener]) -> Vec<FenceRename> {
    let mut renames = Vec::new();
    for (configured, ListenerSuccession { predecessors, .. }) in with_successors(all, before) {
        let earlier = predecessors.iter().map(|at| &*before[*at].settings);
        for earlier in earlier.filter(|earlier| configured.settings.renames(*earlier)) {
            renames.extend(configured.settings.renamed_fences(Some(earlier)));
        }
    }
    let known: HashSet<_> = renames_of(before).into_iter().chain(renames.clone()).collect();
    renames.extend(
        renames_of(all)
            .into_iter()
            .filter(|rename| !known.contains(rename)),
    );
    renames
}

/// Whether `new` still leads to the servers of `old`, perhaps by another name. It may wait for DNS.
pub(crate) fn leads_to(new: &UpstreamUrl, old: &UpstreamUrl) -> bool {
    let addresses = |url: &UpstreamUrl| -> HashSet<_> {
        match &url.target {
            UpstreamTarget::Tcp { port: 0, .. } | UpstreamTarget::Unix { .. } => HashSet::new(),
            UpstreamTarget::Tcp { host, port } => {
                (&**host, *port).to_socket_addrs().into_iter().flatten().collect()
            }
        }
    };
    new.includes(old) || !addresses(new).is_disjoint(&addresses(old))
}

/// Whether the rules of `new` may guard data that the clients of `old` can write. `fences` are those of `old`.
/// One server can have several names, so only its port is compared. A URL of several servers has port 0, and may
/// lead anywhere.
pub(crate) fn may_share_data(
    old: &ListenerConfig,
    fences: &[FenceSummary],
    new: &ConfiguredListener,
) -> bool {
    let is_same_server = match (&old.upstream.url.target, &new.listener.upstream.url.target) {
        (UpstreamTarget::Tcp { port, .. }, UpstreamTarget::Tcp { port: other, .. }) => {
            port == other || *port == 0 || *other == 0
        }
        (target, other) => target == other,
    };
    let others = LazyCell::new(|| FenceIndex::of(new.fences.iter().map(|(_, other)| other.clone())));
    is_same_server
        || old.bind == new.listener.bind
        || fences
            .iter()
            .any(|fence| others.first_overlapping(fence).is_some())
}

fn is_name_removed(old: &ListenerConfig, all: &[ConfiguredListener]) -> bool {
    all.iter().all(|configured| configured.listener.name != old.name)
}
