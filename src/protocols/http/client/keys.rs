//! S3's `DeleteObjects` names its objects in its body. The gate reads the whole body before it compares a
//! token or sends a byte, so all keys pass or none.

use std::future::poll_fn;
use std::io;
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Instant;

use super::refusal::{RefusedRequest, by_rules};
use super::{Client, Plan, warn};
use crate::base::{Buf, Reason};
use crate::protocols::http::answer::Answer;
use crate::protocols::http::side::{ClientSide, Next, Pulled};
use crate::wire::delete_objects::{self, BODY_BYTES_MAX};
use crate::wire::http1::{BodyReader, Framing, HeaderStorage, Piece, Version, parse_request};

/// A `DeleteObjects` on its way.
#[derive(Debug)]
pub(super) struct Deletion {
    /// The head as the client has sent it.
    head: Vec<u8>,
    /// Where the body begins in the outbox.
    body_at: usize,
    /// Its share of [`HELD`].
    held: usize,
}

/// The bytes of all such bodies that the process holds.
static HELD: AtomicUsize = AtomicUsize::new(0);
const HELD_BYTES_MAX: usize = 128 << 20;

impl Deletion {
    pub(super) fn new(head: &[u8], body_at: usize, framing: Framing) -> Result<Box<Deletion>, Answer> {
        if matches!(framing, Framing::Length(length) if length > BODY_BYTES_MAX as u64) {
            return Err(too_large());
        }
        Ok(Box::new(Deletion {
            head: head.to_vec(),
            body_at,
            held: 0,
        }))
    }

    /// Notes how many bytes the outbox has now.
    fn hold(&mut self, outbox_len: usize) -> Result<(), Answer> {
        let more = outbox_len - self.body_at - self.held;
        self.held += more;
        let all = HELD.fetch_add(more, Ordering::Relaxed) + more;
        match (self.held > BODY_BYTES_MAX, all > HELD_BYTES_MAX) {
            (true, _) => Err(too_large()),
            (false, true) => Err(Answer::new(Reason::Overloaded, TOO_MANY)),
            (false, false) => Ok(()),
        }
    }
}

impl Drop for Deletion {
    fn drop(&mut self) {
        HELD.fetch_sub(self.held, Ordering::Relaxed);
    }
}

impl<'a, S: ClientSide> Client<'a, S> {
    /// Reads the body into the outbox, and ends the request unless the rules let all its keys through.
    pub(super) async fn read_keys(&mut self, plan: &mut Plan<'a>) -> ControlFlow<Next> {
        match self.judge_keys(plan).await {
            Ok(()) => Continue(()),
            Err(Some(refused)) => Break(self.refuse(refused).await),
            Err(None) => Break(Next::Reset),
        }
    }

    /// `Err(None)` if the client has left.
    async fn judge_keys(&mut self, plan: &mut Plan<'a>) -> Result<(), Option<RefusedRequest<'a>>> {
        let facts = plan.facts;
        let Some(deletion) = &mut plan.deletion else {
            return Ok(());
        };
        let refuse = |answer, rule| RefusedRequest {
            answer,
            facts: Some(facts),
            rule,
        };
        if facts.expect_continue && facts.version == Version::V11 && !self.side.is_whole() {
            self.side.proceed();
        }
        let received = self.receive(deletion).await;
        received.map_err(|answer| answer.map(|answer| refuse(answer, None)))?;
        let body = payload(&self.space.outbox.filled()[deletion.body_at..], facts.framing);
        let keys = delete_objects::keys(&body)
            .map_err(|error| refuse(Answer::new(Reason::BadRequest, error.0), None))?;
        let mut storage = HeaderStorage::new();
        let head = parse_request(&deletion.head, &mut storage).map_err(|error| refuse(error.into(), None))?;
        let (request, scratch) = (self.peer.request(&head), &mut self.space.scratch);
        let judged = self.gate.settings.extract(&request, Some(&keys), scratch);
        plan.rule = judged.rule;
        let Some(mut refusal) = by_rules(self.gate, scratch, plan.rule) else {
            plan.uncompared = warn::uncompared(self.gate, &request, Some(&keys), scratch);
            return Ok(());
        };
        if let Some(index) = judged.key.filter(|_| refusal.resource.is_none()) {
            refusal.detail += &format!("; the first key that is refused is {:?}", keys[index]);
        }
        Err(Some(refuse(refusal.into(), plan.rule)))
    }

    async fn receive(&mut self, deletion: &mut Deletion) -> Result<(), Option<Answer>> {
        // For the whole body, because a slow client would keep its share of the memory.
        let deadline = Instant::now() + self.gate.settings.keys.limits.idle_timeout;
        // A side only fills an outbox up to the size of one buffer.
        let mut piece = Buf::default();
        loop {
            deletion.hold(self.space.outbox.len())?;
            if self.side.is_whole() {
                return Ok(());
            }
            if !self.side.is_empty()
                && self
                    .side
                    .push()
                    .is_err_and(|error| error.kind() != io::ErrorKind::WouldBlock)
            {
                return Err(None);
            }
            piece.clear();
            match self.side.pull(&mut piece, self.gate)? {
                Pulled::Moved => self.space.outbox.end().extend_from_slice(piece.filled()),
                Pulled::Gone => return Err(None),
                Pulled::Blocked => {
                    let ready = poll_fn(|cx| {
                        let can_push = !self.side.is_empty() && self.side.poll_push(cx).is_ready();
                        match can_push || self.side.poll_pull(cx).is_ready() {
                            true => Poll::Ready(true),
                            false => self.space.alarm.poll(cx, deadline).map(|()| false),
                        }
                    });
                    if !ready.await {
                        return Err(Some(Answer::bad_request(408, TOO_SLOW)));
                    }
                }
            }
        }
    }
}

/// A whole body without its chunks. The gate has written these itself.
fn payload(mut framed: &[u8], framing: Framing) -> Vec<u8> {
    let (mut reader, mut payload) = (BodyReader::new(framing, usize::MAX), Vec::new());
    while !reader.is_done()
        && let Ok(Piece::Data { skip, len }) = reader.next(framed)
    {
        payload.extend_from_slice(&framed[skip..skip + len]);
        framed = &framed[skip + len..];
    }
    payload
}

fn too_large() -> Answer {
    Answer::bad_request(
        413,
        "the body of a DeleteObjects can have 2 MiB; delete fewer keys at once",
    )
}

const TOO_MANY: &str = "the bodies of all DeleteObjects in the gate have more than 128 MiB; try again";
const TOO_SLOW: &str = "the body of a DeleteObjects must come within idle_timeout";
