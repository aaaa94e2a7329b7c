//! An *objection* is a reason for which the rules refuse a request, before its tokens are compared with the marks (each
//! resource's highest token). This file lists the kinds of objections, and says which of them apply even under a rule
//! with `mode: observe`, which otherwise only counts refusals. It also ranks them: the client gets the most severe one.

use crate::base::Reason;
use crate::decide::rules::{RuleMode, RuleTerms};

/// A reason to refuse a request, whatever the marks are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RuleObjection {
    pub(crate) kind: ObjectionKind,
    /// The index of the rule that objects, if there is one.
    pub(crate) rule: Option<usize>,
    /// The index of the offending claim (a resource with its token), if the objection is about a single claim.
    pub(crate) claim: Option<usize>,
    fence: usize,
    mode: RuleMode,
}

/// An objection, perhaps with a text that names a part of the request.
#[derive(Clone, Debug)]
pub(crate) struct DetailedObjection {
    pub(crate) objection: RuleObjection,
    pub(super) detail: Option<String>,
}

/// What is wrong with a request. The texts are for people: no decision reads them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ObjectionKind {
    /// The rule's `allow` excludes this client even without a token. That happens if the gate logs in to the store
    /// for its clients, or if the rule has `action: pass`.
    Excluded,
    /// The store could read the request in a way that fits another rule.
    Uncertain(Reason, &'static str),
    /// It is certain which rule matches, but that rule can't read the request or name its resource.
    Unreadable(Reason, &'static str),
    /// The rule can't read a typed id, a capture or a body. Unlike with `Unreadable`, a rule that only observes
    /// lets the request pass for every [`Reason`].
    Invalid(Reason, &'static str),
    /// A rule has to see the body. The caller reads it, and runs the rules again.
    NeedsBody,
    /// No rule matches the request, and `unmatched` denies it.
    Unmatched { write: bool, detail: &'static str },
    /// The rule has `action: deny`.
    Denied(&'static str),
    /// The request names too many resources.
    TooMany,
    /// The text in the place of the token is no token.
    Malformed(&'static str),
    /// A write needs a token, and has none.
    Missing,
    /// A write only has tokens of other locks than its resource's.
    WrongLock,
    /// Two different tokens came for one resource.
    TwoTokens,
    /// The rule's `allow` doesn't let this client present tokens.
    MayNotPresent,
}

impl RuleObjection {
    /// An objection to the request as a whole.
    pub(crate) fn new(fault: ObjectionKind, rule: Option<&RuleTerms>) -> RuleObjection {
        RuleObjection {
            kind: fault,
            rule: rule.map(|rule| rule.index),
            claim: None,
            fence: 0,
            mode: rule.map_or(RuleMode::Enforce, |rule| rule.mode),
        }
    }

    /// Attaches a specific text, which replaces the default text of the objection's kind.
    pub(crate) fn with_detail(self, words: String) -> Box<DetailedObjection> {
        Box::new(DetailedObjection {
            objection: self,
            detail: Some(words),
        })
    }

    /// An objection of one fence of a rule to the claim with this index.
    pub(super) fn to_claim(
        fault: ObjectionKind,
        (rule, mode): (usize, RuleMode),
        fence: usize,
        claim: usize,
    ) -> RuleObjection {
        RuleObjection {
            kind: fault,
            rule: Some(rule),
            claim: Some(claim),
            fence,
            mode,
        }
    }

    /// The rule that only counts and logs this objection; `None` if the objection refuses the request.
    pub(crate) fn observer(&self) -> Option<usize> {
        let binds_always = match self.kind {
            // The request could belong to another rule, which enforces.
            ObjectionKind::Uncertain(..)
            | ObjectionKind::Unreadable(Reason::AmbiguousPath | Reason::MethodOverride, _) => true,
            ObjectionKind::Excluded
            | ObjectionKind::NeedsBody
            | ObjectionKind::Unmatched { .. }
            | ObjectionKind::TooMany => true,
            ObjectionKind::Unreadable(..)
            | ObjectionKind::Invalid(..)
            | ObjectionKind::Denied(_)
            | ObjectionKind::Malformed(_)
            | ObjectionKind::Missing
            | ObjectionKind::WrongLock
            | ObjectionKind::TwoTokens
            | ObjectionKind::MayNotPresent => false,
        };
        self.rule
            .filter(|_| self.mode == RuleMode::Observe && !binds_always)
    }

    /// The reason that the client gets.
    pub fn reason(&self) -> Reason {
        self.reason_and_detail().0
    }

    /// The reason in words.
    pub fn detail(&self) -> &'static str {
        self.reason_and_detail().1
    }

    fn reason_and_detail(&self) -> (Reason, &'static str) {
        match self.kind {
            ObjectionKind::Excluded => (
                Reason::NotAllowed,
                "the rule's allow does not include this client",
            ),
            ObjectionKind::Uncertain(reason, detail)
            | ObjectionKind::Unreadable(reason, detail)
            | ObjectionKind::Invalid(reason, detail) => (reason, detail),
            ObjectionKind::NeedsBody => (
                Reason::BadRequest,
                "the rule reads the body, which it has not got",
            ),
            ObjectionKind::Unmatched { write: true, detail } => (Reason::UnmatchedWrite, detail),
            ObjectionKind::Unmatched { write: false, detail } | ObjectionKind::Denied(detail) => {
                (Reason::NotAllowed, detail)
            }
            ObjectionKind::TooMany => (Reason::BadRequest, TOO_MANY_RESOURCES),
            ObjectionKind::Malformed(detail) => (Reason::MalformedToken, detail),
            ObjectionKind::Missing => (Reason::MissingToken, "the rule needs a token, and there is none"),
            ObjectionKind::WrongLock => (
                Reason::WrongLock,
                "the client doesn't hold the lock of this resource",
            ),
            ObjectionKind::TwoTokens => (
                Reason::BadRequest,
                "one resource is named twice, with two different tokens",
            ),
            ObjectionKind::MayNotPresent => (Reason::NotAllowed, "this client may not present tokens here"),
        }
    }

    /// The lower the rank, the more severe the objection. The rank depends only on the rules, so a client can't
    /// choose its response by the order of its keys.
    pub(super) fn rank(&self) -> impl Ord + use<> {
        let class = match self.kind {
            ObjectionKind::Excluded => 0,
            // With the body, another rule may match the request.
            ObjectionKind::NeedsBody => return (0, Some(usize::MAX), 0, false),
            // A protocol finds these in the order of its own checks, and the first one counts.
            ObjectionKind::Uncertain(..) | ObjectionKind::Unreadable(..) | ObjectionKind::Invalid(..) => {
                return (1, None, 0, false);
            }
            ObjectionKind::Unmatched { write: true, .. } => 2,
            ObjectionKind::Unmatched { write: false, .. } => 3,
            ObjectionKind::Denied(_) => 4,
            // This ranks before all objections to single claims, because the claims beyond the limit are not checked.
            ObjectionKind::TooMany => 5,
            ObjectionKind::Malformed(_) | ObjectionKind::Missing | ObjectionKind::WrongLock => 6,
            ObjectionKind::TwoTokens => 7,
            ObjectionKind::MayNotPresent => 8,
        };
        (
            class,
            self.rule,
            self.fence,
            matches!(self.kind, ObjectionKind::Missing),
        )
    }
}

impl From<RuleObjection> for Box<DetailedObjection> {
    fn from(objection: RuleObjection) -> Box<DetailedObjection> {
        Box::new(DetailedObjection {
            objection,
            detail: None,
        })
    }
}

impl From<Box<DetailedObjection>> for RuleObjection {
    fn from(detailed: Box<DetailedObjection>) -> RuleObjection {
        detailed.objection
    }
}

/// The error for a command or a transaction that names too many resources.
pub(crate) const TOO_MANY_RESOURCES: &str = "it names more than 10000 resources at once; split it";
