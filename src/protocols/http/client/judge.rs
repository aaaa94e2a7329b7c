//! Part of the first step of an HTTP request. The rules have extracted its claims (each a resource with its token), and
//! have given a verdict such as pass, compare or refuse. This file turns that verdict into a [`RequestPlan`] or a
//! refusal. No token is compared yet.
//!
//! If a rule needs the request's body, the request is judged twice: first by its head, and again when the body has arrived.

#![expect(clippy::result_large_err, reason = "the callers take it apart at once")]

use super::body::{AwaitedBody, BodyLimit, payload};
use super::head::IncomingRequest;
use super::refusal::{RefusedRequest, refusal_by_rules};
use super::{RequestHandler, RequestPlan, RequestWorkspace, claim, warn};
use crate::base::Reason;
use crate::decide::rules::verdict::Verdict;
use crate::decide::rules::{RequestContent, RuleScratch, S3Extraction};
use crate::gate::admission::Refusal;
use crate::gate::{OUTDATED_SESSION_MESSAGE, READ_ONLY_LOGIN};
use crate::protocols::http::body_end::BodyEnd;
use crate::protocols::http::gate_response::HttpRefusal;
use crate::protocols::http::login::CheckedHttpLogin;
use crate::protocols::http::request::RequestFacts;
use crate::protocols::http::side::ClientSide;
use crate::wire::body::LazyBody;
use crate::wire::delete_objects;
use crate::wire::http1::{HeaderStorage, parse_request_with};

impl<'a> IncomingRequest<'a, '_, '_> {
    /// Acts on the verdict for the claims in `scratch`. A request for a report gets that report in place of a refusal.
    /// If a rule needs the body, the plan is only provisional.
    #[inline(always)] // otherwise each request copies the result
    pub(super) fn judge(
        &self,
        judged: &S3Extraction<'a, '_>,
        content: RequestContent<'_>,
        login: Option<&CheckedHttpLogin<'_>>,
        scratch: &mut RuleScratch,
    ) -> Result<RequestPlan<'a>, RefusedRequest<'a>> {
        let mut plan = RequestPlan {
            facts: self.facts,
            rule: judged.rule,
            raised: false,
            uncompared: None,
            awaited_body: None,
            chunks: None,
            report: None,
        };
        if scratch.claims.needs_body() && matches!(content, RequestContent::Unread) {
            return Ok(plan);
        }
        if self.gate.settings.only_observes() {
            self.gate
                .settings
                .waive_head_violation(self.head, &mut scratch.claims);
        }
        plan.facts.set_write(judged.write, self.request.method);
        let facts = plan.facts;
        let refuse = |rejection, rule| RefusedRequest {
            rejection,
            facts: Some(facts),
            rule,
        };
        self.check_access(&facts, login)
            .map_err(|rejection| refuse(rejection, None))?;
        if self.is_report_query {
            plan.report = Some(claim::report(
                self.gate,
                (&self.request, content),
                scratch,
                login.is_some(),
            ));
        }
        if login.is_some_and(|login| !login.tokens_count(&scratch.claims)) {
            scratch.claims.forget_tokens();
        }
        if !self.is_report_query
            && let Some(refusal) = refusal_by_rules(self.gate, scratch, judged.rule)
        {
            return Err(refuse(self.explain(refusal, judged, content), judged.rule));
        }
        plan.uncompared = warn::sample_uncompared_write(self.gate, &self.request, content, scratch);
        Ok(plan)
    }

    /// Checks that this client may send such a request now. A request keeps the rules that were current when it began.
    /// After a reload, the new rules may count it as a write although those older rules count it as a read.
    #[inline]
    fn check_access(
        &self,
        facts: &RequestFacts,
        login: Option<&CheckedHttpLogin<'_>>,
    ) -> Result<(), HttpRefusal> {
        if (facts.write || self.facts.write) && self.gate.sessions.is_outdated_for(self.peer.host) {
            return Err(HttpRefusal::new(Reason::Draining, OUTDATED_SESSION_MESSAGE));
        }
        match login {
            Some(login) if !self.is_report_query && !login.allows(facts) => {
                Err(HttpRefusal::new(Reason::NotAllowed, READ_ONLY_LOGIN))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Adds details to a refusal of the rules, such as the first refused key or the nearest rule.
    #[cold]
    fn explain(
        &self,
        mut refusal: Refusal,
        judged: &S3Extraction<'_, '_>,
        content: RequestContent<'_>,
    ) -> HttpRefusal {
        match content {
            RequestContent::Whole(body) if body.is_too_large() && refusal.reason == Reason::BadRequest => {
                return BodyLimit::Size.refusal(self.gate);
            }
            RequestContent::Keys(keys)
                if let Some(index) = judged.key.filter(|_| refusal.resource.is_none()) =>
            {
                refusal.detail += &format!("; the first key that is refused is {:?}", keys[index]);
            }
            _ => {}
        }
        if self.facts.claims
            && judged.rule.is_none()
            && let Some(near) = self
                .gate
                .settings
                .rules
                .describe_nearest_rule(&self.request, content)
        {
            refusal.detail += &format!("; {near}");
        }
        refusal.into()
    }

    fn judge_body(
        &self,
        bytes: &[u8],
        login: Option<&CheckedHttpLogin<'_>>,
        scratch: &mut RuleScratch,
    ) -> Result<RequestPlan<'a>, RefusedRequest<'a>> {
        let settings = &self.gate.settings;
        if settings.keys.s3.is_none() {
            let body = LazyBody::new(
                bytes,
                self.head.fields,
                self.gate.settings.keys.limits.max_body_bytes,
            );
            let content = RequestContent::Whole(&body);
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
            Err(error) => return Err(self.refuse(HttpRefusal::new(Reason::BadRequest, error.0), None)),
        };
        let content = RequestContent::Keys(&keys);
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
        login: Option<&CheckedHttpLogin<'_>>,
        scratch: &mut RuleScratch,
    ) -> Result<RequestPlan<'a>, RefusedRequest<'a>> {
        let judged = self
            .gate
            .settings
            .extract(&self.request, RequestContent::OverLimit, scratch);
        scratch.claims.waive_violation(Reason::BadRequest, detail);
        self.judge(&judged, RequestContent::OverLimit, login, scratch)
    }

    /// Judges a request whose body has exceeded a limit. It passes only if its rule or its listener only observes.
    fn judge_over_limit(
        &self,
        limit: BodyLimit,
        login: Option<&CheckedHttpLogin<'_>>,
        scratch: &mut RuleScratch,
    ) -> Result<RequestPlan<'a>, RefusedRequest<'a>> {
        let judged = self
            .gate
            .settings
            .extract(&self.request, RequestContent::OverLimit, scratch);
        if judged.needs_keys && self.gate.settings.only_observes() {
            scratch.claims.waive_violation(Reason::BadRequest, OVER_LIMIT);
        } else if judged.needs_keys || matches!(scratch.claims.verdict(), Verdict::Refuse(_)) {
            return Err(self.refuse(limit.refusal(self.gate), judged.rule));
        }
        self.judge(&judged, RequestContent::OverLimit, login, scratch)
    }
}

impl<'a, S: ClientSide> RequestHandler<'a, S> {
    /// Judges a request a second time, when its body is in the outbox or has exceeded `limit`.
    pub(super) fn judge_again(
        &mut self,
        plan: &mut RequestPlan<'a>,
        awaited: &AwaitedBody<'a>,
        limit: Option<BodyLimit>,
    ) -> Result<(), RefusedRequest<'a>> {
        let mut storage = HeaderStorage::new();
        let head = parse_request_with(&awaited.head, &mut storage, self.gate.settings.violation_policy())
            .map_err(|error| RefusedRequest::of_unparsed_head(error.into()))?;
        let incoming = IncomingRequest::new(self.gate, self.peer, &head, awaited.head.len());
        let RequestWorkspace { outbox, scratch, .. } = &mut *self.space;
        let login = awaited.login.as_ref();
        let judged = match limit {
            // A reload has made the rules stricter while the body arrived. The new rules may name the resources
            // differently, and a newer lock holder may already have written under those names.
            _ if self.gate.sessions.has_stricter_successor() => {
                Err(incoming.refuse(HttpRefusal::new(Reason::Draining, RELOADED), plan.rule))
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
        // If the body has begun, the gate has already sent its own `100 Continue`.
        plan.facts.expect_continue &= self.side.first_byte().is_none();
        Ok(())
    }
}

const RELOADED: &str = "a reload has changed the rules while the body was arriving; send the request again";
const OVER_LIMIT: &str = "the body of this DeleteObjects is larger than the gate reads";
