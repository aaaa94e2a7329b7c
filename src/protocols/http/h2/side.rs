//! Implements [`ClientSide`] for HTTP/2, on one stream of the h2 crate. It converts the request's body to HTTP/1.1 in
//! the outbox (the buffer of bytes for the backend), and the response to HTTP/2. The code that judges and forwards a
//! request sees only that trait.

use std::future::{Future, poll_fn};
use std::io;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream, StreamId};
use http::{HeaderMap, Response};

use super::super::HttpGate;
use super::super::gate_response::{GateResponse, HttpRefusal};
use super::super::request::RequestFacts;
use super::super::side::{ClientSide, PullOutcome};
use super::budget::{BUFFER_OF_MANY, ConnectionBudget};
use super::fields::{fields_of, response, trailer_lines};
use super::queue::{QueuedData, SendQueue};
use crate::base::ByteBuf;
use crate::base::buf::BUF_MIN;
use crate::net::SlowReader;
use crate::wire::http1::{
    BodyFraming, ResponseHead, check_trailers, trailer_fields, write_chunk, write_last_chunk,
};

/// How long a client may read a response that came before the end of its request. After that, its stream is reset.
const EARLY_RESPONSE_GRACE: Duration = Duration::from_secs(1);
/// Roughly the memory of an interim response, and of each of its fields, beyond their text.
const INTERIM_OVERHEAD: usize = 256;

/// A stream with a request.
#[derive(Debug)]
pub(crate) struct Http2Side<'s> {
    /// The request line and the headers, as HTTP/1.1 text.
    head: ByteBuf,
    /// The body goes to the backend in chunks, because its length is unknown.
    is_chunked: bool,
    body: RecvStream,
    upload: RequestBodyState,
    first_byte: Option<u8>,
    /// The client has reset the stream, or its connection is gone.
    pub(crate) is_gone: bool,
    /// Bytes of the body on their way to the outbox. The client's window opens again when they get there.
    inbox: ByteBuf,
    /// Bytes that have gone to the outbox, but have not been released to the client's flow-control window yet.
    unreleased_bytes: usize,
    /// How many bytes of a body with a length are still to come.
    left: u64,
    /// The stream's id, once [`ConnectionBudget::track_upload`] has got it.
    tracked_upload: Option<StreamId>,
    response: Http2ResponseState,
    /// The size of all interim responses so far.
    interim_bytes: usize,
    /// Bytes of the response's body on their way to the h2 crate.
    reply: ByteBuf,
    /// The size of the next `reply`. It grows while the response fills it.
    reply_room: usize,
    /// `Some` if the response ends after `reply`. It holds the trailers, which may be empty.
    end: Option<HeaderMap>,
    queue: SendQueue,
    budget: &'s ConnectionBudget,
}

/// How far the request's body has come.
#[derive(Debug)]
enum RequestBodyState {
    Receiving,
    /// All of it has come, with these trailers.
    Received(Option<HeaderMap>),
    /// All of it has gone to the outbox.
    InOutbox,
}

/// How far the response has gone.
#[derive(Debug)]
enum Http2ResponseState {
    Head(SendResponse<QueuedData>),
    /// `is_over`: the h2 crate has all of the body.
    Body {
        stream: SendStream<QueuedData>,
        is_over: bool,
    },
    /// The client takes nothing more.
    Closed,
}

impl<'s> Http2Side<'s> {
    /// A stream whose head has come.
    pub(crate) fn new(
        head: ByteBuf,
        framing: BodyFraming,
        body: RecvStream,
        respond: SendResponse<QueuedData>,
        budget: &'s ConnectionBudget,
    ) -> Self {
        Http2Side {
            head,
            is_chunked: framing == BodyFraming::Chunked,
            upload: match framing {
                BodyFraming::None => RequestBodyState::InOutbox,
                _ => RequestBodyState::Receiving,
            },
            body,
            first_byte: None,
            is_gone: false,
            inbox: ByteBuf::default(),
            unreleased_bytes: 0,
            left: match framing {
                BodyFraming::Length(length) => length,
                _ => 0,
            },
            tracked_upload: None,
            response: Http2ResponseState::Head(respond),
            interim_bytes: 0,
            reply: ByteBuf::default(),
            reply_room: BUF_MIN,
            end: None,
            queue: SendQueue::default(),
            budget,
        }
    }

    /// Waits for the end of a stream whose request says `content-length: 0`. False if the client has left.
    ///
    /// The backend acts on such a request as soon as it has the head. So the gate must know first whether the client
    /// sends a body anyway. The h2 crate resets the stream in that case (RFC 9113, 8.1.1).
    pub(crate) async fn await_empty_body(&mut self) -> bool {
        poll_fn(|cx| self.poll_body(cx)).await;
        !self.is_gone
    }

    /// Gives the client a moment to read a response that came before the end of its request. The stream is
    /// reset afterwards, and some clients lose a response that comes together with a reset. The client's
    /// window stays closed meanwhile.
    pub(crate) async fn linger(&mut self) {
        let over = poll_fn(|cx| {
            // Often the rest of the body is on its way already. Then there is nothing to stop.
            let over = self.poll_gone(cx).is_ready() || !matches!(self.upload, RequestBodyState::Receiving);
            self.inbox.clear();
            if over { Poll::Ready(()) } else { Poll::Pending }
        });
        let _late = tokio::time::timeout(EARLY_RESPONSE_GRACE, over).await;
    }

    /// Resets the stream, so that its client can't mistake the response for a complete one.
    pub(crate) fn reset(&mut self) {
        match std::mem::replace(&mut self.response, Http2ResponseState::Closed) {
            Http2ResponseState::Head(mut respond) => respond.send_reset(Reason::INTERNAL_ERROR),
            Http2ResponseState::Body { mut stream, .. } => stream.send_reset(Reason::INTERNAL_ERROR),
            Http2ResponseState::Closed => {}
        }
    }

    /// Moves the body's data out of the h2 crate into the inbox, because the crate needs much memory for small pieces.
    /// Ready once no more data will come.
    fn poll_body(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while matches!(self.upload, RequestBodyState::Receiving) && !self.is_gone {
            match ready!(self.body.poll_data(cx)) {
                Some(Ok(data)) => {
                    self.inbox.take_spare_up_to(self.budget.buffer_max());
                    self.inbox.end().extend_from_slice(&data);
                    self.first_byte = self.first_byte.or(data.first().copied());
                    self.left = self.left.saturating_sub(data.len() as u64);
                    if self.body.is_end_stream() {
                        self.upload = RequestBodyState::Received(None);
                    }
                }
                Some(Err(_)) => self.is_gone = true,
                None => match ready!(self.body.poll_trailers(cx)) {
                    Ok(trailers) => self.upload = RequestBodyState::Received(trailers),
                    Err(_) => self.is_gone = true,
                },
            }
        }
        Poll::Ready(())
    }

    /// Whether [`ClientSide::pull`] would do something. The last byte of a body with a length stays here
    /// until its trailers have come, or it is known that there are none.
    fn can_pull(&self) -> bool {
        match self.upload {
            RequestBodyState::Receiving => {
                self.is_gone || self.inbox.len() > usize::from(self.has_last_byte())
            }
            RequestBodyState::Received(_) => true,
            RequestBodyState::InOutbox => false,
        }
    }

    fn has_last_byte(&self) -> bool {
        !self.is_chunked && self.left == 0
    }

    /// Like [`Self::feed`], before the end of the stream. It holds back at most the body's last byte, because some
    /// clients end a stream only while its window is open.
    fn feed_part(&mut self, outbox: &mut ByteBuf) {
        let last = self.has_last_byte().then(|| self.inbox.end().pop()).flatten();
        self.feed(outbox);
        if let Some(last) = last {
            self.inbox.take_spare_up_to(BUF_MIN);
            self.inbox.end().push(last);
        }
        self.budget.track_upload(self.body.flow_control());
        self.tracked_upload = Some(self.body.stream_id());
    }

    /// Moves the inbox to the outbox.
    fn feed(&mut self, outbox: &mut ByteBuf) {
        let len = self.inbox.len();
        if len == 0 {
            return;
        }
        if self.is_chunked {
            write_chunk(outbox.end(), self.inbox.filled());
            self.inbox.clear();
        } else if outbox.is_empty() {
            std::mem::swap(&mut self.inbox, outbox);
        } else {
            outbox.end().extend_from_slice(self.inbox.filled());
            self.inbox.clear();
        }
        self.inbox.release();
        self.budget.received.fetch_add(len as u64, Ordering::Relaxed);
        self.unreleased_bytes += len;
        if !self.budget.exceeds_stream_window(len) {
            self.open_window();
        }
    }

    fn open_window(&mut self) {
        // This fails only if more bytes are released than have arrived.
        let _released = self
            .body
            .flow_control()
            .release_capacity(std::mem::take(&mut self.unreleased_bytes));
    }

    fn send_head(&mut self, response: Response<()>, is_over: bool) {
        if let Http2ResponseState::Head(respond) = &mut self.response {
            self.response = match respond.send_response(response, is_over) {
                Ok(stream) => Http2ResponseState::Body { stream, is_over },
                Err(_) => Http2ResponseState::Closed,
            };
        }
    }

    fn send_interim(&mut self, response: Response<()>) {
        if let Http2ResponseState::Head(respond) = &mut self.response {
            // It fails if the client has left, and the next poll notices that.
            let _best_effort = respond.send_informational(response);
        }
    }
}

impl Drop for Http2Side<'_> {
    fn drop(&mut self) {
        if let Some(stream) = self.tracked_upload {
            self.budget.forget_upload(stream);
        }
    }
}

impl ClientSide for Http2Side<'_> {
    fn head(&self) -> &[u8] {
        self.head.filled()
    }

    fn first_byte(&self) -> Option<u8> {
        self.first_byte
    }

    fn open(
        &mut self,
        facts: &RequestFacts,
        outbox: &mut ByteBuf,
        gate: &HttpGate,
    ) -> Result<(), HttpRefusal> {
        if !facts.is_repeatable() {
            self.forget_head();
        }
        self.pull(outbox, gate).map(drop)
    }

    fn forget_head(&mut self) {
        self.head.clear();
        self.head.release();
    }

    fn pull(&mut self, outbox: &mut ByteBuf, gate: &HttpGate) -> Result<PullOutcome, HttpRefusal> {
        // `pull` is called when the outbox has room again. So the piece for which `feed` kept the window closed has
        // been sent, and the window can open.
        if self.unreleased_bytes > 0 {
            outbox.release();
            self.open_window();
        }
        let _more_may_come = self.poll_body(&mut Context::from_waker(Waker::noop()));
        if !self.can_pull() {
            return Ok(PullOutcome::Blocked);
        }
        let RequestBodyState::Received(trailers) = &mut self.upload else {
            if self.is_gone {
                return Ok(PullOutcome::Gone);
            }
            self.feed_part(outbox);
            return Ok(PullOutcome::Moved);
        };
        let trailers = trailers.take();
        self.upload = RequestBodyState::InOutbox;
        // Checked before the last byte leaves, because the write can still be refused.
        for name in trailers.iter().flat_map(HeaderMap::keys) {
            gate.settings.check_trailer(name.as_str())?;
        }
        self.feed(outbox);
        // In HTTP/1.1 only chunks can have trailers. Behind a body with a length they are dropped.
        if self.is_chunked {
            let lines = trailers.as_ref().map(trailer_lines).unwrap_or_default();
            if !lines.is_empty() {
                check_trailers(&[&lines[..], b"\r\n"].concat())
                    .map_err(|error| HttpRefusal::bad_request(400, error.to_string()))?;
            }
            write_last_chunk(outbox.end(), &lines);
        }
        Ok(PullOutcome::Moved)
    }

    fn buffer_max(&self) -> usize {
        self.budget.buffer_max()
    }

    fn poll_pull(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let _more_may_come = self.poll_body(cx);
        if self.can_pull() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    fn is_whole(&self) -> bool {
        matches!(self.upload, RequestBodyState::InOutbox)
    }

    fn skip(&mut self, _facts: &RequestFacts, _gate: &HttpGate) -> bool {
        let _more_may_come = self.poll_body(&mut Context::from_waker(Waker::noop()));
        self.inbox.clear();
        !matches!(self.upload, RequestBodyState::Receiving)
    }

    fn poll_gone(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let _more_may_come = self.poll_body(cx);
        if self.is_gone {
            return Poll::Ready(());
        }
        let reset = match &mut self.response {
            Http2ResponseState::Head(respond) => respond.poll_reset(cx),
            Http2ResponseState::Body { stream, .. } => stream.poll_reset(cx),
            Http2ResponseState::Closed => return Poll::Pending,
        };
        reset.map(|_reason| self.is_gone = true)
    }

    fn wait_until_gone(&mut self) -> impl Future<Output = ()> + Send {
        poll_fn(|cx| self.poll_gone(cx))
    }

    fn send_interim_response(&mut self, head: &ResponseHead<'_, '_>) {
        // The h2 crate doesn't report whether the client reads interim responses. Without a limit they would pile up.
        let fields = head
            .kept_fields()
            .map(|(name, value)| name.len() + value.len() + INTERIM_OVERHEAD);
        self.interim_bytes += fields.sum::<usize>() + INTERIM_OVERHEAD;
        if head.status == 100 || self.interim_bytes <= self.budget.buffer_max() {
            self.send_interim(response(head.status, head.kept_fields()));
        }
    }

    fn send_continue(&mut self) {
        self.send_interim(response(100, std::iter::empty()));
    }

    fn begin(&mut self, head: &ResponseHead<'_, '_>, keep: bool) -> bool {
        // After a response the request is not sent again.
        self.forget_head();
        self.send_head(response(head.status, head.kept_fields()), head.framing.is_empty());
        keep
    }

    fn direct_buffer(&mut self) -> Option<&mut ByteBuf> {
        if self.reply.capacity() == 0 && self.reply_room > BUF_MIN {
            self.reply.put_room(Vec::with_capacity(self.reply_room));
        }
        self.reply.take_spare_up_to(self.budget.buffer_max());
        Some(&mut self.reply)
    }

    fn put(&mut self, payload: &[u8]) {
        self.reply.take_spare_up_to(self.budget.buffer_max());
        self.reply.end().extend_from_slice(payload);
    }

    fn finish(&mut self, trailers: &[u8]) {
        if let Http2ResponseState::Body { is_over: false, .. } = self.response {
            self.end = Some(fields_of(trailer_fields(trailers)));
        }
    }

    fn put_gate_response(&mut self, reply: GateResponse, _keep: bool) {
        let fields = reply.fields.iter().map(|(name, value)| (*name, value.as_bytes()));
        self.send_head(response(reply.status.as_u16(), fields), reply.body.is_empty());
        self.put(&reply.body);
        self.finish(b"");
    }

    fn has_room(&self) -> bool {
        self.reply.len() + self.queue.len() < self.budget.buffer_max()
    }

    fn is_empty(&self) -> bool {
        // A request doesn't wait until the client has taken the last bytes of its response. The h2 crate sends
        // them.
        self.reply.is_empty() && self.end.is_none() && self.queue.len() < BUFFER_OF_MANY
    }

    fn push(&mut self) -> io::Result<usize> {
        if self.reply.is_empty() && self.end.is_none() {
            return match self.queue.take_sent() {
                0 => Err(io::ErrorKind::WouldBlock.into()),
                left => Ok(left),
            };
        }
        let Http2ResponseState::Body {
            stream,
            is_over: is_over @ false,
        } = &mut self.response
        else {
            return Err(io::ErrorKind::BrokenPipe.into());
        };
        let trailers = self.end.take();
        *is_over = trailers.is_some();
        let trailers = trailers.filter(|trailers| !trailers.is_empty());
        let is_last = *is_over && trailers.is_none();
        if is_last || !self.reply.is_empty() {
            if self.reply.len() == self.reply.capacity() {
                self.reply_room = (2 * self.reply.len()).min(self.budget.buffer_max());
            }
            let piece = QueuedData::new(std::mem::take(&mut self.reply), &mut self.queue);
            stream.send_data(piece, is_last).map_err(io::Error::other)?;
        }
        if let Some(trailers) = trailers {
            stream.send_trailers(trailers).map_err(io::Error::other)?;
        }
        Ok(self.queue.take_sent())
    }

    fn poll_push(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.queue.poll_sent(cx)
    }

    fn still_reads(&self, reader: &mut SlowReader, moved_at: Instant, timeout: Duration) -> bool {
        reader.stream_still_reads(self.budget.socket.tcp_info(), moved_at, timeout)
    }

    fn discard_response(&mut self) {
        self.reply.clear();
        self.end = None;
        self.reset();
    }
}
