//! Refuses rules that give each path of an HTTP store its own resource, as `fencegate init` of 0.7.0 and 0.8.0 wrote
//! them. If two paths reach the same data, a former lock holder's late write can land through one path after the new
//! holder has written through the other.
//!
//! A configuration doesn't say which product its store is, so the check recognises these rules by their names. If the
//! paths really are separate, the user says so by renaming the rule `move`. That changes no resource.

use std::collections::{HashMap, HashSet};

use serde_json::Value as Json;

use super::reader::entries;

/// Checks the listeners of a file in their order. It keeps state, because version 0.7.0 wrote one listener for
/// each path.
pub(super) struct SplitPathCheck<'c> {
    lock_by_resource: HashMap<&'c str, &'c str>,
    /// The first resource of each lock. `None` stands for a lock that the file doesn't name.
    first_by_lock: HashMap<Option<&'c str>, &'c str>,
}

impl<'c> SplitPathCheck<'c> {
    pub(super) fn new(locks: &'c Json) -> Self {
        let pair = |entry: &'c Json| entry["resource"].as_str().zip(entry["lock"].as_str());
        SplitPathCheck {
            lock_by_resource: entries(locks).filter_map(pair).collect(),
            first_by_lock: HashMap::new(),
        }
    }

    pub(super) fn problem(&mut self, listener: &'c Json) -> Option<String> {
        let (split, whole, locks) = resources_of_init(listener).find_map(|resource| {
            if let Some(whole) = resource.strip_suffix("/{folder}") {
                return Some((resource, whole, "also under locks"));
            }
            let lock = self.lock_by_resource.get(resource).copied();
            let first = *self.first_by_lock.entry(lock).or_insert(resource);
            (first != resource).then_some((resource, first, "and remove any entry of locks for the latter"))
        })?;
        Some(format!(
            "each path has its own resource, so a late write lands if two paths can reach the same data, as /_bulk and /items do \
             in OpenSearch; if one lock guards them, write `resource: {whole:?}` in place of each {split:?}, {locks}. Then start or reload the gate, \
             and finish the rename as docs/operating.md says. If the paths are separate, as the folders of WebDAV are, only \
             change `move` to `move_or_copy` in the names of the rules"
        ))
    }
}

/// The resources that `init` generated. This finds each folder that has both a rule `move` and a rule `job`, and takes
/// the resources of all rules for that folder. So the problem stays if the user corrects only some of the rules.
fn resources_of_init(listener: &Json) -> impl Iterator<Item = &str> {
    let rules = || entries(&listener["rules"]);
    let folders = |name| -> HashSet<&str> {
        let has_name = |rule: &&Json| {
            rule["name"]
                .as_str()
                .is_some_and(|own| is_stem_or_numbered(own, name))
        };
        rules().filter(has_name).filter_map(folder).collect()
    };
    let of_init = &folders("move") & &folders("job");
    rules()
        .filter(move |rule| folder(rule).is_some_and(|folder| of_init.contains(folder)))
        .flat_map(|rule| entries(&rule["fences"]).chain([rule]))
        .filter_map(|fence| fence["resource"].as_str())
        .filter(|resource| {
            resource
                .split_once('/')
                .is_some_and(|(start, _)| is_stem_or_numbered(start, "files"))
        })
}

fn folder(rule: &Json) -> Option<&str> {
    Some(rule["match"]["path"].as_str()?.trim_end_matches("/{*rest}"))
}

/// Whether the name is `stem`, or one like `stem_2`.
fn is_stem_or_numbered(name: &str, stem: &str) -> bool {
    match name.split_once('_') {
        Some((start, number)) => start == stem && number.parse::<u32>().is_ok(),
        None => name == stem,
    }
}
