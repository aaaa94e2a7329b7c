//! Sends the gate's own response to a refused HTTP request, and counts and logs the refusal. It also decides whether
//! the client's connection can take another request, which needs the whole body to have arrived.

use std::future::poll_fn;
use std::io;
use std::task::Poll;
use std::time::{Duration, Instant};

use super::super::gate_response::{ErrorBodyFormat, GateResponse, HttpRefusal, request_id};
use super::super::login;
use super::super::request::RequestFacts;
use super::super::side::{AfterRequest, ClientSide};
use super::super::{ErrorFormat, HttpGate};
use super::claim::encoded;
use super::{RequestHandler, RequestPlan};
use crate::base::Reason;
use crate::decide::rules::verdict::Verdict;
use crate::decide::rules::{HttpRule, RuleScratch};
use crate::gate::LoginFailure;
use crate::gate::admission::{self, Refusal, resource_claims_of};
use crate::observe::{CutReason, events};
use crate::wire::report::{ACCESS_FIELD, RequestAccess};

/// A request that is refused, and what is known of it.
pub(super) struct RefusedRequest<'a> {
    pub(super) rejection: HttpRefusal,
    /// `None` if the head could not be read.
    pub(super) facts: Option<RequestFacts>,
    pub(super) rule: Option<&'a HttpRule>,
}

/// Why a request is refused when only its head (request line and headers) has been read.
pub(super) enum HeadRejection<'a> {
    Refused(RefusedRequest<'a>),
    LoginFailed(LoginFailure<'a>, RequestFacts),
}

impl RefusedRequest<'_> {
    /// For a request whose head could not be read.
    pub(super) fn of_unparsed_head(rejection: HttpRefusal) -> Self {
        RefusedRequest {
            rejection,
            facts: None,
            rule: None,
        }
    }
}

impl<'a> From<RefusedRequest<'a>> for HeadRejection<'a> {
    fn from(refused: RefusedRequest<'a>) -> Self {
        HeadRejection::Refused(refused)
    }
}

impl<'a> HeadRejection<'a> {
    pub(super) fn refused(rejection: HttpRefusal, facts: RequestFacts, rule: Option<&'a HttpRule>) -> Self {
        HeadRejection::Refused(RefusedRequest {
            rejection,
            facts: Some(facts),
            rule,
        })
    }
}

/// The refusal for the request, if the verdict of the rules in `scratch` is to refuse it.
#[inline]
pub(super) fn refusal_by_rules(
    gate: &HttpGate,
    scratch: &RuleScratch,
    rule: Option<&HttpRule>,
) -> Option<Refusal> {
    let Verdict::Refuse(objection) = scratch.claims.verdict() else {
        return None;
    };
    let keeper = gate.current_keeper.get();
    // A standby instance doesn't say what is wrong with a token. Only the active instance knows the highest tokens.
    Some(match rule {
        Some(_) if !keeper.is_owner() => Refusal::not_owner(&keeper),
        _ => Refusal::from_objection(objection, &scratch.claims),
    })
}

/// How long a client may take to accept a response of the gate's own.
const FLUSH_MAX: Duration = Duration::from_secs(10);

impl<'a, S: ClientSide> RequestHandler<'a, S> {
    /// Refuses a request whose head could not be read.
    pub(crate) async fn refuse_unparsed_head(&mut self, rejection: HttpRefusal) -> AfterRequest {
        self.space.log_info.clear();
        self.refuse(RefusedRequest::of_unparsed_head(rejection)).await
    }

    pub(super) async fn refuse_head(&mut self, why: HeadRejection<'a>) -> AfterRequest {
        match why {
            HeadRejection::Refused(refused) => self.refuse(refused).await,
            HeadRejection::LoginFailed(failure, facts) => {
                self.gate.record_failed_login(failure, self.peer.address);
                let whole = self.side.skip(&facts, self.gate).then_some(facts);
                self.send_gate_response(login::refusal(self.gate, failure, facts.head_only), whole)
                    .await
            }
        }
    }

    /// Refuses a request whose body may have been sent in part.
    pub(super) async fn refuse_plan(
        &mut self,
        plan: &RequestPlan<'a>,
        mut rejection: HttpRefusal,
    ) -> AfterRequest {
        if rejection.refusal.resource.is_none() {
            rejection.refusal = rejection
                .refusal
                .about(&resource_claims_of(&self.space.scratch.claims), 0);
        }
        self.refuse(RefusedRequest {
            rejection,
            facts: Some(plan.facts),
            rule: plan.rule,
        })
        .await
    }

    /// Counts and logs the refusal, and sends the gate's own response. If the client is still sending its body, the
    /// connection closes after the response.
    pub(super) async fn refuse(&mut self, refused: RefusedRequest<'a>) -> AfterRequest {
        let RefusedRequest {
            mut rejection,
            facts,
            rule,
        } = refused;
        let gate = self.gate;
        gate.decisions(rule.map(|rule| rule.index))
            .count_refused(rejection.refusal.reason, false);
        rejection.conditional = facts.is_some_and(|facts| facts.conditional);
        let whole = facts.filter(|facts| self.side.skip(facts, gate));
        let id = (gate.settings.keys.errors == ErrorFormat::S3).then(request_id);
        let write = facts.is_some_and(|facts| facts.writes_to_store());
        self.report(
            &rejection.refusal,
            rule,
            write,
            Some(rejection.status()),
            id.as_deref(),
        );
        let form = match &id {
            None => ErrorBodyFormat::Problem,
            Some(id) => ErrorBodyFormat::S3 {
                path: facts.map_or("", |_| &self.space.path),
                id,
            },
        };
        let rule = rule.map(|rule| &*rule.name);
        let head_only = facts.is_some_and(|facts| facts.head_only);
        let mut reply = rejection.reply(form, rule, head_only);
        let stale = rejection
            .refusal
            .resource
            .filter(|_| rejection.refusal.reason == Reason::StaleToken);
        if let Some(lock) = stale.and_then(|resource| gate.settings.rules.listener.guards.name_of(&resource))
        {
            reply.fields.push(("Fencegate-Lock", encoded(&lock)));
        }
        let facts_for_hold = facts.filter(|facts| facts.fencing.is_some());
        let access = facts_for_hold.map(|facts| RequestAccess::of(facts.write));
        reply
            .fields
            .extend(access.map(|access| (ACCESS_FIELD, access.word().into())));
        self.send_gate_response(reply, whole).await
    }

    /// Reports a refusal to the log and to the admin address. A `status` of `None` means that the refusal is only
    /// observed, and the request goes through.
    pub(super) fn report(
        &self,
        refusal: &Refusal,
        rule: Option<&HttpRule>,
        write: bool,
        status: Option<u16>,
        request_id: Option<&str>,
    ) {
        let keeper = self.gate.current_keeper.get();
        let event = events::RefusalDetails {
            rule: rule.map(|rule| &*rule.name),
            observed: status.is_none(),
            status,
            method: self.space.log_info.method(),
            path: self.space.log_info.path(),
            request_id,
            ..refusal.event(&self.gate.listener.name, self.peer.address, &keeper)
        };
        // A refusal without a resource is counted under the request's path, not under the rule's pattern. The pattern
        // would hide which path is wrong.
        let subject = self.subject(rule.filter(|_| refusal.resource.is_some()));
        self.gate
            .count_refusal_in_traffic(subject, rule.map(|rule| rule.index), write, &event);
        let changes_resource = refusal.concerns_write(&self.space.scratch.claims);
        admission::report(
            &self.gate.metrics,
            &keeper,
            &self.space.log_info.stated,
            changes_resource,
            event,
        );
    }

    pub(super) fn log_cut(&self, reason: CutReason) {
        let line = &self.space.log_info;
        reason.log_request(
            &self.gate.listener.name,
            self.peer.address,
            line.method(),
            line.path(),
        );
    }

    /// Sends a response that the gate has built itself. `whole` has the facts of the request if all of it has arrived.
    /// Only then may another request follow on the connection.
    pub(super) async fn send_gate_response(
        &mut self,
        reply: GateResponse,
        whole: Option<RequestFacts>,
    ) -> AfterRequest {
        let keep = whole.is_some_and(|facts| facts.keep_alive) && !self.gate.phase.is_draining();
        self.space.outbox.clear();
        self.space.outbox.release();
        self.side.put_gate_response(reply, keep);
        let deadline = Instant::now() + FLUSH_MAX;
        while !self.side.is_empty() {
            match self.side.push() {
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    let ready = poll_fn(|cx| match self.side.poll_push(cx) {
                        Poll::Ready(()) => Poll::Ready(true),
                        Poll::Pending => self.space.alarm.poll(cx, deadline).map(|()| false),
                    });
                    if !ready.await {
                        self.log_cut(CutReason::MessageUnread);
                        return AfterRequest::Reset;
                    }
                }
                Err(_) => return AfterRequest::Reset,
            }
        }
        match whole {
            Some(_) if keep => AfterRequest::Request,
            Some(_) => AfterRequest::Close,
            None => AfterRequest::Linger,
        }
    }
}
