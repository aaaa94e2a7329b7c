//! A gate's refusal, as its clients read it. Only the reason is for programs. The detail is for people.

use std::fmt;

use crate::base::Reason;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Refusal {
    /// `None` if this version doesn't know it.
    pub(crate) reason: Option<Reason>,
    /// The reason and the detail, as the gate has written them.
    text: String,
}

impl Refusal {
    /// Reads `REASON: DETAIL`. Redis has a space in place of each `-` of the reason.
    pub(crate) fn read(text: &str) -> Refusal {
        let spelled = text.replace(' ', "-");
        Refusal {
            reason: REASONS
                .into_iter()
                .find(|reason| spelled.starts_with(reason.as_str())),
            text: text.to_owned(),
        }
    }

    /// For HTTP, which has a field for the reason.
    pub(crate) fn new(reason: &str, detail: &str) -> Refusal {
        Refusal::read(&format!("{reason}: {detail}"))
    }

    /// The refusal in an error of PostgreSQL or MySQL. `None` if the error is the server's own.
    pub(crate) fn in_sql_error(message: &str) -> Option<Refusal> {
        // In place of MySQL's greeting, the library takes the SQLSTATE for a part of the message.
        let after_state = message.strip_prefix('#').and_then(|rest| rest.get(5..));
        after_state
            .unwrap_or(message)
            .strip_prefix("fencegate: ")
            .map(Refusal::read)
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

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
