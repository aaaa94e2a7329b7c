//! A TLS connection over a TCP socket. rustls implements the protocol, and this file moves its bytes.
//!
//! The gate compares a write's token once more just before its last byte can reach the backend. That is the write's
//! *commit point* (S5 in `contributing/design.md`). So when [`TlsSession::try_write`] reports bytes as taken, the
//! kernel has all of their records. The caller can then compare the token before each system call that could carry
//! the record with the last byte.
//!
//! The peer can't decrypt a partial record. But it can read the first records of a write that was taken only in part.

use std::cell::RefCell;
use std::io::{self, BufRead, Write as _};
use std::task::{Context, Poll, ready};

use rustix::buffer::spare_capacity;
use rustls::{CommonState, Connection};
use tokio::net::TcpStream;

use super::{FailureSlot, ReceiveWindow, TlsFailure, syscalls, would_block};
use crate::base::ByteBuf;
use crate::base::buf::BUF_MAX;

/// How many bytes are encrypted into records at once, and sent with one system call.
const SEAL_MAX: usize = 64 * 1024;
/// How many bytes fit into one record.
pub(super) const RECORD_MAX: usize = 16 * 1024;
/// How many bytes are read at once.
const READ_MAX: usize = 64 * 1024;
/// After this many reads without application data (only tickets, key updates or empty records), the task yields to
/// other tasks.
const EMPTY_READS_MAX: u32 = 16;

/// A TLS connection after its handshake.
#[derive(Debug)]
pub(crate) struct TlsSession {
    socket: TcpStream,
    tls: Connection,
    /// Received ciphertext for which rustls had no room yet.
    incoming_ciphertext: ByteBuf,
    /// How many decrypted bytes rustls has ready.
    plaintext_len: usize,
    /// Whether the peer has sent `close_notify`. Without it, the end of the socket is an error: a response may be
    /// incomplete, so the outcome of its write is unknown.
    got_close_notify: bool,
    /// Ciphertext that the socket has not taken yet. While it has records with the caller's data, further output
    /// stays in rustls. So an empty buffer means that those records have been sent completely.
    out: ByteBuf,
    /// How many of the caller's bytes are in the records in `out`.
    sealed: usize,
    /// Whether no request is under way, so that dropping the session closes it gracefully.
    is_idle: bool,
    failure: Option<FailureSlot>,
}

thread_local! {
    /// This thread's read buffer. Bytes that rustls doesn't take at once are copied to the session.
    static READ_BUFFER: RefCell<Vec<u8>> = RefCell::new(Vec::with_capacity(READ_MAX));
    /// This thread's buffer for new records. If the socket doesn't take all of them at once, the session keeps the
    /// buffer.
    static WRITE_BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

impl TlsSession {
    /// Does the handshake.
    ///
    /// # Errors
    /// Those of the socket, and `InvalidData` where the peer's TLS or certificate is not accepted.
    pub(crate) async fn open(socket: TcpStream, tls: Connection) -> io::Result<TlsSession> {
        let mut session = TlsSession {
            socket,
            tls,
            incoming_ciphertext: ByteBuf::default(),
            plaintext_len: 0,
            got_close_notify: false,
            out: ByteBuf::default(),
            sealed: 0,
            is_idle: false,
            failure: None,
        };
        session.tls.set_buffer_limit(None);
        std::future::poll_fn(|cx| session.poll_handshake(cx)).await?;
        Ok(session)
    }

    fn poll_handshake(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            match self.flush() {
                Ok(()) if !self.tls.is_handshaking() => return Poll::Ready(Ok(())),
                Ok(()) => match self.fill(ReadinessSource::Runtime) {
                    Ok(0) => return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
                    Ok(_) => {}
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                        ready!(self.socket.poll_read_ready(cx))?;
                    }
                    Err(error) => return Poll::Ready(Err(error)),
                },
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    ready!(self.socket.poll_write_ready(cx))?;
                }
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
    }

    pub(crate) fn state(&self) -> &CommonState {
        &self.tls
    }

    pub(crate) fn socket(&self) -> &TcpStream {
        &self.socket
    }

    pub(crate) fn try_read(&mut self, buf: &mut ByteBuf, max: usize) -> io::Result<usize> {
        for _ in 0..EMPTY_READS_MAX {
            if self.plaintext_len > 0 {
                return self.take_plain(buf, max);
            }
            if self.got_close_notify {
                return Ok(0);
            }
            if !self.incoming_ciphertext.is_empty() {
                self.decrypt_buffered()?;
            } else if self.fill(ReadinessSource::Runtime)? == 0 {
                // This is `Ok` only after `close_notify`.
                return self.tls.reader().fill_buf().map(<[u8]>::len);
            }
            self.send_tls_responses()?;
        }
        // The socket still counts as readable, so the caller is woken again.
        would_block().map(|()| 0)
    }

    fn take_plain(&mut self, buf: &mut ByteBuf, max: usize) -> io::Result<usize> {
        let (end, room) = buf.room(BUF_MAX);
        let mut reader = self.tls.reader();
        let chunk = reader.fill_buf()?;
        let taken = chunk.len().min(room).min(max);
        end.extend_from_slice(&chunk[..taken]);
        reader.consume(taken);
        self.plaintext_len -= taken;
        Ok(taken)
    }

    /// See [`super::NetStream::sealed_len`].
    pub(crate) fn sealed_len(&self) -> usize {
        self.sealed
    }

    pub(super) fn try_write(&mut self, bytes: &[u8], window: Option<&ReceiveWindow>) -> io::Result<usize> {
        if self.sealed == 0 {
            let next = &bytes[..bytes.len().min(SEAL_MAX)];
            self.tls.writer().write_all(next)?;
            self.sealed = next.len();
            self.collect_records()?;
        }
        debug_assert!(
            self.sealed <= bytes.len(),
            "a write begins with what the last one began with"
        );
        // Make only one system call. Before each one, the caller must check that the gate has not aborted its request.
        self.send_once(window)?;
        Ok(if self.out.is_empty() {
            std::mem::take(&mut self.sealed)
        } else {
            0
        })
    }

    /// Like [`TlsSession::try_write`], but accepted bytes may wait here for [`TlsSession::poll_flush`]. Don't use it
    /// for clients' requests, because the caller can't tell when the last byte leaves.
    pub(crate) fn try_buffer(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.flush()?;
        let taken = bytes.len().min(SEAL_MAX);
        self.tls.writer().write_all(&bytes[..taken])?;
        match self.flush() {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            Ok(()) | Err(_) => Ok(taken),
        }
    }

    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            match self.flush() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    ready!(self.socket.poll_write_ready(cx))?;
                }
                flushed => return Poll::Ready(flushed),
            }
        }
    }

    pub(crate) fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.plaintext_len > 0 || !self.incoming_ciphertext.is_empty() || self.got_close_notify {
            return Poll::Ready(());
        }
        self.socket.poll_read_ready(cx).map(drop)
    }

    pub(crate) fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.socket.poll_write_ready(cx).map(drop)
    }

    /// Whether neither bytes nor an end have come. TLS's own messages (tickets, new keys) don't count.
    pub(crate) fn is_silent(&mut self, ask_kernel: bool) -> bool {
        let source = if ask_kernel {
            ReadinessSource::Kernel
        } else {
            ReadinessSource::Runtime
        };
        for _ in 0..EMPTY_READS_MAX {
            if self.plaintext_len > 0 || !self.incoming_ciphertext.is_empty() || self.got_close_notify {
                return false;
            }
            match self.fill(source) {
                Ok(1..) if self.send_tls_responses().is_ok() => {}
                Err(error) => return error.kind() == io::ErrorKind::WouldBlock,
                Ok(_) => return false,
            }
        }
        false
    }

    /// See [`super::NetStream::set_idle`].
    pub(crate) fn set_idle(&mut self, resting: bool) {
        self.is_idle = resting;
    }

    /// Sends `close_notify`, if the socket takes it at once. It can't be sent after a partial record.
    pub(crate) fn send_close_notify(&mut self) {
        self.is_idle = false;
        if self.sealed == 0 {
            self.tls.send_close_notify();
            let _best_effort = self.flush();
        }
    }

    /// Reads from the socket once, and feeds rustls. Bytes for which rustls has no room go to `incoming_ciphertext`. Zero bytes mean
    /// the end of the socket, which is not the same as `close_notify`.
    fn fill(&mut self, source: ReadinessSource) -> io::Result<usize> {
        READ_BUFFER.with_borrow_mut(|buf| {
            buf.clear();
            let read = match source {
                ReadinessSource::Runtime => syscalls::recv(&self.socket, buf, READ_MAX)?,
                ReadinessSource::Kernel => rustix::io::read(&self.socket, spare_capacity(buf))?,
            };
            if read == 0 {
                // Report the end to rustls, so that it can tell a graceful close from a truncation.
                self.tls.read_tls(&mut io::empty())?;
                return Ok(0);
            }
            let taken = self.decrypt(buf)?;
            self.incoming_ciphertext.end().extend_from_slice(&buf[taken..]);
            Ok(read)
        })
    }

    /// Feeds the ciphertext in `incoming_ciphertext` to rustls, as far as rustls has room.
    fn decrypt_buffered(&mut self) -> io::Result<()> {
        let mut incoming_ciphertext = std::mem::take(&mut self.incoming_ciphertext);
        let taken = self.decrypt(incoming_ciphertext.filled())?;
        incoming_ciphertext.consume(taken);
        if !incoming_ciphertext.is_empty() {
            self.incoming_ciphertext = incoming_ciphertext;
        }
        Ok(())
    }

    /// Gives rustls encrypted bytes until it has something for the reader. Returns how many it has taken.
    fn decrypt(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut rest = bytes;
        while !rest.is_empty() && self.plaintext_len == 0 && self.tls.read_tls(&mut rest)? > 0 {
            match self.tls.process_new_packets() {
                Ok(state) => {
                    self.plaintext_len = state.plaintext_bytes_to_read();
                    self.got_close_notify = state.peer_has_closed();
                }
                Err(error) => {
                    let _alert = self.send_tls_responses();
                    return Err(self.failed(error));
                }
            }
        }
        Ok(bytes.len() - rest.len())
    }

    fn failed(&self, error: rustls::Error) -> io::Error {
        if matches!(self.tls, Connection::Server(_)) {
            return io::Error::new(io::ErrorKind::InvalidData, error);
        }
        let failure = TlsFailure(error);
        if let Some(slot) = &self.failure {
            slot.get_or_init(|| failure.clone());
        }
        io::Error::new(io::ErrorKind::InvalidData, failure)
    }

    pub(super) fn failure_slot(&mut self) -> FailureSlot {
        self.failure.get_or_insert_default().clone()
    }

    /// Why a write has failed. A server that refuses our certificate sends an alert and closes, and the write may
    /// come before the read that would find the alert.
    pub(super) fn cause_of(&mut self, error: io::Error) -> io::Error {
        if matches!(self.tls, Connection::Server(_)) || !self.incoming_ciphertext.is_empty() {
            return error;
        }
        let alert = self.fill(ReadinessSource::Kernel).err();
        alert
            .filter(|alert| alert.kind() == io::ErrorKind::InvalidData)
            .unwrap_or(error)
    }

    /// Sends the responses of the TLS protocol itself, such as alerts. They wait if records with the caller's data
    /// are queued before them. Only the caller may send those records, because its request may have been aborted.
    fn send_tls_responses(&mut self) -> io::Result<()> {
        if self.sealed > 0 || (self.out.is_empty() && !self.tls.wants_write()) {
            return Ok(());
        }
        match self.flush() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
            flushed => flushed,
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.collect_records()?;
        while !self.out.is_empty() {
            self.send_once(None)?;
        }
        Ok(())
    }

    /// Moves the records that rustls has produced to `out`.
    fn collect_records(&mut self) -> io::Result<()> {
        while self.tls.wants_write() {
            if self.out.capacity() == 0 {
                self.out.put_room(WRITE_BUFFER.take());
            }
            self.tls.write_tls(self.out.end())?;
        }
        Ok(())
    }

    /// Sends from `out` with one system call.
    fn send_once(&mut self, window: Option<&ReceiveWindow>) -> io::Result<()> {
        let socket = &self.socket;
        let out = self.out.filled();
        let taken = ReceiveWindow::send(window, socket, out.len(), |len| {
            syscalls::send(socket, &out[..len])
        })?;
        self.out.consume(taken);
        if self.out.is_empty() {
            WRITE_BUFFER.set(self.out.take_room());
        }
        Ok(())
    }
}

impl Drop for TlsSession {
    fn drop(&mut self) {
        if self.is_idle {
            self.send_close_notify();
        }
    }
}

/// The source that says whether the socket has something to read.
#[derive(Clone, Copy)]
enum ReadinessSource {
    /// The runtime, which mostly knows it without a system call.
    Runtime,
    /// The kernel, which also knows what the runtime has not noticed yet.
    Kernel,
}
