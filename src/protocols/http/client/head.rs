//! From the head of a request to its [`Plan`]: the login, the rules, and the head that the backend gets. Nothing here
//! waits, looks at a mark or sends a byte.

#![expect(clippy::result_large_err, reason = "the callers take it apart at once")]

use super::refusal::{RefusedRequest, Unplanned, by_rules};
use super::{Client, Deletion, Peer, Plan, Workspace, claim, warn};
use crate::base::{Buf, Reason};
use crate::config::EXCLUDED_CLIENT;
use crate::decide::rules::{Request, Rule, Scratch, why};
use crate::gate::{LoginFailure, ONLY_READS, OUTDATED};
use crate::protocols::http::answer::Answer;
use crate::protocols::http::body_end::BodyEnd;
use crate::protocols::http::credentials::SignedChunks;
use crate::protocols::http::exchange::open_request;
use crate::protocols::http::login::LoggedIn;
use crate::protocols::http::referer;
use crate::protocols::http::request::{Facts, refuse_upgrade};
use crate::protocols::http::side::ClientSide;
use crate::protocols::http::{Errors, Gate};
use crate::wire::http1::{Forwarded, HeaderStorage, RequestHead, parse_request, write_request_head};
use crate::wire::login::Flaw;

impl<'a, S: ClientSide> Client<'a, S> {
    /// Reads the head and judges it by the rules. Leaves in the outbox what has come of the request for the
    /// backend.
    pub(super) fn read_head(&mut self) -> Result<Plan<'a>, Unplanned<'a>> {
        self.space.line.clear();
        let mut storage = HeaderStorage::new();
        let head = parse_request(self.side.head(), &mut storage)
            .map_err(|error| Unplanned::Refused(RefusedRequest::unread(error.into())))?;
        let incoming = Incoming::new(self.gate, self.peer, &*self.side, &head);
        incoming.note_in(self.space);
        let mut plan = incoming.plan(self.space)?;
        drop(head);

        // Before anything is raised or sent, because a malformed request must do neither.
        let chunks = plan.chunks.as_deref_mut();
        open_request(self.side, chunks, &plan.facts, &mut self.space.outbox, self.gate)
            .map_err(|answer| Unplanned::refused(answer, plan.facts, plan.rule))?;
        Ok(plan)
    }
}

/// A request whose head is parsed, but not judged yet. The head's bytes live for `'h`.
struct Incoming<'a, 'r, 'h, S> {
    gate: &'a Gate,
    peer: &'h Peer,
    side: &'h S,
    head: &'r RequestHead<'h, 'h>,
    /// What the rules read. For a claim, it has the method that the claim names.
    request: Request<'h>,
    /// The target without its query, which can hold a token or a signature.
    path: &'h str,
    facts: Facts,
    /// Why the request's `Fencegate-Claim` is malformed.
    bad_claim: Option<&'static str>,
    is_question: bool,
}

impl<'a, 'r, 'h, S: ClientSide> Incoming<'a, 'r, 'h, S> {
    fn new(gate: &'a Gate, peer: &'h Peer, side: &'h S, head: &'r RequestHead<'h, 'h>) -> Self {
        let claim = claim::method(head);
        let claimed_method = claim.unwrap_or_default();
        let request = Request {
            method: claimed_method.unwrap_or(head.method),
            ..peer.request(head)
        };
        let query_at = memchr::memchr(b'?', head.target.as_bytes());
        Incoming {
            gate,
            peer,
            side,
            head,
            path: query_at.map_or(head.target, |at| &head.target[..at]),
            facts: facts_of(gate, side, head, claimed_method),
            bad_claim: claim.err(),
            is_question: claimed_method.is_some() && claim::is_question(&request),
            request,
        }
    }

    /// Keeps what the log and the answer need when the head is gone.
    fn note_in(&self, space: &mut Workspace) {
        space.line.note(self.head.method, self.path);
        space.line.note_statement(self.head);
        if self.facts.write || self.gate.settings.site().is_some() {
            space.origin.note(self.head, self.peer.secure);
        }
        space.path.clear();
        if self.gate.settings.keys.errors == Errors::S3 {
            space.path.push_str(self.path);
        }
    }

    /// The first check that fails gives the answer. Leaves the claims in the scratch, and the head in the outbox.
    fn plan(&self, space: &mut Workspace) -> Result<Plan<'a>, Unplanned<'a>> {
        self.check_form().map_err(|answer| self.refuse(answer, None))?;
        let login = self.log_in(space)?;
        warn::of_s3(self.gate, &self.request, self.path);
        self.check_sender().map_err(|answer| self.refuse(answer, None))?;

        let judged = self
            .gate
            .settings
            .extract(&self.request, None, &mut space.scratch);
        let mut plan = self.judge(judged.rule, login.as_ref(), &mut space.scratch)?;

        let refuse = |answer| self.refuse(answer, judged.rule);
        let outbox = &mut space.outbox;
        self.write_head(outbox).map_err(refuse)?;
        plan.chunks = self
            .check_signable(outbox, login.as_ref(), judged.bucket)
            .map_err(refuse)?;
        if judged.needs_keys && !self.facts.claims {
            let deletion = Deletion::new(self.side.head(), outbox.len(), self.facts.framing);
            plan.deletion = Some(deletion.map_err(refuse)?);
        }
        Ok(plan)
    }

    /// Whether the gate takes this kind of request now, from any client.
    fn check_form(&self) -> Result<(), Answer> {
        if self.facts.write && self.gate.sessions.is_outdated_for(self.request.from.ip) {
            return Err(Answer::new(Reason::Draining, OUTDATED));
        }
        refuse_upgrade(self.head, &self.gate.settings)?;
        match self.bad_claim {
            Some(detail) => Err(Answer::new(Reason::BadRequest, detail)),
            None => Ok(()),
        }
    }

    /// `None` if the request needs no login.
    fn log_in(&self, space: &mut Workspace) -> Result<Option<LoggedIn<'a>>, Unplanned<'a>> {
        if !self.gate.listener.access.checks_logins() {
            return Ok(None);
        }
        let login = match LoggedIn::check(self.gate, self.head, &mut space.login) {
            Ok(login) => login,
            // A question changes nothing.
            Err(LoginFailure::Flawed(Flaw::Missing)) if self.is_question => return Ok(None),
            Err(failure) => return Err(Unplanned::Stranger(failure, self.facts)),
        };
        space.line.stated.set_login(&login.client.name);
        if !self.is_question && !login.allows(&self.facts) {
            return Err(self.refuse(Answer::new(Reason::NotAllowed, ONLY_READS), None));
        }
        Ok(Some(login))
    }

    /// Whether this client may use the gate's credentials.
    fn check_sender(&self) -> Result<(), Answer> {
        match self.gate.settings.credentials() {
            Some(credentials) if !credentials.allow(&self.request.from) => {
                Err(Answer::new(Reason::NotAllowed, EXCLUDED_CLIENT))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Acts on the verdict of the claims in the scratch. A question gets a report in place of a refusal.
    fn judge(
        &self,
        rule: Option<&'a Rule>,
        login: Option<&LoggedIn<'_>>,
        scratch: &mut Scratch,
    ) -> Result<Plan<'a>, Unplanned<'a>> {
        let report = self
            .is_question
            .then(|| claim::report(self.gate, &self.request, scratch, login.is_some()));
        if login.is_some_and(|login| !login.may_raise(&scratch.claims)) {
            scratch.claims.forget_tokens();
        }
        if !self.is_question {
            self.check_verdict(rule, scratch)
                .map_err(|answer| self.refuse(answer, rule))?;
        }
        Ok(Plan {
            facts: self.facts,
            rule,
            raised: false,
            uncompared: warn::uncompared(self.gate, &self.request, None, scratch),
            deletion: None,
            chunks: None,
            report,
        })
    }

    fn check_verdict(&self, rule: Option<&Rule>, scratch: &mut Scratch) -> Result<(), Answer> {
        let Some(mut refusal) = by_rules(self.gate, scratch, rule) else {
            return Ok(());
        };
        if self.facts.claims
            && rule.is_none()
            && let Some(near) = why::nearly(&self.gate.settings.rules, &self.request, scratch)
        {
            refusal.detail += &format!("; {near}");
        }
        Err(refusal.into())
    }

    /// Begins the outbox with the head for the backend.
    fn write_head(&self, outbox: &mut Buf) -> Result<(), Answer> {
        let settings = &self.gate.settings;
        let forwarded = Forwarded {
            client_ip: &self.peer.ip,
            proto: if self.peer.secure { "https" } else { "http" },
            via: self.peer.version,
        };
        let forwarded = settings.keys.forwarded.then_some(&forwarded);
        outbox.clear();
        outbox.take_spare_up_to(self.side.buffer_max());
        write_request_head(outbox.end(), self.head, forwarded, self.facts.upgrade);
        match settings.site() {
            Some(site) if !self.facts.claims => site.name_in(outbox.end(), self.head.host),
            Some(_) | None => Ok(()),
        }
    }

    /// Whether the gate's secrets can be put on the head in the outbox. Returns the rewriter of a signed body.
    fn check_signable(
        &self,
        outbox: &mut Buf,
        login: Option<&LoggedIn<'_>>,
        bucket: Option<&str>,
    ) -> Result<Option<Box<SignedChunks>>, Answer> {
        let settings = &self.gate.settings;
        let Some(credentials) = settings.credentials().filter(|_| !self.is_question) else {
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

    fn refuse(&self, answer: Answer, rule: Option<&'a Rule>) -> Unplanned<'a> {
        Unplanned::refused(answer, self.facts, rule)
    }
}

/// The facts of the head, and what the gate's settings and a claim change in them.
fn facts_of(
    gate: &Gate,
    side: &impl ClientSide,
    head: &RequestHead<'_, '_>,
    claimed_method: Option<&str>,
) -> Facts {
    let settings = &gate.settings;
    let mut facts = Facts::of(head, side.head().len(), &settings.rules);
    // With credentials, the backend never sees the client's login.
    facts.connection_auth &= settings.credentials().is_none();
    if let Some(method) = claimed_method {
        facts.claims = true;
        facts.write = !settings.rules.is_safe(method);
    }
    if facts.write {
        // A request that has come whole nearly always leaves by one system call.
        facts.body_end = match side.has_come(head.framing) {
            true => BodyEnd::Unknown,
            false => BodyEnd::of(head),
        };
    }
    facts
}
