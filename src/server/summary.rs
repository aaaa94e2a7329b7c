//! Summarizes in one line how two configurations differ, for the output of a reload or of its dry run.
//!
//! A few changed keys are simply listed. If there are more, the entries of lists are matched by their names. Otherwise
//! one new entry would make all later ones look changed, because their keys contain an index.

use std::collections::{BTreeSet, HashMap};

use serde_json::Value;

use crate::config::means_the_same;

/// One line about the `keys` that differ. `before` and `after` are the configurations as the admin address shows them,
/// or null if they are not known.
pub(crate) fn summary(keys: &[String], before: &Value, after: &Value) -> String {
    let mut changes = ConfigChanges::default();
    if keys.len() > NAMES_MAX && before.is_object() && after.is_object() {
        changes.compare_entry(None, before, after);
    }
    let lists = [
        ("added", changes.added),
        ("removed", changes.removed),
        ("changed", changes.changed),
    ];
    let lists = lists.iter().filter(|(_, names)| !names.is_empty());
    let parts: Vec<_> = lists
        .map(|(word, names)| format!("{word}: {}", format_names(names)))
        .collect();
    match parts.is_empty() {
        true => format!("changed: {}", format_names(keys)),
        false => parts.join("; "),
    }
}

/// The differences found. Each text names an entry, like `rule job of listener s3`, or a top-level key.
#[derive(Default)]
struct ConfigChanges {
    added: Vec<String>,
    removed: Vec<String>,
    changed: Vec<String>,
}

impl ConfigChanges {
    /// Compares two versions of an entry. `entry` is its name, or `None` for the whole configuration.
    fn compare_entry(&mut self, entry: Option<&str>, before: &Value, after: &Value) {
        let mut keys = Vec::new();
        for key in keys_of(before, after) {
            let before = &before[key];
            let after = &after[key];
            match NamedEntries::of(before).zip(NamedEntries::of(after)) {
                Some((before, after)) => {
                    self.compare_lists(entry, key, &before, &after);
                    keys.extend(
                        before
                            .has_other_order(&after)
                            .then(|| format!("the order of {key}")),
                    );
                }
                None => keys.extend(differing_keys(key, before, after)),
            }
        }
        match entry {
            None => self.changed.extend(keys),
            Some(_) if keys.is_empty() => {}
            Some(entry) => self.changed.push(format!("{entry} ({})", format_names(&keys))),
        }
    }

    /// Compares two versions of a list. `key` is its name, like `rules`.
    fn compare_lists(
        &mut self,
        owner: Option<&str>,
        key: &str,
        before: &NamedEntries<'_>,
        after: &NamedEntries<'_>,
    ) {
        let kind = key.strip_suffix('s').unwrap_or(key);
        let owner = owner.map(|owner| format!(" of {owner}")).unwrap_or_default();
        let entry = |name: &str| format!("{kind} {name}{owner}");
        for name in &after.names {
            match before.entries.get(name) {
                Some(old) => self.compare_entry(Some(&entry(name)), old, after.entries[name]),
                None => self.added.push(entry(name)),
            }
        }
        let removed = before
            .names
            .iter()
            .filter(|name| !after.entries.contains_key(*name));
        self.removed.extend(removed.map(|name| entry(name)));
    }
}

/// A list whose entries have different names.
struct NamedEntries<'v> {
    names: Vec<&'v str>,
    entries: HashMap<&'v str, &'v Value>,
}

impl<'v> NamedEntries<'v> {
    /// `None` unless the value is a list of entries with distinct names. A missing key counts as an empty list.
    fn of(value: &'v Value) -> Option<NamedEntries<'v>> {
        let list: &[Value] = if value.is_null() { &[] } else { value.as_array()? };
        let names: Vec<_> = list
            .iter()
            .map(|entry| entry["name"].as_str())
            .collect::<Option<_>>()?;
        let entries: HashMap<_, _> = names.iter().copied().zip(list).collect();
        (entries.len() == list.len()).then_some(NamedEntries { names, entries })
    }

    fn has_other_order(&self, other: &NamedEntries<'v>) -> bool {
        !self.names_in(other).eq(other.names_in(self))
    }

    fn names_in(&self, other: &NamedEntries<'v>) -> impl Iterator<Item = &'v str> {
        self.names
            .iter()
            .copied()
            .filter(|name| other.entries.contains_key(name))
    }
}

/// The keys at or below `path` whose values differ. A list counts as one value, and so does an added or removed map.
fn differing_keys(path: &str, before: &Value, after: &Value) -> Vec<String> {
    if before.is_object() && after.is_object() {
        let below = |key: &str| differing_keys(&format!("{path}.{key}"), &before[key], &after[key]);
        return keys_of(before, after).into_iter().flat_map(below).collect();
    }
    let differs = !means_the_same(path, Some(before), Some(after));
    Vec::from_iter(differs.then(|| path.to_owned()))
}

fn keys_of<'v>(before: &'v Value, after: &'v Value) -> BTreeSet<&'v str> {
    let maps = [before, after].into_iter().filter_map(Value::as_object);
    maps.flat_map(|map| map.keys().map(String::as_str)).collect()
}

fn format_names(names: &[String]) -> String {
    match names.split_at_checked(NAMES_MAX) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

/// How many keys or names a list in the summary shows at most.
const NAMES_MAX: usize = 6;
