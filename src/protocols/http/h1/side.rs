//! Implements [`ClientSide`] for HTTP/1.1: reads a request's body from the client's socket, and writes the response to
//! it. The code that judges and forwards a request sees only that trait.

use std::future::Future;
use std::io::{self, Write as _};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use super::super::HttpGate;
use super::super::gate_response::{GateResponse, HttpRefusal};
use super::super::request::RequestFacts;
use super::super::side::{ClientSide, PullOutcome, UpgradedConnection};
use super::super::spliced::{SplicedPiece, UnreadBody};
use super::upload::Http1Upload;
use crate::base::ByteBuf;
use crate::base::buf::{BUF_MAX, BUF_MIN};
use crate::net::{NetStream, SlowReader};
use crate::wire::http1::{
    BodyFraming, HttpVersion, ResponseHead, ResponseOptions, write_chunk, write_last_chunk,
    write_response_head,
};

/// How many bytes of a response wait in the gate for a slow client.
const REPLY_MAX: usize = 64 * 1024;
/// The size of the buffers of a chunked upload. It needs two buffers, so each is smaller than [`BUF_MAX`].
const CHUNKED_BUFFER_MAX: usize = 32 * 1024;

/// A client connection that speaks HTTP/1.1.
#[derive(Debug)]
pub(crate) struct Http1Side {
    pub(crate) stream: NetStream,
    /// Bytes from the client.
    pub(crate) inbox: ByteBuf,
    /// Bytes for the client.
    pub(crate) reply: ByteBuf,
    /// The piece of the response that follows `reply`.
    spliced: SplicedPiece,
    /// The length of the current request's head (request line and headers) at the start of the inbox. Zero once the
    /// head was dropped.
    head_len: usize,
    /// The request's body. `None` while the rules still look at the head.
    upload: Option<Http1Upload>,
    version: HttpVersion,
    /// How the body of the current response is framed.
    framing: BodyFraming,
}

impl Http1Side {
    /// A connection that has carried no request.
    pub(crate) fn new(stream: NetStream) -> Http1Side {
        Http1Side {
            stream,
            inbox: ByteBuf::default(),
            reply: ByteBuf::default(),
            spliced: SplicedPiece::default(),
            head_len: 0,
            upload: None,
            version: HttpVersion::V11,
            framing: BodyFraming::None,
        }
    }

    /// Begins a request. The inbox begins with its head.
    pub(crate) fn begin_request(&mut self, head_len: usize) {
        self.head_len = head_len;
        self.upload = None;
        self.version = HttpVersion::V11;
    }

    fn write_head(&mut self, head: &ResponseHead<'_, '_>, close: bool, body: BodyFraming) {
        self.reply.take_spare();
        let client = self.version;
        let options = ResponseOptions { client, close, body };
        write_response_head(self.reply.end(), head, options);
    }
}

impl ClientSide for Http1Side {
    fn head(&self) -> &[u8] {
        &self.inbox.filled()[..self.head_len]
    }

    fn has_come(&self, framing: BodyFraming) -> bool {
        match framing {
            BodyFraming::Length(length) => length <= (self.inbox.len() - self.head_len) as u64,
            _ => framing.is_empty(),
        }
    }

    fn body_at_hand(&self, framing: BodyFraming) -> Option<&[u8]> {
        match framing {
            BodyFraming::Length(length) => {
                self.inbox.filled()[self.head_len..].get(..usize::try_from(length).ok()?)
            }
            _ => framing.is_empty().then_some(&[]),
        }
    }

    fn first_byte(&self) -> Option<u8> {
        self.upload.as_ref()?.first_byte
    }

    fn open(
        &mut self,
        facts: &RequestFacts,
        outbox: &mut ByteBuf,
        gate: &HttpGate,
    ) -> Result<(), HttpRefusal> {
        self.version = facts.version;
        if !facts.is_repeatable() {
            self.forget_head();
        }
        let settings = &gate.settings;
        let upload = Http1Upload::new(facts.framing, settings.keys.limits.max_header_bytes);
        let upload = self.upload.insert(upload);
        upload.feed(&mut self.inbox, outbox, settings)?;
        // The buffer is released at once, so that the next request on this CPU core reuses it while it is still cached.
        if upload.is_done() || self.inbox.capacity() > 2 * BUF_MIN {
            self.inbox.release();
        }
        Ok(())
    }

    fn forget_head(&mut self) {
        self.inbox.consume(std::mem::take(&mut self.head_len));
    }

    fn pull(&mut self, outbox: &mut ByteBuf, gate: &HttpGate) -> Result<PullOutcome, HttpRefusal> {
        let settings = &gate.settings;
        let Some(upload) = self.upload.as_mut().filter(|upload| !upload.is_done()) else {
            return Ok(PullOutcome::Blocked);
        };
        let before = outbox.len();
        if !self.inbox.is_empty() {
            // The outbox was full when these bytes came. The client may be waiting for a response to them.
            upload.feed(&mut self.inbox, outbox, settings)?;
            if upload.is_done() || outbox.len() > before {
                return Ok(PullOutcome::Moved);
            }
        }
        let direct_max = upload.direct_read_max();
        let is_direct = direct_max > 0 && self.inbox.is_empty();
        let read = if is_direct {
            self.stream.try_read(outbox, direct_max)
        } else {
            self.inbox.take_spare_up_to(CHUNKED_BUFFER_MAX);
            self.stream.try_read(&mut self.inbox, CHUNKED_BUFFER_MAX)
        };
        match read {
            Ok(1..) if is_direct => upload.record_direct_read(&outbox.filled()[before..]),
            Ok(1..) => upload.feed(&mut self.inbox, outbox, settings)?,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(PullOutcome::Blocked),
            Ok(0) | Err(_) => return Ok(PullOutcome::Gone),
        }
        Ok(PullOutcome::Moved)
    }

    fn unread(&mut self) -> Option<UnreadBody<'_>> {
        let upload = self.upload.as_mut().filter(|_| self.inbox.is_empty())?;
        Some(UnreadBody {
            stream: &self.stream,
            body: &mut upload.body,
        })
    }

    fn buffer_max(&self) -> usize {
        match &self.upload {
            Some(upload) if upload.is_chunked => CHUNKED_BUFFER_MAX,
            _ => BUF_MAX,
        }
    }

    fn poll_pull(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.stream.poll_read_ready(cx)
    }

    fn is_whole(&self) -> bool {
        self.upload.as_ref().is_some_and(Http1Upload::is_done)
    }

    fn skip(&mut self, facts: &RequestFacts, gate: &HttpGate) -> bool {
        self.version = facts.version;
        self.forget_head();
        let trailer_bytes_max = gate.settings.keys.limits.max_header_bytes;
        let new = || Http1Upload::new(facts.framing, trailer_bytes_max);
        self.upload.get_or_insert_with(new).skip(&mut self.inbox)
    }

    fn poll_gone(&mut self, _cx: &mut Context<'_>) -> Poll<()> {
        // A pipelined request may be waiting in front of the connection's EOF. Only a write shows that the client has left.
        Poll::Pending
    }

    fn has_ended(&self) -> bool {
        self.stream.has_ended()
    }

    fn wait_until_gone(&mut self) -> impl Future<Output = ()> + Send {
        self.stream.wait_until_peer_leaves()
    }

    fn send_interim_response(&mut self, head: &ResponseHead<'_, '_>) {
        // HTTP/1.0 has no interim responses.
        if self.version == HttpVersion::V11 {
            self.write_head(head, false, BodyFraming::None);
        }
    }

    fn send_continue(&mut self) {
        self.reply.take_spare();
        let out = self.reply.end();
        out.extend_from_slice(b"HTTP/1.1 100 Continue\r\n\r\n");
    }

    fn begin(&mut self, head: &ResponseHead<'_, '_>, keep: bool) -> bool {
        self.framing = head.framing_for(self.version);
        let keep = keep && self.framing != BodyFraming::UntilClose;
        self.write_head(head, !keep && head.status != 101, self.framing);
        keep
    }

    fn direct_buffer(&mut self) -> Option<&mut ByteBuf> {
        matches!(self.framing, BodyFraming::Length(_)).then(|| {
            self.reply.take_spare();
            &mut self.reply
        })
    }

    fn splice(&mut self, from: UnreadBody<'_>) -> Option<io::Result<usize>> {
        self.spliced.read(
            from,
            &self.stream,
            &mut self.reply,
            self.framing == BodyFraming::Chunked,
            usize::MAX,
        )
    }

    fn put(&mut self, payload: &[u8]) {
        let out = self.reply.end();
        match self.framing {
            BodyFraming::Chunked => write_chunk(out, payload),
            _ => out.extend_from_slice(payload),
        }
    }

    fn finish(&mut self, trailers: &[u8]) {
        if self.framing == BodyFraming::Chunked {
            write_last_chunk(self.reply.end(), trailers);
        }
        self.framing = BodyFraming::None;
    }

    fn put_gate_response(&mut self, reply: GateResponse, keep: bool) {
        self.reply.clear();
        self.reply.take_spare();
        let out = self.reply.end();
        // Writing to memory doesn't fail.
        let _ = write!(out, "HTTP/1.1 {}\r\n", reply.status);
        for (name, value) in &reply.fields {
            let _ = write!(out, "{name}: {value}\r\n");
        }
        match (keep, self.version) {
            (false, _) => out.extend_from_slice(b"Connection: close\r\n"),
            (true, HttpVersion::V10) => out.extend_from_slice(b"Connection: keep-alive\r\n"),
            (true, HttpVersion::V11) => {}
        }
        out.extend_from_slice(b"\r\n");
        out.extend_from_slice(&reply.body);
        self.framing = BodyFraming::None;
    }

    fn has_room(&self) -> bool {
        self.reply.len() < REPLY_MAX && self.spliced.is_empty()
    }

    fn is_empty(&self) -> bool {
        self.reply.is_empty() && self.spliced.is_empty()
    }

    fn push(&mut self) -> io::Result<usize> {
        if self.reply.is_empty() {
            let taken = self
                .spliced
                .pipe()
                .ok_or(io::ErrorKind::WouldBlock)?
                .drain_to(&self.stream)?;
            self.spliced.finish(&mut self.reply);
            return Ok(taken);
        }
        let was_full = self.reply.len() == self.reply.capacity();
        let taken = self.stream.try_write(self.reply.filled())?;
        self.reply.consume(taken);
        if was_full && self.framing != BodyFraming::None && self.spliced.is_empty() {
            self.reply.grow_for_a_stream(BUF_MAX);
        }
        Ok(taken)
    }

    fn poll_push(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.stream.poll_write_ready(cx)
    }

    fn still_reads(&self, reader: &mut SlowReader, _moved_at: Instant, timeout: Duration) -> bool {
        reader.client_still_reads(self.stream.tcp_info(), timeout)
    }

    fn discard_response(&mut self) {
        self.spliced = SplicedPiece::default();
        self.reply.clear();
    }

    fn upgraded(&mut self) -> Option<UpgradedConnection<'_>> {
        Some(UpgradedConnection {
            stream: &mut self.stream,
            inbox: &mut self.inbox,
            reply: &mut self.reply,
        })
    }
}
