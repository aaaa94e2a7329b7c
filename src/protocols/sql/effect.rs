//! What the gate's error says about the statements that get no other answer.

use crate::base::Reason;
use crate::base::reason::INTERRUPTED;

/// What these statements may have written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum StatementOutcome {
    /// The server has not got them, or rolls them back.
    Nothing,
    /// The gate has stopped them. But a procedure can commit on its way, and some tables know no rollback.
    Partial,
    /// They may have succeeded, or may still do so.
    Unknown,
}

impl StatementOutcome {
    /// The error for a refusal with this reason and text. `ended` names what the refusal ends.
    pub(super) fn error(self, reason: Reason, text: String, ended: &str) -> (Reason, String) {
        let doubt = match self {
            _ if matches!(reason, Reason::UpstreamFailed | Reason::UpstreamTimeout) => return (reason, text),
            StatementOutcome::Unknown => UNKNOWN,
            StatementOutcome::Partial if reason.invites_retry() => INTERRUPTED,
            StatementOutcome::Partial | StatementOutcome::Nothing => return (reason, text),
        };
        let cause = text.trim_start_matches("fencegate: ");
        let text = format!("fencegate: upstream-failed: {doubt}; the {ended} ended with {cause}");
        (Reason::UpstreamFailed, text)
    }
}

pub(super) const UNKNOWN: &str = "the last statements may or may not have taken effect";
