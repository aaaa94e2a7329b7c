//! [`ClientSide`]: how the gate reads one request from a client, and writes the response. The trait hides whether the
//! client speaks HTTP/1.1 (`h1/`) or HTTP/2 (`h2/`). The *outbox* in its methods is the buffer of bytes for the backend.
//!
//! No method waits, except [`ClientSide::wait_until_gone`]. A method `poll_x` is ready when a call of `x` can make progress.

use std::future::Future;
use std::io;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use super::HttpGate;
use super::gate_response::{GateResponse, HttpRefusal};
use super::request::RequestFacts;
use super::spliced::UnreadBody;
use crate::base::ByteBuf;
use crate::net::{NetStream, SlowReader};
use crate::wire::http1::{BodyFraming, ResponseHead};

/// A request and its response, as the client sends and gets them.
pub(crate) trait ClientSide: Send {
    // ---- The request.

    /// The request's head (request line and headers) as HTTP/1.1 text. The rules judge these bytes, and the backend
    /// gets the same ones.
    fn head(&self) -> &[u8];

    /// Whether the body is known to have arrived with the head. Call it only before [`ClientSide::open`].
    fn has_come(&self, framing: BodyFraming) -> bool {
        framing.is_empty()
    }

    /// The whole body, if it has arrived with the head and needs no copy. Call it only before [`ClientSide::open`].
    fn body_at_hand(&self, framing: BodyFraming) -> Option<&[u8]> {
        framing.is_empty().then_some(&[])
    }

    /// The first byte of the payload, once it has been read.
    fn first_byte(&self) -> Option<u8>;

    /// Moves the first part of the body to the outbox, in the backend's framing. The head is dropped, unless the
    /// request may have to be sent again. In that case, [`ClientSide::forget_head`] drops it later.
    ///
    /// # Errors
    /// The body is malformed.
    fn open(
        &mut self,
        facts: &RequestFacts,
        outbox: &mut ByteBuf,
        gate: &HttpGate,
    ) -> Result<(), HttpRefusal>;

    /// Drops the head.
    fn forget_head(&mut self);

    /// Moves more of the body to the outbox.
    ///
    /// # Errors
    /// The body is malformed.
    fn pull(&mut self, outbox: &mut ByteBuf, gate: &HttpGate) -> Result<PullOutcome, HttpRefusal>;

    /// The rest of the body, for splice(2). `None` unless it is still in a socket and has the backend's framing.
    fn unread(&mut self) -> Option<UnreadBody<'_>> {
        None
    }

    /// How many bytes of a body may wait in one buffer of this request.
    fn buffer_max(&self) -> usize;

    /// Ready when [`ClientSide::pull`] can move something.
    fn poll_pull(&mut self, cx: &mut Context<'_>) -> Poll<()>;

    /// Whether the whole request has gone to the outbox.
    fn is_whole(&self) -> bool;

    /// Discards the part of a refused request that has arrived. True if the whole request had arrived.
    fn skip(&mut self, facts: &RequestFacts, gate: &HttpGate) -> bool;

    /// Ready once the client has left, as far as that can be seen without a read or a write.
    fn poll_gone(&mut self, cx: &mut Context<'_>) -> Poll<()>;

    /// Whether the client has closed its side of the connection, in cases that [`ClientSide::poll_gone`] misses.
    fn has_ended(&self) -> bool {
        false
    }

    /// Waits until the client has left.
    fn wait_until_gone(&mut self) -> impl Future<Output = ()> + Send;

    // ---- The response.

    /// Sends an interim (1xx) response, if the client can take one.
    fn send_interim_response(&mut self, head: &ResponseHead<'_, '_>);

    /// Sends `100 Continue`, which tells the client to send its body.
    fn send_continue(&mut self);

    /// Begins the final response. `keep` says whether the connection may take another request afterwards. Returns
    /// `keep`, or false if this response has to end by closing the connection.
    fn begin(&mut self, head: &ResponseHead<'_, '_>, keep: bool) -> bool;

    /// The buffer into which the response's body can be read directly. `None` if the body needs framing.
    fn direct_buffer(&mut self) -> Option<&mut ByteBuf>;

    /// Adds a piece of the response's body without copying it. `None` if that isn't possible.
    fn splice(&mut self, _from: UnreadBody<'_>) -> Option<io::Result<usize>> {
        None
    }

    /// Adds a piece of the response's body.
    fn put(&mut self, payload: &[u8]);

    /// Ends the response. `trailers` are lines, each with its CRLF.
    fn finish(&mut self, trailers: &[u8]);

    /// Gives a response of the gate's own. It replaces what was not sent yet.
    fn put_gate_response(&mut self, reply: GateResponse, keep: bool);

    /// Whether more of the response may be added. This bounds the memory that a slow client takes.
    fn has_room(&self) -> bool;

    /// Whether the client has taken all that was added.
    fn is_empty(&self) -> bool;

    /// Sends, with at most one system call. Returns how many bytes the client has taken.
    ///
    /// # Errors
    /// `WouldBlock` if the client takes nothing now. After any other error it takes nothing more.
    fn push(&mut self) -> io::Result<usize>;

    /// Ready when [`ClientSide::push`] can send something.
    fn poll_push(&mut self, cx: &mut Context<'_>) -> Poll<()>;

    /// Whether the client may still be reading, although nothing could be pushed since `moved_at`.
    fn still_reads(&self, reader: &mut SlowReader, moved_at: Instant, timeout: Duration) -> bool;

    /// Throws away what was not sent.
    fn discard_response(&mut self);

    /// The connection, for another protocol. `None` if it can't change its protocol.
    fn upgraded(&mut self) -> Option<UpgradedConnection<'_>> {
        None
    }
}

/// The result of [`ClientSide::pull`].
#[derive(Debug)]
pub(crate) enum PullOutcome {
    /// Something was moved.
    Moved,
    /// There is nothing now.
    Blocked,
    /// The client has left before the request was whole.
    Gone,
}

/// What the client's connection does after a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AfterRequest {
    /// It takes another request.
    Request,
    /// It is closed gracefully.
    Close,
    /// It closes, while the client may still be sending.
    Linger,
    /// It is reset, because the client has left or its response was broken off.
    Reset,
}

/// A connection that changes its protocol.
#[derive(Debug)]
pub(crate) struct UpgradedConnection<'a> {
    /// The connection.
    pub(crate) stream: &'a mut NetStream,
    /// Bytes from the client.
    pub(crate) inbox: &'a mut ByteBuf,
    /// Bytes for the client.
    pub(crate) reply: &'a mut ByteBuf,
}
