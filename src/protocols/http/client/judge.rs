//! From the verdict of the rules to a [`Plan`] or a refusal. A request whose body the rules need comes here twice.

#![expect(clippy::result_large_err, reason = "the callers take it apart at once")]

use super::body::{AwaitedBody, Limit, payload};
use super::head::Incoming;
use super::refusal::{RefusedRequest, by_rules};
use super::{Client, Plan, Workspace, claim, warn};
use crate::base::Reason;
use crate::decide::rules::verdict::Verdict;
use crate::decide::rules::{Content, Judged, Scratch};
use crate::gate::admission::Refusal;
use crate::gate::{ONLY_READS, OUTDATED};
use crate::protocols::http::answer::Answer;
use crate::protocols::http::body_end::BodyEnd;
use crate::protocols::http::login::LoggedIn;
use crate::protocols::http::request::Facts;
use crate::protocols::http::side::ClientSide;
use crate::wire::body::Body;
use crate::wire::delete_objects;
use crate::wire::http1::{HeaderStorage, parse_request_with};

impl<'a> Incoming<'a, '_, '_> {
    /// Acts on the verdict of the claims in the scratch. A question gets a report in place of a refusal. If a rule needs
    /// the body, the plan is only a first one.
    #[inline(always)] // otherwise each request copies the result
    pub(super) fn judge(
        &self,
        judged: &Judged<'a, '_>,
        content: Content<'_>,
        login: Option<&LoggedIn<'_>>,
        scratch: &mut Scratch,
    ) -> Result<Plan<'a>, RefusedRequest<'a>> {
        let mut plan = Plan {
            facts: self.facts,
            rule: judged.rule,
            raised: false,
            uncompared: None,
            awaited: None,
            chunks: None,
            report: None,
        };
        if scratch.claims.needs_body() && matches!(content, Content::Unread) {
            return Ok(plan);
        }
        if self.gate.settings.only_observes() {
            self.gate.settings.waive_flaw_of(self.head, &mut scratch.claims);
        }
        plan.facts.set_write(judged.write, self.request.method);
        let facts = plan.facts;
        let refuse = |answer, rule| RefusedRequest {
            answer,
            facts: Some(facts),
            rule,
        };
        self.check_access(&facts, login)
            .map_err(|answer| refuse(answer, None))?;
        if self.is_question {
            plan.report = Some(claim::report(
                self.gate,
                (&self.request, content),
                scratch,
                login.is_some(),
            ));
        }
        if login.is_some_and(|login| !login.may_raise(&scratch.claims)) {
            scratch.claims.forget_tokens();
        }
        if !self.is_question
            && let Some(refusal) = by_rules(self.gate, scratch, judged.rule)
        {
            return Err(refuse(self.explain(refusal, judged, content), judged.rule));
        }
        plan.uncompared = warn::uncompared(self.gate, &self.request, content, scratch);
        Ok(plan)
    }

    /// Whether this client may send such a request now. A reload may have made a write of what these rules take for a read.
    #[inline]
    fn check_access(&self, facts: &Facts, login: Option<&LoggedIn<'_>>) -> Result<(), Answer> {
        if (facts.write || self.facts.write) && self.gate.sessions.is_outdated_for(self.peer.host) {
            return Err(Answer::new(Reason::Draining, OUTDATED));
        }
        match login {
            Some(login) if !self.is_question && !login.allows(facts) => {
                Err(Answer::new(Reason::NotAllowed, ONLY_READS))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Adds what only the gate knows to a refusal of the rules.
    #[cold]
    fn explain(&self, mut refusal: Refusal, judged: &Judged<'_, '_>, content: Content<'_>) -> Answer {
        match content {
            Content::Whole(body) if body.is_too_large() && refusal.reason == Reason::BadRequest => {
                return Limit::Size.answer(self.gate);
            }
            Content::Keys(keys) if let Some(index) = judged.key.filter(|_| refusal.resource.is_none()) => {
                refusal.detail += &format!("; the first key that is refused is {:?}", keys[index]);
            }
            _ => {}
        }
        if self.facts.claims
            && judged.rule.is_none()
            && let Some(near) = self.gate.settings.rules.nearest(&self.request, content)
        {
            refusal.detail += &format!("; {near}");
        }
        refusal.into()
    }

    fn judge_body(
        &self,
        bytes: &[u8],
        login: Option<&LoggedIn<'_>>,
        scratch: &mut Scratch,
    ) -> Result<Plan<'a>, RefusedRequest<'a>> {
        let settings = &self.gate.settings;
        if settings.keys.s3.is_none() {
            let body = Body::new(bytes, self.head.fields, self.gate.listener.added.max_body_bytes);
            let content = Content::Whole(&body);
            return self.judge(
                &settings.extract(&self.request, content, scratch),
                content,
                login,
                scratch,
            );
        }
        let keys = match delete_objects::keys(bytes) {
            Ok(keys) => keys,
            Err(error) if settings.only_observes() => return self.waive_unread_keys(error.0, login, scratch),
            Err(error) => return Err(self.refuse(Answer::new(Reason::BadRequest, error.0), None)),
        };
        let content = Content::Keys(&keys);
        self.judge(
            &settings.extract(&self.request, content, scratch),
            content,
            login,
            scratch,
        )
    }

    /// A listener that only observes forwards a `DeleteObjects` whose keys it can't read.
    fn waive_unread_keys(
        &self,
        detail: &'static str,
        login: Option<&LoggedIn<'_>>,
        scratch: &mut Scratch,
    ) -> Result<Plan<'a>, RefusedRequest<'a>> {
        let judged = self
            .gate
            .settings
            .extract(&self.request, Content::OverLimit, scratch);
        scratch.claims.waive_flaw(Reason::BadRequest, detail);
        self.judge(&judged, Content::OverLimit, login, scratch)
    }

    /// Only a rule or a listener that observes lets such a request pass.
    fn judge_over_limit(
        &self,
        limit: Limit,
        login: Option<&LoggedIn<'_>>,
        scratch: &mut Scratch,
    ) -> Result<Plan<'a>, RefusedRequest<'a>> {
        let judged = self
            .gate
            .settings
            .extract(&self.request, Content::OverLimit, scratch);
        if judged.needs_keys && self.gate.settings.only_observes() {
            scratch.claims.waive_flaw(Reason::BadRequest, OVER_LIMIT);
        } else if judged.needs_keys || matches!(scratch.claims.verdict(), Verdict::Refuse(_)) {
            return Err(self.refuse(limit.answer(self.gate), judged.rule));
        }
        self.judge(&judged, Content::OverLimit, login, scratch)
    }
}

impl<'a, S: ClientSide> Client<'a, S> {
    /// Judges a request again whose body is in the outbox, or has stopped at a limit.
    pub(super) fn judge_again(
        &mut self,
        plan: &mut Plan<'a>,
        awaited: &AwaitedBody<'a>,
        limit: Option<Limit>,
    ) -> Result<(), RefusedRequest<'a>> {
        let mut storage = HeaderStorage::new();
        let head = parse_request_with(&awaited.head, &mut storage, self.gate.settings.flaws())
            .map_err(|error| RefusedRequest::unread(error.into()))?;
        let incoming = Incoming::new(self.gate, self.peer, &head, awaited.head.len());
        let Workspace { outbox, scratch, .. } = &mut *self.space;
        let login = awaited.login.as_ref();
        let judged = match limit {
            // The body may have taken long. Meanwhile a newer holder may have written under other names.
            _ if self.gate.sessions.is_overruled() => {
                Err(incoming.refuse(Answer::new(Reason::Draining, RELOADED), plan.rule))
            }
            Some(limit) => incoming.judge_over_limit(limit, login, scratch),
            None => incoming.judge_body(
                &payload(&outbox.filled()[awaited.body_at..], head.framing),
                login,
                scratch,
            ),
        }?;
        *plan = judged;
        if plan.facts.write {
            plan.facts.body_end = BodyEnd::of(&head);
        }
        // The gate has asked for the body already.
        plan.facts.expect_continue &= self.side.first_byte().is_none();
        Ok(())
    }
}

const RELOADED: &str = "a reload has changed the rules while the body was arriving; send the request again";
const OVER_LIMIT: &str = "the body of this DeleteObjects is larger than the gate reads";
