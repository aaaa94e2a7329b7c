//! The client's socket in a Redis session. It reads the client's commands, buffers the replies that the client has not
//! read yet, and closes the connection so that the client doesn't lose its last replies.

use std::io;
use std::task::Context;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::deferred::DeferredReplies;
use super::memory::{CommandBacklog, MemoryReservation};
use crate::base::ByteBuf;
use crate::base::buf::BUF_MAX;
use crate::net::{DeadlineTimer, NetStream, linger};
use crate::protocols::redis::RedisGate;
use crate::protocols::redis::nodes::{TranslatedValue, translate};
use crate::protocols::redis::session::machine::{ClientPresence, CommandInput, InputMode};
use crate::wire::resp::addresses::ReplyPiece;

pub(super) struct RedisClientSocket {
    pub(crate) stream: NetStream,
    replies: ByteBuf,
    /// The replies behind those in `replies` that are not ready yet.
    deferred: Option<Box<DeferredReplies>>,
    /// The bytes that have come behind the machine's input.
    pub(crate) backlog: Option<Box<CommandBacklog>>,
    /// The memory that the session has borrowed for a large command or transaction.
    pub(crate) reservation: Option<Box<MemoryReservation>>,
}

impl RedisClientSocket {
    pub(crate) fn new(stream: NetStream) -> RedisClientSocket {
        RedisClientSocket {
            stream,
            replies: ByteBuf::default(),
            deferred: None,
            backlog: None,
            reservation: None,
        }
    }

    /// Reads, if there is room. True if bytes or an end have come.
    #[inline]
    pub(crate) fn read(&mut self, input: &mut CommandInput) -> bool {
        let mut has_come = false;
        // Reads until the socket has no more, so that a whole pipeline goes to the server in one system call.
        while input.wants_bytes() {
            let backlog = self.backlog.as_mut().filter(|backlog| !backlog.is_empty());
            let is_from_socket = backlog.is_none();
            let read = input.fill(|bytes| match backlog {
                Some(backlog) => Ok(backlog.drain_into(bytes)),
                // A buffer that has grown for a large command must not fill up with the commands behind it.
                None => self.stream.try_read(bytes, BUF_MAX),
            });
            match read {
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(_broken) => input.presence = ClientPresence::Gone,
            }
            has_come = true;
            if is_from_socket && !input.is_full() {
                break;
            }
        }
        has_come
    }

    pub(crate) fn has_backlog(&self) -> bool {
        self.backlog.is_some()
    }

    /// Whether `max_pipeline_bytes` is used up, and this connection has to give its memory back.
    #[inline]
    pub(crate) fn is_evicted(&self) -> bool {
        self.backlog.as_deref().is_some_and(CommandBacklog::is_evicted)
    }

    // ---- replies

    /// A callback that takes the machine's bytes for the client. It replaces the addresses of servers in them by the
    /// addresses of their listeners.
    #[inline]
    pub(crate) fn reply_sink(&mut self, gate: &RedisGate, is_gone: bool) -> impl FnMut(ReplyPiece<'_>) {
        move |piece| match piece {
            _ if is_gone => {}
            ReplyPiece::Plain(bytes) => self.reply(bytes),
            ReplyPiece::Listing(listing, value) => {
                match translate(gate, self.stream.local_address(), listing, value) {
                    TranslatedValue::Now(value) => self.reply(&value),
                    TranslatedValue::Later(value) => {
                        self.deferred.get_or_insert_default().push_awaited(value)
                    }
                }
            }
        }
    }

    #[inline]
    pub(crate) fn reply(&mut self, bytes: &[u8]) {
        match &mut self.deferred {
            None => {
                self.replies.take_spare();
                self.replies.end().extend_from_slice(bytes);
            }
            Some(deferred) => deferred.push(bytes),
        }
    }

    /// Whether there is room for more replies.
    #[inline]
    pub(crate) fn takes_replies(&self) -> bool {
        let deferred = self
            .deferred
            .as_deref()
            .map_or(0, DeferredReplies::len_upper_bound);
        self.replies.len() + deferred < REPLIES_BYTES_MAX
    }

    /// Whether no replies wait.
    #[inline]
    pub(crate) fn has_all_replies(&self) -> bool {
        self.replies.is_empty() && self.deferred.is_none()
    }

    /// Writes replies to the socket. True if it took some bytes.
    #[inline]
    pub(crate) fn write(&mut self) -> io::Result<bool> {
        let mut moved = false;
        self.deferred
            .take_if(|deferred| deferred.take_ready(self.replies.end()));
        while !self.replies.is_empty() {
            match self.stream.try_write(self.replies.filled()) {
                Ok(taken) => self.replies.consume(taken),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
            moved = true;
        }
        self.replies.release_unless_grown();
        Ok(moved)
    }

    pub(crate) fn drop_replies(&mut self) {
        self.replies = ByteBuf::default();
        self.deferred = None;
    }

    /// Whether the socket can take waiting replies or, with `reads`, has input. If not, this task is woken once that
    /// changes.
    pub(crate) fn is_ready(&self, input: &CommandInput, reads: bool, cx: &mut Context<'_>) -> bool {
        let reads = reads && input.wants_bytes();
        self.deferred
            .as_ref()
            .is_some_and(|deferred| deferred.is_ready(cx))
            || !self.replies.is_empty() && self.stream.poll_write_ready(cx).is_ready()
            || reads && self.stream.poll_read_ready(cx).is_ready()
            || (self.backlog.as_ref()).is_some_and(|backlog| backlog.is_ready(&self.stream, reads, cx))
            || (self.reservation.as_ref())
                .is_some_and(|own| !input.is_deciding() && own.borrower.poll_evicted(cx))
    }

    // ---- the end

    /// Waits until the client's host has acknowledged all replies, or has taken no byte for `timeout`. If a command arrives
    /// at a closed socket, the kernel resets the connection, and drops the replies that it still has.
    pub(crate) async fn deliver(&mut self, timeout: Duration) {
        let mut acknowledged = 0;
        let mut moved_at = Instant::now();
        while moved_at.elapsed() < timeout && self.write().is_ok() {
            let Some(info) = self.stream.tcp_info().filter(|info| info.is_alive) else {
                return;
            };
            if self.replies.is_empty() && info.unsent == 0 && info.unacknowledged == 0 {
                return;
            }
            if info.acknowledged > acknowledged {
                acknowledged = info.acknowledged;
                moved_at = Instant::now();
            }
            // The client may send its whole pipeline before it reads.
            let _discarded = self.stream.try_discard(&mut Vec::with_capacity(BUF_MAX));
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Closes the connection in a shutdown. A pool doesn't close its side of an idle connection, so this waits only briefly.
    pub(crate) async fn close_for_shutdown(self, alarm: &mut DeadlineTimer) {
        linger::close_within(self.stream, alarm, SHUTDOWN_LINGER_MAX).await;
    }

    /// Closes the connection of a client that may still be sending. Closing it at once would cause a reset,
    /// and the client would lose its last reply.
    pub(crate) async fn linger(self, input: &CommandInput, alarm: &mut DeadlineTimer) {
        match input.progress {
            _ if input.has_ended() => self.stream.close(),
            InputMode::Commands => linger::close_within(self.stream, alarm, LINGER).await,
            // It may send the rest of a large value before it reads.
            InputMode::Streaming | InputMode::Skipping => linger::close(self.stream, alarm).await,
        }
    }
}

/// How many bytes may wait for a client that doesn't read. After that no more replies are read from the server.
const REPLIES_BYTES_MAX: usize = 256 * 1024;
/// How long the gate keeps the socket open, so that a client that is still sending can read its last reply.
const LINGER: Duration = Duration::from_secs(2);
/// How often to poll for acknowledgements. The kernel wakes no task for them.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a shutdown waits for the client to close its side.
const SHUTDOWN_LINGER_MAX: Duration = Duration::from_millis(100);
