//! Ends a request whose write was cut while the backend may have had enough of it.

use super::{RequestHandler, RequestPlan};
use crate::protocols::http::exchange::{CutWrite, ExchangeError, lose};
use crate::protocols::http::side::{AfterRequest, ClientSide};

impl<'a, S: ClientSide> RequestHandler<'a, S> {
    /// The client gets its refusal at once, and only a new holder waits for the backend.
    pub(super) async fn end_cut_write(
        &mut self,
        plan: &RequestPlan<'a>,
        write: CutWrite<'_>,
        failure: ExchangeError<'_>,
    ) -> AfterRequest {
        let gate = self.gate;
        let refused = async {
            match failure {
                ExchangeError::Refused(rejection) => self.refuse_plan(plan, rejection).await,
                ExchangeError::Reset | ExchangeError::Unsent(_) | ExchangeError::Unanswered(_) => {
                    AfterRequest::Reset
                }
            }
        };
        let (settled, next) = tokio::join!(write.settle(gate), refused);
        if let Err((flight, reason)) = settled {
            lose(flight, reason.as_str(), gate, &self.space.scratch, plan.rule);
        }
        next
    }
}
