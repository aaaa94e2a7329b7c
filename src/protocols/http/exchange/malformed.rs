//! Handles a response of the backend that the gate's strict HTTP parser has rejected. If its head (status line and
//! headers) has only one possible meaning, it is repaired and passed on. Otherwise the gate treats the response as
//! lost, as if the connection had broken, and names the defect.

use super::super::side::ClientSide;
use super::{ExchangeError, HttpExchange};
use crate::observe::paced;
use crate::wire::http1::{BodyFramingError, ResponseError, repair_response_head};

/// Why the head of a response is not passed on.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(super) enum ResponseHeadError {
    #[error(transparent)]
    Malformed(#[from] ResponseError),
    #[error("the store switched protocols, but the request did not ask for that")]
    UnaskedSwitch,
}

impl<'k, S: ClientSide> HttpExchange<'_, 'k, S> {
    /// Repairs the head and parses it again. If that fails, the response counts as lost.
    #[cold]
    pub(super) fn repair_head(
        &mut self,
        head: &[u8],
        bad: ResponseHeadError,
    ) -> Result<(), ExchangeError<'k>> {
        let taken = match bad {
            ResponseHeadError::Malformed(_) => self.take_repaired(head),
            ResponseHeadError::UnaskedSwitch => Err(bad),
        };
        taken.map_err(|bad| self.lose_malformed(bad.to_string()))
    }

    fn take_repaired(&mut self, head: &[u8]) -> Result<(), ResponseHeadError> {
        self.was_repaired = true;
        self.take_head(&repair_response_head(head)?)
    }

    #[cold]
    pub(super) fn lose_malformed_body(&mut self, error: BodyFramingError) -> ExchangeError<'k> {
        self.lose_malformed(format!("the body of the store's answer: {error}"))
    }

    /// Treats the response as lost. If the client gets an error response, the defect is logged with that response. If
    /// the client's connection is only reset, the defect is logged here.
    fn lose_malformed(&mut self, defect: String) -> ExchangeError<'k> {
        let failure = self.lose_response(&defect);
        if matches!(failure, ExchangeError::Reset) {
            paced!(
                info,
                listener = &*self.gate.listener.name,
                method = self.request.log_info.method(),
                path = self.request.log_info.path(),
                why = defect.as_str(),
                "the gate can't read the store's answer"
            );
        }
        failure
    }
}
