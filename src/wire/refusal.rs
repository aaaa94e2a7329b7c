//! Parses the text with which a gate refuses a request. The gate's own clients need this: the commands `fencegate hold`
//! and `fencegate verify`. A refusal is `REASON: DETAIL`. The reason is for programs, and the detail is for people.
//!
//! Four facts have no reason code, so a gate reports them only as fixed phrases in the detail. The methods
//! `cause_first`, `is_interruption`, `is_token_regression` and `names_a_rule` look for these phrases. No other file does.

use std::fmt;

use crate::base::Reason;
use crate::base::reason::{INTERRUPTED_DETAIL, TOKENS_WENT_BACK_DETAIL};

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct GateRefusal {
    /// `None` if this version of fencegate doesn't know the reason.
    pub(crate) reason: Option<Reason>,
    /// The reason and the detail, as the gate has written them.
    text: String,
}

/// What a refusal means for its client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RefusalKind {
    /// The token gives no right to write there.
    Token,
    /// The gate may admit the request later.
    Temporary,
    /// The store takes no connection. Nothing was sent.
    Unreachable,
    /// The request was sent, and its response is lost.
    InDoubt,
    /// The same request would be refused again.
    Final,
}

impl GateRefusal {
    /// Reads `REASON: DETAIL`. Redis has a space in place of each `-` of the reason.
    pub(crate) fn read(text: &str) -> GateRefusal {
        let spelled = text.replace(' ', "-");
        GateRefusal {
            reason: REASONS
                .into_iter()
                .find(|reason| spelled.starts_with(reason.as_str())),
            text: text.to_owned(),
        }
    }

    /// For HTTP, which has a field for the reason.
    pub(crate) fn new(reason: &str, detail: &str) -> GateRefusal {
        GateRefusal::read(&format!("{reason}: {detail}"))
    }

    /// The refusal in an error of PostgreSQL or MySQL. `None` if the error is the server's own.
    pub(crate) fn in_sql_error(message: &str) -> Option<GateRefusal> {
        // If the error replaces MySQL's greeting, the client library leaves the SQLSTATE in the message.
        let after_state = message.strip_prefix('#').and_then(|rest| rest.get(5..));
        after_state
            .unwrap_or(message)
            .strip_prefix("fencegate: ")
            .map(GateRefusal::read)
    }

    /// If a database session has lost responses, the gate reports that first, and then why the session ended. This
    /// returns the refusal with the two parts swapped, so that the cause becomes its reason.
    pub(crate) fn cause_first(&self) -> GateRefusal {
        match self.text.split_once("; the session ended with ") {
            Some((lost, cause)) if self.reason == Some(Reason::UpstreamFailed) => {
                GateRefusal::read(&format!("{cause}; {lost}"))
            }
            Some(_) | None => self.clone(),
        }
    }

    /// Whether the gate has stopped a statement for a temporary cause, and the statement can have no further effect.
    pub(crate) fn is_interruption(&self) -> bool {
        self.reason == Some(Reason::UpstreamFailed) && self.text.contains(INTERRUPTED_DETAIL)
    }

    /// Whether the token is stale because the tokens of its lock service have gone backwards.
    pub(crate) fn is_token_regression(&self) -> bool {
        self.reason == Some(Reason::StaleToken) && self.text.contains(TOKENS_WENT_BACK_DETAIL)
    }

    /// Whether a refusal of Redis has the field `rule`.
    pub(crate) fn names_a_rule(&self) -> bool {
        self.text.contains(" rule=")
    }

    /// The start of the text. Refusals with the same heading need the same hint.
    pub(crate) fn heading(&self) -> &str {
        let len = match (self.text.find(TOKENS_WENT_BACK_DETAIL), self.reason) {
            (Some(at), _) => at + TOKENS_WENT_BACK_DETAIL.len(),
            (None, Some(reason)) => reason.as_str().len(),
            (None, None) => self.text.find(':').unwrap_or(self.text.len()),
        };
        &self.text[..len]
    }

    /// Whether the reason is [`HOST_NOT_ALLOWED`].
    pub(crate) fn is_host_not_allowed(&self) -> bool {
        self.heading().replace(' ', "-") == HOST_NOT_ALLOWED
    }

    pub(crate) fn is_for_token(&self) -> bool {
        self.kind() == RefusalKind::Token
    }

    pub(crate) fn kind(&self) -> RefusalKind {
        let Some(reason) = self.reason else {
            return RefusalKind::Final;
        };
        match reason {
            Reason::StaleToken
            | Reason::MissingToken
            | Reason::MalformedToken
            | Reason::StepTooLarge
            | Reason::UnknownToken
            | Reason::WrongLock => RefusalKind::Token,
            Reason::Draining | Reason::StoreUnavailable | Reason::NotOwner | Reason::Overloaded => {
                RefusalKind::Temporary
            }
            Reason::UpstreamUnreachable => RefusalKind::Unreachable,
            Reason::UpstreamFailed | Reason::UpstreamTimeout => RefusalKind::InDoubt,
            Reason::AmbiguousPath
            | Reason::MethodOverride
            | Reason::BadRequest
            | Reason::UnmatchedWrite
            | Reason::NotAllowed
            | Reason::UpgradeRefused => RefusalKind::Final,
        }
    }
}

impl fmt::Display for GateRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// The reason with which a listener refuses a host that is not in its `allow`. It is not a [`Reason`], because it
/// refuses a connection before any request, so no rule counts it.
pub(crate) const HOST_NOT_ALLOWED: &str = "host-not-allowed";

const REASONS: [Reason; 19] = [
    Reason::StaleToken,
    Reason::MissingToken,
    Reason::MalformedToken,
    Reason::AmbiguousPath,
    Reason::MethodOverride,
    Reason::BadRequest,
    Reason::StepTooLarge,
    Reason::UnmatchedWrite,
    Reason::UnknownToken,
    Reason::NotAllowed,
    Reason::UpgradeRefused,
    Reason::Draining,
    Reason::StoreUnavailable,
    Reason::NotOwner,
    Reason::Overloaded,
    Reason::UpstreamUnreachable,
    Reason::UpstreamFailed,
    Reason::UpstreamTimeout,
    Reason::WrongLock,
];
