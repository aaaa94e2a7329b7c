//! One request of a client, on its way to the backend and back. HTTP/1.1 and HTTP/2 look the same here: both
//! are a [`ClientSide`].
//!
//! `admit.rs` compares the tokens. `claim.rs` answers requests that only claim a resource. `keys.rs` reads
//! the keys of S3's `DeleteObjects`. `refusal.rs` tells the client why its request doesn't go through. `line.rs` keeps the request's first line for the log.
//! `warn.rs` notices gaps in the configuration.
//! `cut.rs` follows a cut write to its end.

mod admit;
mod claim;
mod cut;
mod keys;
mod line;
mod refusal;
mod warn;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::SystemTime;

use self::keys::Deletion;
use self::line::Line;
use self::refusal::{RefusedRequest, Unplanned};
use super::answer::Answer;
use super::body_end::BodyEnd;
use super::credentials::SignedChunks;
use super::exchange::{Answered, Exchange, Failure, RequestInfo, open_request};
use super::login::LoggedIn;
use super::redirect::Origin;
use super::request::{Facts, refuse_upgrade};
use super::side::{ClientSide, Next};
use super::{Core, Errors, Gate, Settings};
use crate::base::{Buf, ClientCert, Reason};
use crate::config::EXCLUDED_CLIENT;
use crate::decide::rules::verdict::Verdict;
use crate::decide::rules::{self, Judged, Rule, Scratch, why};
use crate::gate::admission::Refusal;
use crate::gate::report::fencing;
use crate::gate::upstream::{Conn, Use};
use crate::gate::{LoginFailure, ONLY_READS, OUTDATED};
use crate::marks::keeper::Work;
use crate::net::Alarm;
use crate::observe::Uncompared;
use crate::report::Report;
use crate::wire::http1::{Forwarded, HeaderStorage, RequestHead, parse_request, write_request_head};
use crate::wire::login::Flaw;

/// A client with one request, and the gate that the request began with.
pub struct Client<'a, S> {
    pub gate: &'a Arc<Gate>,
    pub core: &'a Core,
    pub peer: &'a Peer,
    pub side: &'a mut S,
    pub space: &'a mut Workspace,
}

/// The client at the other end of a connection.
#[derive(Clone, Debug)]
pub struct Peer {
    /// The address. An IPv4 address is never written as IPv6.
    pub address: IpAddr,
    /// The address as text, for `X-Forwarded-For`.
    pub ip: String,
    /// Whether TLS protects the connection.
    pub secure: bool,
    /// The version of HTTP that the client speaks, for `Via`.
    pub version: &'static str,
    /// The names in its verified certificate; `None` if the client showed no certificate.
    pub cert: Option<Arc<ClientCert>>,
}

/// Room that the requests of a client use one after the other.
#[derive(Debug, Default)]
pub struct Workspace {
    pub alarm: Alarm,
    /// Bytes for the backend.
    pub outbox: Buf,
    scratch: Scratch,
    /// A backend connection that was authenticated for this client. No other client may use it.
    own: Option<Conn>,
    /// The path of the current request; empty if refusals don't name it.
    path: String,
    /// The first line of the current request, for the log.
    line: Line,
    /// How the client has named the gate in the current request, if that is a write.
    origin: Origin,
    /// Room for the check of a login.
    login: Vec<u8>,
}

impl Workspace {
    /// Makes it ready for another client.
    pub fn leave(&mut self) {
        self.own = None;
        self.login.clear();
        self.login.shrink_to(crate::base::buf::BUF_MIN);
        self.outbox.clear();
        self.outbox.release();
    }
}

/// A request that the rules let through, or whose tokens are still to be compared.
struct Plan<'a> {
    facts: Facts,
    rule: Option<&'a Rule>,
    /// The request was the first one to present its token.
    raised: bool,
    /// The request is a write whose token no fence compares.
    uncompared: Option<Uncompared>,
    /// The request's keys are in its body.
    deletion: Option<Box<Deletion>>,
    /// Rewrites a body that the client has signed. A `DeleteObjects` with such a body is refused.
    chunks: Option<Box<SignedChunks>>,
    /// The request is a question, and this is its answer.
    report: Option<Box<Report>>,
}

impl Peer {
    /// What the rules read of this client's request.
    fn request<'a>(&'a self, head: &RequestHead<'a, 'a>) -> rules::Request<'a> {
        rules::Request {
            method: head.method,
            target: head.target,
            host: head.host,
            fields: head.fields,
            from: rules::Sender {
                ip: self.address,
                cert: self.cert.as_deref(),
            },
        }
    }
}

impl<'a, S: ClientSide> Client<'a, S> {
    /// Serves one request, whose head has come.
    pub async fn handle(&mut self) -> Next {
        let mut plan = match self.read() {
            Ok(plan) => plan,
            Err(why) => return Box::pin(self.refuse_head(why)).await,
        };
        if plan.deletion.is_some() {
            // Boxed, like all that is rare and large.
            match Box::pin(self.judge_keys(&mut plan)).await {
                Ok(()) => {}
                Err(Some(refusal)) => return Box::pin(self.refuse(refusal)).await,
                Err(None) => return Next::Reset,
            }
        }
        if let Some(report) = plan.report.take() {
            return Box::pin(self.answer_question(plan.facts, &report)).await;
        }
        // Before the tokens are compared, because a request that can't be signed must not raise a mark.
        if let Some(role) = &self.gate.listener.role
            && let Err(why) = role.check(SystemTime::now())
        {
            return Box::pin(self.refuse_plan(&plan, why.into())).await;
        }
        if plan.facts.fencing.is_some() && plan.facts.write {
            plan.facts.fencing = Some(fencing(&self.space.scratch.claims));
        }
        let facts = plan.facts;
        let keeper = self.gate.current_keeper.local();
        let admitted = match self.admit_open(&keeper.0, &plan) {
            Some(flight) => flight,
            None => match Box::pin(self.admit(&keeper.0, &mut plan)).await {
                Ok(flight) => flight,
                Err(answer) => return Box::pin(self.refuse_plan(&plan, answer)).await,
            },
        };
        let mut flight = admitted.settles_after(self.gate.listener.upstream.settle_after);
        if let Some(write) = plan.uncompared.take_if(|_| !facts.claims) {
            self.gate
                .decisions(None)
                .warnings
                .passed(write, self.peer.address);
        }
        if facts.claims {
            drop(flight);
            return Box::pin(self.grant(facts, plan.rule)).await;
        }
        let _busy = (!flight.is_fenced_write()).then(|| keeper.0.work.busy(Work::Request));
        let mut at_hand = match self.space.own.take() {
            Some(mut own) => own.again().then_some(own),
            None if facts.connection_auth => None,
            None => self.core.pool.take(Use::of(&flight)),
        };
        loop {
            let conn = match at_hand.take() {
                Some(conn) => conn,
                // Boxed, because it is rare and large. Otherwise it would take half the room of each request
                // in flight.
                None => match Box::pin(self.connect(&flight, &plan)).await {
                    Ok(conn) => conn,
                    Err(answer) => return Box::pin(self.refuse_plan(&plan, answer)).await,
                },
            };
            if let Some(credentials) = self.gate.settings.credentials()
                && let Err(answer) = credentials.current().authorize(&mut self.space.outbox)
            {
                drop((flight, conn));
                return Box::pin(self.refuse_plan(&plan, answer)).await;
            }
            let Workspace {
                alarm,
                outbox,
                scratch,
                origin,
                ..
            } = &mut *self.space;
            let about = RequestInfo {
                facts,
                names: scratch,
                rule: plan.rule,
                origin: self
                    .gate
                    .settings
                    .checks_redirects(facts.write, plan.rule)
                    .then_some(origin),
            };
            let chunks = plan.chunks.as_deref_mut();
            let mut exchange = Exchange::new(
                self.gate, self.core, self.side, alarm, outbox, chunks, about, flight, conn,
            );
            // `run` only borrows it, or the task would need room for two.
            let outcome = exchange.run().await;
            let (cut_write, cut_reason) = (exchange.cut_write(), exchange.cut_reason);
            self.gate
                .check_duration(1, exchange.write_took, self.peer.address);
            drop(exchange);
            if let Some(reason) = cut_reason {
                self.log_cut(reason);
            }
            match outcome {
                Ok(Answered { next, own }) => {
                    self.space.own = own;
                    self.side.forget_head();
                    return next;
                }
                Err(failure) if let Some(write) = cut_write => {
                    return Box::pin(self.end_cut_write(&plan, *write, failure)).await;
                }
                Err(Failure::Reset) => return Next::Reset,
                Err(Failure::Refused(answer)) => return Box::pin(self.refuse_plan(&plan, answer)).await,
                Err(Failure::Unsent(unsent)) => flight = unsent,
                Err(Failure::Unanswered(unanswered)) => {
                    flight = unanswered;
                    plan = match self.read() {
                        Ok(plan) => plan,
                        Err(why) => return Box::pin(self.refuse_head(why)).await,
                    };
                }
            }
        }
    }

    /// Reads the head and judges it by the rules. Leaves in the outbox what has come of the request for the
    /// backend.
    #[expect(clippy::result_large_err, reason = "its caller takes it apart at once")]
    fn read(&mut self) -> Result<Plan<'a>, Unplanned<'a>> {
        let gate: &'a Arc<Gate> = self.gate;
        let settings: &'a Settings = &gate.settings;
        let mut storage = HeaderStorage::new();
        let Workspace {
            outbox,
            scratch,
            path,
            line,
            origin,
            login,
            ..
        } = &mut *self.space;
        line.clear();
        let raw = self.side.head();
        let head = parse_request(raw, &mut storage)
            .map_err(|error| Unplanned::Refused(RefusedRequest::unread(error.into())))?;
        let mut facts = Facts::of(&head, raw.len(), &settings.rules);
        // With credentials, the backend never sees the client's login.
        facts.connection_auth &= settings.credentials().is_none();
        let claimed = claim::method(&head);
        if let Ok(Some(method)) = claimed {
            (facts.claims, facts.write) = (true, !settings.rules.is_safe(method));
        }
        // Never the query: it can hold a token or a signature.
        let asked_path =
            memchr::memchr(b'?', head.target.as_bytes()).map_or(head.target, |at| &head.target[..at]);
        line.note(head.method, asked_path);
        line.note_statement(&head);
        if facts.write {
            origin.note(&head, self.peer.secure);
            // A request that has come whole nearly always leaves by one system call.
            facts.body_end = match self.side.has_come(head.framing) {
                true => BodyEnd::Unknown,
                false => BodyEnd::of(&head),
            };
        }
        path.clear();
        if settings.keys.errors == Errors::S3 {
            path.push_str(asked_path);
        }
        let refuse = |answer, rule| {
            Unplanned::Refused(RefusedRequest {
                answer,
                facts: Some(facts),
                rule,
            })
        };
        if facts.write && gate.sessions.has_stricter_rules() {
            return Err(refuse(Answer::new(Reason::Draining, OUTDATED), None));
        }
        refuse_upgrade(&head, settings).map_err(|answer| refuse(answer, None))?;
        let claimed = claimed.map_err(|detail| refuse(Answer::new(Reason::BadRequest, detail), None))?;
        let request = rules::Request {
            method: claimed.unwrap_or(head.method),
            ..self.peer.request(&head)
        };
        let is_question = facts.claims && claim::is_question(&request);
        let checked = gate
            .listener
            .access
            .checks_logins()
            .then(|| LoggedIn::check(gate, &head, login));
        let logged_in = match checked.transpose() {
            Ok(logged_in) => logged_in,
            // A question changes nothing.
            Err(LoginFailure::Flawed(Flaw::Missing)) if is_question => None,
            Err(failure) => return Err(Unplanned::Stranger(failure, facts)),
        };
        if let Some(logged_in) = &logged_in {
            line.stated.set_login(&logged_in.client.name);
            if !is_question && !logged_in.allows(&facts) {
                return Err(refuse(Answer::new(Reason::NotAllowed, ONLY_READS), None));
            }
        }
        warn::of_s3(gate, &request, asked_path);
        if settings
            .credentials()
            .is_some_and(|credentials| !credentials.allow(&request.from))
        {
            return Err(refuse(Answer::new(Reason::NotAllowed, EXCLUDED_CLIENT), None));
        }
        let Judged {
            rule,
            bucket,
            needs_keys,
            ..
        } = settings.extract(&request, None, scratch);
        let report = is_question.then(|| claim::report(gate, &request, scratch, logged_in.is_some()));
        if logged_in
            .as_ref()
            .is_some_and(|login| !login.may_raise(&scratch.claims))
        {
            scratch.claims.forget_tokens();
        }
        if report.is_none()
            && let Some(mut refusal) = Self::refusal(gate, scratch, rule)
        {
            if facts.claims
                && rule.is_none()
                && let Some(near) = why::nearly(&settings.rules, &request, scratch)
            {
                refusal.detail += &format!("; {near}");
            }
            return Err(refuse(refusal.into(), rule));
        }
        let uncompared = warn::uncompared(gate, &request, None, scratch);
        outbox.clear();
        outbox.take_spare_up_to(self.side.buffer_max());
        let forwarded = Forwarded {
            client_ip: &self.peer.ip,
            proto: if self.peer.secure { "https" } else { "http" },
            via: self.peer.version,
        };
        write_request_head(
            outbox.end(),
            &head,
            settings.keys.forwarded.then_some(&forwarded),
            facts.upgrade,
        );
        if let Some(site) = settings.site().filter(|_| !facts.claims) {
            let named = site.name_in(outbox.end(), head.host);
            named.map_err(|answer| refuse(answer, rule))?;
        }
        drop(head);
        let mut chunks = None;
        if let Some(credentials) = settings.credentials().filter(|_| report.is_none()) {
            if let Some(logged_in) = &logged_in {
                logged_in.keep_body_hash(outbox);
            }
            let checked = credentials.current().check(outbox, bucket);
            chunks = checked.map_err(|answer| refuse(answer, rule))?;
        }
        let deletion = (needs_keys && !facts.claims).then(|| Deletion::new(raw, outbox.len(), facts.framing));
        let deletion = deletion.transpose().map_err(|answer| refuse(answer, rule))?;
        // Before anything is raised or sent, because a malformed request must do neither.
        let opened = open_request(self.side, chunks.as_deref_mut(), &facts, outbox, gate);
        opened.map_err(|answer| refuse(answer, rule))?;
        Ok(Plan {
            facts,
            rule,
            raised: false,
            uncompared,
            deletion,
            chunks,
            report,
        })
    }

    /// Why the rules refuse the request whose claims are in the scratch, if they do.
    #[inline]
    fn refusal(gate: &Gate, scratch: &Scratch, rule: Option<&Rule>) -> Option<Refusal> {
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
}
