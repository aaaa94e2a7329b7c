//! Applies a listener's rules to a request. This is the first step of fencing, before any mark (a resource's highest
//! token) is read. The code is pure: no I/O, no clock, no metrics.
//!
//! A rule matches requests, and has *fences*: each names a resource and says where its token is. Each protocol finds
//! the matching rule and extracts the request's *claims*: the resources that it names, each with its token. `verdict/`
//! merges the claims into a *verdict*: pass, refuse, or compare with the marks. This file has the types that the rules
//! of all protocols share.

#![deny(clippy::disallowed_methods, clippy::disallowed_macros)]

pub(crate) mod allow;
mod client_locks;
pub(crate) mod database;
mod fence_index;
mod fold;
mod foreign_syntax;
mod forgetting;
mod former;
mod glob;
mod guard;
pub(crate) mod http;
mod id_type;
mod index;
mod name_pattern;
mod near_miss;
mod overlap;
pub(crate) mod raw_token;
pub(crate) mod redis;
mod rename;
mod scope;
mod scratch;
mod shadow;
mod shape;
mod shortcuts;
pub(crate) mod tcp;
mod template_syntax;
mod token_kinds;
pub(crate) mod url;
pub(crate) mod verdict;

use std::ops::Deref;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

pub(crate) use self::allow::{CertPattern, ClientAllowlist, ClientIdentity};
pub(crate) use self::client_locks::{
    BY_LOCK, ClientLocks, LIST_BYTES_MAX, LOCKS_MAX, RawFieldValue, changes_locks,
};
pub(crate) use self::fence_index::FenceIndex;
pub use self::fence_index::FenceSummary;
pub(crate) use self::foreign_syntax::{PatternKind, warning_about_glob};
pub(crate) use self::forgetting::{ForgetPolicy, MarkExpiry, VERIFY_INFIX};
pub use self::former::FormerRules;
pub(crate) use self::former::take_over;
pub(crate) use self::guard::{LockMappings, LockNames, NAME_BYTES_MAX};
pub(crate) use self::http::{
    BodyCondition, BodyTerms, HeadMatch, HostPattern, HttpFence, HttpRule, HttpRuleInput, HttpRules,
    HttpTokenCarrier, IdSource, NamedCapture, PathFrom, PathPattern, RequestConditions, RequestContent,
    ResourceTemplate, S3Extraction, SAFE_METHODS, TokenSource, ValuePattern, check_capture_name,
    is_field_name, why,
};
pub(crate) use self::id_type::IdType;
pub(crate) use self::index::RuleConstraints;
pub(crate) use self::name_pattern::NamePattern;
pub(crate) use self::near_miss::NearMiss;
pub use self::overlap::RenameEffect;
pub(crate) use self::overlap::{covered_rules, earlier_overlaps};
pub(crate) use self::raw_token::{RawToken, TokenPattern};
pub(crate) use self::rename::FenceRename;
pub(crate) use self::scope::TokenScope;
pub use self::scratch::RuleScratch;
pub(crate) use self::shadow::ShadowingRules;
pub(crate) use self::shape::{NameShape, ShapePart};
pub(crate) use self::tcp::{SessionOpening, TcpFence, TcpResource, TcpRule, TcpToken};
pub(crate) use self::token_kinds::{IncomparableMarks, TokenKinds};
pub(crate) use self::url::{domains::S3Domains, path::PathStrictness};
use crate::base::TokenFormat;

/// What happens to requests that no rule matches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnmatchedPolicies {
    /// The policy for reads.
    pub reads: UnmatchedPolicy,
    /// The policy for writes.
    pub writes: UnmatchedPolicy,
}

impl Default for UnmatchedPolicies {
    fn default() -> Self {
        UnmatchedPolicies {
            reads: UnmatchedPolicy::Pass,
            writes: UnmatchedPolicy::Deny,
        }
    }
}

/// What happens to a request that no rule matches.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum UnmatchedPolicy {
    /// It goes through without a fence.
    Pass,
    /// It is refused.
    #[default]
    Deny,
}

/// The settings outside the key `rules` that apply to all rules of a listener.
#[derive(Clone, Debug, Default)]
pub(crate) struct ListenerTerms {
    /// Which lock guards which resource.
    pub(crate) guards: Arc<LockMappings>,
    /// The listener has `mode: observe`.
    pub(crate) only_observes: bool,
}

impl ListenerTerms {
    /// Whether this rule enforces its fences, or would do so if its listener didn't only observe.
    fn would_enforce(&self, rule: &RuleTerms) -> bool {
        rule.enforces() || self.only_observes && rule.action == RuleAction::Fence
    }

    /// The policy that really applies. A listener that only observes lets every request pass.
    fn effective_policy(&self, policy: UnmatchedPolicy) -> UnmatchedPolicy {
        match self.only_observes {
            true => UnmatchedPolicy::Pass,
            false => policy,
        }
    }
}

/// The settings that the rules of all protocols share.
#[derive(Clone, Debug, Default)]
pub struct RuleTerms {
    /// The rule's name, for metrics, logs and responses.
    pub name: Arc<str>,
    /// The position among the listener's rules, from 0.
    pub index: usize,
    /// What the rule does with the requests that it matches.
    pub action: RuleAction,
    /// Which clients may present tokens; `None` for all.
    pub allow: Option<ClientAllowlist>,
    /// The gate logs in to the backend with its own credentials, so the backend refuses no client. `allow` then also
    /// applies to requests without a token, and to a rule that only observes.
    pub lends_credentials: bool,
    /// What happens to writes without a token.
    pub missing: MissingTokenPolicy,
    /// Whether the rule refuses requests, or only counts what it would refuse.
    pub mode: RuleMode,
    /// What happens to reads that carry a token.
    pub reads: ReadPolicy,
    /// How long a request may wait for older writes.
    pub drain_timeout: Duration,
    /// Whether names that differ only in letter case are the same.
    pub fold_case: bool,
    /// Whether a token counts for a session or for one transaction.
    pub scope: TokenScope,
    /// How long an unused mark of its resources is kept; `None` for ever.
    pub forget_after: Option<Duration>,
}

impl RuleTerms {
    /// Whether the rule compares tokens with the durable marks.
    fn enforces(&self) -> bool {
        self.action == RuleAction::Fence && self.mode == RuleMode::Enforce
    }

    /// Whether the rule has `action: pass`.
    pub(crate) fn passes(&self) -> bool {
        self.action == RuleAction::Pass
    }

    fn fence_summary(&self, shape: NameShape, format: TokenFormat, max_step: Option<u64>) -> FenceSummary {
        FenceSummary {
            rule: Arc::clone(&self.name),
            mode: self.mode,
            shape,
            format,
            fold_case: self.fold_case,
            max_step,
            forget_after: self.forget_after,
        }
    }
}

/// One rule, of any protocol.
pub trait AnyRule: Deref<Target = RuleTerms> {
    /// The fences, for comparisons with other rules.
    fn fences(&self) -> impl Iterator<Item = FenceSummary>;

    /// Whether `later` can never match, because this rule matches or refuses all of its requests.
    fn covers(&self, later: &Self) -> bool;

    /// False only if no request can match both rules.
    fn may_overlap(&self, _other: &Self) -> bool {
        true
    }

    /// The constraints that a request must meet for this rule to match. The rule index uses them, so that a long
    /// list of rules needs no comparison of every pair.
    fn constraints(&self) -> RuleConstraints {
        RuleConstraints::default()
    }

    /// A value that is equal for two rules only if they give a request the same resource names.
    fn naming(&self) -> impl PartialEq;

    /// Whether each placeholder in a resource's name stands for the same part of a request in both rules.
    fn captures_like(&self, other: &Self) -> bool;
}

/// The rules of one listener, of any protocol.
pub trait RuleList: Sized {
    /// The shared settings of each rule, in order.
    fn terms(&self) -> impl Iterator<Item = &RuleTerms>;

    /// Which lock guards which resource.
    fn guards(&self) -> &LockMappings {
        static NONE: LazyLock<LockMappings> = LazyLock::new(LockMappings::default);
        &NONE
    }

    /// Whether every request falls under a rule.
    fn matches_all(&self) -> bool {
        false
    }

    /// The rules of earlier configurations that named resources differently.
    fn former(&self) -> &FormerRules<Self>;

    /// Whether these rules still fence the requests that the rules `before` fenced, and under the same names.
    fn renaming(&self, before: &Self) -> RenameEffect;

    /// The pairs of a fence of `before` and a fence of these rules that may give one request different names.
    fn renamed_fences(&self, _before: &Self) -> Vec<FenceRename> {
        Vec::new()
    }

    /// Whether these rules could stop a write that the rules `before` let through.
    fn is_stricter_than(&self, _before: &Self) -> bool {
        self.terms().any(|rule| rule.mode == RuleMode::Enforce)
    }
}

/// What a rule does with writes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum RuleAction {
    /// It compares their tokens.
    #[default]
    Fence,
    /// It refuses them.
    Deny,
    /// It lets them through without a fence, with or without a token.
    Pass,
}

/// What happens to a write without a token.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum MissingTokenPolicy {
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
pub enum RuleMode {
    /// The rule refuses requests.
    #[default]
    Enforce,
    /// It only counts and logs what it would refuse.
    Observe,
}

impl RuleMode {
    /// The word in the configuration and in metrics.
    #[must_use]
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            RuleMode::Enforce => "enforce",
            RuleMode::Observe => "observe",
        }
    }
}

/// What happens to reads that carry a token.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum ReadPolicy {
    /// Their tokens are compared, and can raise the mark.
    #[default]
    Raise,
    /// They pass like reads without a token.
    Ignore,
}

/// Whether some rule of the list compares tokens with the durable marks.
pub(crate) fn has_fences(rules: &impl RuleList) -> bool {
    rules.terms().any(RuleTerms::enforces)
}

/// Whether these methods or commands include all `others`. `None` means all that there are.
fn includes_all(these: Option<&[Box<str>]>, others: Option<&[Box<str>]>) -> bool {
    these.is_none_or(|these| others.is_some_and(|others| others.iter().all(|other| these.contains(other))))
}
