//! Compares the rules of a database with each other, for the warnings of `check` and for reloads.

use super::{DatabaseRule, DatabaseRules, LoginSource, Naming, patterns_in};
use crate::decide::rules::fold::folded;
use crate::decide::rules::glob::fits;
use crate::decide::rules::index::{Field, Sketch};
use crate::decide::rules::overlap::{self, Comparison};
use crate::decide::rules::{
    AnyRule, Demands, Fenced, Former, Rename, Renaming, RuleTerms, Rules, changes_locks,
};

impl Rules for DatabaseRules {
    fn terms(&self) -> impl Iterator<Item = &RuleTerms> {
        self.rules.iter().map(|rule| &rule.terms)
    }

    fn former(&self) -> &Former<Self> {
        &self.former
    }

    fn renaming(&self, before: &Self) -> Renaming {
        self.compare(before).renaming
    }

    fn renamed_fences(&self, before: &Self) -> Vec<Rename> {
        overlap::renamed_fences(&self.rules, &before.rules)
    }

    fn is_stricter_than(&self, before: &Self) -> bool {
        self.compare(before).is_stricter || changes_locks(self, before)
    }
}

impl DatabaseRules {
    fn compare(&self, before: &Self) -> Comparison {
        let lists = [self, before].map(|list| (&list.rules[..], list.former.applied(list.unmatched)));
        self.former.shortcuts.compare(&before.former.shortcuts, lists)
    }
}

impl AnyRule for DatabaseRule {
    fn fences(&self) -> impl Iterator<Item = Fenced> {
        self.fences
            .iter()
            .map(|fence| self.fenced(self.shape(&fence.resource), fence.format, fence.max_step))
    }

    fn covers(&self, later: &Self) -> bool {
        let has_all = |mine: &str, theirs: &str| {
            patterns_in(theirs).all(|theirs| patterns_in(mine).any(|mine| fits(mine, theirs)))
        };
        let database = match self.fold_case {
            true => {
                let [mine, theirs] = [self, later].map(|rule| folded(&rule.database).collect::<String>());
                has_all(&mine, &theirs)
            }
            false => (!later.fold_case || self.database == "*") && has_all(&self.database, &later.database),
        };
        // A rule compares the user's name without what it strips.
        let same_user = || self.user == "*" || self.stripped().eq(later.stripped());
        database && fits(&self.user, &later.user) && same_user()
    }

    fn may_meet(&self, other: &Self) -> bool {
        let meet = |a: &str, b: &str| fits(a, b) || fits(b, a) || a.contains('*') && b.contains('*');
        let meets_theirs = |mine| patterns_in(&other.database).any(|theirs| meet(mine, theirs));
        (self.fold_case || other.fold_case || patterns_in(&self.database).any(meets_theirs))
            && (meet(&self.user, &other.user) || self.stripped().ne(other.stripped()))
    }

    fn demands(&self) -> Demands {
        let mut demands = Demands::default();
        let databases: Vec<_> = patterns_in(&self.database).map(Sketch::glob).collect();
        demands.one_of(&Field::Whole, &databases);
        // Otherwise the pattern is for what is left of the user's name without the token.
        if !self.fences.iter().any(|fence| fence.strip) {
            demands.one_of(&Field::User, &[Sketch::glob(&self.user)]);
        }
        demands
    }

    fn captures_like(&self, other: &Self) -> bool {
        let mut fences = self.fences.iter().chain(&other.fences);
        fences.all(|fence| matches!(fence.resource, Naming::Template(_)))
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
    fn stripped(&self) -> impl Iterator<Item = &LoginSource> {
        let fences = self.fences.iter().filter(|fence| fence.strip);
        fences.map(|fence| &fence.token)
    }
}
