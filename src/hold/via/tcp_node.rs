//! Relays a plain TCP connection from the job (the user's command) to a gate, for `hold --catch`. That option
//! intercepts the job's `connect` calls to the store, and redirects them to a local port.
//!
//! The first line has the token and the address that the job has connected to, which is one *node* of the store.
//! Unlike under `--via`, the gate answers that line. So a refusal has a reason, and a failed node is not mistaken
//! for a stale token.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::direction::{BrokenSide, RelayDirection};
use super::handshake::DelayedHandshake;
use super::opening::RelaySocket;
use super::relay::{RelayProtocol, relay};
use super::session::RelaySession;
use super::tcp_greeting::{claim, open};
use super::{CaughtAddress, LocalPort, peer, tcp_stream, waits};
use crate::base::Reason;
use crate::hold::presented::PresentedTokens;
use crate::hold::verdict::{
    JobRequest, JobRequestTarget, NodeEvent, PortEvent, RequestEffect, RequestFailure, RequestOutcome,
};
use crate::report::{GateRefusal, RefusalKind};
use crate::wire::destination::PrefaceResponse;
use crate::wire::report::FencingStatus;

struct CaughtTcpRelay {
    has_token: bool,
    was_reset: AtomicBool,
}

/// The connection to the gate for a session that has begun, and the token that was sent on it.
type OpenedNodeSession<'p> = (RelaySocket, Option<&'p PresentedTokens>);

/// Opens the session while the job's `connect` waits. That call fails if the session can't begin. If the gate takes
/// longer than [`CONNECT_WAIT_MAX`], the call succeeds, and the session goes on waiting.
pub(super) async fn serve_if_reached(
    handshake: DelayedHandshake,
    port: Arc<LocalPort>,
    caught: CaughtAddress,
) {
    let began = Instant::now();
    let client = handshake.peer;
    // `hold` has a duplicate of the socket, so only the job's open files show whether its `connect` still waits.
    let gives_up =
        || began.elapsed() >= OUTAGE_MAX || peer::find_job_process(client, port.id.number).is_none();
    let mut beginning = pin!(begin(&port, caught, gives_up));
    let early = timeout(CONNECT_WAIT_MAX, &mut beginning).await;
    if matches!(early, Ok(None)) {
        return;
    }
    let Ok(client) = handshake
        .complete(port.id.number)
        .await
        .map(RelaySocket::of_client)
    else {
        return;
    };
    let begun = match early {
        Ok(begun) => begun,
        Err(_late) => {
            report(&port, caught, NodeEvent::Late);
            beginning.await
        }
    };
    if let Some(begun) = begun {
        forward(client, begun, &port, caught).await;
    }
}

/// Serves a client that has connected to the local port directly, and not through a redirected `connect`.
pub(super) async fn serve(client: RelaySocket, port: &LocalPort, caught: CaughtAddress) {
    if let Some(begun) = begin(port, caught, || client.has_left()).await {
        forward(client, begun, port, caught).await;
    }
}

/// Opens the session at the gate, and reports the result. `None` if the session can't begin.
async fn begin(
    port: &LocalPort,
    caught: CaughtAddress,
    gives_up: impl Fn() -> bool,
) -> Option<OpenedNodeSession<'_>> {
    let what = session_to(caught);
    report(port, caught, NodeEvent::Asked);
    let settled = port.term.resolve_token().await;
    let presented = settled
        .inspect_err(|error| report(port, caught, NodeEvent::Failed(error.to_string())))
        .ok()?;
    let opening = port.connect_with_retries(gives_up, || open(port, presented, caught));
    let opened = waits::run_and_explain_delay(port, &what, JobRequestTarget::default(), opening).await;
    let start =
        JobRequest::setup_request(&what).with(RequestEffect::SetupRequest, Some(JobRequestTarget::default()));
    port.report_ended(start, outcome_of_start(&opened, port));
    let event = match opened {
        Ok((_, PrefaceResponse::Refused(why))) => {
            NodeEvent::Refused(port.refused(refusal(&why, presented), true))
        }
        Err(error) => NodeEvent::Failed(port.gate.unreachable(error)),
        Ok((gate, response)) => {
            report_opened(port, caught, &response);
            return Some((gate, presented));
        }
    };
    report(port, caught, event);
    None
}

/// The outcome of the session's start. Every failure counts as temporary, because the client may turn to another node.
fn outcome_of_start(opened: &io::Result<(RelaySocket, PrefaceResponse)>, port: &LocalPort) -> RequestOutcome {
    let why = match opened {
        Ok((_, PrefaceResponse::Refused(why))) => why.clone(),
        Ok(_) => return RequestOutcome::Done,
        Err(error) => port.gate.unreachable(error),
    };
    RequestOutcome::Failed(RequestFailure::new(RefusalKind::Temporary, &why))
}

fn refusal(why: &str, presented: Option<&PresentedTokens>) -> GateRefusal {
    match GateRefusal::read(why) {
        // At a listener with a fixed resource, the gate reads a line without a token as one with a malformed token.
        refusal if refusal.is_for_token() && presented.is_none() => {
            GateRefusal::read(Reason::MissingToken.as_str())
        }
        refusal => refusal,
    }
}

fn report_opened(port: &LocalPort, caught: CaughtAddress, response: &PrefaceResponse) {
    if *response == PrefaceResponse::Elsewhere {
        let warning = "the gate leads this address to its upstream.url, which is another one";
        port.warnings.once(warning, "; both must be the same store");
    }
    report(port, caught, NodeEvent::Opened);
    let fencing = match response {
        PrefaceResponse::Observed => FencingStatus::Observed,
        _ => FencingStatus::Ok,
    };
    port.report_fencing(session_to(caught), Some(fencing));
}

fn report(port: &LocalPort, caught: CaughtAddress, event: NodeEvent) {
    let what = session_to(caught);
    port.report(PortEvent::Node { what, event });
}

fn session_to(caught: CaughtAddress) -> String {
    format!("the session to {}", caught.destination.address)
}

async fn forward(
    client: RelaySocket,
    (gate, presented): OpenedNodeSession<'_>,
    port: &LocalPort,
    caught: CaughtAddress,
) {
    let node = CaughtTcpRelay {
        has_token: presented.is_some(),
        was_reset: AtomicBool::new(false),
    };
    let session = tcp_stream::open(port);
    relay(&node, &session, client, gate).await;
    tcp_stream::probe(&session).await;
    // A reset gives no reason. So send a claim, which is a first line with the token and no session. The answer shows
    // whether the gate is still there, and whether the token is still current.
    let Some(presented) = presented.filter(|_| node.was_reset.into_inner()) else {
        return;
    };
    let event = match claim(&port.gate, presented).await {
        Ok(PrefaceResponse::Refused(why)) => match GateRefusal::read(&why) {
            refusal if refusal.is_for_token() => NodeEvent::Refused(port.refused(refusal, true)),
            _ => NodeEvent::Failed(why),
        },
        Err(error) => NodeEvent::Failed(port.gate.unreachable(error)),
        Ok(_) => return,
    };
    report(port, caught, event);
}

impl RelayProtocol for CaughtTcpRelay {
    type Meta = ();

    fn passes_reset(&self) -> bool {
        self.was_reset.store(true, Relaxed);
        true
    }

    async fn relay_requests(
        &self,
        bytes: &mut RelayDirection,
        session: &RelaySession<'_, ()>,
    ) -> Result<(), BrokenSide> {
        bytes.resolve_token_on_receive(&session.port.term);
        session
            .forward_until_token_needed(self.has_token, tcp_stream::pass_requests(bytes, session))
            .await
    }

    async fn relay_responses(
        &self,
        bytes: &mut RelayDirection,
        session: &RelaySession<'_, ()>,
    ) -> Result<(), BrokenSide> {
        tcp_stream::pass_responses(bytes, session).await
    }
}

/// How long the job's `connect` waits for the gate. It is more than the default of the gate's `connect_timeout`.
const CONNECT_WAIT_MAX: Duration = Duration::from_secs(3);
/// How long an unreachable gate is retried. It is less than [`CONNECT_WAIT_MAX`], so that `connect` fails if the gate
/// stays down.
const OUTAGE_MAX: Duration = Duration::from_millis(2500);
