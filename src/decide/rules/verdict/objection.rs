//! Why rules refuse a request, and which of several reasons the client gets.

use crate::base::Reason;
use crate::decide::rules::{Mode, RuleTerms};

/// A reason to refuse a request, whatever the marks are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Objection {
    pub(crate) fault: Fault,
    /// The index of the rule that objects, if there is one.
    pub(crate) rule: Option<usize>,
    /// The index of the claim that is wrong, if it is about one.
    pub(crate) claim: Option<usize>,
    fence: usize,
    mode: Mode,
}

/// An objection, perhaps with a text that names a part of the request.
#[derive(Clone, Debug)]
pub(crate) struct Worded {
    pub(crate) objection: Objection,
    pub(super) words: Option<String>,
}

/// What is wrong with a request. The texts are for people: no decision reads them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    /// The gate logs in for its clients or the rule passes, and the rule's `allow` doesn't include this one.
    Excluded,
    /// The store could read the request in a way that fits another rule.
    Uncertain(Reason, &'static str),
    /// The rule is certain, but can't read the request or name its resource.
    Unreadable(Reason, &'static str),
    /// The same for a type, a capture or a body. Whatever the reason is, a rule that only observes lets the request pass.
    Invalid(Reason, &'static str),
    /// A rule has to see the body. The caller reads it, and asks again.
    NeedsBody,
    /// No rule takes the request, and `unmatched` denies it.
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

impl Objection {
    /// An objection to the request as a whole.
    pub(crate) fn new(fault: Fault, rule: Option<&RuleTerms>) -> Objection {
        Objection {
            fault,
            rule: rule.map(|rule| rule.index),
            claim: None,
            fence: 0,
            mode: rule.map_or(Mode::Enforce, |rule| rule.mode),
        }
    }

    /// Gives it a text in place of the fault's own.
    pub(crate) fn with_words(self, words: String) -> Box<Worded> {
        Box::new(Worded {
            objection: self,
            words: Some(words),
        })
    }

    /// An objection of one fence of a rule to the claim with this index.
    pub(super) fn to_claim(
        fault: Fault,
        (rule, mode): (usize, Mode),
        fence: usize,
        claim: usize,
    ) -> Objection {
        Objection {
            fault,
            rule: Some(rule),
            claim: Some(claim),
            fence,
            mode,
        }
    }

    /// The rule that only counts and logs this objection; `None` if the objection refuses the request.
    pub(crate) fn observer(&self) -> Option<usize> {
        let binds_always = match self.fault {
            // The request could belong to another rule, which enforces.
            Fault::Uncertain(..) | Fault::Unreadable(Reason::AmbiguousPath | Reason::MethodOverride, _) => {
                true
            }
            Fault::Excluded | Fault::NeedsBody | Fault::Unmatched { .. } | Fault::TooMany => true,
            Fault::Unreadable(..)
            | Fault::Invalid(..)
            | Fault::Denied(_)
            | Fault::Malformed(_)
            | Fault::Missing
            | Fault::WrongLock
            | Fault::TwoTokens
            | Fault::MayNotPresent => false,
        };
        self.rule.filter(|_| self.mode == Mode::Observe && !binds_always)
    }

    /// The reason that the client gets.
    pub(crate) fn reason(&self) -> Reason {
        self.words().0
    }

    /// The reason in words.
    pub(crate) fn detail(&self) -> &'static str {
        self.words().1
    }

    fn words(&self) -> (Reason, &'static str) {
        match self.fault {
            Fault::Excluded => (
                Reason::NotAllowed,
                "the rule's allow does not include this client",
            ),
            Fault::Uncertain(reason, detail)
            | Fault::Unreadable(reason, detail)
            | Fault::Invalid(reason, detail) => (reason, detail),
            Fault::NeedsBody => (
                Reason::BadRequest,
                "the rule reads the body, which it has not got",
            ),
            Fault::Unmatched { write: true, detail } => (Reason::UnmatchedWrite, detail),
            Fault::Unmatched { write: false, detail } | Fault::Denied(detail) => (Reason::NotAllowed, detail),
            Fault::TooMany => (Reason::BadRequest, TOO_MANY_RESOURCES),
            Fault::Malformed(detail) => (Reason::MalformedToken, detail),
            Fault::Missing => (Reason::MissingToken, "the rule needs a token, and there is none"),
            Fault::WrongLock => (
                Reason::WrongLock,
                "the client doesn't hold the lock of this resource",
            ),
            Fault::TwoTokens => (
                Reason::BadRequest,
                "one resource is named twice, with two different tokens",
            ),
            Fault::MayNotPresent => (Reason::NotAllowed, "this client may not present tokens here"),
        }
    }

    /// The lower the rank, the graver the objection. The rank depends only on the rules, so a client can't
    /// choose its answer by the order of its keys.
    pub(super) fn rank(&self) -> impl Ord + use<> {
        let class = match self.fault {
            Fault::Excluded => 0,
            // With the body, another rule may take the request.
            Fault::NeedsBody => return (0, Some(usize::MAX), 0, false),
            // A protocol finds these in the order of its own checks, and the first one counts.
            Fault::Uncertain(..) | Fault::Unreadable(..) | Fault::Invalid(..) => return (1, None, 0, false),
            Fault::Unmatched { write: true, .. } => 2,
            Fault::Unmatched { write: false, .. } => 3,
            Fault::Denied(_) => 4,
            // Before all faults of single claims, because the claims beyond the limit are not looked at.
            Fault::TooMany => 5,
            Fault::Malformed(_) | Fault::Missing | Fault::WrongLock => 6,
            Fault::TwoTokens => 7,
            Fault::MayNotPresent => 8,
        };
        (class, self.rule, self.fence, matches!(self.fault, Fault::Missing))
    }
}

impl From<Objection> for Box<Worded> {
    fn from(objection: Objection) -> Box<Worded> {
        Box::new(Worded {
            objection,
            words: None,
        })
    }
}

impl From<Box<Worded>> for Objection {
    fn from(worded: Box<Worded>) -> Objection {
        worded.objection
    }
}

/// The error for a command or a transaction that names too many resources.
pub const TOO_MANY_RESOURCES: &str = "it names more than 10000 resources at once; split it";
