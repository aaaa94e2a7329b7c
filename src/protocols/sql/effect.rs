//! Chooses the error for SQL statements that the gate has stopped, or whose response the client won't get.
//!
//! A plain refusal tells the client that nothing was written. If the statements may have taken effect, the error says so
//! instead, and its reason becomes `upstream-failed`.

use crate::base::Reason;
use crate::base::reason::INTERRUPTED_DETAIL;

/// What these statements may have written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum StatementOutcome {
    /// The server has not got them, or rolls them back.
    Nothing,
    /// The gate has stopped them. But a procedure can commit before it ends, and some tables have no rollback.
    Partial,
    /// They may have succeeded, or may still do so.
    Unknown,
}

impl StatementOutcome {
    /// The error for a refusal with this reason and text. `ended` names what has ended: the session or the transaction.
    pub(super) fn error(self, reason: Reason, text: String, ended: &str) -> (Reason, String) {
        let doubt = match self {
            _ if matches!(reason, Reason::UpstreamFailed | Reason::UpstreamTimeout) => return (reason, text),
            StatementOutcome::Unknown => UNKNOWN,
            StatementOutcome::Partial if reason.invites_retry() => INTERRUPTED_DETAIL,
            StatementOutcome::Partial | StatementOutcome::Nothing => return (reason, text),
        };
        let cause = text.trim_start_matches("fencegate: ");
        let text = format!("fencegate: upstream-failed: {doubt}; the {ended} ended with {cause}");
        (Reason::UpstreamFailed, text)
    }
}

pub(super) const UNKNOWN: &str = "the last statements may or may not have taken effect";
