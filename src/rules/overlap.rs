//! Compares two lists of rules: which rules of one list could get the requests of a rule of the other, and
//! whether one list stops a write that the other lets through.

use super::{Action, AnyRule, Mode, Policy};

/// Two lists of rules for the same requests.
pub(super) struct Overlaps<'r, R> {
    others: &'r [R],
    /// For each of the others, the first of our own rules that covers it.
    covers: Vec<Option<usize>>,
}

impl<'r, R: AnyRule> Overlaps<'r, R> {
    pub(super) fn new(own: &[R], others: &'r [R]) -> Self {
        let covers = others.iter().map(|other| cover_in(own, other)).collect();
        Overlaps { others, covers }
    }

    /// Whether the other rules take all requests of this one of our own.
    pub(super) fn is_covered(&self, rule: &R) -> bool {
        cover_in(self.others, rule).is_some()
    }

    /// The other rules that could get a request of this one of our own.
    pub(super) fn takers(&self, rule: &R) -> impl Iterator<Item = &'r R> {
        let cover = cover_in(self.others, rule);
        self.others.iter().filter(move |other| {
            cover.is_none_or(|last| other.index <= last)
                && self.covers[other.index].is_none_or(|last| rule.index <= last)
                && other.may_meet(rule)
        })
    }
}

/// No request of a rule gets past the first rule of the other list that covers it.
fn cover_in<R: AnyRule>(rules: &[R], rule: &R) -> Option<usize> {
    rules.iter().position(|other| other.covers(rule))
}

/// False only if `before` refuses every write that `after` refuses, and fences the others under the same
/// names. Each list comes with its policy for writes that no rule takes.
pub(super) fn is_stricter<R: AnyRule>(after: (&[R], Policy), before: (&[R], Policy)) -> bool {
    let (new_rules, old_rules) = (Overlaps::new(after.0, before.0), Overlaps::new(before.0, after.0));
    let enforces_more = after.0.iter().filter(|new| new.mode == Mode::Enforce).any(|new| {
        before.1 == Policy::Pass && !new_rules.is_covered(new)
            || new_rules.takers(new).any(|old| !holds_like(old, new))
    });
    let passes_uncovered = |old: &R| !denies(old) && !old_rules.is_covered(old);
    enforces_more
        || after.1 == Policy::Deny && (before.1 == Policy::Pass || before.0.iter().any(passes_uncovered))
}

/// Whether `old` holds a write at least as tightly as `new`, which enforces.
fn holds_like<R: AnyRule>(old: &R, new: &R) -> bool {
    denies(old)
        || old.enforces()
            && new.enforces()
            && old.naming() == new.naming()
            && old.missing.stricter(new.missing) == old.missing
            && (new.allow.is_none() || new.allow == old.allow)
}

fn denies<R: AnyRule>(rule: &R) -> bool {
    (rule.action, rule.mode) == (Action::Deny, Mode::Enforce)
}
