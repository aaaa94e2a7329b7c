//! Buffers the commands of a Redis client that has stopped reading its replies.
//!
//! Many libraries send a whole pipeline before they read a reply. If the gate stopped reading too, both sides would wait
//! for ever. So the further commands go into a *backlog*, which borrows memory from `max_pipeline_bytes`. The backlog holds
//! only raw bytes. A command is judged when it has left the backlog, so it holds up no new lock holder.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::task::Context;
use std::time::{Duration, Instant};

use super::budget::{MemoryBorrower, MemoryLoan};
use crate::base::ByteBuf;
use crate::base::buf::BUF_MIN;
use crate::net::NetStream;
use crate::protocols::redis::session::machine::STREAM_AT;

/// A client's backlog. It exists while the client takes no replies, or while bytes wait in it.
pub(crate) struct CommandBacklog {
    chunks: VecDeque<BacklogChunk>,
    /// Set with the first chunk.
    pub(super) borrower: Option<Arc<MemoryBorrower>>,
    next: BacklogWait,
    /// How many bytes of replies the client's host has acknowledged. `silent_since` is when this number last grew.
    acknowledged: u64,
    silent_since: Instant,
    /// Set when the session has begun to refuse all commands.
    pub(super) eviction: Option<EvictionState>,
}

/// What the backlog does with the client's further bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BacklogIntake {
    Nothing,
    /// The bytes are buffered. The memory that all connections borrow must stay within `limit`.
    Keep {
        limit: usize,
    },
    /// The bytes are thrown away, because the session takes no more commands.
    Discard,
}

/// How far the refusal of an evicted client has come. A client is evicted when it has to give up its memory.
#[derive(Clone, Copy)]
pub(super) struct EvictionState {
    /// The number of commands that still lack their error.
    pub(crate) unanswered: u64,
    pub(crate) began: Instant,
    pub(crate) last_input: Instant,
}

struct BacklogChunk {
    bytes: ByteBuf,
    /// `None` for the first chunk, which a connection may have without borrowing.
    _loan: Option<MemoryLoan>,
}

/// What the backlog waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BacklogWait {
    Nothing,
    Input,
    /// The client may still be reading, or the budget may have room by then.
    Recheck(Instant),
    /// The session refuses all commands, and checks at this time whether the client's time is over.
    Refusal(Instant),
}

impl EvictionState {
    const TIMEOUT: Duration = Duration::from_secs(5);
    /// After a pause of this length, the pipeline counts as ended. A pause is needed because a proxy, such as the
    /// command `fencegate hold`, reads the errors while it still has the pipeline's end to send.
    const PAUSE_MIN: Duration = Duration::from_millis(500);

    /// Whether the session may end, once the client has got all its errors: the client has finished its pipeline, or
    /// its time is over. `is_drained`: the client is not in the middle of a command.
    pub(crate) fn is_over(&self, is_drained: bool) -> bool {
        let pause = self.last_input.elapsed();
        match is_drained {
            true => pause >= EvictionState::PAUSE_MIN || self.began.elapsed() >= EvictionState::TIMEOUT,
            false => pause >= EvictionState::TIMEOUT,
        }
    }
}

impl CommandBacklog {
    pub(super) fn new() -> Box<CommandBacklog> {
        Box::new(CommandBacklog {
            chunks: VecDeque::new(),
            borrower: None,
            next: BacklogWait::Nothing,
            acknowledged: 0,
            silent_since: Instant::now(),
            eviction: None,
        })
    }

    /// Reads more bytes, or waits for an evicted client. `is_stalled`: the client reads no replies. After an error, the
    /// client counts as gone.
    pub(super) fn service(
        &mut self,
        stream: &mut NetStream,
        intake: BacklogIntake,
        is_stalled: bool,
    ) -> io::Result<()> {
        let next = match intake {
            _ if self.is_evicted() => self.await_evicted_client(stream, is_stalled),
            BacklogIntake::Nothing => Ok(BacklogWait::Nothing),
            BacklogIntake::Keep { limit } => self.fill(stream, Some(limit)),
            BacklogIntake::Discard => self.fill(stream, None),
        };
        self.next = *next.as_ref().unwrap_or(&BacklogWait::Nothing);
        next.map(drop)
    }

    /// When [`CommandBacklog::service`] has to be called, even if no socket is ready.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        match self.next {
            BacklogWait::Recheck(at) | BacklogWait::Refusal(at) => Some(at),
            BacklogWait::Nothing | BacklogWait::Input => None,
        }
    }

    /// Moves the oldest bytes to `input`, and returns their number. The backlog must not be empty.
    pub(crate) fn drain_into(&mut self, input: &mut ByteBuf) -> usize {
        let bytes = &mut self.chunks[0].bytes;
        let len = bytes.len().min(STREAM_AT);
        input.end().extend_from_slice(&bytes.filled()[..len]);
        bytes.consume(len);
        if bytes.is_empty() {
            self.chunks.pop_front();
            self.record_size();
        }
        len
    }

    /// Whether there is something to do. If not, this task is woken once that changes. `takes_commands`: the session
    /// wants more input.
    pub(crate) fn is_ready(&self, stream: &NetStream, takes_commands: bool, cx: &mut Context<'_>) -> bool {
        takes_commands && !self.chunks.is_empty()
            || !matches!(self.next, BacklogWait::Refusal(_))
                && self.borrower.as_ref().is_some_and(|own| own.poll_evicted(cx))
            || self.next == BacklogWait::Input && stream.poll_read_ready(cx).is_ready()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    pub(crate) fn is_evicted(&self) -> bool {
        self.borrower.as_ref().is_some_and(|own| own.is_evicted())
    }

    pub(super) fn clear(&mut self) {
        self.chunks = VecDeque::new();
        self.borrower = None;
    }

    /// Reads commands into the backlog, once the client has stopped reading. A client that reads, however slowly, is slowed
    /// down by its socket and needs no backlog. Without a `limit`, the bytes are thrown away.
    fn fill(&mut self, stream: &mut NetStream, limit: Option<usize>) -> io::Result<BacklogWait> {
        let now = self.record_progress(stream);
        if now < self.silent_since + SILENCE_MIN {
            return Ok(BacklogWait::Recheck(self.silent_since + SILENCE_MIN));
        }
        for _ in 0..READS_MAX {
            let read = match limit {
                None => stream.try_read(&mut ByteBuf::default(), usize::MAX),
                Some(limit) if self.make_room(limit) => self.read(stream),
                Some(_) => return Ok(self.evict_for_room(now)),
            };
            match read {
                // The session sees this end of the stream again, after it has emptied the backlog.
                Ok(0) => return Ok(BacklogWait::Nothing),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(BacklogWait::Input)
    }

    /// An evicted client gets some time to end its pipeline, and to read its errors.
    fn await_evicted_client(&mut self, stream: &NetStream, is_stalled: bool) -> io::Result<BacklogWait> {
        let now = self.record_progress(stream);
        if !is_stalled || !matches!(self.next, BacklogWait::Refusal(_)) {
            self.silent_since = now;
        }
        match now < self.silent_since + EvictionState::TIMEOUT {
            true => Ok(BacklogWait::Refusal(now + SILENCE_MIN)),
            false => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    /// Records whether the client has read more bytes since the last call. Returns the present time.
    fn record_progress(&mut self, stream: &NetStream) -> Instant {
        let now = Instant::now();
        let acknowledged = stream.tcp_info().map_or(0, |info| info.acknowledged);
        if std::mem::replace(&mut self.acknowledged, acknowledged) != acknowledged {
            self.silent_since = now;
        }
        now
    }

    /// Reads into the last chunk, and drops that chunk if it stays empty.
    fn read(&mut self, stream: &mut NetStream) -> io::Result<usize> {
        let last = self.chunks.back_mut().expect("the caller has made room");
        let read = stream.try_read(&mut last.bytes, usize::MAX);
        self.chunks.pop_back_if(|last| last.bytes.is_empty());
        self.record_size();
        read
    }

    /// False if the budget has no room.
    fn make_room(&mut self, limit: usize) -> bool {
        self.borrower.get_or_insert_with(MemoryBorrower::register);
        let has_room = |last: &mut BacklogChunk| last.bytes.end().spare_capacity_mut().len() >= BUF_MIN;
        if self.chunks.back_mut().is_some_and(has_room) {
            return true;
        }
        let _loan = match self.chunks.is_empty() {
            true => None,
            false if let Some(loan) = MemoryLoan::take(CHUNK_BYTES, limit) => Some(loan),
            false => return false,
        };
        let mut bytes = ByteBuf::default();
        bytes.put_room(Vec::with_capacity(CHUNK_BYTES));
        self.chunks.push_back(BacklogChunk { bytes, _loan });
        true
    }

    /// Frees budget by evicting connections that stall in a large command, or else the one with the largest backlog.
    /// This connection itself is evicted only after its client has read nothing for [`SILENCE_MAX`].
    fn evict_for_room(&self, now: Instant) -> BacklogWait {
        let own = self.borrower.as_ref().expect("the caller has tried to borrow");
        match own.largest_other() {
            _ if MemoryBorrower::evict_stalled() => {}
            Some(other) => other.evict(),
            None if now >= self.silent_since + SILENCE_MAX => own.evict(),
            None => {}
        }
        BacklogWait::Recheck(now + SILENCE_MIN)
    }

    fn record_size(&self) {
        if let Some(own) = &self.borrower {
            own.set_bytes(self.chunks.len() * CHUNK_BYTES);
        }
    }
}

const CHUNK_BYTES: usize = 128 * 1024;
/// After this many reads, other tasks get their turn.
const READS_MAX: usize = 32;
/// A client that takes no byte for this long has stopped reading.
const SILENCE_MIN: Duration = Duration::from_millis(50);
/// While the budget is full, a client may read no byte for this long before it is evicted.
const SILENCE_MAX: Duration = Duration::from_secs(1);
