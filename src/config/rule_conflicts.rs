//! Checks the rules of all listeners against each other, after all listeners are read. If two rules can name the same
//! resource, that resource still has only one mark (its highest token so far). So both rules need the same token format
//! and the same mode. A rule's *fence* is its pattern for the resource, together with the settings of the token.

use std::collections::HashMap;

use super::problem::FilePosition;
use super::reader::ConfigReader;
use crate::decide::rules::{FenceIndex, FenceSummary, NamePattern};

/// A fence of a rule, with its position in the configuration file.
type PlacedFence = (FilePosition, FenceSummary);

/// Reports fences that can name the same resource, but differ in token format, mode or `fold_case`. The fences are
/// grouped by these three settings. Each fence is compared with the first overlapping fence of every other group.
pub(super) fn check_rule_conflicts(reader: &mut ConfigReader, placed_fences: &[&PlacedFence]) {
    check_floors(reader, placed_fences);
    let sort = |(_, fence): &PlacedFence| (fence.format, fence.mode, fence.fold_case);
    let mut groups: HashMap<_, Vec<usize>> = HashMap::new();
    for (at, origin) in placed_fences.iter().enumerate() {
        groups.entry(sort(origin)).or_default().push(at);
    }
    if groups.len() < 2 {
        return;
    }
    for (own, places) in groups {
        let index = FenceIndex::of(places.iter().map(|at| placed_fences[*at].1.clone()));
        let others = placed_fences
            .iter()
            .enumerate()
            .filter(|(_, other)| sort(other) != own);
        for (at, second) in others {
            let first = index.first_overlapping(&second.1).map(|(first, _)| places[first]);
            if let Some(first) = first.filter(|first| *first < at) {
                report_conflict(reader, placed_fences[first], second);
            }
        }
    }
}

/// Warns if one rule's *floor* also applies to the resources of another rule. A rule with `forget_after` deletes unused
/// marks, and its floor is then the lowest token that a resource without a mark accepts. There is no warning if both
/// rules have `forget_after` and the same name pattern.
fn check_floors(reader: &mut ConfigReader, placed_fences: &[&PlacedFence]) {
    let forgets = |fence: &FenceSummary| fence.forget_after.is_some();
    let fences = placed_fences.iter().map(|(_, fence)| fence);
    let index = FenceIndex::of(fences.filter(|fence| forgets(fence)).cloned());
    for (at, fence) in placed_fences {
        let is_other = |other: &FenceSummary| {
            let is_twin = forgets(fence) && NamePattern::of_fence(other) == NamePattern::of_fence(fence);
            other.rule != fence.rule && !is_twin || !forgets(fence)
        };
        let Some((_, other)) = index.first_overlapping_with(fence, is_other) else {
            continue;
        };
        let kept = match forgets(fence) {
            true => "",
            false => ", and marks that both rules could name are never forgotten",
        };
        let floor = NamePattern::of_fence(other);
        let hint = match [floor.as_str(), NamePattern::of_fence(fence).as_str()].contains(&"**") {
            true => {
                "one of the rules can give any name, so take the tokens of both from one lock service, or move one to another gate with its own marks"
            }
            false => "give the rules names that differ, for example by a prefix",
        };
        let message = format!(
            "rule {:?} has forget_after, and its floor {:?} also covers the resource {:?} of rule {:?}: there a first token below the floor is refused{kept}; {hint}",
            other.rule,
            floor.as_str(),
            fence.shape.as_str(),
            fence.rule,
        );
        reader.warn(*at, message);
    }
}

fn report_conflict(reader: &mut ConfigReader, (first_at, first): &PlacedFence, (at, second): &PlacedFence) {
    let both = format!(
        "the resource {:?} of rule {:?} can have the same name as {:?} of rule {:?} ({first_at})",
        second.shape.as_str(),
        second.rule,
        first.shape.as_str(),
        first.rule,
    );
    if first.format != second.format {
        let message = format!(
            "{both}, but the token formats differ ({} and {}), and a resource has one mark; use the same format, or other names",
            second.format.as_str(),
            first.format.as_str()
        );
        reader.problem(*at, message);
    }
    if first.mode != second.mode {
        let message = format!(
            "{both}, but one rule enforces and the other observes; use the same mode, or other names"
        );
        reader.problem(*at, message);
    }
    if first.fold_case != second.fold_case {
        let message = format!(
            "{both}, but only one rule has fold_case: one name of the store could then have two fences"
        );
        reader.warn(*at, message);
    }
}
