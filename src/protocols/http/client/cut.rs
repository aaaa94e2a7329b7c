//! Finishes a request whose write the gate has cut (stopped in the middle) after the backend may already have received
//! enough to apply it. The client gets its error at once. The gate still waits for the backend, so that a new lock
//! holder can't write before this write is over.

use super::{RequestHandler, RequestPlan};
use crate::protocols::http::exchange::{CutWrite, ExchangeError, lose};
use crate::protocols::http::side::{AfterRequest, ClientSide};

impl<'a, S: ClientSide> RequestHandler<'a, S> {
    /// Refuses the request, and meanwhile waits for the backend. If that wait fails, the write is recorded as in doubt:
    /// it may still take effect.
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
