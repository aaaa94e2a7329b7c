//! The third step of an HTTP request, after its tokens were accepted: gets a connection to the backend, and relays the
//! request and its response. If a pooled connection turns out to be closed, the request is retried on a new one.
//!
//! The request's *flight* is its permit to reach the backend. A higher token can *cut* the flight, which stops the
//! request.

use std::ops::ControlFlow::{self, Break, Continue};
use std::time::Duration;

use super::{RequestHandler, RequestPlan};
use crate::decide::rules::verdict::Verdict;
use crate::gate::admission;
use crate::gate::upstream::{ReservePriority, UpstreamConn};
use crate::marks::keeper::{Flight, Keeper, WorkKind};
use crate::protocols::http::exchange::{
    CompletedExchange, CutWrite, ExchangeError, ExchangeSummary, HttpExchange, RequestInfo,
};
use crate::protocols::http::gate_response::HttpRefusal;
use crate::protocols::http::side::{AfterRequest, ClientSide};
use crate::protocols::http::{redirect, referer};

impl<'a, S: ClientSide> RequestHandler<'a, S> {
    /// Sends the request to the backend, and the response to the client.
    #[expect(
        clippy::manual_async_fn,
        reason = "an `async fn` keeps room for each argument twice"
    )]
    pub(super) fn forward(
        &mut self,
        keeper: &Keeper,
        plan: &mut RequestPlan<'a>,
        mut flight: Flight<'_>,
    ) -> impl Future<Output = AfterRequest> {
        async move {
            let _busy = (!flight.is_fenced_write()).then(|| keeper.work.busy(WorkKind::Request));
            let mut idle = self.idle_connection(plan, &flight);
            loop {
                let conn = match idle.take() {
                    Some(conn) => conn,
                    None => match Box::pin(self.connect(&flight, plan)).await {
                        Ok(conn) => conn,
                        Err(rejection) => return Box::pin(self.refuse_plan(plan, rejection)).await,
                    },
                };
                if let Err(rejection) = self.authorize(plan) {
                    drop((flight, conn));
                    return Box::pin(self.refuse_plan(plan, rejection)).await;
                }
                // `run` only borrows the exchange. If it took ownership, the future would need space for two copies.
                let mut exchange = self.begin_exchange(plan, flight, conn);
                let outcome = exchange.run().await;
                let cut_write = exchange.cut_write();
                let summary = exchange.summary();
                drop(exchange);
                self.log_summary(summary, plan);
                flight = match outcome {
                    Ok(completed) => return self.finish(completed),
                    Err(failure) => match self.recover(plan, failure, cut_write).await {
                        Continue(flight) => flight,
                        Break(next) => return next,
                    },
                };
            }
        }
    }

    /// The backend connection that is dedicated to this client, or else an idle one from the pool.
    fn idle_connection(&mut self, plan: &RequestPlan<'a>, flight: &Flight<'_>) -> Option<UpstreamConn> {
        match self.space.dedicated_conn.take() {
            Some(mut own) => own.reuse().then_some(own),
            None if plan.facts.connection_auth => None,
            None => self.core.pool.take_for(self.priority(plan, flight)),
        }
    }

    #[inline]
    /// The request's right to the connections that are reserved for lock holders.
    fn priority(&self, plan: &RequestPlan<'a>, flight: &Flight<'_>) -> ReservePriority {
        let claims = &self.space.scratch.claims;
        if flight.is_fenced_write() || plan.raised {
            ReservePriority::FencedWrite
        } else if claims.verdict() == Verdict::Compare && claims.enforced().any(|claim| claim.token.is_some())
        {
            ReservePriority::HolderRead
        } else {
            ReservePriority::Other
        }
    }

    /// Opens a new connection to the backend, unless the flight is cut meanwhile.
    pub(super) async fn connect(
        &self,
        flight: &Flight<'_>,
        plan: &RequestPlan<'a>,
    ) -> Result<UpstreamConn, HttpRefusal> {
        let raised = plan.rule.filter(|_| plan.raised).map(|rule| rule.drain_timeout);
        let keeper = self.gate.current_keeper.get();
        let connected =
            admission::connect(&self.core.pool, flight, raised, &self.space.scratch, &keeper).await;
        let conn = connected?;
        // If a host dies after it has acknowledged the request, only TCP keepalive probes find that out.
        let settle_after = self.gate.listener.upstream.settle_after;
        conn.stream().keep_alive_within(settle_after.min(DEAD_HOST_MAX));
        Ok(conn)
    }

    /// Adds the gate's secrets, if it has any, to the request head that waits in the outbox for the backend.
    fn authorize(&mut self, plan: &RequestPlan<'a>) -> Result<(), HttpRefusal> {
        if let Some(secret) = self.gate.settings.referer_for(plan.facts.write, plan.rule) {
            referer::add(secret, &mut self.space.outbox);
        }
        match self.gate.settings.credentials() {
            Some(credentials) => credentials.current().authorize(&mut self.space.outbox),
            None => Ok(()),
        }
    }

    fn begin_exchange<'e, 'k>(
        &'e mut self,
        plan: &'e mut RequestPlan<'a>,
        flight: Flight<'k>,
        conn: UpstreamConn,
    ) -> HttpExchange<'e, 'k, S> {
        let request = RequestInfo {
            facts: plan.facts,
            priority: self.priority(plan, &flight),
            names: &self.space.scratch,
            rule: plan.rule,
            origin: &self.space.origin,
            log_info: &self.space.log_info,
        };
        let alarm = &mut self.space.alarm;
        let outbox = &mut self.space.outbox;
        let chunks = plan.chunks.as_deref_mut();
        HttpExchange::new(
            self.gate, self.core, self.side, alarm, outbox, chunks, request, flight, conn,
        )
    }

    fn log_summary(&self, summary: ExchangeSummary, plan: &RequestPlan<'a>) {
        self.gate.check_duration(1, summary.write_took, self.peer.address);
        if let Some(reason) = summary.cut_reason {
            self.log_cut(reason);
        }
        if let Some(status) = summary.observed_redirect {
            self.report(&redirect::observed(status), plan.rule, true, None, None);
        }
    }

    fn finish(&mut self, completed: CompletedExchange) -> AfterRequest {
        self.space.dedicated_conn = completed.dedicated_conn;
        self.side.forget_head();
        completed.next
    }

    /// Returns the flight if the request can be sent again. Otherwise it ends the request.
    async fn recover<'k>(
        &mut self,
        plan: &mut RequestPlan<'a>,
        failure: ExchangeError<'k>,
        cut_write: Option<Box<CutWrite<'k>>>,
    ) -> ControlFlow<AfterRequest, Flight<'k>> {
        if let Some(write) = cut_write {
            return Break(Box::pin(self.end_cut_write(plan, *write, failure)).await);
        }
        match failure {
            ExchangeError::Reset => Break(AfterRequest::Reset),
            ExchangeError::Refused(rejection) => Break(Box::pin(self.refuse_plan(plan, rejection)).await),
            ExchangeError::Unsent(flight) => Continue(flight),
            // The first attempt has emptied the outbox, so the head is parsed and written again.
            ExchangeError::Unanswered(flight) => {
                *plan = match self.read_head() {
                    Ok(plan) => plan,
                    Err(why) => return Break(Box::pin(self.refuse_head(why)).await),
                };
                Continue(flight)
            }
        }
    }
}

/// The longest wait for the response of a host that has died.
const DEAD_HOST_MAX: Duration = Duration::from_secs(60);
