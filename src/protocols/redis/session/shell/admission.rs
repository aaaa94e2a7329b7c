//! Lets a request wait at its fences. The session's earlier commands go on meanwhile.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;

use super::Shell;
use super::wait::WakeOn;
use crate::base::Reason;
use crate::marks::keeper::{Access, Admitted, Ask, Flight, WaitLimit};
use crate::net::Alarm;
use crate::observe::statement::Stated;
use crate::protocols::redis::error_reply::ErrorReply;
use crate::protocols::redis::proof::ClientLogin;
use crate::protocols::redis::session::machine::{
    Answer, End, NotSent, Request, Upcoming, Waiting, asks, error_reply,
};

/// Why a request comes to its fences.
#[derive(Clone, Copy)]
pub(super) enum Occasion<'w, 'a> {
    /// It is to be sent now.
    Turn(&'w Waiting<Flight<'a>>),
    /// Its tokens have to count, so that an older holder gives up a connection.
    Room,
    /// It was admitted before, and a raise has cut it.
    Again,
}

impl<'a> Shell<'a> {
    pub(super) async fn wait_for_flight(
        &mut self,
        waiting: &Waiting<Flight<'a>>,
    ) -> Result<Answer<Flight<'a>>, NotSent> {
        let outcome = self
            .wait_at_fences(waiting.request(), Occasion::Turn(waiting))
            .await?;
        let Admitted { flight, raised } = outcome.ok_or_else(client_left)??;
        Ok(Answer::Flight {
            flight,
            has_raised: raised,
        })
    }

    /// Gives the request for which sending was paused a new flight, or has it refused.
    pub(super) async fn admit_again(&mut self) -> Result<(), End> {
        let request = self.machine.paused_request();
        let outcome = self.wait_at_fences(&request, Occasion::Again).await?;
        let flight = outcome.map(|outcome| outcome.map(|again| again.flight));
        self.machine.on_admitted_again(flight);
        Ok(())
    }

    /// Compares the tokens, raises marks, and waits for older writes. `None` if the client leaves meanwhile.
    pub(super) async fn wait_at_fences(
        &mut self,
        request: &Request,
        occasion: Occasion<'_, 'a>,
    ) -> Result<Option<Result<Admitted<'a>, ErrorReply>>, End> {
        let env = self.env;
        let resources = &request.resources;
        let is_new = !matches!(occasion, Occasion::Again);
        if is_new {
            self.demand_check();
        }
        let asks = asks(resources);
        let stated = self.machine.profile.stated();
        let mut applicant = env.applicant(request.write, if is_new { &stated } else { Stated::NOTHING });
        // A request that has raised a mark must not be refused as overloaded, so it gets a place of its own.
        let own_place = WaitLimit::new(1);
        if let Occasion::Turn(waiting) = occasion
            && (self.machine.context.ahead.has_raised(self.machine.input.number) || waiting.has_raised())
            && applicant.wait_limit.free() == 0
        {
            applicant.wait_limit = &own_place;
        }
        let access = |at: usize| Access::of(resources[at].write || !is_new, resources[at].is_own_read);
        let mut alarm = Alarm::default();
        let mut admission =
            pin!(applicant.wait(env.keeper, &asks, access, request.timeout, &mut alarm, pending()));
        let mut outcome = None;
        if let Occasion::Turn(waiting) = occasion {
            // The server gets the earlier commands first, because a raise would cut them.
            while self.pump()? {}
            let needs_record = request.write && !self.record.is_done();
            let looks_ahead = self.machine.may_look_ahead(waiting) && self.has_more_ahead(&asks);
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
            outcome = self.drive(WakeOn::Hangup, admission).await?;
        }
        if let Some(Ok(admitted)) = &mut outcome {
            admitted.flight.set_settle_after(env.settle_after());
        }
        Ok(outcome.map(|outcome| outcome.map_err(|refusal| error_reply(refusal, resources))))
    }

    /// Whether a look ahead may find something. Ask before the admission of the present command begins.
    fn has_more_ahead(&self, asks: &[Ask<'_>]) -> bool {
        let keeper = self.env.keeper;
        // The last look may only have joined the resources, or the gate has left them since.
        let is_not_begun =
            || keeper.would_raise(asks) && !asks.iter().any(|ask| keeper.fences.is_joining(ask.name));
        (self.machine.context.ahead.is_empty() || is_not_begun())
            && !keeper.store_is_failing()
            && !self.env.serving.is_replaced()
    }

    /// Starts the raises of the commands behind the waiting one.
    fn raise_ahead(&mut self, waiting: &Waiting<Flight<'a>>) {
        let env = self.env;
        let would_raise = |request: &Request| env.keeper.would_raise(&asks(&request.resources));
        let limit = env.gate.wait_limit.free();
        for Upcoming {
            number,
            request,
            stated,
        } in self.machine.look_ahead(waiting, limit, would_raise)
        {
            let access = |index: usize| request.resources[index].access();
            let applicant = env.applicant(request.write, &stated);
            if let Some(begun) = applicant.begin(env.keeper, &asks(&request.resources), access) {
                self.machine.context.ahead.insert(number, begun);
            }
        }
    }

    /// The client comes to a fence. Its login may see old sessions that the gate has not seen.
    fn demand_check(&mut self) {
        let registry = self.env.keeper.cases();
        if std::mem::replace(&mut self.server.demanded_at, registry.count()) != registry.count() {
            registry.demand(&self.env.gate.listener.upstream.to_string());
        }
    }

    /// The client waits at a fence. Until the result is dropped, the gate may end old sessions with its login.
    pub(super) fn share_login(&self) -> Option<Arc<ClientLogin>> {
        let url = &self.env.gate.listener.upstream.url;
        let shares = self.env.config().keeps_logins();
        let shared = shares.then(|| ClientLogin::new(url, self.machine.server.login.clone()))?;
        let registry = self.env.keeper.cases();
        if !registry.unresolved().is_empty() {
            registry.opened.notify_waiters();
        }
        Some(shared)
    }
}

/// The text goes to the log only.
pub(super) fn client_left() -> NotSent {
    ErrorReply::new(Reason::Draining, "the client left while its command waited").into()
}
