//! Compares the rules of a database listener with each other. `fencegate check` uses this to warn about rules that
//! can never match. A reload uses it to learn whether the new rules rename resources or refuse more sessions.
//! The traits [`RuleList`] and [`AnyRule`] say what each method means.

use super::{DatabaseRule, DatabaseRules, LoginSource, ResourceNaming};
use crate::decide::rules::fold::folded;
use crate::decide::rules::glob::fits;
use crate::decide::rules::index::{IndexField, PatternSketch};
use crate::decide::rules::overlap::{self, RulesComparison};
use crate::decide::rules::{
    AnyRule, FenceRename, FenceSummary, FormerRules, LockMappings, RenameEffect, RuleConstraints, RuleList,
    RuleTerms, changes_locks,
};

impl RuleList for DatabaseRules {
    fn terms(&self) -> impl Iterator<Item = &RuleTerms> {
        self.rules.iter().map(|rule| &rule.terms)
    }

    fn guards(&self) -> &LockMappings {
        &self.listener.guards
    }

    fn former(&self) -> &FormerRules<Self> {
        &self.former
    }

    fn renaming(&self, before: &Self) -> RenameEffect {
        self.compare(before).renaming
    }

    fn renamed_fences(&self, before: &Self) -> Vec<FenceRename> {
        overlap::renamed_fences(&self.rules, &before.rules)
    }

    fn is_stricter_than(&self, before: &Self) -> bool {
        self.compare(before).is_stricter || changes_locks(self, before)
    }
}

impl DatabaseRules {
    fn compare(&self, before: &Self) -> RulesComparison {
        let lists =
            [self, before].map(|list| (&list.rules[..], list.listener.effective_policy(list.unmatched)));
        self.shortcuts.compare(&before.shortcuts, lists)
    }
}

impl AnyRule for DatabaseRule {
    fn fences(&self) -> impl Iterator<Item = FenceSummary> {
        self.fences
            .iter()
            .map(|fence| self.fence_summary(self.shape(&fence.resource), fence.format, fence.max_step))
    }

    fn covers(&self, later: &Self) -> bool {
        let plain = |pattern: &String| match self.fold_case {
            true => folded(pattern).collect(),
            false => pattern.clone(),
        };
        let is_covered = |theirs: String| self.databases.iter().any(|mine| fits(&plain(mine), &theirs));
        let database = (self.fold_case || !later.fold_case || self.matches_all_databases())
            && later.databases.iter().map(plain).all(is_covered);
        // A rule matches the user's name after it has stripped the token, so both rules must strip the same part.
        let same_user = || self.user == "*" || self.stripped_sources().eq(later.stripped_sources());
        database && fits(&self.user, &later.user) && same_user()
    }

    fn may_overlap(&self, other: &Self) -> bool {
        let meet = |a: &str, b: &str| fits(a, b) || fits(b, a) || a.contains('*') && b.contains('*');
        let meets_theirs = |mine: &String| other.databases.iter().any(|theirs| meet(mine, theirs));
        (self.fold_case || other.fold_case || self.databases.iter().any(meets_theirs))
            && (meet(&self.user, &other.user) || self.stripped_sources().ne(other.stripped_sources()))
    }

    fn constraints(&self) -> RuleConstraints {
        let mut constraints = RuleConstraints::default();
        let databases: Vec<_> = self
            .databases
            .iter()
            .map(|name| PatternSketch::glob(name))
            .collect();
        constraints.one_of(&IndexField::Whole, &databases);
        // If the rule strips a token, its pattern applies to the stripped name, which the index doesn't see.
        if !self.fences.iter().any(|fence| fence.strip) {
            constraints.one_of(&IndexField::User, &[PatternSketch::glob(&self.user)]);
        }
        constraints
    }

    fn captures_like(&self, other: &Self) -> bool {
        let mut fences = self.fences.iter().chain(&other.fences);
        fences.all(|fence| matches!(fence.resource, ResourceNaming::Template(_)))
    }

    fn naming(&self) -> impl PartialEq {
        (
            self.fold_case,
            self.fences
                .iter()
                .map(|fence| &fence.resource)
                .collect::<Vec<_>>(),
        )
    }
}

impl DatabaseRule {
    /// Where the rule reads the tokens that it removes from the login before the server sees it.
    fn stripped_sources(&self) -> impl Iterator<Item = &LoginSource> {
        let fences = self.fences.iter().filter(|fence| fence.strip);
        fences.map(|fence| &fence.token)
    }
}
