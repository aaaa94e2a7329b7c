//! Runs both directions of one connection, and reports how it ends.

use std::future::poll_fn;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::pin::pin;
use std::task::Poll;

use futures_util::FutureExt;
use futures_util::future::FusedFuture;

use super::one_way::{Broken, Health, OneWay};
use super::opening::{Link, close};
use super::session::Session;
use super::waits::{self, Waiting};
use crate::hold::verdict::{Connection, End, Event};

/// How one protocol is forwarded. Each function returns when its sender has ended its side.
pub(super) trait Dialect: Sync {
    /// What the reader of an answer has to know about its request.
    type Note: Send;

    /// The gate has reset the connection. If this returns true, the client's connection is reset too.
    fn passes_reset(&self) -> bool {
        false
    }

    /// Forwards the client's requests, with the token.
    fn requests(
        &self,
        requests: &mut OneWay,
        session: &Session<'_, Self::Note>,
    ) -> impl Future<Output = Result<(), Broken>> + Send;

    /// Forwards the gate's answers, and reports them.
    fn answers(
        &self,
        answers: &mut OneWay,
        session: &Session<'_, Self::Note>,
    ) -> impl Future<Output = Result<(), Broken>> + Send;
}

/// What is left to do with both connections.
enum Closing {
    InOrder,
    Reset,
}

/// Forwards until either side ends the connection, and closes the session.
pub(super) async fn relay<D: Dialect>(dialect: &D, session: &Session<'_, D::Note>, client: Link, gate: Link) {
    let socket = gate.stream.tcp_socket().map(AsRawFd::as_raw_fd);
    let (mut requests, mut answers) = OneWay::pair(client, gate);
    // SAFETY: these two own the socket, and outlive its use below.
    let socket = socket.map(|socket| unsafe { BorrowedFd::borrow_raw(socket) });
    let nodes = &session.port.nodes;
    let (end, closing) = tokio::select! {
        biased;
        ended = forward(dialect, session, &mut requests, &mut answers) => ended,
        never = nodes.finish_limit.follow(socket, nodes.finishing.clone()) => match never {},
    };
    session.close(Some(end));
    if matches!(closing, Closing::InOrder) {
        let (client, gate) = OneWay::unpair(requests, answers);
        // The client gets everything that the gate has sent, even if the client is still sending.
        close(client).await;
        gate.forgive();
    }
}

async fn forward<D: Dialect>(
    dialect: &D,
    session: &Session<'_, D::Note>,
    requests: &mut OneWay,
    answers: &mut OneWay,
) -> (End, Closing) {
    let client = requests.sender();
    let gate = answers.sender();
    let mut forwarding = pin!(forward_requests(dialect, session, requests).fuse());
    // Only the other branches change what this one looks at, so it needs no waker.
    let abandoned = poll_fn(|_| match is_abandoned(session, &client) {
        true => Poll::Ready(()),
        false => Poll::Pending,
    });
    let has_gate_ended = tokio::select! {
        biased;
        Closing::Reset = &mut forwarding => false,
        _ended = dialect.answers(answers, session) => true,
        () = abandoned => false,
        () = waits::watch(session.port, || session.judged(|own| Waiting::of(own.oldest()?))?) => false,
    };
    let end = End {
        is_by_client: client.is_broken() || session.judged(Connection::has_client_ended) == Some(true),
        is_broken: gate.is_broken() || !has_gate_ended,
    };
    if !has_gate_ended || gate.is_reset() && dialect.passes_reset() {
        return (end, Closing::Reset);
    }
    session.end_answers(gate.is_broken(), gate.is_reset());
    if session.port.is_strict && !forwarding.is_terminated() {
        // An idle client may notice the end only after its next request. That one must count too.
        answers.end().await;
        gate.dismiss();
        let mut finishing = session.port.nodes.finishing.clone();
        tokio::select! {
            biased;
            _ = forwarding => {}
            _ = finishing.wait_for(|finishing| *finishing) => {}
        }
    }
    (end, Closing::InOrder)
}

async fn forward_requests<D: Dialect>(
    dialect: &D,
    session: &Session<'_, D::Note>,
    requests: &mut OneWay,
) -> Closing {
    match dialect.requests(requests, session).await {
        Err(Broken::ByHold) => {
            if !requests.received.is_empty() {
                session.report(Event::Unsent);
            }
            return Closing::Reset;
        }
        Err(Broken::Sender) if session.judged(Connection::is_opaque) == Some(true) => return Closing::Reset,
        // Also if the client has left, its writes reach the gate, and their answers are read. The gate doesn't
        // finish a write that has come in part.
        Ok(()) | Err(Broken::Sender) => {
            requests.end().await;
            session.report(Event::ClientEnded);
        }
        // The gate may have sent an answer before it ended the connection.
        Err(Broken::Receiver) => {}
    }
    Closing::InOrder
}

/// Whether the client has left, and the rest of the answers is of no use.
fn is_abandoned<N>(session: &Session<'_, N>, client: &Health) -> bool {
    client.is_broken() && session.judged(|own| own.needs_answers(session.port.is_strict)) != Some(true)
}
