//! The first step of an HTTP request: parses its head (request line and headers), checks the login, applies the rules,
//! and writes the head that the backend will get. The result is a [`RequestPlan`]. Nothing here waits or sends a byte.
//! The rules only extract the request's resources and tokens. `admit.rs` compares the tokens afterwards.

#![expect(clippy::result_large_err, reason = "the callers take it apart at once")]

use super::body::AwaitedBody;
use super::refusal::{HeadRejection, RefusedRequest};
use super::{HttpPeer, RequestHandler, RequestPlan, RequestWorkspace, claim, warn};
use crate::base::{ByteBuf, Reason};
use crate::config::EXCLUDED_CLIENT;
use crate::decide::rules::{HttpRule, HttpRuleInput, RequestContent};
use crate::gate::LoginFailure;
use crate::protocols::http::body_end::BodyEnd;
use crate::protocols::http::credentials::SignedChunks;
use crate::protocols::http::exchange::open_request;
use crate::protocols::http::gate_response::HttpRefusal;
use crate::protocols::http::login::CheckedHttpLogin;
use crate::protocols::http::referer;
use crate::protocols::http::request::RequestFacts;
use crate::protocols::http::side::ClientSide;
use crate::protocols::http::site::set_host_to_store;
use crate::protocols::http::{ErrorFormat, HttpGate};
use crate::wire::body::LazyBody;
use crate::wire::http1::{
    ForwardedFields, HeaderStorage, RequestHead, parse_request_with, write_request_head,
};
use crate::wire::login::HttpLoginError;

impl<'a, S: ClientSide> RequestHandler<'a, S> {
    /// Parses the head and applies the rules. Afterwards the outbox (the buffer for the backend) holds the part of the
    /// request that has arrived so far.
    pub(super) fn read_head(&mut self) -> Result<RequestPlan<'a>, HeadRejection<'a>> {
        self.space.log_info.clear();
        let mut storage = HeaderStorage::new();
        let head = parse_request_with(
            self.side.head(),
            &mut storage,
            self.gate.settings.violation_policy(),
        )
        .map_err(|error| HeadRejection::Refused(RefusedRequest::of_unparsed_head(error.into())))?;
        let incoming = IncomingRequest::new(self.gate, self.peer, &head, self.side.head().len());
        incoming.record_in(self.space);
        let mut plan = incoming.plan(&*self.side, self.space)?;
        drop(head);

        // The start of the body is parsed here already. A malformed request must not change a resource's highest token,
        // and no byte of it may be sent.
        let chunks = plan.chunks.as_deref_mut();
        open_request(self.side, chunks, &plan.facts, &mut self.space.outbox, self.gate)
            .map_err(|rejection| HeadRejection::refused(rejection, plan.facts, plan.rule))?;
        Ok(plan)
    }
}

/// A request whose head is parsed, but not judged yet. The head's bytes live for `'h`.
pub(super) struct IncomingRequest<'a, 'r, 'h> {
    pub(super) gate: &'a HttpGate,
    pub(super) peer: &'h HttpPeer,
    pub(super) head: &'r RequestHead<'h, 'h>,
    /// The request as the rules see it. A HEAD with `Fencegate-Claim: METHOD` is judged as if it had that method.
    pub(super) request: HttpRuleInput<'h>,
    /// The target without its query, which can hold a token or a signature.
    path: &'h str,
    pub(super) facts: RequestFacts,
    /// Why the request's `Fencegate-Claim` is malformed. See `claim.rs` for this field.
    bad_claim: Option<&'static str>,
    pub(super) is_report_query: bool,
}

impl<'a, 'r, 'h> IncomingRequest<'a, 'r, 'h> {
    #[inline(always)] // otherwise each request copies the result
    pub(super) fn new(
        gate: &'a HttpGate,
        peer: &'h HttpPeer,
        head: &'r RequestHead<'h, 'h>,
        head_len: usize,
    ) -> Self {
        let claim = claim::method(head, &gate.settings.rules);
        let claimed_method = claim.unwrap_or_default();
        let request = HttpRuleInput {
            method: claimed_method.unwrap_or(head.method),
            ..peer.request(head)
        };
        let query_at = memchr::memchr(b'?', head.target.as_bytes());
        IncomingRequest {
            gate,
            peer,
            head,
            path: query_at.map_or(head.target, |at| &head.target[..at]),
            facts: facts_of(gate, head, head_len, claimed_method),
            bad_claim: claim.err(),
            is_report_query: claimed_method.is_some() && claim::is_report_query(&request),
            request,
        }
    }

    /// Copies the details that the log and the response still need after the head is dropped.
    #[inline]
    fn record_in(&self, space: &mut RequestWorkspace) {
        space.log_info.record(self.head.method, self.path);
        space.log_info.record_stated(self.head);
        let may_write = self.facts.write || self.gate.settings.rules.allows_override;
        if may_write || self.gate.settings.site().is_some() {
            space.origin.record(self.head, self.peer.has_tls);
        }
        space.path.clear();
        if self.gate.settings.keys.errors == ErrorFormat::S3 {
            space.path.push_str(self.path);
        }
    }

    /// Runs all checks. The first one that fails decides the response. On success, `space.scratch` holds the request's
    /// resources and tokens, and the outbox holds the head.
    fn plan(
        &self,
        side: &impl ClientSide,
        space: &mut RequestWorkspace,
    ) -> Result<RequestPlan<'a>, HeadRejection<'a>> {
        self.check_syntax()
            .map_err(|rejection| self.refuse(rejection, None))?;
        let login = self.log_in(space)?;
        warn::warn_if_signed_for_s3(self.gate, &self.request, self.path);
        self.check_sender()
            .map_err(|rejection| self.refuse(rejection, None))?;

        let mut body = None;
        let content = self.content(side, &mut body);
        let judged = self
            .gate
            .settings
            .extract(&self.request, content, &mut space.scratch);
        if let Some(bucket) = judged.bucket {
            space.log_info.record_bucket(bucket);
        }
        let mut plan = self.judge(&judged, content, login.as_ref(), &mut space.scratch)?;

        let refuse = |rejection| self.refuse(rejection, judged.rule);
        let outbox = &mut space.outbox;
        self.write_head(outbox, side.buffer_max()).map_err(refuse)?;
        plan.chunks = self
            .check_signable(outbox, login.as_ref(), judged.bucket)
            .map_err(refuse)?;
        if judged.needs_keys && !self.facts.claims || space.scratch.claims.needs_body() {
            if plan.chunks.is_some() {
                return Err(refuse(HttpRefusal::new(Reason::BadRequest, SIGNED_CHUNKS)).into());
            }
            plan.awaited_body = Some(Box::new(AwaitedBody {
                head: side.head().to_vec(),
                login,
                body_at: outbox.len(),
            }));
        } else if plan.facts.write {
            // A request that has arrived completely is nearly always sent by one system call. So it doesn't matter
            // which of its bytes completes the write.
            plan.facts.body_end = match side.has_come(self.facts.framing) {
                true => BodyEnd::Unknown,
                false => BodyEnd::of(self.head),
            };
        }
        Ok(plan)
    }

    /// The part of the body that the rules can see now. A body that has arrived with its head is stored in `room`.
    #[inline]
    fn content<'b, 'c>(
        &'b self,
        side: &'b impl ClientSide,
        room: &'c mut Option<LazyBody<'b>>,
    ) -> RequestContent<'c> {
        if !self.gate.settings.rules.reads_bodies() {
            return RequestContent::Unread;
        }
        if self.facts.claims && self.facts.framing.is_empty() {
            return RequestContent::InQuery;
        }
        let bytes_max = self.gate.settings.keys.limits.max_body_bytes;
        match side.body_at_hand(self.facts.framing) {
            Some(bytes) if bytes.len() <= bytes_max => {
                RequestContent::Whole(room.insert(LazyBody::new(bytes, self.head.fields, bytes_max)))
            }
            Some(_) | None => RequestContent::Unread,
        }
    }

    /// Refuses a request that no client may send in this form, such as one with a malformed `Fencegate-Claim`.
    #[inline]
    fn check_syntax(&self) -> Result<(), HttpRefusal> {
        if let Some((reason, detail)) = self.gate.settings.head_violation(self.head)
            && !self.gate.settings.only_observes()
        {
            return Err(HttpRefusal::new(reason, detail));
        }
        match self.bad_claim {
            Some(detail) => Err(HttpRefusal::new(Reason::BadRequest, detail)),
            None => Ok(()),
        }
    }

    /// Checks the request's login. Returns `None` if the request needs none.
    #[inline]
    fn log_in(
        &self,
        space: &mut RequestWorkspace,
    ) -> Result<Option<CheckedHttpLogin<'a>>, HeadRejection<'a>> {
        if !self.gate.listener.access.checks_logins() {
            return Ok(None);
        }
        let login = match CheckedHttpLogin::check(self.gate, self.head, &mut space.login) {
            Ok(login) => login,
            // A request for a report changes nothing, so it needs no login.
            Err(LoginFailure::Invalid(HttpLoginError::Missing))
                if self.is_report_query && self.facts.framing.is_empty() =>
            {
                return Ok(None);
            }
            Err(failure) => return Err(HeadRejection::LoginFailed(failure, self.facts)),
        };
        space.log_info.stated.set_login(&login.client.name);
        Ok(Some(login))
    }

    /// Whether this client may use the gate's credentials.
    fn check_sender(&self) -> Result<(), HttpRefusal> {
        match self.gate.settings.credentials() {
            Some(credentials) if !credentials.allow(&self.request.from) => {
                Err(HttpRefusal::new(Reason::NotAllowed, EXCLUDED_CLIENT))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Begins the outbox with the head for the backend.
    #[inline]
    fn write_head(&self, outbox: &mut ByteBuf, buffer_max: usize) -> Result<(), HttpRefusal> {
        let settings = &self.gate.settings;
        let forwarded = ForwardedFields {
            client_ip: &self.peer.forwarded_for,
            proto: if self.peer.has_tls { "https" } else { "http" },
            via: self.peer.version,
        };
        let forwarded = settings.keys.forwarded.then_some(&forwarded);
        outbox.clear();
        outbox.take_spare_up_to(buffer_max);
        write_request_head(outbox.end(), self.head, forwarded, self.facts.upgrade);
        match settings.site() {
            Some(site) if !self.facts.claims => {
                let named = site.rewrite_request_head(outbox.end(), self.head.host);
                named.or_else(|rejection| settings.only_observes().then_some(()).ok_or(rejection))
            }
            None if self.head.host.is_empty() => {
                set_host_to_store(outbox.end(), &settings.keys.upstream.url);
                Ok(())
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Checks that the gate's secrets can be added to the head in the outbox. If the client has signed the chunks of
    /// its body, this returns the rewriter that removes those signatures.
    #[inline]
    fn check_signable(
        &self,
        outbox: &mut ByteBuf,
        login: Option<&CheckedHttpLogin<'_>>,
        bucket: Option<&str>,
    ) -> Result<Option<Box<SignedChunks>>, HttpRefusal> {
        let settings = &self.gate.settings;
        let Some(credentials) = settings.credentials().filter(|_| !self.is_report_query) else {
            if settings.keys.upstream.referer_file.is_some() && self.facts.write && !self.facts.claims {
                referer::check_unsigned(self.head)?;
            }
            return Ok(None);
        };
        if let Some(login) = login {
            login.keep_body_hash(outbox);
        }
        credentials.current().check(outbox, bucket)
    }

    pub(super) fn refuse(&self, rejection: HttpRefusal, rule: Option<&'a HttpRule>) -> RefusedRequest<'a> {
        RefusedRequest {
            rejection,
            facts: Some(self.facts),
            rule,
        }
    }
}

/// The facts of the head, adjusted for the gate's settings and for a `Fencegate-Claim`.
fn facts_of(
    gate: &HttpGate,
    head: &RequestHead<'_, '_>,
    head_len: usize,
    claimed_method: Option<&str>,
) -> RequestFacts {
    let settings = &gate.settings;
    let mut facts = RequestFacts::of(head, head_len, &settings.rules);
    // With credentials, the backend never sees the client's login.
    facts.connection_auth &= settings.credentials().is_none();
    if let Some(method) = claimed_method {
        facts.claims = true;
        facts.write = settings.rules.may_write(method);
    }
    facts.set_write(facts.write, claimed_method.unwrap_or(head.method));
    facts
}

const SIGNED_CHUNKS: &str = "the rule reads the body; send it without signed chunks";
