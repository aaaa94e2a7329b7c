//! Names that requests had under the rules of earlier configurations.
//!
//! After a change of the rules, a path can belong to a resource with another name. That resource has no mark
//! yet, so a holder that was refused a moment ago would be let in. Therefore requests are also compared under
//! their earlier names, until an operator ends that.

use std::sync::{Arc, OnceLock};

use super::overlap::Renaming;
use super::shortcuts::Shortcuts;
use super::{Guards, RuleTerms, Rules, Scope};

/// The rules of earlier configurations, each with what became of its names. They are set once, before the
/// first request.
#[derive(Debug)]
pub struct Former<R> {
    earlier: OnceLock<Vec<(Arc<R>, Renaming)>>,
    /// This field and the next ones belong to the present rules. They are here because other crates build lists of
    /// rules field by field, so these types can't get another field.
    pub(super) shortcuts: Shortcuts,
    pub(crate) guards: Arc<Guards>,
    scopes: Box<[Scope]>,
    /// For each rule of a database, its own statements that need no token.
    pub(crate) harmless: Box<[Vec<String>]>,
    /// The rules as other gates get them.
    pub(crate) description: OnceLock<Arc<str>>,
}

impl<R> Default for Former<R> {
    fn default() -> Self {
        Former::under(Arc::default())
    }
}

impl<R> Former<R> {
    /// No earlier rules yet, for rules whose resources these locks guard.
    pub(crate) fn under(guards: Arc<Guards>) -> Self {
        Former {
            earlier: OnceLock::new(),
            shortcuts: Shortcuts::default(),
            guards,
            scopes: Box::default(),
            harmless: Box::default(),
            description: OnceLock::new(),
        }
    }

    /// Gives each of the present rules its scope, in their order.
    pub(crate) fn with_scopes(self, scopes: impl Iterator<Item = Scope>) -> Self {
        Former {
            scopes: scopes.collect(),
            ..self
        }
    }

    /// The scope of one of the present rules.
    #[inline]
    pub(crate) fn scope(&self, rule: &RuleTerms) -> Scope {
        self.scopes.get(rule.index).copied().unwrap_or_default()
    }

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
        self.earlier.get().map_or(&[], Vec::as_slice)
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
    let _same_rules = rules.former().earlier.set(all.collect());
}
