//! Names that requests had under the rules of earlier configurations.
//!
//! After a change of the rules, a path can belong to a resource with another name. That resource has no mark
//! yet, so a holder that was refused a moment ago would be let in. Therefore requests are also compared under
//! their earlier names, until an operator ends that.

use std::sync::{Arc, OnceLock};

use super::overlap::Overlaps;
use super::{AnyRule, Rules};

/// The rules of earlier configurations, each with what became of its names. They are set once, before the
/// first request.
#[derive(Debug)]
pub struct Former<R>(OnceLock<Vec<(Arc<R>, Renaming)>>);

/// What new rules do with the requests that earlier rules fenced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Renaming {
    /// They fence all of them under the same names.
    Same,
    /// They may fence only some of them. A later configuration could fence the others under new names.
    Fewer,
    /// They may fence some of them under other names.
    Renamed,
}

impl<R> Default for Former<R> {
    fn default() -> Self {
        Former(OnceLock::new())
    }
}

impl<R> Former<R> {
    /// The earlier rules that gave requests other names. Each request has to be named by them too.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<R>> {
        let renamed = self.all().iter().filter(|(_, names)| *names == Renaming::Renamed);
        renamed.map(|(rules, _)| rules)
    }

    /// Whether no earlier rules gave requests other names.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    fn all(&self) -> &[(Arc<R>, Renaming)] {
        self.0.get().map_or(&[], Vec::as_slice)
    }
}

/// Gives `rules` the earlier rules of `before`. `before` itself joins them only if it knows names that would
/// otherwise be lost, so reloads between the same few files don't make the list grow.
pub fn take_over<R: Rules>(rules: &R, before: &Arc<R>) {
    take_over_all(rules, [before]);
}

/// [`take_over`] for rules that replace those of several listeners.
pub(crate) fn take_over_all<'r, R: Rules + 'r>(rules: &R, replaced: impl IntoIterator<Item = &'r Arc<R>>) {
    let mut all: Vec<&Arc<R>> = Vec::new();
    for before in replaced {
        for (earlier, _) in before.former().all() {
            if !all.iter().any(|known| Arc::ptr_eq(known, earlier)) {
                all.push(earlier);
            }
        }
        let lacks_names = |other: &R| other.renaming(before) != Renaming::Same;
        if lacks_names(rules) && all.iter().all(|earlier| lacks_names(earlier)) {
            all.push(before);
        }
    }
    let all = all
        .into_iter()
        .map(|earlier| (Arc::clone(earlier), rules.renaming(earlier)));
    // This fails only if the same rules replace themselves. Then their earlier rules are set already.
    let _same_rules = rules.former().0.set(all.collect());
}

/// Compares each rule of `before` that enforces with every rule of `after` that could get one of its requests.
pub(super) fn renaming<R: AnyRule>(after: &[R], before: &[R]) -> Renaming {
    let overlaps = Overlaps::new(before, after);
    let mut found = Renaming::Same;
    for old in before.iter().filter(|old| old.enforces()) {
        if !overlaps.is_covered(old) {
            found = Renaming::Fewer;
        }
        for new in overlaps.takers(old) {
            if !new.enforces() {
                found = Renaming::Fewer;
            } else if new.naming() != old.naming() {
                return Renaming::Renamed;
            }
        }
    }
    found
}
