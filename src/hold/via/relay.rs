//! Runs both directions of one connection, and keeps the requests that wait for their answers.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::pin::pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;

use futures_util::FutureExt;
use futures_util::future::FusedFuture;
use parking_lot::{Mutex, MutexGuard};

use super::Port;
use super::evidence::Tally;
use super::failure::Failure;
use super::one_way::{Broken, Health, OneWay};
use super::opening::{Link, close};
use super::request::Request;
use super::waits::{self, Waiting};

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

    /// Forwards the gate's answers, and notes its refusals.
    fn answers(
        &self,
        answers: &mut OneWay,
        session: &Session<'_, Self::Note>,
    ) -> impl Future<Output = Result<(), Broken>> + Send;
}

/// What both directions of a connection share.
pub(super) struct Session<'p, N> {
    pub(super) port: &'p Port,
    /// The requests without an answer, the oldest first.
    waiting: Mutex<VecDeque<Request<N>>>,
    /// The bytes are not requests and answers. Only a reset tells the gate that they are not whole.
    is_opaque: AtomicBool,
    all_is_sent: AtomicBool,
    tally: Mutex<Tally<'p>>,
}

/// How a connection has ended.
#[derive(Clone, Copy)]
pub(super) struct End {
    /// The client has ended its side before the gate.
    pub(super) is_by_client: bool,
    /// The connection to the gate has not ended in good order.
    pub(super) is_broken: bool,
}

/// What is left to do with both connections.
enum Closing {
    InOrder,
    Reset,
}

/// Forwards until either side ends the connection.
pub(super) async fn relay<D: Dialect>(
    dialect: &D,
    session: Session<'_, D::Note>,
    client: Link,
    gate: Link,
) -> End {
    let socket = gate.stream.tcp_socket().map(AsRawFd::as_raw_fd);
    let (mut requests, mut answers) = OneWay::pair(client, gate);
    // SAFETY: these two own the socket, and outlive its use below.
    let socket = socket.map(|socket| unsafe { BorrowedFd::borrow_raw(socket) });
    let nodes = &session.port.nodes;
    let (end, closing) = tokio::select! {
        biased;
        ended = forward(dialect, &session, &mut requests, &mut answers) => ended,
        never = nodes.finish_limit.follow(socket, nodes.finishing.clone()) => match never {},
    };
    drop(session);
    if matches!(closing, Closing::InOrder) {
        let (client, gate) = OneWay::unpair(requests, answers);
        // The client gets everything that the gate has sent, even if the client is still sending.
        close(client).await;
        gate.forgive();
    }
    end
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
    let abandoned = poll_fn(|_| match session.is_abandoned(&client) {
        true => Poll::Ready(()),
        false => Poll::Pending,
    });
    let has_gate_ended = tokio::select! {
        biased;
        Closing::Reset = &mut forwarding => false,
        _ended = dialect.answers(answers, session) => true,
        () = abandoned => false,
        () = waits::watch(session.port, || session.look_at_first(Waiting::of)?) => false,
    };
    let end = End {
        is_by_client: client.is_broken() || session.all_is_sent.load(Relaxed),
        is_broken: gate.is_broken() || !has_gate_ended,
    };
    if !has_gate_ended || gate.is_reset() && dialect.passes_reset() {
        return (end, Closing::Reset);
    }
    session.note_end(&gate);
    if session.port.is_strict() && !forwarding.is_terminated() {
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
                session
                    .tally()
                    .failed(&Request::prelude("a request"), &Failure::broken());
            }
            return Closing::Reset;
        }
        Err(Broken::Sender) if session.is_opaque.load(Relaxed) => return Closing::Reset,
        // Also if the client has left, its writes reach the gate, and their answers are read. The gate doesn't
        // finish a write that has come in part.
        Ok(()) | Err(Broken::Sender) => {
            session.note_leaving();
            requests.end().await;
            session.all_is_sent.store(true, Relaxed);
            session.tally().has_left = true;
        }
        // The gate may have sent an answer before it ended the connection.
        Err(Broken::Receiver) => {}
    }
    Closing::InOrder
}

impl<'p, N> Session<'p, N> {
    pub(super) fn new(port: &'p Port) -> Self {
        Session {
            port,
            waiting: Mutex::default(),
            is_opaque: AtomicBool::new(false),
            all_is_sent: AtomicBool::new(false),
            tally: Mutex::new(Tally::new(port)),
        }
    }

    pub(super) fn tally(&self) -> MutexGuard<'_, Tally<'p>> {
        self.tally.lock()
    }

    /// Forwards requests that can't get a token later. If they have none, their connection ends when the term begins.
    pub(super) async fn until_outdated(
        &self,
        has_token: bool,
        forwarding: impl Future<Output = Result<(), Broken>>,
    ) -> Result<(), Broken> {
        tokio::select! {
            biased;
            () = self.port.term.begun(), if !has_token => Err(self.outdated("its protocol takes a token only at the start")),
            ended = forwarding => ended,
        }
    }

    /// Says why a connection that is older than the term has to end.
    pub(super) fn outdated(&self, why: &str) -> Broken {
        self.port.refusals.warn_once(
            "a connection from before the command's term is reset",
            &format!(", because {why}. A new one has the number"),
        );
        Broken::ByHold
    }

    /// Notes a request, before it is sent.
    pub(super) fn expect(&self, request: Option<Request<N>>) {
        self.waiting.lock().extend(request);
    }

    /// Takes the oldest request, which the gate has not refused for its token.
    pub(super) fn answered(&self) -> Option<Request<N>> {
        self.take_first()
            .inspect(|request| self.port.refusals.note_answer(request))
    }

    pub(super) fn take_first(&self) -> Option<Request<N>> {
        self.waiting.lock().pop_front()
    }

    pub(super) fn look_at_first<T>(&self, look: impl FnOnce(&Request<N>) -> T) -> Option<T> {
        self.waiting.lock().front().map(look)
    }

    pub(super) fn change_first(&self, change: impl FnOnce(&mut Request<N>)) {
        self.waiting.lock().front_mut().map(change);
    }

    pub(super) fn change_last(&self, change: impl FnOnce(&mut Request<N>)) {
        self.waiting.lock().back_mut().map(change);
    }

    /// The client sends no more.
    pub(super) fn note_leaving(&self) {
        if let Some(last) = self.waiting.lock().back() {
            self.tally().given_up(last);
        }
    }

    pub(super) fn become_opaque(&self) {
        self.is_opaque.store(true, Relaxed);
    }

    /// Whether the client has left, and the rest of the answers is of no use.
    fn is_abandoned(&self, client: &Health) -> bool {
        let all_is_sent = self.all_is_sent.load(Relaxed);
        let matters = |request: &Request<N>| {
            request.is_write || self.port.is_strict() && request.effect.fingerprint().is_some()
        };
        client.is_broken()
            && match self.is_opaque.load(Relaxed) {
                true => !all_is_sent,
                false => all_is_sent && !self.waiting.lock().iter().any(matters),
            }
    }

    fn take_unanswered(&self) -> Vec<Request<N>> {
        let unanswered = Vec::from_iter(self.waiting.lock().drain(..));
        self.tally().ended(&unanswered);
        unanswered
    }

    /// The gate has ended the connection.
    fn note_end(&self, gate: &Health) {
        let refusals = &self.port.refusals;
        let is_opaque = self.is_opaque.load(Relaxed);
        // The gate also resets a client that has left while its command waits.
        let may_be_cut = is_opaque || !self.all_is_sent.load(Relaxed);
        if gate.is_broken() && may_be_cut {
            refusals.warn_once(
                "the gate broke a connection",
                "; it may have refused a write, or received only a part of it",
            );
        }
        let is_cut = gate.is_reset() && may_be_cut;
        for request in self
            .take_unanswered()
            .into_iter()
            .filter(|request| request.is_write)
        {
            if is_cut {
                refusals.note_reset(request);
            } else if is_opaque {
                refusals.note_answer(&request);
            }
        }
    }
}

/// A connection's task may be ended at any moment.
impl<N> Drop for Session<'_, N> {
    fn drop(&mut self) {
        self.take_unanswered();
    }
}
