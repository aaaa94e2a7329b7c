//! Finds the rule of a request, the resources that the request names, and the tokens that it presents. Pure:
//! no I/O, no clock, no metrics. It never looks at marks.
//!
//! A request is refused here if a backend could read it in another way than fencegate. Otherwise one resource
//! could have two names, and so two fences. Two resources with the same name share a fence, which refuses too
//! many writes, never too few. [`Template`] makes that unlikely, but can't exclude it.

#![deny(clippy::disallowed_methods, clippy::disallowed_macros)]

mod allow;
mod claims;
mod condition;
pub mod database;
mod destination;
mod fold;
mod former;
mod guard;
mod host;
mod judge;
mod kinds;
mod path;
mod pattern;
mod query;
pub mod redis;
mod renamed;
mod request;
mod shape;
mod source;
mod special_fields;
mod tcp;
mod template;
#[cfg(test)]
mod tests;
pub mod why;

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

pub use allow::{Allow, CertPattern};
pub use condition::{Conditions, HostPattern, ValuePattern};
pub use former::{Former, Renaming, take_over};
pub use guard::LockNames;
pub use judge::{Denial, Judgement};
pub use kinds::{Fenced, Kinds, Misfits};
pub use pattern::Pattern;
pub use request::{Claim, Request, Scratch, Sender, Tried, Unfit};
pub use shape::{Shape, ShapePart};
pub use source::{Carrier, Sent, TokenPattern, TokenSource};
pub use tcp::{Opening, TcpFence, TcpResource, TcpRule, TcpToken};
pub use template::{Template, is_field_name};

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

/// Which paths are accepted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Paths {
    /// Only paths that every backend reads in the same way.
    Strict,
    /// Also paths with empty segments or encoded slashes, if no rule looks at these.
    Lenient,
}

/// What happens to requests that no rule takes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unmatched {
    /// The policy for reads.
    pub reads: Policy,
    /// The policy for writes.
    pub writes: Policy,
}

/// What happens to a request that no rule takes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Policy {
    /// It goes through without a fence.
    Pass,
    /// It is refused.
    Deny,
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
    /// The fences: at least one, unless the rule denies.
    pub fences: Box<[FenceRule]>,
}

/// One fence of a rule: a resource, and where its token comes from.
#[derive(Clone, Debug)]
pub struct FenceRule {
    /// How the resource is named.
    pub resource: Template,
    /// The header field whose path names the resource; `None` for the request's own path.
    pub path_from: Option<Box<str>>,
    /// Where the token comes from.
    pub token: TokenSource,
    /// How the tokens are written.
    pub format: TokenFormat,
    /// The largest step by which a token may raise the mark; `None` for no limit.
    pub max_step: Option<u64>,
}

/// What the rules of all protocols have.
#[derive(Clone, Debug, Default)]
pub struct RuleTerms {
    /// The name, for metrics, logs and answers.
    pub name: Arc<str>,
    /// The place among the listener's rules, from 0.
    pub index: usize,
    /// Whether the rule compares tokens or refuses all writes.
    pub action: Action,
    /// Which clients may present tokens; `None` for all.
    pub allow: Option<Allow>,
    /// The gate logs in for its clients, so the backend refuses none of them. Then `allow` also holds for
    /// requests without a token, and if the rule only observes.
    pub lends_credentials: bool,
    /// What happens to writes without a token.
    pub missing: Missing,
    /// Whether the rule refuses requests, or only counts what it would refuse.
    pub mode: Mode,
    /// What happens to reads that carry a token.
    pub reads: Reads,
    /// How long a request may wait for older writes.
    pub drain_timeout: Duration,
    /// Whether names that differ only in letter case are the same.
    pub fold_case: bool,
}

impl RuleTerms {
    /// Whether the rule compares tokens with the durable marks.
    fn enforces(&self) -> bool {
        self.action == Action::Fence && self.mode == Mode::Enforce
    }

    /// Whether the rule refuses all requests of this client.
    fn excludes(&self, from: &Sender<'_>) -> bool {
        self.lends_credentials && self.allow.as_ref().is_some_and(|allow| !allow.fits(from))
    }

    fn fenced(&self, shape: Shape, format: TokenFormat) -> Fenced {
        Fenced {
            rule: Arc::clone(&self.name),
            mode: self.mode,
            shape,
            format,
            fold_case: self.fold_case,
        }
    }
}

/// One rule, of any protocol.
pub trait AnyRule: Deref<Target = RuleTerms> {
    /// The fences, for comparisons with other rules.
    fn fences(&self) -> impl Iterator<Item = Fenced>;

    /// Whether `later` can never match, because this rule takes or refuses all of its requests.
    fn covers(&self, later: &Self) -> bool;

    /// False only if no request can match both rules.
    fn may_meet(&self, _other: &Self) -> bool {
        true
    }

    /// Two rules with an equal naming give a request the same resources.
    fn naming(&self) -> impl PartialEq;
}

/// The rules of one listener, of any protocol.
pub trait Rules: Sized {
    /// What all protocols know of each rule, in order.
    fn terms(&self) -> impl Iterator<Item = &RuleTerms>;

    /// Whether every request falls under a rule.
    fn take_all(&self) -> bool {
        false
    }

    /// The rules of earlier configurations that gave requests other names.
    fn former(&self) -> &Former<Self>;

    /// What these rules do with the requests that the rules `before` fenced.
    fn renaming(&self, before: &Self) -> Renaming;
}

/// What a rule does with writes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Action {
    /// It compares their tokens.
    #[default]
    Fence,
    /// It refuses them.
    Deny,
}

/// What happens to a write without a token.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Missing {
    /// It is refused.
    #[default]
    Deny,
    /// It passes, and counts as older than every token.
    Pass,
    /// It passes until the resource has seen a token.
    PassUntilFenced,
}

/// Whether a rule refuses requests.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Mode {
    /// It does.
    #[default]
    Enforce,
    /// It only counts and logs what it would refuse.
    Observe,
}

impl Mode {
    /// The word in the configuration and in metrics.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Mode::Enforce => "enforce",
            Mode::Observe => "observe",
        }
    }
}

/// What happens to reads that carry a token.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Reads {
    /// Their tokens are compared, and can raise the mark.
    #[default]
    Raise,
    /// They pass like reads without a token.
    Ignore,
}

/// The safe methods of a listener that sets none.
pub const SAFE_METHODS: [&str; 6] = ["GET", "HEAD", "OPTIONS", "PROPFIND", "REPORT", "SEARCH"];

impl RuleSet {
    /// Whether this method only reads. Methods are case-sensitive, so `get` is a write.
    #[must_use]
    pub fn is_safe(&self, method: &str) -> bool {
        self.safe_methods.iter().any(|safe| **safe == *method)
    }

    /// Whether some rule reads a header field of this name: for its token, its conditions or a resource's
    /// name.
    #[must_use]
    pub fn reads_header(&self, name: &str) -> bool {
        let reads = |rule: &Rule| rule.reads_header(name) || rule.conditions.reads_header(name);
        self.rules.iter().any(reads)
    }
}

impl Rules for RuleSet {
    fn terms(&self) -> impl Iterator<Item = &RuleTerms> {
        self.rules.iter().map(|rule| &rule.terms)
    }

    fn former(&self) -> &Former<RuleSet> {
        &self.former
    }

    fn renaming(&self, before: &Self) -> Renaming {
        former::renaming(&self.rules, &before.rules)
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
        fences.map(|fence| self.fenced(fence.resource.shape(), fence.format))
    }

    fn covers(&self, later: &Rule) -> bool {
        include(self.methods.as_deref(), later.methods.as_deref())
            && self.conditions.cover(&later.conditions)
            && (self.takes_reads() || !later.takes_reads())
            && (self.fold_case || !later.fold_case)
            && self.path.covers(&later.path)
    }

    fn may_meet(&self, other: &Rule) -> bool {
        self.path.meets(&other.path)
    }

    fn naming(&self) -> impl PartialEq {
        let fences = self.fences.iter();
        let names = fences.map(|fence| (fence.resource.as_str(), &fence.path_from));
        (self.path.as_str(), self.fold_case, names.collect::<Vec<_>>())
    }
}

impl Rule {
    /// Whether the rule takes reads. If it would compare none, a later rule can take them: so if it denies,
    /// or if all of its fences are for second paths, which reads don't have.
    fn takes_reads(&self) -> bool {
        self.fences.iter().any(|fence| fence.path_from.is_none())
    }

    /// Whether the rule reads a header field of this name after it has matched.
    fn reads_header(&self, name: &str) -> bool {
        self.fences.iter().any(|fence| {
            let path_from = fence.path_from.as_deref();
            fence.token.reads_header(name)
                || fence.resource.uses_header(name)
                || path_from.is_some_and(|from| from.eq_ignore_ascii_case(name))
        })
    }

    fn has_second_path(&self) -> bool {
        self.fences.iter().any(|fence| fence.path_from.is_some())
    }
}

/// Whether these methods or commands include all `others`. `None` means all that there are.
fn include(these: Option<&[Box<str>]>, others: Option<&[Box<str>]>) -> bool {
    these.is_none_or(|these| others.is_some_and(|others| others.iter().all(|other| these.contains(other))))
}
