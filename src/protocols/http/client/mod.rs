//! Handles one HTTP request, from its head (request line and headers) to the end of its response. HTTP/1.1 and HTTP/2
//! look the same here: both are a [`ClientSide`].
//!
//! [`RequestHandler::handle`] leads each request through three steps:
//!
//! 1. `head.rs` reads the head, checks the login and asks the rules. `judge.rs` makes a `RequestPlan` of their verdict.
//! 2. `admit.rs` compares the tokens with the marks (each resource's highest token). The result is a flight: the permit
//!    to send the request.
//! 3. `forward.rs` sends the request to the backend, and its response to the client.
//!
//! The other files handle special cases:
//!
//! - `claim.rs` answers requests that only present a token. `body.rs` buffers a body that the rules have to see.
//! - `refusal.rs` tells the client why its request is refused. `cut.rs` finishes a write that was stopped in the
//!   middle.
//! - `warn.rs` notices gaps in the configuration. `peer.rs` finds the client behind a proxy. `traffic.rs` counts
//!   requests.
//!
//! Rare steps are boxed with `Box::pin`. Their futures are large, and would otherwise enlarge every request's future.

mod admit;
mod body;
mod claim;
mod cut;
mod forward;
mod head;
mod judge;
mod peer;
mod refusal;
mod traffic;
mod warn;

use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;
use std::time::SystemTime;

use self::body::AwaitedBody;
pub(crate) use self::peer::HttpPeer;
use super::credentials::SignedChunks;
use super::gate_response::HttpRefusal;
use super::log_info::RequestLogInfo;
use super::redirect::RequestOrigin;
use super::request::RequestFacts;
use super::side::{AfterRequest, ClientSide};
use super::{HttpCore, HttpGate};
use crate::base::ByteBuf;
use crate::decide::rules::{self, HttpRule, RuleScratch};
use crate::gate::upstream::UpstreamConn;
use crate::gate::{HeldToken, TrackedSession};
use crate::net::DeadlineTimer;
use crate::observe::UncomparedWrite;
use crate::report::GateReport;
use crate::wire::http1::RequestHead;

/// Handles one request of a client, under the configuration that was current when the request began.
pub(crate) struct RequestHandler<'a, S> {
    pub(crate) gate: &'a Arc<HttpGate>,
    pub(crate) core: &'a HttpCore,
    pub(crate) peer: &'a HttpPeer,
    pub(crate) side: &'a mut S,
    pub(crate) space: &'a mut RequestWorkspace,
}

impl<S: ClientSide> RequestHandler<'_, S> {
    /// Serves one request, whose head has come.
    pub(crate) async fn handle(&mut self) -> AfterRequest {
        let mut plan = match self.read_head() {
            Ok(plan) => plan,
            Err(why) => return Box::pin(self.refuse_head(why)).await,
        };
        let _share_of_budget = match plan.awaited_body.take() {
            None => None,
            Some(awaited_body) => match Box::pin(self.await_body(&mut plan, awaited_body)).await {
                Continue(share) => Some(share),
                Break(next) => return next,
            },
        };
        let gate = self.gate;
        let _open = plan.facts.write.then(|| gate.sessions.open_write());
        if let Some(report) = plan.report.take() {
            return Box::pin(self.answer_report_query(plan.facts, &report)).await;
        }
        // This check comes before the comparison of tokens, because a request that can't be signed must not raise a
        // mark.
        if let Err(rejection) = self.check_role() {
            return Box::pin(self.refuse_plan(&plan, rejection)).await;
        }

        let keeper = self.gate.current_keeper.local();
        let flight = match self.admit(&keeper.0, &mut plan).await {
            Ok(flight) => flight,
            Err(rejection) => return Box::pin(self.refuse_plan(&plan, rejection)).await,
        };
        if plan.facts.claims {
            drop(flight);
            return Box::pin(self.answer_claim(plan.facts, plan.rule)).await;
        }
        let tracked = self.register_for_shutdown();
        let next = self.forward(&keeper.0, &mut plan, flight).await;
        if let Some(tracked) = tracked {
            tracked.end_request();
            self.space.tracked = Some(tracked);
        }
        next
    }

    /// Registers a request that has a token, so that a graceful shutdown waits for this lock holder.
    #[inline]
    fn register_for_shutdown(&mut self) -> Option<TrackedSession> {
        let gate = self.gate;
        let space = &mut *self.space;
        let held = HeldToken::in_claims(&space.scratch.claims)?;
        let tracked =
            (space.tracked.take()).unwrap_or_else(|| gate.phase.sessions.track_requests(&gate.listener));
        tracked.describe_holder(self.peer.address, &space.log_info.stated, held);
        Some(tracked)
    }

    /// If the gate signs with an AWS role, checks that the role's credentials are still valid.
    fn check_role(&self) -> Result<(), HttpRefusal> {
        match &self.gate.listener.role {
            Some(role) => role.check(SystemTime::now()).map_err(HttpRefusal::from),
            None => Ok(()),
        }
    }
}

/// Buffers and state that a client's requests reuse, one request after the other.
#[derive(Debug, Default)]
pub(crate) struct RequestWorkspace {
    pub(crate) alarm: DeadlineTimer,
    /// Bytes for the backend.
    pub(crate) outbox: ByteBuf,
    /// The resources and tokens that the rules have found in the current request.
    scratch: RuleScratch,
    /// A backend connection that was authenticated for this client. No other client may use it.
    dedicated_conn: Option<UpstreamConn>,
    /// The path of the current request, for S3's error format. It is empty with any other error format.
    path: String,
    /// The first line of the current request, for the log.
    log_info: RequestLogInfo,
    /// The gate's address as the client has named it. It is set only for a write, or if the listener has
    /// `upstream.host`.
    origin: RequestOrigin,
    /// A buffer for checking a login.
    login: Vec<u8>,
    /// The client's registration for a graceful shutdown. It is kept between two requests.
    tracked: Option<TrackedSession>,
}

impl RequestWorkspace {
    /// Clears the workspace, so that another client can use it.
    pub(crate) fn reset(&mut self) {
        self.dedicated_conn = None;
        self.login.clear();
        self.login.shrink_to(crate::base::buf::BUF_MIN);
        self.outbox.clear();
        self.outbox.release();
    }
}

/// What the gate will do with a request that the rules have not refused. Its tokens are not compared yet.
struct RequestPlan<'a> {
    facts: RequestFacts,
    rule: Option<&'a HttpRule>,
    /// The request has raised a mark: it was the first one to present its token.
    raised: bool,
    /// Set if this write carries a token but no rule compares that token. The operator gets a warning.
    uncompared: Option<UncomparedWrite>,
    /// Set if the rules have to see the request's body, so that the gate must buffer the body first.
    awaited_body: Option<Box<AwaitedBody<'a>>>,
    /// Rewrites a body that the client has signed. A `DeleteObjects` with such a body is refused.
    chunks: Option<Box<SignedChunks>>,
    /// The report, if the request only asks for one (`Fencegate-Question`).
    report: Option<Box<GateReport>>,
}

impl HttpPeer {
    /// This client's request, as the rules see it.
    fn request<'a>(&'a self, head: &RequestHead<'a, 'a>) -> rules::HttpRuleInput<'a> {
        rules::HttpRuleInput {
            method: head.method,
            target: head.target,
            host: head.host,
            fields: head.fields,
            from: rules::ClientIdentity {
                ip: self.address,
                cert: self.cert.as_deref(),
            },
        }
    }
}
