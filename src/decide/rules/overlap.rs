//! Compares rules with each other, for any protocol. One rule *covers* another if it matches all of its requests.
//!
//! Within one list, this finds rules that can never match. Between the lists before and after a reload, it finds out
//! whether resources get new names, and whether the new list refuses a write that the old one let through.

use std::cell::RefCell;
use std::collections::BTreeSet;

use super::index::{RuleConstraints, RuleIndex};
use super::{AnyRule, FenceRename, RuleAction, RuleMode, UnmatchedPolicy};

/// How a new list of rules treats the requests of an earlier list.
#[derive(Clone, Copy, Debug)]
pub(super) struct RulesComparison {
    pub(super) renaming: RenameEffect,
    pub(super) is_stricter: bool,
}

/// What new rules do with the requests that earlier rules fenced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RenameEffect {
    /// They fence all of them under the same names.
    Same,
    /// They may fence only some of them. A later configuration could fence the others under new names.
    Fewer,
    /// They may fence some of them under other names.
    Renamed,
}

/// A list of rules with its index.
struct IndexedRules<'r, R> {
    rules: &'r [R],
    constraints: Vec<RuleConstraints>,
    index: RuleIndex,
}

/// The rules from before or after a reload, with what is known about their relation to the other list.
struct ComparisonSide<'r, R> {
    list: IndexedRules<'r, R>,
    /// For each rule, the first rule of the other list that covers it. No rule after that position in the other list
    /// gets any of the covered rule's requests.
    covers: Vec<Option<usize>>,
    /// The running maximum of `covers`.
    highest: Vec<Option<usize>>,
    /// The positions of the rules that no rule of the other list covers.
    uncovered: Vec<usize>,
}

/// Up to this many rules, a linear search is faster than the index.
const LINEAR_CANDIDATES_MAX: usize = 64;

/// Each rule that can never match, with the earlier rule that matches all of its requests.
pub(crate) fn covered_rules<R: AnyRule>(rules: &[R]) -> Vec<(&R, &R)> {
    let list = IndexedRules::new(rules);
    let found = rules.iter().enumerate().filter_map(|(at, rule)| {
        let covers = |first: usize| first < at && rules[first].covers(rule);
        Some((
            rule,
            &rules[list.index.first_cover(&list.constraints[at], covers)?],
        ))
    });
    found.collect()
}

/// For each rule, up to `most` of the rules before it that may share requests with it, in order.
pub(crate) fn earlier_overlaps<R: AnyRule>(rules: &[R], most: usize) -> impl Iterator<Item = Vec<&R>> {
    let list = IndexedRules::new(rules);
    (0..rules.len()).map(move |own| {
        let mut found = BTreeSet::new();
        let constraints = &list.constraints[own];
        list.index.first_overlapping(constraints, |at| {
            if at < own && found.len() < most && list.constraints[at].may_overlap(constraints) {
                found.insert(at);
            }
            at >= own || found.len() == most
        });
        found.into_iter().map(|at| &rules[at]).collect()
    })
}

/// Compares two lists. Each comes with its policy for writes that no rule matches.
pub(super) fn compare<R: AnyRule>(
    after: (&[R], UnmatchedPolicy),
    before: (&[R], UnmatchedPolicy),
) -> RulesComparison {
    let [new, old] = sides(after.0, before.0);
    RulesComparison {
        renaming: renaming(&new, &old),
        is_stricter: is_stricter((&new, after.1), (&old, before.1)),
    }
}

/// See [`super::RuleList::renamed_fences`].
pub(super) fn renamed_fences<R: AnyRule>(after: &[R], before: &[R]) -> Vec<FenceRename> {
    let [after, before] = sides(after, before);
    let renames = RefCell::new(Vec::new());
    for (at, old) in before.rules().filter(|(_, old)| old.enforces()) {
        before.shares_request_with(at, &after, |new| {
            if new.enforces() && new.naming() != old.naming() {
                renames.borrow_mut().extend(FenceRename::between(old, new));
            }
            // The search goes on through all rules.
            false
        });
    }
    renames.into_inner()
}

fn sides<'r, R: AnyRule>(after: &'r [R], before: &'r [R]) -> [ComparisonSide<'r, R>; 2] {
    let new = IndexedRules::new(after);
    let old = IndexedRules::new(before);
    let covers = (new.covers_in(&old), old.covers_in(&new));
    [(new, covers.0), (old, covers.1)].map(|(list, covers)| ComparisonSide::new(list, covers))
}

/// Compares each rule of `before` that enforces with every rule of `after` that could get one of its requests.
fn renaming<R: AnyRule>(after: &ComparisonSide<'_, R>, before: &ComparisonSide<'_, R>) -> RenameEffect {
    let mut found = RenameEffect::Same;
    for (at, old) in before.rules().filter(|(_, old)| old.enforces()) {
        if before.shares_request_with(at, after, |new| new.enforces() && new.naming() != old.naming()) {
            return RenameEffect::Renamed;
        }
        if before.covers[at].is_none() || before.shares_request_with(at, after, |new| !new.enforces()) {
            found = RenameEffect::Fewer;
        }
    }
    found
}

/// False only if `before` refuses every write that `after` refuses, and fences the others under the same
/// names.
fn is_stricter<R: AnyRule>(
    after: (&ComparisonSide<'_, R>, UnmatchedPolicy),
    before: (&ComparisonSide<'_, R>, UnmatchedPolicy),
) -> bool {
    let mut enforcing = after.0.rules().filter(|(_, new)| may_refuse(*new));
    let enforces_more = enforcing.any(|(at, new)| {
        before.1 == UnmatchedPolicy::Pass && after.0.covers[at].is_none()
            || after
                .0
                .shares_request_with(at, before.0, |old| !is_as_strict(old, new))
    });
    let passes_uncovered = |(at, old): (usize, &R)| !denies(old) && before.0.covers[at].is_none();
    enforces_more
        || after.1 == UnmatchedPolicy::Deny
            && (before.1 == UnmatchedPolicy::Pass || before.0.rules().any(passes_uncovered))
}

impl<'r, R: AnyRule> IndexedRules<'r, R> {
    fn new(rules: &'r [R]) -> Self {
        let constraints: Vec<RuleConstraints> = rules.iter().map(AnyRule::constraints).collect();
        IndexedRules {
            index: RuleIndex::new(&constraints),
            rules,
            constraints,
        }
    }

    /// For each rule, the position of the first rule in `other` that covers it.
    fn covers_in(&self, other: &Self) -> Vec<Option<usize>> {
        let own = self.rules.iter().zip(&self.constraints);
        own.map(|(rule, constraints)| {
            other
                .index
                .first_cover(constraints, |at| other.rules[at].covers(rule))
        })
        .collect()
    }
}

impl<'r, R: AnyRule> ComparisonSide<'r, R> {
    fn new(list: IndexedRules<'r, R>, covers: Vec<Option<usize>>) -> Self {
        let highest = covers.iter().scan(None, |highest, cover| {
            *highest = (*cover).max(*highest);
            Some(*highest)
        });
        ComparisonSide {
            list,
            highest: highest.collect(),
            uncovered: (0..covers.len()).filter(|at| covers[*at].is_none()).collect(),
            covers,
        }
    }

    fn rules(&self) -> impl Iterator<Item = (usize, &R)> {
        self.list.rules.iter().enumerate()
    }

    /// Whether the rule at position `own` could share a request with a rule of `other` that `wanted` accepts.
    fn shares_request_with(&self, own: usize, other: &Self, wanted: impl Fn(&R) -> bool) -> bool {
        let rule = &self.list.rules[own];
        let constraints = &self.list.constraints[own];
        let shares = |at: usize| {
            self.covers[own].is_none_or(|last| at <= last)
                && other.covers[at].is_none_or(|last| own <= last)
                && other.list.constraints[at].may_overlap(constraints)
                && other.list.rules[at].may_overlap(rule)
                && wanted(&other.list.rules[at])
        };
        // If both lists have most rules in the same order, the first two conditions of `shares` leave few candidates.
        let start = other.highest.partition_point(|highest| *highest < Some(own));
        let near = start..self.covers[own].map_or(other.covers.len(), |last| last + 1);
        match near.len() + other.uncovered.len() <= LINEAR_CANDIDATES_MAX {
            true => near.chain(other.uncovered.iter().copied()).any(shares),
            false => other.list.index.first_overlapping(constraints, shares).is_some(),
        }
    }
}

/// Whether `old` restricts writes at least as strictly as the enforcing rule `new`.
fn is_as_strict<R: AnyRule>(old: &R, new: &R) -> bool {
    denies(old)
        || old.passes() && new.passes() && new.allow == old.allow
        || old.enforces()
            && new.enforces()
            && old.naming() == new.naming()
            && old.missing.stricter(new.missing) == old.missing
            && (new.allow.is_none() || new.allow == old.allow)
}

fn may_refuse<R: AnyRule>(rule: &R) -> bool {
    match rule.passes() {
        true => rule.allow.is_some(),
        false => rule.mode == RuleMode::Enforce,
    }
}

fn denies<R: AnyRule>(rule: &R) -> bool {
    (rule.action, rule.mode) == (RuleAction::Deny, RuleMode::Enforce)
}
