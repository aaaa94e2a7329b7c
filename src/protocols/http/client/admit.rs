//! The second step of an HTTP request: compares its tokens with the marks (each resource's highest token). A request
//! with a higher token waits here until the writes with older tokens have ended. The result is a refusal, or a flight:
//! the permit to send the request to the store.

use std::sync::Arc;

use super::{RequestHandler, RequestPlan, RequestWorkspace};
use crate::decide::rules::verdict::Verdict;
use crate::gate::admission::fast_path::enter_fast_path;
use crate::gate::admission::{self, AdmissionContext};
use crate::gate::report::fencing;
use crate::marks::keeper::{Flight, Keeper};
use crate::observe::events::RaiseSource;
use crate::protocols::http::gate_response::HttpRefusal;
use crate::protocols::http::side::ClientSide;

impl<'a, S: ClientSide> RequestHandler<'a, S> {
    /// Compares the tokens, and waits if older writes are in flight.
    pub(super) async fn admit<'k>(
        &mut self,
        keeper: &'k Arc<Keeper>,
        plan: &mut RequestPlan<'a>,
    ) -> Result<Flight<'k>, HttpRefusal> {
        let claims = &self.space.scratch.claims;
        if plan.facts.fencing.is_some() && (plan.facts.write || claims.is_exempt()) {
            plan.facts.fencing = Some(fencing(claims));
        }
        if self.gate.traffic.counts(claims) {
            self.observe(keeper, plan);
        }
        let decisions = self.gate.decisions(plan.rule.map(|rule| rule.index));
        let flight = match enter_fast_path(keeper, &self.space.scratch.claims, plan.facts.write, decisions) {
            Some(flight) => flight,
            None if self.space.scratch.claims.verdict() == Verdict::Observe => Flight::unfenced(),
            None => Box::pin(self.admit_waiting(keeper, plan)).await?,
        };
        let flight = flight.settles_after(self.gate.listener.upstream.settle_after);
        if let Some(write) = plan.uncompared.take_if(|_| !plan.facts.claims) {
            self.gate
                .decisions(None)
                .warnings
                .passed(write, self.peer.address);
        }
        Ok(flight)
    }

    async fn admit_waiting<'k>(
        &mut self,
        keeper: &'k Arc<Keeper>,
        plan: &mut RequestPlan<'a>,
    ) -> Result<Flight<'k>, HttpRefusal> {
        let gate = self.gate;
        let RequestWorkspace {
            alarm,
            scratch,
            log_info: line,
            ..
        } = &mut *self.space;
        let entrance = AdmissionContext {
            decisions: gate.decisions(plan.rule.map(|rule| rule.index)),
            wait_limit: &gate.wait_limit,
            write: plan.facts.write,
            by: RaiseSource::Client(self.peer.address),
            stated: &line.stated,
        };
        let entered = admission::enter(
            keeper,
            &scratch.claims,
            entrance,
            alarm,
            self.side.wait_until_gone(),
        )
        .await?;
        plan.raised = entered.raised;
        Ok(entered.flight)
    }

    /// Counts a request whose rule only observes, or that no rule matches. Reports it if enforcing would refuse it.
    #[inline(never)]
    fn observe(&mut self, keeper: &Keeper, plan: &RequestPlan<'a>) {
        let claims = &self.space.scratch.claims;
        self.gate.traffic.record_resources(claims);
        let mut would_be_refused = false;
        for observer in claims.observers() {
            let decisions = self.gate.decisions(observer.rule);
            if let Some(refusal) = admission::observe(keeper, claims, observer, decisions) {
                let rule = observer.rule.map(|rule| &self.gate.settings.rules.rules[rule]);
                self.report(&refusal, rule, plan.facts.writes_to_store(), None, None);
                would_be_refused = true;
            }
        }
        if !would_be_refused {
            self.count_forwarded(plan);
        }
        // One S3 request can name several objects, some under observing rules and some under enforcing rules.
        if claims.is_observed() && claims.verdict() == Verdict::Compare {
            self.space.scratch.claims.forget_observers();
        }
    }
}
