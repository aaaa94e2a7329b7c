//! Keeps the rules of earlier configurations after a reload, so that requests are also fenced under their old names.
//!
//! New rules can map a request to a resource with another name. That resource has no mark (stored highest token) yet,
//! so a stale holder that was refused a moment ago would be let in. Therefore the token is also compared with the marks
//! of the earlier names, until an operator runs `fencegate reload --forget-old-names`.

use std::collections::HashMap;
use std::iter::successors;
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;

use super::overlap::RenameEffect;
use super::shortcuts::RuleShortcuts;
use super::{
    HttpRuleOptions, LockMappings, RuleAction, RuleList, RuleTerms, S3Domains, TokenScope, UnmatchedPolicy,
};

/// The rules of earlier configurations, each with how the current rules rename its resources. Entries may be added
/// only while no request is being fenced.
#[derive(Debug)]
pub struct FormerRules<R> {
    earlier: OnceLock<Box<FormerRulesNode<R>>>,
    /// This field and the following ones describe the *current* rules. They are stored here because other crates build
    /// the public rule lists with struct literals, so those types can't get another field.
    pub(super) shortcuts: RuleShortcuts,
    /// Which lock guards which resource.
    pub(crate) guards: Arc<LockMappings>,
    /// For each rule, whether a token counts for a session or for one transaction.
    scopes: Box<[TokenScope]>,
    /// The listener has `mode: observe`.
    pub(crate) only_observes: bool,
    /// For each rule of a database listener, the additional statements that need no token.
    pub(crate) harmless_statements: Box<[Vec<String>]>,
    /// The domains of an HTTP listener with the key `s3`.
    pub(crate) s3: Option<S3Domains>,
    pub(crate) http: HttpRuleOptions,
    /// Used after a reload has given an id a type, such as `{id:int}`. Maps a current name to the stored names that
    /// spell the same id in another way.
    pub(crate) spellings: RwLock<HashMap<String, Vec<String>>>,
    /// The rules as text, in the form in which other gates read them.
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
        FormerRules::with_guards(Arc::default())
    }
}

impl<R> FormerRules<R> {
    /// An empty list. `guards` says which lock guards which resource under the current rules.
    pub(crate) fn with_guards(guards: Arc<LockMappings>) -> Self {
        FormerRules {
            earlier: OnceLock::new(),
            shortcuts: RuleShortcuts::default(),
            guards,
            scopes: Box::default(),
            only_observes: false,
            harmless_statements: Box::default(),
            s3: None,
            http: HttpRuleOptions::default(),
            spellings: RwLock::default(),
            description: OnceLock::new(),
        }
    }

    /// Sets the scope of each current rule, in the order of the rules.
    pub(crate) fn with_scopes(self, scopes: impl Iterator<Item = TokenScope>) -> Self {
        FormerRules {
            scopes: scopes.collect(),
            ..self
        }
    }

    /// Sets whether the listener has `mode: observe`.
    pub(crate) fn observing(self, only_observes: bool) -> Self {
        FormerRules {
            only_observes,
            ..self
        }
    }

    /// Whether this current rule enforces its fences, or would do so if its listener didn't only observe.
    pub(super) fn would_enforce(&self, rule: &RuleTerms) -> bool {
        rule.enforces() || self.only_observes && rule.action == RuleAction::Fence
    }

    /// The policy that really applies. A listener that only observes lets every request pass.
    pub(super) fn effective_policy(&self, policy: UnmatchedPolicy) -> UnmatchedPolicy {
        if self.only_observes {
            UnmatchedPolicy::Pass
        } else {
            policy
        }
    }

    /// Sets the options that only an HTTP listener has.
    pub(crate) fn for_http(self, s3: Option<S3Domains>, http: HttpRuleOptions) -> Self {
        FormerRules { s3, http, ..self }
    }

    /// The scope of one of the current rules.
    #[inline]
    pub(crate) fn scope(&self, rule: &RuleTerms) -> TokenScope {
        self.scopes.get(rule.index).copied().unwrap_or_default()
    }

    /// The earlier rules that named resources differently. Each request is also fenced under their names.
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

/// Copies the earlier rules of `before` to `rules` at a reload. `before` itself is added only if some of its resource
/// names would otherwise be lost. So the list doesn't grow when reloads alternate between the same few files.
pub fn take_over<R: RuleList>(rules: &R, before: &Arc<R>) {
    take_over_all(rules, [before]);
}

/// [`take_over`] for rules that replace those of several listeners.
pub(crate) fn take_over_all<'r, R: RuleList + 'r>(rules: &R, replaced: impl IntoIterator<Item = &'r Arc<R>>) {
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
    /// Like [`RuleList::renaming`], but also compares the key `s3`. If that key changes where the bucket's name is
    /// read, the rules see other paths, and that counts as a rename.
    pub(crate) fn renaming(rules: &R, before: &R) -> RenameEffect {
        let enforces = |rules: &R| rules.terms().any(RuleTerms::enforces);
        match !rules.former().sees_same_paths(before.former()) && enforces(rules) && enforces(before) {
            true => RenameEffect::Renamed,
            false => rules.renaming(before),
        }
    }

    /// Whether both rule lists see the same path in every request that both accept.
    pub(super) fn sees_same_paths(&self, other: &FormerRules<R>) -> bool {
        match (&self.s3, &other.s3) {
            (Some(one), Some(other)) => one.agree_with(other),
            (one, other) => one == other,
        }
    }

    /// Adds `before` to the earlier rules of `rules`, unless `rules` or one of its earlier rule lists already produces
    /// all resource names of `before`.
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
