//! Runs both directions of one connection between the job (the user's command that `hold` runs) and a gate, at a local
//! port of `hold`. The protocol-specific work is behind [`RelayProtocol`].
//!
//! If the client leaves, the responses to its writes are still read, because a refusal decides the job's exit code.

use std::future::poll_fn;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::pin::pin;
use std::task::Poll;

use futures_util::FutureExt;
use futures_util::future::FusedFuture;

use super::direction::{BrokenSide, RelayDirection, SideHealth};
use super::opening::{RelaySocket, close};
use super::session::RelaySession;
use super::waits::{self, DelayedRequest};
use crate::hold::verdict::{ConnectionEvent, ConnectionTracker, RelayEnd};

/// The protocol-specific part of the relay. Each direction's function returns when its sender has ended its side.
pub(super) trait RelayProtocol: Sync {
    /// The metadata of a request: the facts that are needed when its response comes.
    type Meta: Send;

    /// Called when the gate has reset the connection. If this returns true, the client's connection is reset too.
    fn passes_reset(&self) -> bool {
        false
    }

    /// Forwards the client's requests, with the token.
    fn relay_requests(
        &self,
        requests: &mut RelayDirection,
        session: &RelaySession<'_, Self::Meta>,
    ) -> impl Future<Output = Result<(), BrokenSide>> + Send;

    /// Forwards the gate's responses, and reports them.
    fn relay_responses(
        &self,
        responses: &mut RelayDirection,
        session: &RelaySession<'_, Self::Meta>,
    ) -> impl Future<Output = Result<(), BrokenSide>> + Send;
}

/// How both connections are closed after the relay.
enum CloseMode {
    Graceful,
    Reset,
}

/// Forwards until either side ends the connection, and closes the session.
pub(super) async fn relay<D: RelayProtocol>(
    protocol: &D,
    session: &RelaySession<'_, D::Meta>,
    client: RelaySocket,
    gate: RelaySocket,
) {
    let socket = gate.stream.tcp_socket().map(AsRawFd::as_raw_fd);
    let (mut requests, mut responses) = RelayDirection::pair(client, gate);
    // SAFETY: `requests` and `responses` own the socket, and outlive its use below.
    let socket = socket.map(|socket| unsafe { BorrowedFd::borrow_raw(socket) });
    let nodes = &session.port.nodes;
    let (end, closing) = tokio::select! {
        biased;
        ended = forward(protocol, session, &mut requests, &mut responses) => ended,
        never = nodes.finish_limit.extend_while_reading(socket, nodes.finishing.clone()) => match never {},
    };
    session.close(Some(end));
    if matches!(closing, CloseMode::Graceful) {
        let (client, gate) = RelayDirection::unpair(requests, responses);
        // The client gets everything that the gate has sent, even if the client is still sending.
        close(client).await;
        gate.close_on_drop();
    }
}

async fn forward<D: RelayProtocol>(
    protocol: &D,
    session: &RelaySession<'_, D::Meta>,
    requests: &mut RelayDirection,
    responses: &mut RelayDirection,
) -> (RelayEnd, CloseMode) {
    let client = requests.sender();
    let gate = responses.sender();
    let mut forwarding = pin!(forward_requests(protocol, session, requests).fuse());
    // This needs no waker, because only the other branches of the `select!` change the condition.
    let abandoned = poll_fn(|_| match is_abandoned(session, &client) {
        true => Poll::Ready(()),
        false => Poll::Pending,
    });
    let has_gate_ended = tokio::select! {
        biased;
        CloseMode::Reset = &mut forwarding => false,
        _ended = protocol.relay_responses(responses, session) => true,
        () = abandoned => false,
        () = waits::watch(session.port, || session.with_tracker(|own| DelayedRequest::of(own.oldest()?))?) => false,
    };
    let end = RelayEnd {
        is_by_client: client.is_broken()
            || session.with_tracker(ConnectionTracker::has_client_ended) == Some(true),
        is_broken: gate.is_broken() || !has_gate_ended,
    };
    if !has_gate_ended || gate.is_reset() && protocol.passes_reset() {
        return (end, CloseMode::Reset);
    }
    session.end_responses(gate.is_broken(), gate.is_reset());
    if session.port.is_strict && !forwarding.is_terminated() {
        // An idle client may notice the end only at its next request. Keep reading, so that this request counts as
        // failed.
        responses.end().await;
        gate.close_output();
        let mut finishing = session.port.nodes.finishing.clone();
        tokio::select! {
            biased;
            _ = forwarding => {}
            _ = finishing.wait_for(|finishing| *finishing) => {}
        }
    }
    (end, CloseMode::Graceful)
}

async fn forward_requests<D: RelayProtocol>(
    protocol: &D,
    session: &RelaySession<'_, D::Meta>,
    requests: &mut RelayDirection,
) -> CloseMode {
    match protocol.relay_requests(requests, session).await {
        Err(BrokenSide::ByHold) => {
            if !requests.received.is_empty() {
                session.report(ConnectionEvent::Unsent);
            }
            return CloseMode::Reset;
        }
        Err(BrokenSide::Sender) if session.with_tracker(ConnectionTracker::is_opaque) == Some(true) => {
            return CloseMode::Reset;
        }
        // Even if the client has left, its writes reach the gate, and their responses are read. The gate doesn't
        // complete a write that has arrived only in part.
        Ok(()) | Err(BrokenSide::Sender) => {
            requests.end().await;
            session.report(ConnectionEvent::ClientEnded);
        }
        // The gate may have sent a response before it ended the connection.
        Err(BrokenSide::Receiver) => {}
    }
    CloseMode::Graceful
}

/// Whether the client has left, and the remaining responses can't change the job's exit code.
fn is_abandoned<N>(session: &RelaySession<'_, N>, client: &SideHealth) -> bool {
    client.is_broken()
        && session.with_tracker(|own| own.needs_responses(session.port.is_strict)) != Some(true)
}
