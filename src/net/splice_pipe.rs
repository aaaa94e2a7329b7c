//! Zero-copy forwarding between two plain TCP sockets, with splice(2) through a kernel pipe. The bytes of a long
//! stream are then never copied into this process.
//!
//! Only [`SplicePipe::drain_to`] sends the bytes in the pipe. Dropping the pipe discards them, so the gate can still abort
//! a write whose token has become stale.

use std::cell::RefCell;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::io::Errno;
use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice};
use tokio::io::Interest;

use super::{NetStream, ReceiveWindow, StreamTransport};

/// The size of a pipe. A larger one would hardly be faster, and an aborted write would throw more bytes away.
const PIPE_BYTES: usize = 256 * 1024;

/// The most pipes at once. Further streams are copied through buffers. The default takes half of the pipe memory that
/// the kernel allows an unprivileged user, because that user's other processes need pipes too.
static PIPES_MAX: AtomicUsize = AtomicUsize::new(128);
static OPEN_PIPES: AtomicUsize = AtomicUsize::new(0);

/// How many empty pipes each thread keeps for reuse. Creating a pipe costs more than moving one chunk through it.
const POOLED_PIPES_MAX: usize = 16;

thread_local! {
    static PIPE_POOL: RefCell<Vec<SplicePipe>> = const { RefCell::new(Vec::new()) };
}

/// Limits the number of pipes, so that the process has enough open files for connections.
pub(crate) fn limit_splice_pipes(pipes_max: usize) {
    PIPES_MAX.store(pipes_max, Ordering::Relaxed);
}

/// A pipe, and how many bytes are in it.
#[derive(Debug)]
pub(crate) struct SplicePipe {
    _permit: PipePermit,
    read_end: OwnedFd,
    write_end: OwnedFd,
    buffered_len: usize,
}

impl SplicePipe {
    /// A pipe between these two. `None` if one of them is not plain TCP, or if the system has no pipe that is
    /// large enough.
    #[must_use]
    pub(crate) fn between(from: &NetStream, to: &NetStream) -> Option<SplicePipe> {
        let (StreamTransport::Tcp(_), StreamTransport::Tcp(_)) = (&from.io, &to.io) else {
            return None;
        };
        if let Some(spare) = PIPE_POOL.with_borrow_mut(Vec::pop) {
            return Some(spare);
        }
        let permit = PipePermit::acquire()?;
        let (read_end, write_end) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK).ok()?;
        // A user with many pipes gets only small ones from the kernel. A buffer is better then.
        fcntl_setpipe_size(&write_end, PIPE_BYTES).ok()?;
        Some(SplicePipe {
            _permit: permit,
            read_end,
            write_end,
            buffered_len: 0,
        })
    }

    /// Keeps the pipe for another stream of this thread, if it is empty.
    pub(crate) fn recycle(self) {
        PIPE_POOL.with_borrow_mut(|spare| {
            if self.is_empty() && spare.len() < POOLED_PIPES_MAX {
                spare.push(self);
            }
        });
    }

    /// Closes the spare pipes of this thread.
    pub(crate) fn close_spare() {
        PIPE_POOL.with_borrow_mut(Vec::clear);
    }

    /// Whether nothing is in it.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.buffered_len == 0
    }

    /// One read of at most `max` bytes into the pipe, which must be empty.
    /// Zero bytes: the peer has ended its side.
    ///
    /// # Errors
    /// Those of the socket, `WouldBlock` among them.
    pub(crate) fn fill(&mut self, from: &NetStream, max: usize) -> io::Result<usize> {
        debug_assert!(self.is_empty(), "a full pipe can't be told from a silent peer");
        let read = try_splice(from, Interest::READABLE, |socket| {
            let max = PIPE_BYTES.min(max);
            match splice(socket, None, &self.write_end, None, max, SpliceFlags::NONBLOCK) {
                // `splice` also stops at an urgent byte of TCP. Only a plain read gets past it.
                Ok(0) | Err(Errno::AGAIN) => {
                    let mut byte = [0];
                    let len = rustix::io::read(socket, &mut byte)?;
                    rustix::io::write(&self.write_end, &byte[..len])
                }
                spliced => spliced,
            }
        })?;
        self.buffered_len = read;
        Ok(read)
    }

    /// One write to a socket from the pipe: at most one system call.
    ///
    /// # Errors
    /// Those of the socket, `WouldBlock` among them.
    pub(crate) fn drain_to(&mut self, to: &NetStream) -> io::Result<usize> {
        let socket = to.tcp_socket().ok_or(io::ErrorKind::Unsupported)?;
        let taken = ReceiveWindow::send(to.window.as_deref(), socket, self.buffered_len, |len| {
            try_splice(to, Interest::WRITABLE, |socket| {
                splice(&self.read_end, None, socket, None, len, SpliceFlags::NONBLOCK)
            })
        })?;
        debug_assert!(taken <= self.buffered_len);
        self.buffered_len = self.buffered_len.saturating_sub(taken);
        Ok(taken)
    }
}

/// A permit for one pipe. It counts towards [`PIPES_MAX`] until it is dropped.
#[derive(Debug)]
struct PipePermit;

impl PipePermit {
    fn acquire() -> Option<PipePermit> {
        // Relaxed: the number protects no other data.
        let pipes_max = PIPES_MAX.load(Ordering::Relaxed);
        let room = |open: usize| (open < pipes_max).then_some(open + 1);
        OPEN_PIPES
            .try_update(Ordering::Relaxed, Ordering::Relaxed, room)
            .ok()
            .map(|_| PipePermit)
    }
}

impl Drop for PipePermit {
    fn drop(&mut self) {
        OPEN_PIPES.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Makes one system call on the socket, if the runtime considers the socket ready.
fn try_splice(
    stream: &NetStream,
    interest: Interest,
    splice: impl FnOnce(BorrowedFd<'_>) -> rustix::io::Result<usize>,
) -> io::Result<usize> {
    let StreamTransport::Tcp(socket) = &stream.io else {
        return Err(io::ErrorKind::Unsupported.into());
    };
    socket.try_io(interest, || splice(socket.as_fd()).map_err(io::Error::from))
}
