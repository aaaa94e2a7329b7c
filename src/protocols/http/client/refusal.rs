//! What a client is told if its request does not go through, and what then becomes of its connection.

use std::future::poll_fn;
use std::io;
use std::task::Poll;
use std::time::{Duration, Instant};

use super::super::answer::{Answer, Form, Reply, request_id};
use super::super::login;
use super::super::request::Facts;
use super::super::side::{ClientSide, Next};
use super::super::{Errors, Gate};
use super::claim::encoded;
use super::{Client, Plan};
use crate::base::Reason;
use crate::decide::rules::verdict::Verdict;
use crate::decide::rules::{Rule, Scratch};
use crate::gate::LoginFailure;
use crate::gate::admission::{self, Refusal, asks_of};
use crate::observe::{CutReason, events};
use crate::wire::report::{ACCESS_FIELD, Access};

/// A request that is refused, and what is known of it.
pub(super) struct RefusedRequest<'a> {
    pub(super) answer: Answer,
    /// `None` if the head could not be read.
    pub(super) facts: Option<Facts>,
    pub(super) rule: Option<&'a Rule>,
}

/// Why a request is refused by its head.
pub(super) enum Unplanned<'a> {
    Refused(RefusedRequest<'a>),
    Stranger(LoginFailure<'a>, Facts),
}

impl RefusedRequest<'_> {
    /// For a request whose head could not be read.
    pub(super) fn unread(answer: Answer) -> Self {
        RefusedRequest {
            answer,
            facts: None,
            rule: None,
        }
    }
}

impl<'a> From<RefusedRequest<'a>> for Unplanned<'a> {
    fn from(refused: RefusedRequest<'a>) -> Self {
        Unplanned::Refused(refused)
    }
}

impl<'a> Unplanned<'a> {
    pub(super) fn refused(answer: Answer, facts: Facts, rule: Option<&'a Rule>) -> Self {
        Unplanned::Refused(RefusedRequest {
            answer,
            facts: Some(facts),
            rule,
        })
    }
}

/// Why the rules refuse the request whose claims are in the scratch, if they do.
#[inline]
pub(super) fn by_rules(gate: &Gate, scratch: &Scratch, rule: Option<&Rule>) -> Option<Refusal> {
    let Verdict::Refuse(objection) = scratch.claims.verdict() else {
        return None;
    };
    let keeper = gate.current_keeper.get();
    // A standby instance doesn't say what is wrong with a token: only the active one knows the marks.
    Some(match rule {
        Some(_) if !keeper.is_owner() => Refusal::not_owner(&keeper),
        _ => Refusal::objected(objection, &scratch.claims),
    })
}

/// How long a client may take to accept an answer of the gate's own.
const FLUSH_MAX: Duration = Duration::from_secs(10);

impl<'a, S: ClientSide> Client<'a, S> {
    /// Refuses a request whose head could not be read.
    pub async fn refuse_unread(&mut self, answer: Answer) -> Next {
        self.space.line.clear();
        self.refuse(RefusedRequest::unread(answer)).await
    }

    pub(super) async fn refuse_head(&mut self, why: Unplanned<'a>) -> Next {
        match why {
            Unplanned::Refused(refused) => self.refuse(refused).await,
            Unplanned::Stranger(failure, facts) => {
                self.gate.note_failed_login(failure, self.peer.address);
                let whole = self.side.skip(&facts, self.gate).then_some(facts);
                self.say(login::refusal(self.gate, failure, facts.head_only), whole)
                    .await
            }
        }
    }

    /// Refuses a request whose body may have been sent in part.
    pub(super) async fn refuse_plan(&mut self, plan: &Plan<'a>, mut answer: Answer) -> Next {
        if answer.refusal.resource.is_none() {
            answer.refusal = answer.refusal.about(&asks_of(&self.space.scratch.claims), 0);
        }
        self.refuse(RefusedRequest {
            answer,
            facts: Some(plan.facts),
            rule: plan.rule,
        })
        .await
    }

    /// Gives the gate's own answer. If the client is still sending its body, the connection closes after the
    /// answer.
    pub(super) async fn refuse(&mut self, refused: RefusedRequest<'a>) -> Next {
        let RefusedRequest {
            mut answer,
            facts,
            rule,
        } = refused;
        let gate = self.gate;
        gate.decisions(rule.map(|rule| rule.index))
            .count_refused(answer.refusal.reason, false);
        answer.conditional = facts.is_some_and(|facts| facts.conditional);
        let whole = facts.filter(|facts| self.side.skip(facts, gate));
        let id = (gate.settings.keys.errors == Errors::S3).then(request_id);
        let write = facts.is_some_and(|facts| facts.writes_to_store());
        self.report(&answer.refusal, rule, write, Some(answer.status()), id.as_deref());
        let form = match &id {
            None => Form::Problem,
            Some(id) => Form::S3 {
                path: facts.map_or("", |_| &self.space.path),
                id,
            },
        };
        let rule = rule.map(|rule| &*rule.name);
        let head_only = facts.is_some_and(|facts| facts.head_only);
        let mut reply = answer.reply(form, rule, head_only);
        let stale = answer
            .refusal
            .resource
            .filter(|_| answer.refusal.reason == Reason::StaleToken);
        if let Some(lock) = stale.and_then(|resource| gate.settings.rules.former.guards.name_of(&resource)) {
            reply.fields.push(("Fencegate-Lock", encoded(&lock)));
        }
        let of_hold = facts.filter(|facts| facts.fencing.is_some());
        let access = of_hold.map(|facts| Access::of(facts.write));
        reply
            .fields
            .extend(access.map(|access| (ACCESS_FIELD, access.word().into())));
        self.say(reply, whole).await
    }

    /// Reports a refusal to the log and to the admin address. Without a `status` it is only observed, and
    /// the request goes through.
    pub(super) fn report(
        &self,
        refusal: &Refusal,
        rule: Option<&Rule>,
        write: bool,
        status: Option<u16>,
        request_id: Option<&str>,
    ) {
        let keeper = self.gate.current_keeper.get();
        let event = events::Refusal {
            rule: rule.map(|rule| &*rule.name),
            observed: status.is_none(),
            status,
            method: self.space.line.method(),
            path: self.space.line.path(),
            request_id,
            ..refusal.event(&self.gate.listener.name, self.peer.address, &keeper)
        };
        // Without a resource, the rule's pattern would hide which path is wrong.
        let subject = self.subject(rule.filter(|_| refusal.resource.is_some()));
        self.gate
            .count_kind_of_refusal(subject, rule.map(|rule| rule.index), write, &event);
        let changes_resource = refusal.is_of_a_write(&self.space.scratch.claims);
        admission::report(
            &self.gate.metrics,
            &keeper,
            &self.space.line.stated,
            changes_resource,
            event,
        );
    }

    pub(super) fn log_cut(&self, reason: CutReason) {
        let line = &self.space.line;
        reason.log_request(
            &self.gate.listener.name,
            self.peer.address,
            line.method(),
            line.path(),
        );
    }

    /// Gives an answer of the gate's own. `whole` has the facts of a request that has come whole: only then
    /// may another one follow.
    pub(super) async fn say(&mut self, reply: Reply, whole: Option<Facts>) -> Next {
        let keep = whole.is_some_and(|facts| facts.keep_alive) && !self.gate.phase.is_draining();
        self.space.outbox.clear();
        self.space.outbox.release();
        self.side.say(reply, keep);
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
                        return Next::Reset;
                    }
                }
                Err(_) => return Next::Reset,
            }
        }
        match whole {
            Some(_) if keep => Next::Request,
            Some(_) => Next::Close,
            None => Next::Linger,
        }
    }
}
