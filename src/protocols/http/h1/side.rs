//! The client's side of a request over HTTP/1.1.

use std::future::Future;
use std::io::{self, Write as _};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use super::super::Gate;
use super::super::answer::{Answer, Reply};
use super::super::request::Facts;
use super::super::side::{ClientSide, Pulled, Wire};
use super::super::spliced::{Spliced, Unread};
use super::upload::Upload;
use crate::base::Buf;
use crate::base::buf::{BUF_MAX, BUF_MIN};
use crate::net::{SlowReader, Stream};
use crate::wire::http1::{
    Framing, ResponseHead, ResponseOptions, Version, write_chunk, write_last_chunk, write_response_head,
};

/// How many bytes of an answer wait in the gate for a slow client.
const REPLY_MAX: usize = 64 * 1024;
/// The size of the buffers of a chunked upload. It needs two buffers, so each is smaller than [`BUF_MAX`].
const CHUNKS_MAX: usize = 32 * 1024;

/// A client connection that speaks HTTP/1.1.
#[derive(Debug)]
pub struct Http1Side {
    pub stream: Stream,
    /// Bytes from the client.
    pub inbox: Buf,
    /// Bytes for the client.
    pub reply: Buf,
    /// The piece of the answer that follows `reply`.
    spliced: Spliced,
    /// The inbox begins with the head of the current request, of this length. Zero once the head was dropped.
    head_len: usize,
    /// `None` while the head is judged.
    upload: Option<Upload>,
    version: Version,
    /// How the body of the current answer is framed.
    framing: Framing,
}

impl Http1Side {
    /// A connection that has carried no request.
    pub fn new(stream: Stream) -> Http1Side {
        Http1Side {
            stream,
            inbox: Buf::default(),
            reply: Buf::default(),
            spliced: Spliced::default(),
            head_len: 0,
            upload: None,
            version: Version::V11,
            framing: Framing::None,
        }
    }

    /// Begins a request. The inbox begins with its head.
    pub fn begin_request(&mut self, head_len: usize) {
        self.head_len = head_len;
        self.upload = None;
        self.version = Version::V11;
    }

    fn write_head(&mut self, head: &ResponseHead<'_, '_>, close: bool, body: Framing) {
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

    fn has_come(&self, framing: Framing) -> bool {
        match framing {
            Framing::Length(length) => length <= (self.inbox.len() - self.head_len) as u64,
            _ => framing.is_empty(),
        }
    }

    fn body_at_hand(&self, framing: Framing) -> Option<&[u8]> {
        match framing {
            Framing::Length(length) => {
                self.inbox.filled()[self.head_len..].get(..usize::try_from(length).ok()?)
            }
            _ => framing.is_empty().then_some(&[]),
        }
    }

    fn first_byte(&self) -> Option<u8> {
        self.upload.as_ref()?.first_byte
    }

    fn open(&mut self, facts: &Facts, outbox: &mut Buf, gate: &Gate) -> Result<(), Answer> {
        self.version = facts.version;
        if !facts.is_repeatable() {
            self.forget_head();
        }
        let settings = &gate.settings;
        let upload = Upload::new(facts.framing, settings.keys.limits.max_header_bytes);
        let upload = self.upload.insert(upload);
        upload.feed(&mut self.inbox, outbox, settings)?;
        // The next request of this core then finds the memory in the processor's cache.
        if upload.is_done() || self.inbox.capacity() > 2 * BUF_MIN {
            self.inbox.release();
        }
        Ok(())
    }

    fn forget_head(&mut self) {
        self.inbox.consume(std::mem::take(&mut self.head_len));
    }

    fn pull(&mut self, outbox: &mut Buf, gate: &Gate) -> Result<Pulled, Answer> {
        let settings = &gate.settings;
        let Some(upload) = self.upload.as_mut().filter(|upload| !upload.is_done()) else {
            return Ok(Pulled::Blocked);
        };
        let before = outbox.len();
        if !self.inbox.is_empty() {
            // The outbox was full when these bytes came. The client may be waiting for an answer to them.
            upload.feed(&mut self.inbox, outbox, settings)?;
            if upload.is_done() || outbox.len() > before {
                return Ok(Pulled::Moved);
            }
        }
        let straight = upload.straight();
        let is_straight = straight > 0 && self.inbox.is_empty();
        let read = if is_straight {
            self.stream.try_read(outbox, straight)
        } else {
            self.inbox.take_spare_up_to(CHUNKS_MAX);
            self.stream.try_read(&mut self.inbox, CHUNKS_MAX)
        };
        match read {
            Ok(1..) if is_straight => upload.took_straight(&outbox.filled()[before..]),
            Ok(1..) => upload.feed(&mut self.inbox, outbox, settings)?,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(Pulled::Blocked),
            Ok(0) | Err(_) => return Ok(Pulled::Gone),
        }
        Ok(Pulled::Moved)
    }

    fn unread(&mut self) -> Option<Unread<'_>> {
        let upload = self.upload.as_mut().filter(|_| self.inbox.is_empty())?;
        Some(Unread {
            stream: &self.stream,
            body: &mut upload.body,
        })
    }

    fn buffer_max(&self) -> usize {
        match &self.upload {
            Some(upload) if upload.is_chunked => CHUNKS_MAX,
            _ => BUF_MAX,
        }
    }

    fn poll_pull(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.stream.poll_read_ready(cx)
    }

    fn is_whole(&self) -> bool {
        self.upload.as_ref().is_some_and(Upload::is_done)
    }

    fn skip(&mut self, facts: &Facts, gate: &Gate) -> bool {
        self.version = facts.version;
        self.forget_head();
        let trailer_bytes_max = gate.settings.keys.limits.max_header_bytes;
        let new = || Upload::new(facts.framing, trailer_bytes_max);
        self.upload.get_or_insert_with(new).skip(&mut self.inbox)
    }

    fn poll_gone(&mut self, _cx: &mut Context<'_>) -> Poll<()> {
        // Another request may already stand in front of the connection's end. Only a write finds out.
        Poll::Pending
    }

    fn has_ended(&self) -> bool {
        self.stream.has_ended()
    }

    fn left(&mut self) -> impl Future<Output = ()> + Send {
        self.stream.left()
    }

    fn hint(&mut self, head: &ResponseHead<'_, '_>) {
        // HTTP/1.0 has no interim answers.
        if self.version == Version::V11 {
            self.write_head(head, false, Framing::None);
        }
    }

    fn proceed(&mut self) {
        self.reply.take_spare();
        let out = self.reply.end();
        out.extend_from_slice(b"HTTP/1.1 100 Continue\r\n\r\n");
    }

    fn begin(&mut self, head: &ResponseHead<'_, '_>, keep: bool) -> bool {
        self.framing = head.framing_for(self.version);
        let keep = keep && self.framing != Framing::UntilClose;
        self.write_head(head, !keep && head.status != 101, self.framing);
        keep
    }

    fn straight(&mut self) -> Option<&mut Buf> {
        matches!(self.framing, Framing::Length(_)).then(|| {
            self.reply.take_spare();
            &mut self.reply
        })
    }

    fn splice(&mut self, from: Unread<'_>) -> Option<io::Result<usize>> {
        self.spliced.read(
            from,
            &self.stream,
            &mut self.reply,
            self.framing == Framing::Chunked,
            usize::MAX,
        )
    }

    fn put(&mut self, payload: &[u8]) {
        let out = self.reply.end();
        match self.framing {
            Framing::Chunked => write_chunk(out, payload),
            _ => out.extend_from_slice(payload),
        }
    }

    fn finish(&mut self, trailers: &[u8]) {
        if self.framing == Framing::Chunked {
            write_last_chunk(self.reply.end(), trailers);
        }
        self.framing = Framing::None;
    }

    fn say(&mut self, reply: Reply, keep: bool) {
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
            (true, Version::V10) => out.extend_from_slice(b"Connection: keep-alive\r\n"),
            (true, Version::V11) => {}
        }
        out.extend_from_slice(b"\r\n");
        out.extend_from_slice(&reply.body);
        self.framing = Framing::None;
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
                .pour(&self.stream)?;
            self.spliced.finish(&mut self.reply);
            return Ok(taken);
        }
        let was_full = self.reply.len() == self.reply.capacity();
        let taken = self.stream.try_write(self.reply.filled())?;
        self.reply.consume(taken);
        if was_full && self.framing != Framing::None && self.spliced.is_empty() {
            self.reply.grow_for_a_stream(BUF_MAX);
        }
        Ok(taken)
    }

    fn poll_push(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.stream.poll_write_ready(cx)
    }

    fn still_reads(&self, reader: &mut SlowReader, _moved_at: Instant, timeout: Duration) -> bool {
        reader.client_reads(self.stream.tcp_info(), timeout)
    }

    fn forget_answer(&mut self) {
        self.spliced = Spliced::default();
        self.reply.clear();
    }

    fn wire(&mut self) -> Option<Wire<'_>> {
        Some(Wire {
            stream: &mut self.stream,
            inbox: &mut self.inbox,
            reply: &mut self.reply,
        })
    }
}
