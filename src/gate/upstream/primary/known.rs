//! The gates' shared knowledge of which servers of a store were primaries, so that no gate goes back to an old one
//! after a failover. It is stored durably beside the resources' highest tokens, in the metadata list `primaries`. This
//! module does no I/O.
//!
//! An entry applies to each listener that names one of its hosts, so it stays valid when a host is replaced. A
//! listener that only has the same name may reach the same servers at other addresses. Such a listener takes only
//! the PostgreSQL timelines from the entry, because a timeline identifies its cluster.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::config::ListenerConfig;

/// The known primaries of one store.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(crate) struct KnownPrimaries {
    /// The highest timeline (count of promotions) of each PostgreSQL cluster.
    pub(crate) timelines: BTreeMap<String, u64>,
    /// The server that a gate has chosen last, unless it was seen read-only since.
    pub(crate) primary: Option<PrimaryRecord>,
    /// Earlier primaries that no gate has seen read-only since.
    pub(crate) replaced: Vec<PrimaryRecord>,
    /// The epoch in which the Redis Sentinels have named their primary.
    pub(crate) epoch: u64,
    /// Grows when an operator makes the gates forget the primaries. Each gate then also drops its own history.
    pub(crate) overruled: u64,
}

/// A database server as it was when it took writes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct PrimaryRecord {
    pub(crate) url: String,
    /// What the server reports to identify itself. It is the same under all of the server's addresses.
    pub(crate) identity: String,
    pub(crate) timeline: Option<u64>,
}

/// Identifies the store that an entry is about.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct StoreIdentity {
    listener: String,
    protocol: String,
    hosts: Vec<String>,
    /// The Sentinels' name for the primary. Empty for a database.
    service: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct PrimariesEntry {
    #[serde(flatten)]
    subject: StoreIdentity,
    #[serde(flatten)]
    known: KnownPrimaries,
    /// Whether the entry can keep a gate from using a server.
    in_effect: bool,
}

impl StoreIdentity {
    /// The identity of a listener's store. `None` for a listener with a single server.
    pub(super) fn of(listener: &ListenerConfig) -> Option<StoreIdentity> {
        let several = listener.upstream.url.server_list()?;
        Some(StoreIdentity {
            listener: listener.name.to_string(),
            protocol: listener.protocol.to_owned(),
            hosts: several.hosts.iter().map(ToString::to_string).collect(),
            service: listener
                .sentinels
                .as_ref()
                .map(|_| several.name)
                .unwrap_or_default(),
        })
    }

    /// Merges all that the entries say about this store.
    pub(super) fn known(&self, entries: &[PrimariesEntry]) -> KnownPrimaries {
        let mut all = KnownPrimaries::default();
        for PrimariesEntry { subject, known, .. } in entries
            .iter()
            .filter(|entry| self.may_be_same_store(&entry.subject))
        {
            for (system, number) in &known.timelines {
                all.record_timeline(system, *number);
            }
            all.overruled = all.overruled.max(known.overruled);
            if self.is_same_store(subject) {
                all.primary = known.primary.clone().or(all.primary.take());
                all.replaced.extend(known.replaced.iter().cloned());
                all.epoch = all.epoch.max(known.epoch);
            }
        }
        all
    }

    /// Replaces the entries of this store.
    pub(super) fn record(&self, entries: &mut Vec<PrimariesEntry>, known: KnownPrimaries) {
        entries.retain(|entry| !self.is_same_store(&entry.subject));
        entries.push(PrimariesEntry {
            subject: self.clone(),
            in_effect: known.epoch > 0
                || !known.replaced.is_empty()
                || known.timelines.values().any(|number| *number > 1),
            known,
        });
    }

    pub(super) fn forget(&self, entries: &mut Vec<PrimariesEntry>) {
        let nothing = KnownPrimaries {
            overruled: self.known(entries).overruled.saturating_add(1),
            ..KnownPrimaries::default()
        };
        for entry in entries
            .iter_mut()
            .filter(|entry| self.may_be_same_store(&entry.subject))
        {
            entry.known = nothing.clone();
            entry.in_effect = false;
        }
        self.record(entries, nothing);
    }

    fn is_same_store(&self, other: &StoreIdentity) -> bool {
        (&self.protocol, &self.service) == (&other.protocol, &other.service)
            && self.hosts.iter().any(|host| other.hosts.contains(host))
    }

    fn may_be_same_store(&self, other: &StoreIdentity) -> bool {
        self.is_same_store(other) || (&self.protocol, &self.listener) == (&other.protocol, &other.listener)
    }
}

impl KnownPrimaries {
    pub(crate) fn record_timeline(&mut self, system: &str, number: u64) {
        let highest = self.timelines.entry(system.to_owned()).or_default();
        *highest = number.max(*highest);
    }
}

impl PrimaryRecord {
    /// The same URL or the same identity is enough. A server can get another address, and some servers get a new
    /// identity at each start.
    pub(crate) fn is_same_server(&self, other: &PrimaryRecord) -> bool {
        self.url == other.url || self.identity == other.identity
    }
}
