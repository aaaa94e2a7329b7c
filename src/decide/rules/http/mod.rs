//! The rules of an HTTP listener. A rule matches requests by path, method and further conditions, and says which
//! resources they name and where their tokens are. This file has the types; `judge.rs` applies them to a request.
//!
//! A request is refused here if a backend could read it in another way than fencegate. Otherwise one resource
//! could have two names, and a stale token could pass under the second name. The opposite case is safe: if two
//! resources get the same name, the gate refuses too many writes, never too few. [`ResourceTemplate`] makes that
//! unlikely, but can't exclude it.

mod any_path;
mod body_condition;
mod capture;
mod claims;
mod condition;
mod content;
mod destination;
mod field_value;
mod find;
mod fit;
mod ids;
mod index_fields;
mod judge;
mod mixed;
mod overrides;
mod pass_action;
mod path_from;
mod pattern;
mod query;
mod reading;
mod renamed;
mod request;
mod s3;
mod segment;
mod select;
mod shadowing;
mod source;
mod special_fields;
mod template;
#[cfg(test)]
pub(super) mod tests;
mod trace;
mod typed_path;
mod uncompared;
pub(crate) mod why;

use std::hash::Hash;
use std::ops::Deref;
use std::sync::OnceLock;

pub(crate) use self::body_condition::BodyCondition;
pub(crate) use self::capture::{IdSource, NamedCapture};
pub use self::condition::RequestConditions;
pub(crate) use self::condition::{HostPattern, ValuePattern};
pub use self::content::RequestContent;
pub use self::path_from::PathFrom;
pub use self::pattern::PathPattern;
pub use self::reading::BodyTerms;
use self::reading::RulesNeeds;
pub(crate) use self::request::HeadMatch;
pub use self::request::HttpRuleInput;
pub(crate) use self::s3::S3Extraction;
pub(crate) use self::segment::check_capture_name;
pub use self::source::{HttpTokenCarrier, TokenSource};
pub use self::template::ResourceTemplate;
pub(crate) use self::template::is_field_name;
use super::overlap::{self, RulesComparison};
use super::shortcuts::RuleShortcuts;
use super::url::{host, path};
use super::{
    AnyRule, FenceRename, FenceSummary, FormerRules, ListenerTerms, LockMappings, PathStrictness,
    RenameEffect, RuleConstraints, RuleList, RuleTerms, S3Domains, UnmatchedPolicies, has_fences,
    includes_all,
};
use crate::base::TokenFormat;

/// The rules of one HTTP listener.
#[derive(Debug, Default)]
pub struct HttpRules {
    /// The rules, in order. The first rule that matches a request applies.
    pub rules: Box<[HttpRule]>,
    /// The methods that only read. Every other method is a write.
    pub safe_methods: Box<[Box<str>]>,
    /// Which paths are accepted.
    pub paths: PathStrictness,
    /// What happens to requests that no rule matches.
    pub unmatched: UnmatchedPolicies,
    /// The domains of a listener with the key `s3`.
    pub(crate) s3: Option<S3Domains>,
    /// `encoded_slashes: keep`.
    pub(crate) keeps_slashes: bool,
    /// `method_override: allow`.
    pub(crate) allows_override: bool,
    /// The settings that the listeners of all protocols give their rules.
    pub(crate) listener: ListenerTerms,
    /// The rules of earlier configurations that named resources differently.
    pub(crate) former: FormerRules<HttpRules>,
    /// Set by [`HttpRules::with_shortcuts`].
    pub(crate) shortcuts: RuleShortcuts,
    /// Set by [`HttpRules::with_shortcuts`].
    pub(crate) needs: RulesNeeds,
    /// See [`HttpRules::path_fields`].
    pub(crate) path_fields: OnceLock<Vec<PathFrom>>,
}

/// One rule of an HTTP listener.
#[derive(Debug)]
pub struct HttpRule {
    /// The settings that the rules of all protocols share.
    pub terms: RuleTerms,
    /// The paths that the rule matches.
    pub path: PathPattern,
    /// The methods of the writes that the rule matches; `None` for all writes.
    pub methods: Option<Box<[Box<str>]>>,
    /// The methods that only read under this rule. They replace the listener's list.
    pub safe_methods: Option<Box<[Box<str>]>>,
    /// Further conditions that a request's head must meet.
    pub conditions: RequestConditions,
    /// What the rule reads in a request's body.
    pub body: BodyTerms,
    /// The fences: at least one, unless the rule denies or passes.
    pub fences: Box<[HttpFence]>,
}

/// One fence of a rule: a resource, and where its token comes from.
#[derive(Clone, Debug)]
pub struct HttpFence {
    /// How the resource is named.
    pub resource: ResourceTemplate,
    /// The field whose path names the resource; `None` for the request's own path.
    pub path_from: Option<PathFrom>,
    /// Where the token comes from.
    pub token: TokenSource,
    /// How the tokens are written.
    pub format: TokenFormat,
    /// The largest step by which a token may raise the mark; `None` for no limit.
    pub max_step: Option<u64>,
}

/// The safe methods of a listener that sets none.
pub const SAFE_METHODS: [&str; 6] = ["GET", "HEAD", "OPTIONS", "PROPFIND", "REPORT", "SEARCH"];
/// The header fields that say how a body is read.
const BODY_FIELDS: [&str; 2] = ["content-type", "content-encoding"];

impl HttpRules {
    /// Whether this method only reads, unless a rule has its own list. Methods are case-sensitive, so `get` is a write.
    #[must_use]
    pub fn is_safe(&self, method: &str) -> bool {
        self.safe_methods.iter().any(|safe| **safe == *method)
    }

    /// Whether some rule reads a header field of this name: for its token, its conditions, a resource's
    /// name or the client's locks.
    #[must_use]
    pub(crate) fn reads_header(&self, name: &str) -> bool {
        let reads = |rule: &HttpRule| rule.reads_header(name) || rule.conditions.reads_header(name);
        let is_of_locks =
            [special_fields::LOCK, special_fields::TOKENS].map(|own| name.eq_ignore_ascii_case(own));
        is_of_locks.contains(&true) || self.samples().any(reads)
    }

    /// Finds what the rules need, and builds the index that makes a long list fast. The rules must not change after this.
    pub(crate) fn with_shortcuts(mut self) -> HttpRules {
        self.needs = RulesNeeds::of(&self.rules);
        self.shortcuts.make(&self.rules, HttpRule::fields_read);
        self
    }

    /// A subset of the rules that reads every field that the whole list reads.
    fn samples(&self) -> impl Iterator<Item = &HttpRule> {
        self.shortcuts.samples(&self.rules)
    }

    /// Whether both lists see the same path in every request that both accept.
    fn sees_same_paths(&self, other: &HttpRules) -> bool {
        match (&self.s3, &other.s3) {
            (Some(one), Some(other)) => one.agree_with(other),
            (one, other) => one == other,
        }
    }

    fn compare(&self, before: &Self) -> RulesComparison {
        let lists = [self, before].map(|list| {
            (
                &list.rules[..],
                list.listener.effective_policy(list.unmatched.writes),
            )
        });
        self.shortcuts.compare(&before.shortcuts, lists)
    }
}

impl RuleList for HttpRules {
    fn terms(&self) -> impl Iterator<Item = &RuleTerms> {
        self.rules.iter().map(|rule| &rule.terms)
    }

    fn guards(&self) -> &LockMappings {
        &self.listener.guards
    }

    fn former(&self) -> &FormerRules<HttpRules> {
        &self.former
    }

    fn renaming(&self, before: &Self) -> RenameEffect {
        // If the key `s3` changes where the bucket's name is read, the rules see other paths.
        match !self.sees_same_paths(before) && has_fences(self) && has_fences(before) {
            true => RenameEffect::Renamed,
            false => self.compare(before).renaming,
        }
    }

    fn renamed_fences(&self, before: &Self) -> Vec<FenceRename> {
        overlap::renamed_fences(&self.rules, &before.rules)
    }

    fn is_stricter_than(&self, before: &Self) -> bool {
        self.compare(before).is_stricter || super::changes_locks(self, before) || !self.keeps_reads_of(before)
    }
}

impl Deref for HttpRule {
    type Target = RuleTerms;

    fn deref(&self) -> &RuleTerms {
        &self.terms
    }
}

impl AnyRule for HttpRule {
    fn fences(&self) -> impl Iterator<Item = FenceSummary> {
        let fences = self.fences.iter();
        fences.map(|fence| self.fence_summary(fence.resource.shape(), fence.format, fence.max_step))
    }

    fn covers(&self, later: &HttpRule) -> bool {
        let takes_all_methods = self.methods.is_none() && self.matches_reads();
        includes_all(self.methods.as_deref(), later.methods.as_deref())
            && (takes_all_methods || self.safe_methods == later.safe_methods)
            && (self.matches_reads() || !later.matches_reads() && (self.passes() || !later.passes_reads()))
            && self.covers_target(later, &later.conditions.hosts)
    }

    fn may_overlap(&self, other: &HttpRule) -> bool {
        self.path.may_overlap(&other.path) && !self.is_folder_of(other) && !other.is_folder_of(self)
    }

    fn constraints(&self) -> RuleConstraints {
        index_fields::of(self)
    }

    fn captures_like(&self, other: &Self) -> bool {
        self.path.as_str() == other.path.as_str() && self.captures().eq(other.captures())
    }

    fn naming(&self) -> impl PartialEq {
        (self.path.as_str(), self.names())
    }
}

impl HttpRule {
    /// A value that is equal for two rules if they build resource names in the same way.
    fn names(&self) -> impl PartialEq {
        let fences = self.fences.iter();
        let names = fences.map(|fence| {
            let template = &fence.resource;
            (template.as_str(), template.captures(), &fence.path_from)
        });
        (self.fold_case, names.collect::<Vec<_>>())
    }

    /// Whether the rule matches reads. A rule leaves reads to later rules if it would compare none of their tokens:
    /// if its action is `deny` or `pass`, or all its fences are for second paths, such as the target of a copy.
    fn matches_reads(&self) -> bool {
        self.fences.iter().any(|fence| fence.path_from.is_none())
    }

    /// Whether this rule is for a folder above the paths of `inner`, and has the same settings. The two rules then
    /// share no path. With `s3`, either rule can match a request for the folder, but the result is the same.
    fn is_folder_of(&self, inner: &HttpRule) -> bool {
        fn treatment(rule: &HttpRule) -> impl PartialEq {
            (rule.names(), rule.action, rule.mode, rule.missing, &rule.allow)
        }
        let below = inner.path.as_str().strip_prefix(self.path.as_str());
        below.is_some_and(|below| below.len() > 1 && below.starts_with('/'))
            && treatment(self) == treatment(inner)
    }

    /// Whether the rule reads a header field of this name after it has matched.
    fn reads_header(&self, name: &str) -> bool {
        let is_of_body = BODY_FIELDS.iter().any(|known| known.eq_ignore_ascii_case(name));
        let is_of_fence = |fence: &HttpFence| {
            fence.token.reads_header(name)
                || fence.resource.uses_header(name)
                || fence.path_from.as_ref().is_some_and(|from| from.is_header(name))
        };
        is_of_body && self.reads_body() || self.fences.iter().any(is_of_fence)
    }

    /// Where the rule looks for tokens, and all other header fields that it reads.
    fn fields_read(&self) -> impl Hash + Eq {
        let fences = self.fences.iter().map(|fence| {
            let token = (&fence.token.carrier, &fence.token.pattern);
            (
                token,
                &fence.path_from,
                fence.resource.headers().collect::<Vec<_>>(),
            )
        });
        let conditions = self.conditions.headers.iter().map(|(name, _)| name);
        (
            fences.collect::<Vec<_>>(),
            conditions.collect::<Vec<_>>(),
            self.reads_body(),
        )
    }

    fn has_second_path(&self) -> bool {
        self.fences.iter().any(|fence| fence.path_from.is_some())
    }
}
