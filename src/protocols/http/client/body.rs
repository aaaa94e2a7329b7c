//! Buffers a request's whole body when the rules need it: a rule reads values from it, or it lists the keys of an S3
//! `DeleteObjects`.
//!
//! The gate compares no token and forwards no byte before it has the whole body. So either all resources of the request
//! pass or none does, and a slow upload can't delay a new lock holder.

use std::borrow::Cow;
use std::future::poll_fn;
use std::io;
use std::ops::ControlFlow::{self, Break, Continue};
use std::task::Poll;
use std::time::Instant;

use super::refusal::RefusedRequest;
use super::{RequestHandler, RequestPlan};
use crate::base::{ByteBuf, Reason};
use crate::protocols::http::HttpGate;
use crate::protocols::http::body_budget::{BUDGET, BodyEvicted, BodyShare};
use crate::protocols::http::gate_response::HttpRefusal;
use crate::protocols::http::login::CheckedHttpLogin;
use crate::protocols::http::side::{AfterRequest, ClientSide, PullOutcome};
use crate::wire::delete_objects;
use crate::wire::http1::{BodyFraming, BodyPiece, BodyReader, HttpVersion};

/// A request that is judged again when its body has arrived.
pub(super) struct AwaitedBody<'a> {
    /// The head as the client has sent it.
    pub(super) head: Vec<u8>,
    pub(super) login: Option<CheckedHttpLogin<'a>>,
    /// Where the body begins in the outbox, the buffer of bytes for the backend.
    pub(super) body_at: usize,
}

/// A limit at which the gate has stopped buffering. If the rule only observes, the body is still sent to the store.
#[derive(Clone, Copy, Debug)]
pub(super) enum BodyLimit {
    Size,
    Budget,
}

/// Why the gate has not received the whole body.
enum ReceiveBodyError {
    OverLimit(BodyLimit),
    Refused(HttpRefusal),
    ClientLeft,
}

impl<'a, S: ClientSide> RequestHandler<'a, S> {
    /// Reads the body into the outbox, and applies the rules again. If they refuse the request, it ends here. Otherwise
    /// this returns the body's share of the memory budget (`body_budget.rs`).
    pub(super) async fn await_body(
        &mut self,
        plan: &mut RequestPlan<'a>,
        awaited: Box<AwaitedBody<'a>>,
    ) -> ControlFlow<AfterRequest, Box<BodyShare<'static>>> {
        let mut share = Box::new(BUDGET.begin());
        let judged = match self.receive(plan, awaited.body_at, &mut share).await {
            Ok(()) => self.judge_again(plan, &awaited, None),
            Err(ReceiveBodyError::OverLimit(limit)) => self.judge_again(plan, &awaited, Some(limit)),
            Err(ReceiveBodyError::Refused(rejection)) => Err(RefusedRequest {
                rejection,
                facts: Some(plan.facts),
                rule: plan.rule,
            }),
            Err(ReceiveBodyError::ClientLeft) => return Break(AfterRequest::Reset),
        };
        match judged {
            Ok(()) => Continue(share),
            Err(refused) => {
                drop(share);
                Break(self.refuse(refused).await)
            }
        }
    }

    async fn receive(
        &mut self,
        plan: &RequestPlan<'a>,
        body_at: usize,
        share: &mut BodyShare<'_>,
    ) -> Result<(), ReceiveBodyError> {
        let facts = &plan.facts;
        let bytes_max = bytes_max(self.gate);
        if matches!(facts.framing, BodyFraming::Length(length) if length > bytes_max as u64) {
            return Err(ReceiveBodyError::OverLimit(BodyLimit::Size));
        }
        if facts.expect_continue && facts.version == HttpVersion::V11 && !self.side.is_whole() {
            self.side.send_continue();
        }
        let mut payload = PayloadCount::new(facts.framing);
        // The body is read through a second buffer, because `ClientSide::pull` only fills a buffer up to a fixed size.
        let mut piece = ByteBuf::default();
        loop {
            let framed = &self.space.outbox.filled()[body_at..];
            if payload.count(framed) > bytes_max {
                return Err(ReceiveBodyError::OverLimit(BodyLimit::Size));
            }
            share.grow_to(framed.len(), self.gate.listener.memory.max_buffered_body_bytes)?;
            if self.side.is_whole() {
                return Ok(share.finish()?);
            }
            piece.clear();
            self.pull_piece(&mut piece, share).await?;
            self.space.outbox.end().extend_from_slice(piece.filled());
        }
    }

    /// Waits for more of the body, and meanwhile sends the `100 Continue`.
    async fn pull_piece(
        &mut self,
        piece: &mut ByteBuf,
        share: &BodyShare<'_>,
    ) -> Result<(), ReceiveBodyError> {
        let deadline = Instant::now() + self.gate.settings.keys.limits.idle_timeout;
        let has_left = |error: io::Error| error.kind() != io::ErrorKind::WouldBlock;
        loop {
            if !self.side.is_empty() && self.side.push().is_err_and(has_left) {
                return Err(ReceiveBodyError::ClientLeft);
            }
            match self
                .side
                .pull(piece, self.gate)
                .map_err(ReceiveBodyError::Refused)?
            {
                PullOutcome::Moved => return Ok(()),
                PullOutcome::Gone => return Err(ReceiveBodyError::ClientLeft),
                PullOutcome::Blocked => {}
            }
            let ready = poll_fn(|cx| {
                let can_push = !self.side.is_empty() && self.side.poll_push(cx).is_ready();
                if share.poll_evicted(cx).is_ready() {
                    Poll::Ready(Err(BodyEvicted.into()))
                } else if can_push || self.side.poll_pull(cx).is_ready() {
                    Poll::Ready(Ok(()))
                } else {
                    let too_slow = || ReceiveBodyError::Refused(HttpRefusal::bad_request(408, TOO_SLOW));
                    self.space.alarm.poll(cx, deadline).map(|()| Err(too_slow()))
                }
            });
            ready.await?;
        }
    }
}

impl From<BodyEvicted> for ReceiveBodyError {
    fn from(_: BodyEvicted) -> ReceiveBodyError {
        ReceiveBodyError::OverLimit(BodyLimit::Budget)
    }
}

impl BodyLimit {
    pub(super) fn refusal(self, gate: &HttpGate) -> HttpRefusal {
        match self {
            BodyLimit::Size if gate.settings.keys.s3.is_some() => {
                HttpRefusal::bad_request(413, TOO_MANY_KEYS)
            }
            BodyLimit::Size => HttpRefusal::body_too_large(bytes_max(gate)),
            BodyLimit::Budget => HttpRefusal::new(Reason::Overloaded, BUDGET_IS_FULL),
        }
    }
}

fn bytes_max(gate: &HttpGate) -> usize {
    match gate.settings.keys.s3 {
        Some(_) => delete_objects::BODY_BYTES_MAX,
        None => gate.settings.keys.limits.max_body_bytes,
    }
}

/// Counts the payload of a growing body. The gate has written its chunks itself, so they are well-formed.
struct PayloadCount {
    reader: BodyReader,
    /// How many of the framed bytes were read.
    read: usize,
    payload: usize,
}

impl PayloadCount {
    fn new(framing: BodyFraming) -> PayloadCount {
        PayloadCount {
            reader: BodyReader::new(framing, usize::MAX),
            read: 0,
            payload: 0,
        }
    }

    fn count(&mut self, framed: &[u8]) -> usize {
        while let Some(piece) = self.next(framed) {
            self.payload += piece.len();
        }
        self.payload
    }

    fn next<'b>(&mut self, framed: &'b [u8]) -> Option<&'b [u8]> {
        if self.reader.is_done() {
            return None;
        }
        match self.reader.next(&framed[self.read..]).ok()? {
            BodyPiece::Data { skip, len } => {
                self.read += skip + len;
                Some(&framed[self.read - len..self.read])
            }
            BodyPiece::NeedMore { skip } => {
                self.read += skip;
                None
            }
            BodyPiece::End { .. } => None,
        }
    }
}

/// The payload of a whole body, without the framing of its chunks.
pub(super) fn payload(framed: &[u8], framing: BodyFraming) -> Cow<'_, [u8]> {
    if framing != BodyFraming::Chunked {
        return framed.into();
    }
    let mut chunks = PayloadCount::new(framing);
    let mut payload = Vec::with_capacity(framed.len());
    while let Some(piece) = chunks.next(framed) {
        payload.extend_from_slice(piece);
    }
    payload.into()
}

const TOO_MANY_KEYS: &str = "the body of a DeleteObjects can have 2 MiB; delete fewer keys at once";
const BUDGET_IS_FULL: &str = "the bodies that the gate reads have filled max_buffered_body_bytes, and this was the oldest \
    unfinished one; try again";
const TOO_SLOW: &str = "the body has paused for longer than idle_timeout";
