//! Finds the rules for an S3 request that concerns a whole *folder*: all keys with a common prefix up to a slash. A
//! bucket is a folder too. Examples are a listing, a forced delete, and the empty *marker* object that tools create to
//! stand for a folder.

use super::super::ids::IdCombination;
use super::super::path::PathSegments;
use super::super::query::PlusMeaning;
use super::super::request::{HeadMatch, RequestView};
use super::super::{HttpRule, HttpRules};
use crate::decide::rules::RuleAction;
use crate::decide::rules::verdict::RuleObjection;

/// The rules for the keys below a folder.
pub(super) struct FolderRules<'r> {
    /// All rules that can match such a key, in order.
    pub(super) rules: Vec<&'r HttpRule>,
    /// Whether these rules match every key below the folder.
    pub(super) cover_all_keys: bool,
    /// Whether `rules` is not empty, no rule in it denies, and all matched keys have the same resources.
    pub(super) share_resources: bool,
}

/// More segments than any pattern has.
const ANY_DEPTH: usize = 4096;

impl HttpRules {
    /// Changes the path `folder` so that it stands for all keys below it, and finds the rules that can match them.
    pub(super) fn rules_below(&self, view: &RequestView<'_>, folder: &mut PathSegments) -> FolderRules<'_> {
        folder.descend(ANY_DEPTH);
        let mut rules = Vec::new();
        let mut cover_all_keys = false;
        for rule in &self.rules {
            let head_match = rule.match_head(view, folder);
            rules.extend((!head_match.is_ruled_out()).then_some(rule));
            cover_all_keys = head_match == HeadMatch::Matches;
            if cover_all_keys {
                break;
            }
        }
        let names = rules.first().and_then(|rule| rule.names_below(view, folder));
        let share_resources = names.is_some()
            && rules[1..]
                .iter()
                .all(|rule| rule.names_below(view, folder) == names);
        FolderRules {
            rules,
            cover_all_keys,
            share_resources,
        }
    }

    /// The rule for a folder's marker object. The marker belongs to the resource of the keys in the folder, unless an
    /// earlier rule matches the marker's own path. Afterwards `marker` is the path that the rule has matched: either
    /// the marker's own path, or one that stands for the keys in the folder.
    pub(super) fn find_for_marker(
        &self,
        view: &RequestView<'_>,
        marker: &mut PathSegments,
    ) -> Result<Option<&HttpRule>, RuleObjection> {
        let own = self.find(view, marker)?;
        marker.descend(1);
        let mut earlier = self.rules.iter().take(own.map_or(usize::MAX, |own| own.index));
        let inner = earlier.find(|rule| rule.match_head(view, marker) == HeadMatch::Matches);
        if let Some(inner) = inner.filter(|rule| rule.is_named_by(marker)) {
            return Ok(Some(inner));
        }
        marker.tail = None;
        Ok(own)
    }
}

impl HttpRule {
    /// Whether the folder alone gives the names of the rule's resources.
    fn is_named_by(&self, folder: &PathSegments) -> bool {
        let mut fences = self.fences.iter();
        fences.all(|fence| fence.resource.needs_only_first_segments(folder.count()))
    }

    /// The resources of this rule's keys below the folder, if all of these keys have the same ones.
    fn names_below(&self, view: &RequestView<'_>, folder: &PathSegments) -> Option<Vec<String>> {
        if self.action == RuleAction::Deny || !self.is_named_by(folder) {
            return None;
        }
        let names = self.fences.iter().map(|fence| {
            let mut name = String::new();
            let filled = fence.resource.fill(
                view,
                (folder, IdCombination::EMPTY, PlusMeaning::Space),
                self.fold_case,
                &mut name,
            );
            filled.ok().map(|()| name)
        });
        names.collect()
    }
}
