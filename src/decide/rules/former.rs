//! Names that requests had under the rules of earlier configurations.
//!
//! After a change of the rules, a path can belong to a resource with another name. That resource has no mark
//! yet, so a holder that was refused a moment ago would be let in. Therefore requests are also compared under
//! their earlier names, until an operator ends that.

use std::collections::HashMap;
use std::iter::successors;
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;

use super::overlap::RenameEffect;
use super::shortcuts::RuleShortcuts;
use super::{
    HttpRuleOptions, LockMappings, RuleAction, RuleList, RuleTerms, S3Domains, TokenScope, UnmatchedPolicy,
};

/// The rules of earlier configurations, each with what became of its names. More can be added, but only
/// while no request is fenced.
#[derive(Debug)]
pub struct FormerRules<R> {
    earlier: OnceLock<Box<FormerRulesNode<R>>>,
    /// This field and the next ones belong to the present rules. They are here because other crates build lists of
    /// rules field by field, so these types can't get another field.
    pub(super) shortcuts: RuleShortcuts,
    pub(crate) guards: Arc<LockMappings>,
    scopes: Box<[TokenScope]>,
    /// The listener has `mode: observe`.
    pub(crate) only_observes: bool,
    /// For each rule of a database, its own statements that need no token.
    pub(crate) harmless: Box<[Vec<String>]>,
    /// The domains of an HTTP listener with the key `s3`.
    pub(crate) s3: Option<S3Domains>,
    pub(crate) http: HttpRuleOptions,
    /// While a rename adds a type: for a present name, the stored names that have other spellings of its id.
    pub(crate) spellings: RwLock<HashMap<String, Vec<String>>>,
    /// The rules as other gates get them.
    pub(crate) description: OnceLock<Arc<str>>,
}

/// A link of a list that requests read without a lock.
#[derive(Debug)]
struct FormerRulesNode<R> {
    rules: Arc<R>,
    renaming: RenameEffect,
    next: OnceLock<Box<FormerRulesNode<R>>>,
}

impl<R> Default for FormerRules<R> {
    fn default() -> Self {
        FormerRules::with_guards(Arc::default())
    }
}

impl<R> FormerRules<R> {
    /// No earlier rules yet, for rules whose resources these locks guard.
    pub(crate) fn with_guards(guards: Arc<LockMappings>) -> Self {
        FormerRules {
            earlier: OnceLock::new(),
            shortcuts: RuleShortcuts::default(),
            guards,
            scopes: Box::default(),
            only_observes: false,
            harmless: Box::default(),
            s3: None,
            http: HttpRuleOptions::default(),
            spellings: RwLock::default(),
            description: OnceLock::new(),
        }
    }

    /// Gives each of the present rules its scope, in their order.
    pub(crate) fn with_scopes(self, scopes: impl Iterator<Item = TokenScope>) -> Self {
        FormerRules {
            scopes: scopes.collect(),
            ..self
        }
    }

    /// For the rules of a listener that may only observe.
    pub(crate) fn observing(self, only_observes: bool) -> Self {
        FormerRules {
            only_observes,
            ..self
        }
    }

    /// Whether one of the present rules enforces its fences, or would if its listener did.
    pub(super) fn would_enforce(&self, rule: &RuleTerms) -> bool {
        rule.enforces() || self.only_observes && rule.action == RuleAction::Fence
    }

    /// What really happens to the requests that have this policy.
    pub(super) fn effective_policy(&self, policy: UnmatchedPolicy) -> UnmatchedPolicy {
        if self.only_observes {
            UnmatchedPolicy::Pass
        } else {
            policy
        }
    }

    /// For the rules of an HTTP listener.
    pub(crate) fn for_http(self, s3: Option<S3Domains>, http: HttpRuleOptions) -> Self {
        FormerRules { s3, http, ..self }
    }

    /// The scope of one of the present rules.
    #[inline]
    pub(crate) fn scope(&self, rule: &RuleTerms) -> TokenScope {
        self.scopes.get(rule.index).copied().unwrap_or_default()
    }

    /// The earlier rules that gave requests other names. Each request has to be named by them too.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<R>> {
        let renamed = self
            .all()
            .filter(|earlier| earlier.renaming == RenameEffect::Renamed);
        renamed.map(|earlier| &earlier.rules)
    }

    /// Whether no earlier rules gave requests other names.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    fn all(&self) -> impl Iterator<Item = &FormerRulesNode<R>> {
        successors(self.earlier.get(), |earlier| earlier.next.get()).map(Box::as_ref)
    }
}

/// Gives `rules` the earlier rules of `before`. `before` itself joins them only if it knows names that would
/// otherwise be lost, so reloads between the same few files don't make the list grow.
pub fn take_over<R: RuleList>(rules: &R, before: &Arc<R>) {
    take_over_all(rules, [before]);
}

/// [`take_over`] for rules that replace those of several listeners.
pub(crate) fn take_over_all<'r, R: RuleList + 'r>(rules: &R, replaced: impl IntoIterator<Item = &'r Arc<R>>) {
    // A reload that asks other gates first has done this already.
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
    /// [`RuleList::renaming`], and the key `s3`: rules that find the bucket elsewhere see other paths.
    pub(crate) fn renaming(rules: &R, before: &R) -> RenameEffect {
        let enforces = |rules: &R| rules.terms().any(RuleTerms::enforces);
        match !rules.former().reads_like(before.former()) && enforces(rules) && enforces(before) {
            true => RenameEffect::Renamed,
            false => rules.renaming(before),
        }
    }

    /// Whether both see the same paths in each request that neither refuses.
    pub(super) fn reads_like(&self, other: &FormerRules<R>) -> bool {
        match (&self.s3, &other.s3) {
            (Some(one), Some(other)) => one.agree_with(other),
            (one, other) => one == other,
        }
    }

    /// Adds `before` to the earlier rules of `rules`, if it knows names that they all lack.
    pub(crate) fn remember(rules: &R, before: &Arc<R>) {
        let lacks_names = |other: &R| FormerRules::renaming(other, before) != RenameEffect::Same;
        if lacks_names(rules) && rules.former().all().all(|earlier| lacks_names(&earlier.rules)) {
            append(rules, before);
        }
    }
}

fn append<R: RuleList>(rules: &R, before: &Arc<R>) {
    let mut node = Box::new(FormerRulesNode {
        rules: Arc::clone(before),
        renaming: FormerRules::renaming(rules, before),
        next: OnceLock::new(),
    });
    let mut end = &rules.former().earlier;
    while let Err(refused) = end.set(node) {
        node = refused;
        end = &end.get().expect("it has refused a second link").next;
    }
}
