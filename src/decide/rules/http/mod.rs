//! Rules for HTTP. A rule takes requests by their path, their method and further conditions.
//!
//! A request is refused here if a backend could read it in another way than fencegate. Otherwise one resource
//! could have two names, and so two fences. Two resources with the same name share a fence, which refuses too
//! many writes, never too few. [`Template`] makes that unlikely, but can't exclude it.

mod added;
mod any_path;
mod body_condition;
mod capture;
mod claims;
mod condition;
mod content;
mod demands;
mod destination;
mod field_value;
mod find;
mod fit;
mod ids;
mod judge;
mod mixed;
mod overrides;
mod passing;
mod path_from;
mod pattern;
mod query;
mod reach;
mod renamed;
mod request;
mod s3;
mod segment;
mod select;
mod source;
mod special_fields;
mod template;
#[cfg(test)]
pub(super) mod tests;
mod trace;
mod typed_path;
mod uncompared;
pub mod why;

use std::hash::Hash;
use std::ops::Deref;

pub(crate) use self::added::AddedTerms;
pub(crate) use self::body_condition::BodyCondition;
pub(crate) use self::capture::{IdSource, NamedCapture};
pub use self::condition::{Conditions, HostPattern, ValuePattern};
pub(crate) use self::content::Content;
pub use self::judge::{Denial, Judgement};
pub(crate) use self::path_from::PathFrom;
pub use self::pattern::Pattern;
pub use self::request::{Request, Tried};
pub(crate) use self::s3::Judged;
pub(crate) use self::segment::check_capture_name;
pub use self::source::{Carrier, TokenSource};
pub use self::template::{Template, is_field_name};
use super::overlap::{self, Comparison};
use super::url::{host, path};
use super::{
    Action, AnyRule, Demands, Fenced, Former, Paths, Rename, Renaming, RuleTerms, Rules, Unmatched, include,
};
use crate::base::TokenFormat;

/// The rules of one HTTP listener.
#[derive(Debug)]
pub struct RuleSet {
    /// The rules, in order. The first rule that matches a request takes it.
    pub rules: Box<[Rule]>,
    /// The methods that only read. Every other method is a write.
    pub safe_methods: Box<[Box<str>]>,
    /// Which paths are accepted.
    pub paths: Paths,
    /// What happens to requests that no rule takes.
    pub unmatched: Unmatched,
    /// The rules of earlier configurations that gave requests other names.
    pub former: Former<RuleSet>,
}

/// One rule of an HTTP listener.
#[derive(Debug)]
pub struct Rule {
    /// What the rules of all protocols have.
    pub terms: RuleTerms,
    /// The paths that the rule takes.
    pub path: Pattern,
    /// The methods of the writes that the rule takes; `None` for all writes.
    pub methods: Option<Box<[Box<str>]>>,
    /// Further conditions that a request must meet.
    pub conditions: Conditions,
    /// The fences: at least one, unless the rule denies or passes.
    pub fences: Box<[FenceRule]>,
}

/// One fence of a rule: a resource, and where its token comes from.
#[derive(Clone, Debug)]
pub struct FenceRule {
    /// How the resource is named.
    pub resource: Template,
    /// The header field whose path names the resource, or `PREFIX?NAME` for a query field; `None` for the
    /// request's own path.
    pub path_from: Option<Box<str>>,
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

impl RuleSet {
    /// Whether this method only reads, unless a rule has its own list. Methods are case-sensitive, so `get` is a write.
    #[must_use]
    pub fn is_safe(&self, method: &str) -> bool {
        self.safe_methods.iter().any(|safe| **safe == *method)
    }

    /// Whether some rule reads a header field of this name: for its token, its conditions, a resource's
    /// name or the client's locks.
    #[must_use]
    pub fn reads_header(&self, name: &str) -> bool {
        let reads = |rule: &Rule| rule.reads_header(name) || rule.conditions.reads_header(name);
        let is_of_locks =
            [special_fields::LOCK, special_fields::TOKENS].map(|own| name.eq_ignore_ascii_case(own));
        is_of_locks.contains(&true) || self.samples().any(reads)
    }

    /// Makes a long list of rules fast. The rules must not change after this.
    pub(crate) fn with_shortcuts(self) -> RuleSet {
        self.former.shortcuts.make(&self.rules, Rule::fields_read);
        self
    }

    /// Rules that together read all the fields that any rule reads.
    fn samples(&self) -> impl Iterator<Item = &Rule> {
        self.former.shortcuts.samples(&self.rules)
    }

    fn compare(&self, before: &Self) -> Comparison {
        let lists = [self, before].map(|list| (&list.rules[..], list.former.applied(list.unmatched.writes)));
        self.former.shortcuts.compare(&before.former.shortcuts, lists)
    }
}

impl Rules for RuleSet {
    fn terms(&self) -> impl Iterator<Item = &RuleTerms> {
        self.rules.iter().map(|rule| &rule.terms)
    }

    fn has_fences(&self) -> bool {
        self.rules.iter().any(|rule| rule.enforces() && !rule.passes())
    }

    fn former(&self) -> &Former<RuleSet> {
        &self.former
    }

    fn renaming(&self, before: &Self) -> Renaming {
        self.compare(before).renaming
    }

    fn renamed_fences(&self, before: &Self) -> Vec<Rename> {
        overlap::renamed_fences(&self.rules, &before.rules)
    }

    fn is_stricter_than(&self, before: &Self) -> bool {
        self.compare(before).is_stricter || super::changes_locks(self, before) || !self.has_reads_of(before)
    }
}

impl Deref for Rule {
    type Target = RuleTerms;

    fn deref(&self) -> &RuleTerms {
        &self.terms
    }
}

impl AnyRule for Rule {
    fn fences(&self) -> impl Iterator<Item = Fenced> {
        let fences = self.fences.iter();
        fences.map(|fence| self.fenced(fence.resource.shape(), fence.format, fence.max_step))
    }

    fn covers(&self, later: &Rule) -> bool {
        let takes_all_methods = self.methods.is_none() && self.takes_reads();
        include(self.methods.as_deref(), later.methods.as_deref())
            && (takes_all_methods || self.own_safe_methods() == later.own_safe_methods())
            && (self.takes_reads() || !later.takes_reads() && (self.passes() || !later.passes_reads()))
            && self.covers_place(later, &later.conditions.hosts)
    }

    fn passes(&self) -> bool {
        self.fences.is_empty() && self.action == Action::Fence
    }

    fn may_meet(&self, other: &Rule) -> bool {
        self.path.meets(&other.path) && !self.is_folder_of(other) && !other.is_folder_of(self)
    }

    fn demands(&self) -> Demands {
        demands::of(self)
    }

    fn captures_like(&self, other: &Self) -> bool {
        self.path.as_str() == other.path.as_str() && self.captures().eq(other.captures())
    }

    fn naming(&self) -> impl PartialEq {
        (self.path.as_str(), self.names())
    }
}

impl Rule {
    /// How the rule names the resources of a path.
    fn names(&self) -> impl PartialEq {
        let fences = self.fences.iter();
        let names = fences.map(|fence| {
            let template = &fence.resource;
            (template.as_str(), template.captures(), &fence.path_from)
        });
        (self.fold_case, names.collect::<Vec<_>>())
    }

    /// Whether the rule takes all reads. If it would compare none, a later rule can take them: so if it denies or
    /// passes, or if all of its fences are for second paths, which reads don't have.
    fn takes_reads(&self) -> bool {
        self.fences.iter().any(|fence| fence.path_from.is_none())
    }

    /// Whether this rule is for a folder above the paths of `inner`, and treats it as `inner` treats these. Then the two
    /// share no path. With `s3`, a request for the folder can fall to either, but that changes nothing.
    fn is_folder_of(&self, inner: &Rule) -> bool {
        fn treatment(rule: &Rule) -> impl PartialEq {
            (rule.names(), rule.action, rule.mode, rule.missing, &rule.allow)
        }
        let below = inner.path.as_str().strip_prefix(self.path.as_str());
        below.is_some_and(|below| below.len() > 1 && below.starts_with('/'))
            && treatment(self) == treatment(inner)
    }

    /// Whether the rule reads a header field of this name after it has matched.
    fn reads_header(&self, name: &str) -> bool {
        let is_of_body = BODY_FIELDS.iter().any(|known| known.eq_ignore_ascii_case(name));
        let is_of_fence = |fence: &FenceRule| {
            let path_from = fence.path_from.as_deref();
            fence.token.reads_header(name)
                || fence.resource.uses_header(name)
                || path_from.is_some_and(|from| from.eq_ignore_ascii_case(name))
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
