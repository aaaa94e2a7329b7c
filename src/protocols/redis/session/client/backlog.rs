//! Many libraries send a whole pipeline before they read a reply. If the gate stopped reading too, both sides would wait
//! for ever. So while a client takes no replies, its further commands go into a *backlog*.
//!
//! The backlog is only bytes. A command is judged when it has left the backlog, so it holds up no new holder.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::task::Context;
use std::time::{Duration, Instant};

use super::{Client, STREAM_AT};
use crate::base::Buf;
use crate::base::buf::BUF_MIN;
use crate::net::Stream;
use crate::protocols::redis::session::budget::{Borrower, Loan};

/// It exists while the client takes no replies, or while bytes wait in it.
pub(super) struct Backlog {
    chunks: VecDeque<Chunk>,
    /// Set with the first chunk.
    borrower: Option<Arc<Borrower>>,
    next: Next,
    /// How many bytes of replies the client's host has acknowledged, and since when it has taken no more.
    acknowledged: u64,
    silent_since: Instant,
    /// Set when the session has begun to refuse all commands.
    eviction: Option<Eviction>,
}

/// What the session takes from a client that has stopped reading.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::protocols::redis::session) enum Intake {
    /// Nothing, until the client reads again.
    Paused,
    /// The rest of a large command.
    LargeCommand,
    /// Nothing any more, so the commands are thrown away.
    Ended,
}

/// How far the refusal of an evicted client has come.
#[derive(Clone, Copy)]
pub struct Eviction {
    /// So many commands still lack their error.
    pub unanswered: u64,
    pub began: Instant,
    pub last_input: Instant,
}

struct Chunk {
    bytes: Buf,
    /// The first chunk belongs to the connection's own share.
    _loan: Option<Loan>,
}

/// What the backlog waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    Nothing,
    Input,
    /// The client may still be reading, or the budget may have room by then.
    Look(Instant),
    /// The session refuses the commands, and looks then whether the client's time is over.
    Refusal(Instant),
}

impl Client {
    /// Whether there is work for [`Client::tend_backlog`].
    #[inline]
    pub fn may_need_backlog(&self) -> bool {
        !self.takes_replies() || self.input.backlog.is_some()
    }

    /// Fills the backlog, if the client has stopped reading. True if the client counts as gone from now on.
    #[cold]
    pub(in crate::protocols::redis::session) fn tend_backlog(
        &mut self,
        limit: usize,
        intake: Intake,
    ) -> bool {
        let is_ending = intake == Intake::Ended;
        let may_fill = intake != Intake::LargeCommand && !self.input.has_ended;
        let is_stalled = !self.takes_replies();
        let backlog = self.input.backlog.get_or_insert_with(|| Box::new(Backlog::new()));
        if is_ending {
            backlog.clear();
        }
        let next = match backlog.is_evicted() {
            true => backlog.await_reader(&self.stream, is_stalled),
            false if is_stalled && may_fill => backlog.fill(&mut self.stream, limit, is_ending),
            false if backlog.is_empty() => {
                self.input.backlog = None;
                return false;
            }
            false => Ok(Next::Nothing),
        };
        backlog.next = *next.as_ref().unwrap_or(&Next::Nothing);
        self.is_gone |= next.is_err();
        next.is_err()
    }

    /// When the backlog has to be tended, even if no socket is ready.
    #[inline]
    pub fn backlog_deadline(&self) -> Option<Instant> {
        match self.input.backlog.as_ref()?.next {
            Next::Look(at) | Next::Refusal(at) => Some(at),
            Next::Nothing | Next::Input => None,
        }
    }

    /// Whether the budget has run out, and this connection has to give up its part.
    #[inline]
    pub fn is_evicted(&self) -> bool {
        self.input.backlog.as_deref().is_some_and(Backlog::is_evicted)
    }

    /// The `borrower` of its reservation was evicted. The session ends as after the eviction of a backlog.
    pub(in crate::protocols::redis::session) fn evict(&mut self, borrower: Arc<Borrower>) {
        let backlog = self.input.backlog.get_or_insert_with(|| Box::new(Backlog::new()));
        backlog.borrower = Some(borrower);
    }

    pub fn eviction(&self) -> Option<Eviction> {
        self.input.backlog.as_ref()?.eviction
    }

    pub fn set_eviction(&mut self, eviction: Eviction) {
        if let Some(backlog) = &mut self.input.backlog {
            backlog.eviction = Some(eviction);
        }
    }
}

impl Eviction {
    const PATIENCE: Duration = Duration::from_secs(5);
    /// A proxy such as `hold` takes the errors while it still has the end of the pipeline.
    const PAUSE_MIN: Duration = Duration::from_millis(500);

    /// Whether a client that has got all its errors has finished its pipeline, or has had its time for that.
    /// `is_drained`: it is not in the middle of a command.
    pub fn is_over(&self, is_drained: bool) -> bool {
        let pause = self.last_input.elapsed();
        match is_drained {
            true => pause >= Eviction::PAUSE_MIN || self.began.elapsed() >= Eviction::PATIENCE,
            false => pause >= Eviction::PATIENCE,
        }
    }
}

impl Backlog {
    fn new() -> Backlog {
        Backlog {
            chunks: VecDeque::new(),
            borrower: None,
            next: Next::Nothing,
            acknowledged: 0,
            silent_since: Instant::now(),
            eviction: None,
        }
    }

    /// Moves the oldest bytes to `input`. False if there are none.
    pub(super) fn drain_into(&mut self, input: &mut Buf) -> bool {
        let Some(Chunk { bytes, .. }) = self.chunks.front_mut() else {
            return false;
        };
        let len = bytes.len().min(STREAM_AT);
        input.end().extend_from_slice(&bytes.filled()[..len]);
        bytes.consume(len);
        if bytes.is_empty() {
            self.chunks.pop_front();
            self.note_size();
        }
        true
    }

    /// Whether there is something to do. If not, this task is woken once that changes. `takes_commands`: the session
    /// wants more input.
    pub(super) fn is_ready(&self, stream: &Stream, takes_commands: bool, cx: &mut Context<'_>) -> bool {
        takes_commands && !self.chunks.is_empty()
            || !matches!(self.next, Next::Refusal(_))
                && self.borrower.as_ref().is_some_and(|own| own.poll_evicted(cx))
            || self.next == Next::Input && stream.poll_read_ready(cx).is_ready()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    fn is_evicted(&self) -> bool {
        self.borrower.as_ref().is_some_and(|own| own.is_evicted())
    }

    fn clear(&mut self) {
        (self.chunks, self.borrower) = (VecDeque::new(), None);
    }

    /// A client that reads, however slowly, is slowed down by its socket and needs no backlog.
    fn fill(&mut self, stream: &mut Stream, limit: usize, discards: bool) -> io::Result<Next> {
        let now = self.note_progress(stream);
        if now < self.silent_since + SILENCE_MIN {
            return Ok(Next::Look(self.silent_since + SILENCE_MIN));
        }
        for _ in 0..READS_MAX {
            let read = match discards {
                true => stream.try_read(&mut Buf::default(), usize::MAX),
                false if self.make_room(limit) => self.read(stream),
                false => return Ok(self.claim_room(now)),
            };
            match read {
                // The session reads this end again, behind the backlog.
                Ok(0) => return Ok(Next::Nothing),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(Next::Input)
    }

    /// An evicted client gets some time to end its pipeline, and to read its errors.
    fn await_reader(&mut self, stream: &Stream, is_stalled: bool) -> io::Result<Next> {
        let now = self.note_progress(stream);
        if !is_stalled || !matches!(self.next, Next::Refusal(_)) {
            self.silent_since = now;
        }
        match now < self.silent_since + Eviction::PATIENCE {
            true => Ok(Next::Refusal(now + SILENCE_MIN)),
            false => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    /// Returns the present time.
    fn note_progress(&mut self, stream: &Stream) -> Instant {
        let (now, acknowledged) = (
            Instant::now(),
            stream.tcp_info().map_or(0, |info| info.acknowledged),
        );
        if std::mem::replace(&mut self.acknowledged, acknowledged) != acknowledged {
            self.silent_since = now;
        }
        now
    }

    /// A chunk stays only if it has bytes.
    fn read(&mut self, stream: &mut Stream) -> io::Result<usize> {
        let last = self.chunks.back_mut().expect("the caller has made room");
        let read = stream.try_read(&mut last.bytes, usize::MAX);
        self.chunks.pop_back_if(|last| last.bytes.is_empty());
        self.note_size();
        read
    }

    /// False if the budget has no room.
    fn make_room(&mut self, limit: usize) -> bool {
        self.borrower.get_or_insert_with(Borrower::register);
        let has_room = |last: &mut Chunk| last.bytes.end().spare_capacity_mut().len() >= BUF_MIN;
        if self.chunks.back_mut().is_some_and(has_room) {
            return true;
        }
        let _loan = match self.chunks.is_empty() {
            true => None,
            false if let Some(loan) = Loan::take(CHUNK_BYTES, limit) => Some(loan),
            false => return false,
        };
        let mut bytes = Buf::default();
        bytes.put_room(Vec::with_capacity(CHUNK_BYTES));
        self.chunks.push_back(Chunk { bytes, _loan });
        true
    }

    /// Evicts stalled reservations, or else the connection that holds most. A client that only reads slowly doesn't evict itself.
    fn claim_room(&self, now: Instant) -> Next {
        let own = self.borrower.as_ref().expect("the caller has tried to borrow");
        match own.larger_one() {
            _ if Borrower::evict_stalled() => {}
            Some(other) => other.evict(),
            None if now >= self.silent_since + SILENCE_MAX => own.evict(),
            None => {}
        }
        Next::Look(now + SILENCE_MIN)
    }

    fn note_size(&self) {
        if let Some(own) = &self.borrower {
            own.set_bytes(self.chunks.len() * CHUNK_BYTES);
        }
    }
}

const CHUNK_BYTES: usize = 128 * 1024;
/// After so many reads, other tasks get their turn.
const READS_MAX: usize = 32;
/// A client that takes no byte for this long has stopped reading.
const SILENCE_MIN: Duration = Duration::from_millis(50);
/// With a full budget, it gets this long to take one.
const SILENCE_MAX: Duration = Duration::from_secs(1);
