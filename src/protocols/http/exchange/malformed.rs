//! An answer that the strict reader has refused. Its head is repaired if it has only one reading. Otherwise the
//! answer is lost, and its defect is named.

use super::super::side::ClientSide;
use super::{Exchange, Failure};
use crate::observe::paced;
use crate::wire::http1::{BodyError, ResponseError, repair_response_head};

/// Why the head of an answer is not passed on.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(super) enum BadHead {
    #[error(transparent)]
    Malformed(#[from] ResponseError),
    #[error("the store switched protocols, but the request did not ask for that")]
    UnaskedSwitch,
}

impl<'k, S: ClientSide> Exchange<'_, 'k, S> {
    /// Takes the head again in its plain form, or loses the answer.
    #[cold]
    pub(super) fn repair_head(&mut self, head: &[u8], bad: BadHead) -> Result<(), Failure<'k>> {
        let taken = match bad {
            BadHead::Malformed(_) => self.take_repaired(head),
            BadHead::UnaskedSwitch => Err(bad),
        };
        taken.map_err(|bad| self.lose_malformed(bad.to_string()))
    }

    fn take_repaired(&mut self, head: &[u8]) -> Result<(), BadHead> {
        self.was_repaired = true;
        self.take_head(&repair_response_head(head)?)
    }

    #[cold]
    pub(super) fn lose_malformed_body(&mut self, error: BodyError) -> Failure<'k> {
        self.lose_malformed(format!("the body of the store's answer: {error}"))
    }

    /// A refusal has its own line in the log. Without a refusal, only the line here names the defect.
    fn lose_malformed(&mut self, defect: String) -> Failure<'k> {
        let failure = self.lose_answer(&defect);
        if matches!(failure, Failure::Reset) {
            paced!(
                info,
                listener = &*self.gate.listener.name,
                method = self.about.line.method(),
                path = self.about.line.path(),
                why = defect.as_str(),
                "the gate can't read the store's answer"
            );
        }
        failure
    }
}
