//! Ends a request whose write was cut while the backend may have had enough of it.

use super::{Client, Plan};
use crate::protocols::http::exchange::{CutWrite, Failure, lose};
use crate::protocols::http::side::{ClientSide, Next};

impl<'a, S: ClientSide> Client<'a, S> {
    /// The client gets its refusal at once, and only a new holder waits for the backend.
    pub(super) async fn end_cut_write(
        &mut self,
        plan: &Plan<'a>,
        write: CutWrite<'_>,
        failure: Failure<'_>,
    ) -> Next {
        let gate = self.gate;
        let refused = async {
            match failure {
                Failure::Refused(answer) => self.refuse_plan(plan, answer).await,
                Failure::Reset | Failure::Unsent(_) | Failure::Unanswered(_) => Next::Reset,
            }
        };
        let (settled, next) = tokio::join!(write.settle(gate), refused);
        if let Err((flight, reason)) = settled {
            lose(flight, reason.as_str(), gate, &self.space.scratch, plan.rule);
        }
        next
    }
}
