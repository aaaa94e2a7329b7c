//! Relays a plain TCP connection from the job (the user's command that `hold` runs) to a gate, for `hold --via`.
//!
//! The token goes in a first line, `FENCE RESOURCE TOKEN`, before the client's bytes. The whole session counts as one
//! write. The gate doesn't answer that line, so it can refuse the session only by a reset.

use std::io;

use tokio::time::{sleep, timeout};

use super::LocalPort;
use super::direction::{BrokenSide, RelayDirection};
use super::opening::{RelayOpenError, RelaySocket, connect};
use super::relay::{RelayProtocol, relay};
use super::session::RelaySession;
use super::tcp_greeting::{query, refusal_of_host};
use super::tcp_stream::{self, EXIT_DELAY, session_name};
use crate::endpoint::Endpoint;
use crate::hold::WAIT_NOTICE_DELAY;
use crate::hold::presented::PresentedTokens;
use crate::hold::verdict::{JobRequest, JobRequestTarget, RequestEffect, RequestOutcome};
use crate::report::GateReport;

struct TcpRelay<'p> {
    presented: Option<&'p PresentedTokens>,
}

/// Serves one client. While it is unknown whether a gate fences these sessions, a second connection asks the gate.
pub(super) async fn serve(client: RelaySocket, port: &LocalPort) {
    let session = tcp_stream::open(port);
    let whole = JobRequest::new(session_name(port), true);
    session.begin_request(
        whole.with(RequestEffect::None, Some(JobRequestTarget::default())),
        (),
    );
    let opened =
        async { Ok::<_, RelayOpenError>((port.term.resolve_token().await?, connect(port, &client).await?)) };
    match opened.await {
        Ok((presented, gate)) => {
            let tcp = TcpRelay { presented };
            tokio::join!(relay(&tcp, &session, client, gate), query_fencing(port));
            tcp_stream::probe(&session).await;
        }
        Err(why) => {
            session.close(None);
            if let Some(failure) = why.failure(port) {
                port.report_ended(
                    JobRequest::setup_request(&session_name(port)),
                    RequestOutcome::Failed(failure),
                );
            }
            client.refuse(why, port, |_, _| Vec::new()).await;
        }
    }
}

async fn query_fencing(port: &LocalPort) {
    if port.is_gate_unknown()
        && let Ok(Ok(response)) = timeout(WAIT_NOTICE_DELAY, query_with_retry(&port.gate)).await
    {
        if let Some(refusal) = refusal_of_host(&response) {
            let refused = RequestOutcome::Refused(port.refused(refusal, false));
            return port.report_ended(JobRequest::new(session_name(port), true), refused);
        }
        port.report_fencing(
            session_name(port),
            GateReport::read(&response).map(|report| report.fencing),
        );
    }
}

/// Asks the gate whether it fences the resource, and asks again if the connection ends without a response. Both a real
/// store and a dying gate can end it so. The second try tells them apart, because a dead gate accepts no connection.
async fn query_with_retry(gate: &Endpoint) -> io::Result<String> {
    let response = query(gate).await?;
    if !response.is_empty() {
        return Ok(response);
    }
    sleep(EXIT_DELAY).await;
    query(gate).await
}

impl RelayProtocol for TcpRelay<'_> {
    type Meta = ();

    async fn relay_requests(
        &self,
        bytes: &mut RelayDirection,
        session: &RelaySession<'_, ()>,
    ) -> Result<(), BrokenSide> {
        let mut line = format!("FENCE {}", session.port.gate.resource());
        if let Some(presented) = self.presented {
            line = format!("{line} {} {}", presented.token(), presented.labels());
        }
        bytes.received = (line + "\n").into_bytes();
        bytes.resolve_token_on_receive(&session.port.term);
        session
            .forward_until_token_needed(
                self.presented.is_some(),
                tcp_stream::pass_requests(bytes, session),
            )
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
