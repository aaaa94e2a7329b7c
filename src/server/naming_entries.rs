//! Remembers the rules under which gates have named resources. The rules are stored beside the marks (each resource's
//! highest token), in the list `names`. This module decides which entries apply to a listener, and which can be removed.
//!
//! If new rules rename a resource, its mark still stands under the old name, and an old lock holder would pass under
//! the new one. So a gate *takes over* the stored rules: it checks tokens under their names too. It does that when it
//! begins to serve, and when a reload changes its rules.

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::declaration::{RulesDescription, locks_of};
use super::formats::{FormatChangeError, check_formats};
use super::succession::ConfiguredListener;
use crate::decide::rules::{NamePattern, RenameEffect};
use crate::gate::{AnySettings, GateConfig};

/// One entry of the list: the rules that a listener has, or has had.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct NamingEntry {
    listener: String,
    port: u16,
    upstream: String,
    #[serde(flatten)]
    description: RulesDescription,
    /// The resources and the locks of the configuration.
    locks: Vec<[String; 2]>,
    /// True for earlier rules that still count: a gate has other rules now, but also fences under the names of these.
    in_effect: bool,
}

/// The entries for the listeners of one configuration.
pub(super) struct NamingEntries<'c> {
    listeners: &'c [ConfiguredListener],
    /// For each listener, its present rules and then the earlier ones.
    own: Vec<Vec<NamingEntry>>,
}

impl<'c> NamingEntries<'c> {
    /// Builds the entries of a configuration. `shown` is the configuration as JSON.
    pub(super) fn of(config: &'c GateConfig, shown: &serde_json::Value) -> NamingEntries<'c> {
        let locks = locks_of(config, shown);
        let entries = |(index, configured): (usize, &ConfiguredListener)| {
            let descriptions = RulesDescription::all_of(configured, &shown["listeners"][index]);
            let entries = descriptions
                .into_iter()
                .enumerate()
                .map(|(at, description)| NamingEntry {
                    listener: configured.listener.name.to_string(),
                    port: configured.listener.bind.port(),
                    upstream: configured.listener.upstream.to_string(),
                    description,
                    locks: locks.clone(),
                    in_effect: at > 0,
                });
            entries.collect()
        };
        NamingEntries {
            listeners: &config.listeners,
            own: config.listeners.iter().enumerate().map(entries).collect(),
        }
    }

    pub(super) fn entries(&self) -> Vec<NamingEntry> {
        self.own.concat()
    }

    /// Whether a gate has served with the present rules of each listener.
    pub(super) fn have_served(&self, stored: &[NamingEntry]) -> bool {
        self.own.iter().enumerate().all(|(at, own)| {
            let mut earlier = stored.iter().filter(|entry| self.is_successor(at, entry, stored));
            earlier.any(|entry| (&entry.description, &entry.locks) == (&own[0].description, &own[0].locks))
        })
    }

    /// Compares the token formats of the present rules with those in `stored`, whose latest entries are last.
    pub(super) fn check_formats(&self, stored: &[NamingEntry]) -> Result<(), FormatChangeError> {
        let mut earlier: Vec<_> = stored.iter().rev().collect();
        earlier.sort_by_key(|entry| entry.in_effect);
        check_formats(
            earlier
                .into_iter()
                .flat_map(|entry| entry.description.list.fences("")),
            self.own.iter().flat_map(|own| own[0].description.list.fences("")),
        )
    }

    /// Makes the listeners fence under the stored names too. Returns the patterns of the added names for each listener.
    pub(super) fn take_over(&self, stored: &[NamingEntry]) -> Vec<Vec<String>> {
        let take = |(at, configured): (usize, &ConfiguredListener)| {
            let mut patterns = Vec::new();
            for entry in stored
                .iter()
                .filter(|entry| self.is_successor(at, entry, stored) && !self.has(at, entry))
            {
                let Some(earlier) = entry.settings(configured) else {
                    tracing::error!(listener = &*configured.listener.name, "{UNREADABLE_RULES_ERROR}");
                    continue;
                };
                configured.settings.recall(&*earlier);
                let fences = entry.description.list.fences("");
                patterns.extend(fences.map(|fence| NamePattern::of_fence(&fence).to_string()));
            }
            patterns
        };
        self.listeners.iter().enumerate().map(take).collect()
    }

    /// Adds this gate's entries to `stored`, and removes the stored entries that are superseded. With `forget`, it
    /// removes all other entries of this gate's listeners.
    pub(super) fn record(&self, stored: &mut Vec<NamingEntry>, forget: bool) {
        let own = self.entries();
        let before = stored.clone();
        stored.retain(|entry| {
            let mut successors = (0..self.own.len())
                .filter(|at| self.is_successor(*at, entry, &before))
                .peekable();
            // Keep the entry of a removed listener, because that listener may come back and need it.
            let is_removed = own
                .iter()
                .all(|own| own.listener != entry.listener && own.port != entry.port);
            !own.contains(entry)
                && (successors.peek().is_none()
                    || !forget && (is_removed || successors.any(|at| !self.names_resources_like(at, entry))))
        });
        // The remaining entries are about requests that this gate doesn't fence. Limit their size, and drop the
        // oldest first.
        let mut room = OTHER_ENTRIES_BYTES_MAX;
        stored.reverse();
        stored.retain(|entry| {
            room = room.saturating_sub(json!(entry).to_string().len());
            room > 0 || entry.in_effect
        });
        stored.reverse();
        stored.extend(own);
    }

    /// Whether the listener with index `at` may get the clients of the entry's listener, as in
    /// [`super::succession::successors`].
    fn is_successor(&self, at: usize, entry: &NamingEntry, stored: &[NamingEntry]) -> bool {
        let own = &self.own[at][0];
        if own.description.list.protocol != entry.description.list.protocol {
            return false;
        }
        let replacements = self.replacements(entry, stored);
        let has_lost_rules = replacements
            .iter()
            .all(|new| new.description.list.rules.len() < entry.description.list.rules.len());
        replacements.iter().any(|new| new.listener == own.listener)
            || replacements.is_empty() && own.port == entry.port
            || has_lost_rules && own.upstream == entry.upstream
    }

    /// The listeners that replace the entry's listener: the one with its name, or else those at its port with new names.
    fn replacements(&self, entry: &NamingEntry, stored: &[NamingEntry]) -> Vec<&NamingEntry> {
        let present = self.own.iter().map(|own| &own[0]);
        let alike = present.filter(|own| own.description.list.protocol == entry.description.list.protocol);
        if let Some(namesake) = alike.clone().find(|own| own.listener == entry.listener) {
            return vec![namesake];
        }
        let is_new = |own: &NamingEntry| stored.iter().all(|known| known.listener != own.listener);
        alike
            .filter(|own| own.port == entry.port && is_new(own))
            .collect()
    }

    /// Whether the entry's rules are among the present or earlier rules of the listener with index `at`.
    fn has(&self, at: usize, entry: &NamingEntry) -> bool {
        self.own[at]
            .iter()
            .any(|own| own.description == entry.description)
    }

    /// Whether the listener with index `at` has the entry's rules, or other rules that give resources the same names.
    fn names_resources_like(&self, at: usize, entry: &NamingEntry) -> bool {
        let configured = &self.listeners[at];
        let renaming = || configured.settings.renaming(&*entry.settings(configured)?);
        self.has(at, entry) || renaming() == Some(RenameEffect::Same)
    }
}

impl NamingEntry {
    /// Parses the entry's rules with the protocol of `successor`. `None` if this version can't read them.
    fn settings(&self, successor: &ConfiguredListener) -> Option<Box<dyn AnySettings>> {
        let RulesDescription { list, s3 } = &self.description;
        let settings = successor.settings.parser()(&list.configuration(s3.as_deref()))?;
        settings.descriptions(&|| json!(self.description).to_string());
        Some(settings)
    }
}

/// The size limit of the stored entries that are not this gate's own. Entries with `in_effect` are kept beyond it.
const OTHER_ENTRIES_BYTES_MAX: usize = 256 << 10;
const UNREADABLE_RULES_ERROR: &str = "this version can't read earlier rules of this listener. If they gave resources other names, an \
    old holder can pass: run the version that had them. If not, run `fencegate reload --forget-old-names`";
