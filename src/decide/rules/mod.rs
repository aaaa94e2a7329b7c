//! Finds the rule of a request, the resources that the request names, and the tokens that it presents. Pure:
//! no I/O, no clock, no metrics. It never looks at marks.
//!
//! Each protocol matches its own rules and extracts claims. `verdict/` merges the claims and decides.

#![deny(clippy::disallowed_methods, clippy::disallowed_macros)]

mod allow;
pub mod database;
mod fence_index;
mod fold;
mod foreign;
mod forgetting;
mod former;
mod glob;
mod guard;
mod http;
mod id_type;
mod index;
mod kinds;
mod list_options;
mod miss;
mod name_pattern;
mod named;
mod overlap;
mod pieces;
pub mod redis;
mod rename;
mod scope;
mod scratch;
mod sent;
mod shadow;
mod shape;
mod shortcuts;
mod tcp;
mod url;
pub(crate) mod verdict;

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

pub use self::allow::{Allow, CertPattern, Sender};
pub(crate) use self::fence_index::FenceIndex;
pub use self::fence_index::Fenced;
pub(crate) use self::foreign::{Syntax, warning_about_glob};
pub(crate) use self::forgetting::{Expiry, Forgetting, OF_VERIFY};
pub(crate) use self::former::take_over_all;
pub use self::former::{Former, take_over};
pub use self::guard::LockNames;
pub(crate) use self::guard::{Guards, NAME_BYTES_MAX};
pub(crate) use self::http::{
    AddedTerms, BodyCondition, Content, IdSource, Judged, NamedCapture, PathFrom, check_capture_name,
};
pub use self::http::{
    Carrier, Conditions, Denial, FenceRule, HostPattern, Judgement, Pattern, Request, Rule, RuleSet,
    SAFE_METHODS, Template, TokenSource, Tried, ValuePattern, is_field_name, why,
};
pub(crate) use self::id_type::IdType;
pub use self::index::Demands;
pub use self::kinds::{Kinds, Misfits};
pub(crate) use self::list_options::ListOptions;
pub(crate) use self::miss::Miss;
pub(crate) use self::name_pattern::NamePattern;
pub(crate) use self::named::{BY_LOCK, FieldValue, LIST_BYTES_MAX, LOCKS_MAX, Locks, changes_locks};
pub use self::overlap::Renaming;
pub(crate) use self::overlap::{covered, earlier_overlaps};
pub(crate) use self::rename::Rename;
pub use self::scope::Scope;
pub use self::scratch::{Claim, Scratch, Unfit};
pub use self::sent::{Sent, TokenPattern};
pub(crate) use self::shadow::Shadow;
pub use self::shape::{Shape, ShapePart};
pub use self::tcp::{Opening, TcpFence, TcpResource, TcpRule, TcpToken};
pub use self::url::{domains::Domains, path::Paths};
use crate::base::TokenFormat;

// The name that the first release had for it.
pub use Denial as Refusal;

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

    fn fenced(&self, mut shape: Shape, format: TokenFormat, max_step: Option<u64>) -> Fenced {
        shape.max_step = max_step;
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

    /// Whether the rule has `action: pass`. It then has [`Action::Fence`], but no fence.
    #[doc(hidden)]
    fn passes(&self) -> bool {
        false
    }

    /// False only if no request can match both rules.
    fn may_meet(&self, _other: &Self) -> bool {
        true
    }

    /// What a request must have, so that this rule can take it. With this, a long list of rules needs no
    /// comparison of each rule with each other.
    fn demands(&self) -> Demands {
        Demands::default()
    }

    /// Two rules with an equal naming give a request the same resources.
    fn naming(&self) -> impl PartialEq;

    /// Whether each placeholder in a resource's name stands for the same part of a request in both rules.
    #[doc(hidden)]
    fn captures_like(&self, _other: &Self) -> bool {
        false
    }
}

/// The rules of one listener, of any protocol.
pub trait Rules: Sized {
    /// What all protocols know of each rule, in order.
    fn terms(&self) -> impl Iterator<Item = &RuleTerms>;

    /// Whether some rule compares tokens with the durable marks.
    #[doc(hidden)]
    fn has_fences(&self) -> bool {
        self.terms().any(RuleTerms::enforces)
    }

    /// Whether every request falls under a rule.
    fn take_all(&self) -> bool {
        false
    }

    /// The rules of earlier configurations that gave requests other names.
    fn former(&self) -> &Former<Self>;

    /// What these rules do with the requests that the rules `before` fenced.
    fn renaming(&self, before: &Self) -> Renaming;

    /// Which fences may get the requests of which fences of `before`, under other names.
    #[doc(hidden)]
    fn renamed_fences(&self, _before: &Self) -> Vec<Rename> {
        Vec::new()
    }

    /// Whether these rules could stop a write that the rules `before` let through.
    fn is_stricter_than(&self, _before: &Self) -> bool {
        self.terms().any(|rule| rule.mode == Mode::Enforce)
    }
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

/// Whether these methods or commands include all `others`. `None` means all that there are.
fn include(these: Option<&[Box<str>]>, others: Option<&[Box<str>]>) -> bool {
    these.is_none_or(|these| others.is_some_and(|others| others.iter().all(|other| these.contains(other))))
}
