//! Keeps the rules of earlier configurations after a reload, so that requests are also fenced under their old names.
//!
//! New rules can map a request to a resource with another name. That resource has no mark (stored highest token) yet,
//! so a stale holder that was refused a moment ago would be let in. Therefore the token is also compared with the marks
//! of the earlier names, until an operator runs `fencegate reload --forget-old-names`.

use std::collections::HashMap;
use std::iter::successors;
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;

use super::RuleList;
use super::overlap::RenameEffect;

/// The rules of earlier configurations, each with how the current rules rename its resources. Entries may be added
/// only while no request is being fenced.
#[derive(Debug)]
pub struct FormerRules<R> {
    earlier: OnceLock<Box<FormerRulesNode<R>>>,
    /// Used after a reload has given an id a type, such as `{id:int}`. Maps a current name to the stored names that
    /// spell the same id in another way.
    pub(crate) spellings: RwLock<HashMap<String, Vec<String>>>,
    /// The text under which the list that owns this value is saved and declared, also once it is an earlier list itself.
    pub(crate) description: OnceLock<Arc<str>>,
}

/// A node of an append-only linked list, which requests read without a lock.
#[derive(Debug)]
struct FormerRulesNode<R> {
    rules: Arc<R>,
    renaming: RenameEffect,
    next: OnceLock<Box<FormerRulesNode<R>>>,
}

impl<R> Default for FormerRules<R> {
    fn default() -> Self {
        FormerRules {
            earlier: OnceLock::new(),
            spellings: RwLock::default(),
            description: OnceLock::new(),
        }
    }
}

impl<R> FormerRules<R> {
    /// The earlier rules that named resources differently. Each request is also fenced under their names.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<R>> {
        let renamed = self
            .all()
            .filter(|earlier| earlier.renaming == RenameEffect::Renamed);
        renamed.map(|earlier| &earlier.rules)
    }

    /// Whether no earlier rules gave requests other names.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    fn all(&self) -> impl Iterator<Item = &FormerRulesNode<R>> {
        successors(self.earlier.get(), |earlier| earlier.next.get()).map(Box::as_ref)
    }
}

/// Copies the earlier rules of the lists `replaced` to `rules` at a reload. A replaced list itself is added only if some
/// of its resource names would otherwise be lost. So the earlier rules don't grow when reloads alternate between the
/// same few files.
pub(crate) fn take_over<'r, R: RuleList + 'r>(rules: &R, replaced: impl IntoIterator<Item = &'r Arc<R>>) {
    // The list is already filled if the reload has consulted the other gates first.
    if rules.former().earlier.get().is_some() {
        return;
    }
    for before in replaced {
        for earlier in before.former().all() {
            if !rules
                .former()
                .all()
                .any(|known| Arc::ptr_eq(&known.rules, &earlier.rules))
            {
                append(rules, &earlier.rules);
            }
        }
        FormerRules::remember(rules, before);
    }
}

impl<R: RuleList> FormerRules<R> {
    /// Adds `before` to the earlier rules of `rules`, unless `rules` or one of its earlier rule lists already produces
    /// all resource names of `before`.
    pub(crate) fn remember(rules: &R, before: &Arc<R>) {
        let lacks_names = |other: &R| other.renaming(before) != RenameEffect::Same;
        if lacks_names(rules) && rules.former().all().all(|earlier| lacks_names(&earlier.rules)) {
            append(rules, before);
        }
    }
}

fn append<R: RuleList>(rules: &R, before: &Arc<R>) {
    let mut node = Box::new(FormerRulesNode {
        rules: Arc::clone(before),
        renaming: rules.renaming(before),
        next: OnceLock::new(),
    });
    let mut end = &rules.former().earlier;
    while let Err(refused) = end.set(node) {
        node = refused;
        end = &end.get().expect("it has refused a second link").next;
    }
}
