//! A client connection that speaks HTTP/2. The h2 crate does the frames, the compression of headers, and the
//! flow control. Each stream carries one request, and `streams.rs` runs them all in one task.
//!
//! `side.rs` is a stream as the rest of the gate sees it. `head.rs` writes a request's headers as HTTP/1.1 text, and
//! `fields.rs` translates trailers and response headers.
//! `socket.rs` coalesces what the streams send. `frame_scanner.rs` and `hpack.rs` scan what the client sends.
//! `budget.rs` and `queue.rs` bound the memory of a connection.

mod budget;
mod fields;
mod frame_scanner;
mod head;
mod hpack;
mod queue;
mod side;
mod socket;
mod streams;

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use h2::server::{Builder, SendResponse};
use h2::{Reason, RecvStream};
use http::Request;
use tokio::task::coop::has_budget_remaining;

use self::budget::{ConnectionBudget, FlowWindows, STREAMS_MAX};
use self::frame_scanner::FrameScanner;
use self::queue::QueuedData;
use self::side::Http2Side;
use self::socket::CoalescingSocket;
use self::streams::{StreamFuture, StreamFutures};
use super::client::{HttpPeer, RequestHandler};
use super::gate_response::HttpRefusal;
use super::side::AfterRequest;
use super::{Http, HttpGate};
use crate::base::{self, ByteBuf};
use crate::gate::{CurrentGate, GateOnCore};
use crate::net::{AsyncIoAdapter, DeadlineTimer, NetStream, SlowReader};
use crate::observe::CutReason;
use crate::wire::http1::BodyFraming;

/// How many bytes of a response the h2 crate may keep for a stream. The limit in `budget.rs` is lower.
const SEND_BUFFER_MAX: usize = 1024 * 1024;
/// How much memory small frames may take, beyond their bytes, until their streams have read them.
const SMALL_FRAMES_MAX: usize = 512 * 1024;
/// A client that resets more streams than this before their responses, and more than half of all its streams, counts
/// as a Rapid Reset attack (CVE-2023-44487). Its connection ends.
const RESETS_MAX: u64 = 100;
/// HTTP/2 counts this many bytes for each field, in addition to its text (RFC 9113, 6.5.2).
const FIELD_OVERHEAD: usize = 32;
/// The most header fields that `parse_request` accepts.
const FIELDS_MAX: usize = 1000;
/// How long a client may take to close a connection after it was told to.
const GOAWAY_GRACE: Duration = Duration::from_secs(5);

type H2ServerConnection = h2::server::Connection<CoalescingSocket, QueuedData>;

/// Serves a connection until it ends. `inbox` holds the bytes that have come.
pub(crate) async fn serve(
    current_gate: CurrentGate<Http>,
    stream: NetStream,
    inbox: ByteBuf,
    peer: Arc<HttpPeer>,
) {
    let gate = Arc::clone(&current_gate.get().gate);
    let limits = &gate.settings.keys.limits;
    // Larger than `max_header_bytes`, so that a client that sends a little too much gets a response that says
    // so.
    let head_max = limits.max_header_bytes.saturating_mul(2) + FIELDS_MAX * FIELD_OVERHEAD;
    let (stream_window, window) = FlowWindows::FIRST;
    let mut builder = Builder::new();
    builder
        .max_concurrent_streams(STREAMS_MAX)
        .initial_window_size(stream_window)
        .initial_connection_window_size(window)
        .max_header_list_size(u32::try_from(head_max).unwrap_or(u32::MAX))
        .max_send_buffer_size(SEND_BUFFER_MAX)
        .data_frame_budget(SMALL_FRAMES_MAX);
    let socket = CoalescingSocket::new(AsyncIoAdapter::new(stream, inbox), FrameScanner::new(head_max));
    let mut handshake = pin!(builder.handshake(socket.clone()));
    let handshake = poll_fn(|cx| {
        let shaken = handshake.as_mut().poll(cx);
        // If the connection is broken, the next read shows it.
        let _sent = socket.poll_send(cx);
        shaken
    });
    let connection = match tokio::time::timeout(limits.header_timeout, handshake).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(_broken)) => return,
        Err(_elapsed) => return CutReason::LateHead.log(&gate.listener.name, peer.address),
    };
    let now = Instant::now();
    let served = Http2Connection {
        current_gate,
        gate: Arc::clone(&gate),
        peer,
        budget: Arc::new(ConnectionBudget::new(socket.downgrade())),
        socket,
        windows: FlowWindows::new(now),
        streams: StreamFutures::new(),
        reads_first: false,
        streams_opened: 0,
        reset: 0,
        alarm: DeadlineTimer::default(),
        idle_since: now,
        reader: SlowReader::default(),
        has_sent_goaway: false,
        is_cut: false,
        is_outdated: false,
    };
    served.run(connection).await;
}

/// A connection being served.
struct Http2Connection {
    current_gate: CurrentGate<Http>,
    /// The gate (the listener under one version of the configuration) of the latest request. Its timeouts apply to the
    /// connection.
    gate: Arc<HttpGate>,
    peer: Arc<HttpPeer>,
    socket: CoalescingSocket,
    budget: Arc<ConnectionBudget>,
    windows: FlowWindows,
    streams: StreamFutures,
    /// The streams have used up tokio's budget in the last poll, so the next poll reads the client's frames first.
    reads_first: bool,
    /// How many streams the client has opened.
    streams_opened: u64,
    /// How many of them it has reset.
    reset: u64,
    alarm: DeadlineTimer,
    /// When the last stream ended.
    idle_since: Instant,
    /// Extends the idle timeout while the client still reads the ends of the last responses.
    reader: SlowReader,
    /// The client was told that the connection ends.
    has_sent_goaway: bool,
    /// The client has reset too many streams.
    is_cut: bool,
    /// A reload has changed the listener so that it would no longer accept this connection.
    is_outdated: bool,
}

impl Http2Connection {
    async fn run(mut self, mut connection: H2ServerConnection) {
        let gate = Arc::clone(&self.gate);
        let mut closed = pin!(gate.phase.closed());
        let mut seen = None;
        poll_fn(|cx| {
            // `closed` is polled only so that each step of a shutdown wakes this task. One poll for each step is enough.
            let is_draining = gate.phase.is_draining();
            let is_closed = gate.phase.is_closed();
            if seen.replace(is_draining) != Some(is_draining) && !is_closed {
                let _registered = closed.as_mut().poll(cx);
            }
            self.poll(cx, &mut connection)
        })
        .await;
        // The streams then see that their client has left. Writes that were already sent still wait for their
        // responses.
        drop((connection, self.socket));
        while self.streams.next().await.is_some() {}
    }

    /// Ready once the connection is over.
    fn poll(&mut self, cx: &mut Context<'_>, connection: &mut H2ServerConnection) -> Poll<()> {
        if !std::mem::take(&mut self.reads_first) {
            self.run_streams(cx, connection);
            self.reads_first = !has_budget_remaining();
        }
        loop {
            while let Poll::Ready(accepted) = connection.poll_accept(cx) {
                match accepted {
                    Some(Ok((request, respond))) => self.begin(request, respond),
                    Some(Err(error)) => {
                        tracing::debug!(%error, "an HTTP/2 connection ends");
                        if error
                            .get_io()
                            .is_some_and(|error| error.kind() == frame_scanner::REFUSED)
                        {
                            self.log_cut(CutReason::BadHead);
                        } else if error.is_library() {
                            self.log_cut(CutReason::BadFrames);
                        }
                        return Poll::Ready(());
                    }
                    None => return Poll::Ready(()),
                }
            }
            let mut changed = self.budget.reopen_windows();
            changed |= self.run_streams(cx, connection);
            changed |= self.resize_windows(connection);
            if !self.has_sent_goaway && self.needs_goaway() {
                self.send_goaway(connection);
                changed = true;
            }
            if !changed {
                break;
            }
        }
        // The frames of all streams leave together.
        if let Poll::Ready(Err(error)) = self.socket.poll_send(cx) {
            tracing::debug!(%error, "an HTTP/2 connection broke");
            return Poll::Ready(());
        }
        self.poll_timeouts(cx, connection)
    }

    /// Whether the client has to be told that the connection ends.
    fn needs_goaway(&self) -> bool {
        // GOAWAY is sent only between two responses, because some clients lose a request in flight when they get it.
        let is_between = self.streams_opened > 0 && self.streams.is_empty();
        self.is_outdated || self.gate.phase.is_closed() || is_between && self.gate.phase.is_draining()
    }

    fn send_goaway(&mut self, connection: &mut H2ServerConnection) {
        connection.graceful_shutdown();
        self.has_sent_goaway = true;
        self.idle_since = Instant::now();
    }

    /// Ready if the client has taken too long for a head, or to close the connection. An idle client is told
    /// that the connection ends.
    fn poll_timeouts(&mut self, cx: &mut Context<'_>, connection: &mut H2ServerConnection) -> Poll<()> {
        let limits = &self.gate.settings.keys.limits;
        let idle = self.streams.is_empty().then(|| match self.has_sent_goaway {
            true => self.idle_since + GOAWAY_GRACE,
            false => self.reader.deadline(self.idle_since + limits.idle_timeout),
        });
        let head = self
            .socket
            .head_since()
            .map(|since| since + limits.header_timeout);
        let Some(deadline) = head.into_iter().chain(idle).min() else {
            return Poll::Pending;
        };
        if self.alarm.poll(cx, deadline).is_pending() {
            return Poll::Pending;
        }
        if head == Some(deadline) {
            self.log_cut(CutReason::LateHead);
            return Poll::Ready(());
        }
        if self.has_sent_goaway {
            // A shutdown writes its own log line for the connections that it closes.
            if connection.has_streams() && !self.gate.phase.is_draining() {
                self.log_cut(CutReason::NotReading);
            }
            return Poll::Ready(());
        }
        if !self.still_reads(connection) {
            self.send_goaway(connection);
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Whether the client may still be reading responses whose requests have ended.
    fn still_reads(&mut self, connection: &H2ServerConnection) -> bool {
        let timeout = self.gate.settings.keys.limits.idle_timeout;
        let info = self.budget.socket.tcp_info();
        // Only queued responses count as data that the client still reads. Otherwise the replies to its pings would
        // keep the connection open.
        let is_behind = connection.has_streams() || info.is_some_and(|info| info.unsent > 0);
        is_behind && self.reader.stream_still_reads(info, self.idle_since, timeout)
    }

    fn log_cut(&self, reason: CutReason) {
        reason.log(&self.gate.listener.name, self.peer.address);
    }

    /// Adapts the client's windows to the number of streams. True if the client has to be told.
    fn resize_windows(&mut self, connection: &mut H2ServerConnection) -> bool {
        let received = self.budget.received.load(Ordering::Relaxed);
        let Some(change) = self.windows.follow(self.streams.len(), received) else {
            return false;
        };
        if let Some(stream) = change.stream
            && connection.set_initial_window_size(stream).is_err()
        {
            // The client has not acknowledged the last change yet. The acknowledgement wakes this task, which then
            // tries again.
            return false;
        }
        self.windows.set(change);
        if let Some(total) = change.total {
            connection.set_target_window_size(total);
        }
        true
    }

    fn begin(&mut self, request: Request<RecvStream>, mut respond: SendResponse<QueuedData>) {
        // The h2 crate doesn't count a stream that its client has reset, but the stream may still be running.
        if self.streams.len() >= STREAMS_MAX as usize * 2 {
            self.log_cut(CutReason::TooManyStreams);
            return respond.send_reset(Reason::REFUSED_STREAM);
        }
        self.streams_opened += 1;
        let has_fragment = self.socket.had_fragment(respond.stream_id().into());
        // The request keeps this configuration until it ends, even across a reload.
        let serving = self.current_gate.get();
        if !Arc::ptr_eq(&serving.gate, &self.gate) {
            if !serving.gate.accepts_client_of(&self.gate, self.peer.host) {
                self.is_outdated = true;
                return respond.send_reset(Reason::REFUSED_STREAM);
            }
            self.gate = Arc::clone(&serving.gate);
        }
        let peer = Arc::clone(&self.peer);
        let budget = Arc::clone(&self.budget);
        // The future is large. It is built in a box, so that nothing copies it (`cargo bench --bench peers -- h2`).
        let stream = Box::write(
            Box::new_uninit(),
            serve_stream(serving, peer, budget, request, respond, has_fragment),
        );
        self.streams.push(StreamFuture(Box::into_pin(stream)));
        self.budget.running.store(self.streams.len(), Ordering::Relaxed);
    }

    /// Runs the streams that can go on. True if the client has to be told that it has reset too many.
    fn run_streams(&mut self, cx: &mut Context<'_>, connection: &mut H2ServerConnection) -> bool {
        let mut is_abused = false;
        while let Poll::Ready(Some(is_reset)) = self.streams.poll_next_unpin(cx) {
            self.budget.running.store(self.streams.len(), Ordering::Relaxed);
            if self.streams.is_empty() {
                self.idle_since = Instant::now();
            }
            self.reset += u64::from(is_reset);
            if self.reset > RESETS_MAX && self.reset > self.streams_opened / 2 {
                connection.abrupt_shutdown(Reason::ENHANCE_YOUR_CALM);
                is_abused = true;
                if !std::mem::replace(&mut self.is_cut, true) {
                    self.log_cut(CutReason::TooManyResets);
                }
            }
        }
        is_abused
    }
}

/// Serves one stream to its end. Returns whether its client has reset it.
async fn serve_stream(
    serving: Arc<GateOnCore<Http>>,
    mut peer: Arc<HttpPeer>,
    budget: Arc<ConnectionBudget>,
    request: Request<RecvStream>,
    respond: SendResponse<QueuedData>,
    has_fragment: bool,
) -> bool {
    let gate = &serving.gate;
    let core = &serving.core;
    let limits = &gate.settings.keys.limits;
    let (parts, body) = request.into_parts();
    let mut head = ByteBuf::default();
    head.take_spare_up_to(budget.buffer_max());
    let written = match has_fragment {
        true => Err(HttpRefusal::bad_request(400, "the target has a fragment")),
        false => head::write_head(head.end(), &parts, body.is_end_stream()),
    };
    drop(parts);
    if peer.is_proxied {
        // Each stream gets its own copy of `peer`, because a proxy can send each stream for another client.
        Arc::make_mut(&mut peer).find_client(gate, head.filled());
    }
    let is_too_large = head.len() > limits.max_header_bytes;
    // The head of a refused request doesn't tell whether a body follows.
    let framing = written.as_ref().copied().unwrap_or(BodyFraming::Chunked);
    let mut refused = written
        .err()
        .or_else(|| is_too_large.then(HttpRefusal::too_large));
    let head_room = budget.reserve_head(head.len());
    if head_room.is_none() {
        let detail = "too many requests with large heads are in flight on this connection";
        refused.get_or_insert_with(|| HttpRefusal::new(base::Reason::Overloaded, detail));
        head = ByteBuf::default();
    }
    let mut side = Http2Side::new(head, framing, body, respond, &budget);
    if refused.is_none() && framing == BodyFraming::Length(0) {
        match tokio::time::timeout(limits.header_timeout, side.await_empty_body()).await {
            Ok(true) => {}
            Ok(false) => return true,
            Err(_elapsed) => {
                let detail = "the stream did not end within header_timeout";
                refused = Some(HttpRefusal::bad_request(408, detail));
            }
        }
    }
    let mut space = core.take_workspace();
    let mut client = RequestHandler {
        gate,
        core,
        peer: &peer,
        side: &mut side,
        space: &mut space,
    };
    let next = match refused {
        Some(rejection) => Box::pin(client.refuse_unparsed_head(rejection)).await,
        None => client.handle().await,
    };
    core.return_workspace(space);
    match next {
        AfterRequest::Request | AfterRequest::Close => {}
        AfterRequest::Linger => side.linger().await,
        AfterRequest::Reset => side.reset(),
    }
    side.is_gone
}
