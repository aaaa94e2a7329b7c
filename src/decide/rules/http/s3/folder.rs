//! Requests that are about all keys below a folder, or about the folder itself. A bucket is a folder too.

use super::super::ids::Combination;
use super::super::path::Segments;
use super::super::query::Plus;
use super::super::request::{Asked, Tried};
use super::super::{Rule, RuleSet};
use crate::decide::rules::Action;
use crate::decide::rules::verdict::Objection;

/// The rules for the keys below a folder.
pub(super) struct Below<'r> {
    /// All that can take such a key, in order.
    pub(super) rules: Vec<&'r Rule>,
    /// They take every key.
    pub(super) is_whole: bool,
    /// There is such a rule, and all keys that they take have the same resources. None is denied.
    pub(super) is_one: bool,
}

/// More segments than any pattern has.
const ANY_DEPTH: usize = 4096;

impl RuleSet {
    /// Makes `folder` stand for all keys below it, and compares it with the rules.
    pub(super) fn below(&self, asked: &Asked<'_>, folder: &mut Segments) -> Below<'_> {
        folder.descend(ANY_DEPTH);
        let (mut rules, mut is_whole) = (Vec::new(), false);
        for rule in &self.rules {
            let tried = rule.try_on(asked, folder);
            rules.extend((!tried.is_ruled_out()).then_some(rule));
            is_whole = tried == Tried::Matches;
            if is_whole {
                break;
            }
        }
        let names = rules.first().and_then(|rule| rule.names_below(asked, folder));
        let is_one = names.is_some()
            && rules[1..]
                .iter()
                .all(|rule| rule.names_below(asked, folder) == names);
        Below {
            rules,
            is_whole,
            is_one,
        }
    }

    /// The rule for the object that stands for a folder. It belongs to the resource of the keys in the folder,
    /// unless an earlier rule takes its own path. `marker` is left in the form that the rule has matched.
    pub(super) fn find_for_marker(
        &self,
        asked: &Asked<'_>,
        marker: &mut Segments,
    ) -> Result<Option<&Rule>, Objection> {
        let own = self.find(asked, marker)?;
        marker.descend(1);
        let mut earlier = self.rules.iter().take(own.map_or(usize::MAX, |own| own.index));
        let inner = earlier.find(|rule| rule.try_on(asked, marker) == Tried::Matches);
        if let Some(inner) = inner.filter(|rule| rule.is_named_by(marker)) {
            return Ok(Some(inner));
        }
        marker.tail = None;
        Ok(own)
    }
}

impl Rule {
    /// Whether the folder alone gives the names of the rule's resources.
    fn is_named_by(&self, folder: &Segments) -> bool {
        let mut fences = self.fences.iter();
        fences.all(|fence| fence.resource.needs_only(folder.count()))
    }

    /// The resources of the keys below the folder that this rule takes, if they are the same for all.
    fn names_below(&self, asked: &Asked<'_>, folder: &Segments) -> Option<Vec<String>> {
        if self.action == Action::Deny || !self.is_named_by(folder) {
            return None;
        }
        let names = self.fences.iter().map(|fence| {
            let mut name = String::new();
            let filled = fence.resource.fill(
                asked,
                (folder, Combination::EMPTY, Plus::Space),
                self.fold_case,
                &mut name,
            );
            filled.ok().map(|()| name)
        });
        names.collect()
    }
}
