//! Lets a Redis command wait when its tokens can't pass at once. A higher token first *raises* the resource's mark: it
//! is stored durably as the highest token, and older writes have to end. Then the command gets its flight, the permit to
//! be sent. The session keeps relaying its earlier commands meanwhile.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;

use super::RedisShell;
use super::wait::WakeOn;
use crate::base::Reason;
use crate::marks::keeper::{AdmittedFlight, FenceClaim, Flight, ResourceAccess, WaitLimit};
use crate::net::DeadlineTimer;
use crate::observe::statement::RawStatement;
use crate::protocols::redis::error_reply::RedisRefusal;
use crate::protocols::redis::proof::SharedClientLogin;
use crate::protocols::redis::session::machine::{
    AdmissionRequest, NeedResult, NotSent, RedisSessionEnd, UpcomingRequest, WaitingCommand, claims_of,
    error_reply,
};

/// Why a request's tokens are compared.
#[derive(Clone, Copy)]
pub(super) enum AdmissionPurpose<'w, 'a> {
    /// It is to be sent now.
    Send(&'w WaitingCommand<Flight<'a>>),
    /// Its tokens are compared early, so that an older holder gives up a slot among `max_connections`.
    FreeSlot,
    /// It was admitted before, and a raise has stopped it before it was sent.
    Readmit,
}

impl<'a> RedisShell<'a> {
    pub(super) async fn wait_for_flight(
        &mut self,
        waiting: &WaitingCommand<Flight<'a>>,
    ) -> Result<NeedResult<Flight<'a>>, NotSent> {
        let outcome = self
            .wait_for_admission(waiting.request(), AdmissionPurpose::Send(waiting))
            .await?;
        let AdmittedFlight { flight, raised } = outcome.ok_or_else(client_left)??;
        Ok(NeedResult::Flight {
            flight,
            has_raised: raised,
        })
    }

    /// Gives the request for which sending was paused a new flight, or has it refused.
    pub(super) async fn admit_again(&mut self) -> Result<(), RedisSessionEnd> {
        let request = self.machine.paused_request();
        let outcome = self
            .wait_for_admission(&request, AdmissionPurpose::Readmit)
            .await?;
        let flight = outcome.map(|outcome| outcome.map(|again| again.flight));
        self.machine.on_admitted_again(flight);
        Ok(())
    }

    /// Compares the tokens, raises marks, and waits for older writes. `None` if the client leaves meanwhile.
    pub(super) async fn wait_for_admission(
        &mut self,
        request: &AdmissionRequest,
        purpose: AdmissionPurpose<'_, 'a>,
    ) -> Result<Option<Result<AdmittedFlight<'a>, RedisRefusal>>, RedisSessionEnd> {
        let env = self.env;
        let resources = &request.resources;
        let is_new = !matches!(purpose, AdmissionPurpose::Readmit);
        if is_new {
            self.request_orphan_probe();
        }
        let resource_claims = claims_of(resources);
        let stated = self.machine.profile.stated();
        let mut applicant = env.waiting_request(
            request.write,
            if is_new { &stated } else { RawStatement::NOTHING },
        );
        // A request that has raised a mark must not be refused as overloaded, so it gets a wait limit of its own.
        let own_limit = WaitLimit::new(1);
        if let AdmissionPurpose::Send(waiting) = purpose
            && (self.machine.context.ahead.has_raised(self.machine.input.number) || waiting.has_raised())
            && applicant.wait_limit.free() == 0
        {
            applicant.wait_limit = &own_limit;
        }
        let access =
            |at: usize| ResourceAccess::of(resources[at].write || !is_new, resources[at].is_own_read);
        let mut alarm = DeadlineTimer::default();
        let mut admission = pin!(applicant.wait(
            env.keeper,
            &resource_claims,
            access,
            request.timeout,
            &mut alarm,
            pending()
        ));
        let mut outcome = None;
        if let AdmissionPurpose::Send(waiting) = purpose {
            // Send the earlier commands first, because a raise would cancel those that are still unsent.
            while self.pump()? {}
            let needs_record = request.write && !self.record.is_done();
            let looks_ahead =
                self.machine.may_look_ahead(waiting) && self.may_find_raise_ahead(&resource_claims);
            if needs_record || looks_ahead {
                outcome = env.keeper.admit_beside(admission.as_mut(), || {
                    if needs_record {
                        self.begin_record();
                    }
                    if looks_ahead {
                        self.raise_ahead(waiting);
                    }
                });
            }
        }
        if outcome.is_none() {
            let _shared = is_new.then(|| self.share_login());
            outcome = self.while_relaying_or_hangup(WakeOn::Hangup, admission).await?;
        }
        if let Some(Ok(admitted)) = &mut outcome {
            admitted.flight.set_settle_after(env.settle_after());
        }
        Ok(outcome.map(|outcome| outcome.map_err(|refusal| error_reply(refusal, resources))))
    }

    /// Whether a lookahead in the pipeline may find a raise. Call it before the admission of the present command begins.
    fn may_find_raise_ahead(&self, resource_claims: &[FenceClaim<'_>]) -> bool {
        let keeper = self.env.keeper;
        // Raises that were started ahead may not cover this command. The last lookahead may only have registered this
        // gate as a user of the resources, without a raise. Or the gate may have deregistered since.
        let is_not_begun = || {
            keeper.would_raise(resource_claims)
                && !resource_claims
                    .iter()
                    .any(|resource_claim| keeper.fences.is_joining(resource_claim.name))
        };
        (self.machine.context.ahead.is_empty() || is_not_begun())
            && !keeper.ledger_is_failing()
            && !self.env.serving.is_replaced()
    }

    /// Starts the raises of the commands behind the waiting one.
    fn raise_ahead(&mut self, waiting: &WaitingCommand<Flight<'a>>) {
        let env = self.env;
        let would_raise = |request: &AdmissionRequest| env.keeper.would_raise(&claims_of(&request.resources));
        let limit = env.gate.wait_limit.free();
        for UpcomingRequest {
            number,
            request,
            stated,
        } in self.machine.look_ahead(waiting, limit, would_raise)
        {
            let access = |index: usize| request.resources[index].access();
            let applicant = env.waiting_request(request.write, &stated);
            if let Some(begun) = applicant.begin(env.keeper, &claims_of(&request.resources), access) {
                self.machine.context.ahead.insert(number, begun);
            }
        }
    }

    /// Asks for a new check of the sessions whose replies were lost. This client's login may see sessions that the gate's
    /// own user can't.
    fn request_orphan_probe(&mut self) {
        let registry = self.env.keeper.orphans();
        if std::mem::replace(&mut self.server.orphan_count_at_last_probe, registry.count())
            != registry.count()
        {
            registry.request_probe(&self.env.gate.listener.upstream.to_string());
        }
    }

    /// Lets the gate use this waiting client's login to kill old sessions, until the result is dropped.
    pub(super) fn share_login(&self) -> Option<Arc<SharedClientLogin>> {
        let url = &self.env.gate.listener.upstream.url;
        let shares = self.env.config().keeps_logins();
        let shared = shares.then(|| SharedClientLogin::new(url, self.machine.server.login.clone()))?;
        let registry = self.env.keeper.orphans();
        if !registry.unresolved().is_empty() {
            registry.orphan_added.notify_waiters();
        }
        Some(shared)
    }
}

/// The refusal for a command whose client has left. Its text goes to the log only.
pub(super) fn client_left() -> NotSent {
    RedisRefusal::new(Reason::Draining, "the client left while its command waited").into()
}
