//! [`NetStream`] is the one type for all connections: TCP, a Unix socket, and TLS over TCP. Callers wait for readiness,
//! and then read or write without blocking.
//!
//! A write is never buffered here: the gate must know exactly which bytes have reached the kernel, and so may take
//! effect.

pub(crate) mod command;
mod dial;
mod duplex;
mod http_client;
pub(crate) mod linger;
pub(crate) mod race;
mod slow_reader;
mod splice_pipe;
mod syscalls;
pub(crate) mod task;
mod tcp_info;
mod timer;
mod tls;
mod tls_failure;
mod tls_session;
mod window;

use std::future::{pending, poll_fn};
use std::io;
use std::mem::MaybeUninit;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::AsFd;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BufMut;
use futures_util::FutureExt;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::Interest;
use tokio::net::{TcpStream, UnixStream};

pub(crate) use self::dial::{dial, dial_to_send, dial_with};
pub(crate) use self::duplex::AsyncIoAdapter;
pub(crate) use self::http_client::{HttpClient, send_request};
pub(crate) use self::slow_reader::SlowReader;
pub(crate) use self::splice_pipe::{SplicePipe, limit_splice_pipes};
pub(crate) use self::tcp_info::TcpInfo;
pub use self::timer::DeadlineTimer;
pub use self::tls::WatchedFiles;
pub(crate) use self::tls::{
    CertRules, CertVerifier, ClientTls, ClientTlsFiles, FileContents, FromFiles, PROVIDER, RefreshOutcome,
    ServerTls, ServerTlsFiles, TlsFileError, VerifyLevel, as_libpq, names, system_authorities,
};
pub(crate) use self::tls_failure::{FailureSlot, TlsFailure};
pub(crate) use self::tls_session::TlsSession;
use self::window::ReceiveWindow;
use crate::base::buf::BUF_MAX;
use crate::base::{ByteBuf, ClientCert};

/// A connection.
#[derive(Debug)]
pub struct NetStream {
    io: StreamTransport,
    /// Set while writes are limited to the peer's receive window.
    window: Option<Box<ReceiveWindow>>,
}

/// How long a waiting client still counts as present after it has half-closed its connection. That is long enough for
/// the gate to admit the first write of a new lock holder.
const HALF_CLOSED_MAX: Duration = Duration::from_secs(1);

#[derive(Debug)]
enum StreamTransport {
    Tcp(TcpStream),
    Unix(UnixStream),
    /// Boxed: most connections are plain, and idle ones should be small.
    Tls(Box<TlsSession>),
}

impl NetStream {
    /// Over TCP.
    #[must_use]
    pub(crate) fn tcp(socket: TcpStream) -> NetStream {
        NetStream::of(StreamTransport::Tcp(socket))
    }

    /// Over a Unix socket.
    #[must_use]
    pub(crate) fn unix(socket: UnixStream) -> NetStream {
        NetStream::of(StreamTransport::Unix(socket))
    }

    /// TLS over TCP.
    #[must_use]
    pub(crate) fn tls(session: TlsSession) -> NetStream {
        NetStream::of(StreamTransport::Tls(Box::new(session)))
    }

    fn of(io: StreamTransport) -> NetStream {
        NetStream { io, window: None }
    }

    /// The state of TLS; `None` without TLS.
    #[must_use]
    pub(crate) fn tls_state(&self) -> Option<&rustls::CommonState> {
        match &self.io {
            StreamTransport::Tls(session) => Some(session.state()),
            StreamTransport::Tcp(_) | StreamTransport::Unix(_) => None,
        }
    }

    /// The names in the peer's certificate, which was verified; `None` if the peer has shown none.
    #[must_use]
    pub(crate) fn peer_names(&self) -> Option<ClientCert> {
        let chain = self.tls_state()?.peer_certificates()?;
        chain.first().map(tls::names)
    }

    /// Waits for input, and appends it to `buf`. Zero bytes mean that the peer has ended its side. If the caller
    /// cancels the wait, no byte is lost.
    ///
    /// # Errors
    /// As [`NetStream::try_read`], without `WouldBlock`.
    pub(crate) async fn read(&mut self, buf: &mut ByteBuf) -> io::Result<usize> {
        loop {
            match self.try_read(buf, usize::MAX) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    poll_fn(|cx| self.poll_read_ready(cx)).await;
                }
                read => return read,
            }
        }
    }

    /// Reads until `buf` has `len` bytes, and no further. Returns these bytes. If the caller gives up the wait,
    /// no byte is lost.
    ///
    /// # Errors
    /// Those of the socket, and `UnexpectedEof` if the peer ends its side before.
    pub(crate) async fn fill<'b>(&mut self, buf: &'b mut ByteBuf, len: usize) -> io::Result<&'b [u8]> {
        while buf.len() < len {
            poll_fn(|cx| self.poll_read_ready(cx)).await;
            match self.try_read(buf, len - buf.len()) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                Ok(_) | Err(_) => {}
            }
        }
        Ok(&buf.filled()[..len])
    }

    /// Writes all of `bytes`. Don't use it for a request that has a fencing token: between its system calls, it never
    /// checks whether the gate has aborted the request for a newer token.
    ///
    /// # Errors
    /// Those of the socket.
    pub(crate) async fn write_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            poll_fn(|cx| self.poll_write_ready(cx)).await;
            match self.try_write(bytes) {
                Ok(len) => bytes = &bytes[len..],
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(self.cause_of(error)),
            }
        }
        Ok(())
    }

    /// Why a write has failed.
    fn cause_of(&mut self, error: io::Error) -> io::Error {
        match &mut self.io {
            StreamTransport::Tls(session) => session.cause_of(error),
            StreamTransport::Tcp(_) | StreamTransport::Unix(_) => error,
        }
    }

    /// The slot in which a later TLS failure of this connection to a server is recorded.
    pub(crate) fn failure_slot(&mut self) -> FailureSlot {
        match &mut self.io {
            StreamTransport::Tls(session) => session.failure_slot(),
            StreamTransport::Tcp(_) | StreamTransport::Unix(_) => FailureSlot::default(),
        }
    }

    /// Waits for the peer's next byte, and tells whether it begins a TLS handshake. The byte is not read.
    pub(crate) async fn begins_with_tls(&self) -> bool {
        let (StreamTransport::Tcp(socket), mut first) = (&self.io, [0]) else {
            return false;
        };
        socket.peek(&mut first).await.is_ok() && first == [0x16]
    }

    /// Whether the kernel has an unread byte from the peer. The byte is not consumed.
    pub(crate) fn has_unread_byte(&self) -> bool {
        self.socket()
            .peek(&mut [MaybeUninit::uninit()])
            .is_ok_and(|len| len > 0)
    }

    /// The socket of a plain TCP connection, to start TLS on it.
    #[must_use]
    pub(crate) fn into_tcp(self) -> Option<TcpStream> {
        match self.io {
            StreamTransport::Tcp(socket) => Some(socket),
            StreamTransport::Unix(_) | StreamTransport::Tls(_) => None,
        }
    }

    /// The peer's address; `None` for a Unix socket.
    #[must_use]
    pub(crate) fn peer_address(&self) -> Option<SocketAddr> {
        self.tcp_socket()?.peer_addr().ok()
    }

    /// Whether it is a Unix socket, or its peer has a loopback address.
    pub(crate) fn is_local(&self) -> bool {
        let is_loopback = |peer: SocketAddr| peer.ip().to_canonical().is_loopback();
        matches!(self.io, StreamTransport::Unix(_)) || self.peer_address().is_some_and(is_loopback)
    }

    /// The address to which the peer has connected; `None` for a Unix socket.
    pub(crate) fn local_address(&self) -> Option<SocketAddr> {
        self.tcp_socket()?.local_addr().ok()
    }

    /// Appends at most `max` bytes to `buf`, with one read. Zero bytes mean that the peer has ended its side.
    ///
    /// # Errors
    /// Those of the socket, `WouldBlock` among them. `UnexpectedEof` if TLS ends without `close_notify`, because an
    /// attacker may have truncated the stream.
    pub(crate) fn try_read(&mut self, buf: &mut ByteBuf, max: usize) -> io::Result<usize> {
        match &mut self.io {
            StreamTransport::Tcp(socket) => {
                let (end, room) = buf.room(BUF_MAX);
                syscalls::recv(socket, end, room.min(max))
            }
            StreamTransport::Unix(socket) => {
                let (end, room) = buf.room(BUF_MAX);
                socket.try_read_buf(&mut end.limit(room.min(max)))
            }
            StreamTransport::Tls(session) => session.try_read(buf, max),
        }
    }

    /// Writes from the front of `bytes`, which must not be empty, with at most one system call. The returned
    /// number of bytes is in the kernel, and none of them waits here. With TLS, `Ok(0)` means that only a part of
    /// a record was sent. The next call must then begin with the same bytes.
    ///
    /// # Errors
    /// Those of the socket, `WouldBlock` among them.
    pub(crate) fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let window = self.window.as_deref();
        match &mut self.io {
            StreamTransport::Tcp(socket) => ReceiveWindow::send(window, socket, bytes.len(), |len| {
                syscalls::send(socket, &bytes[..len])
            }),
            StreamTransport::Unix(socket) => socket.try_write(bytes),
            StreamTransport::Tls(session) => session.try_write(bytes, window),
        }
    }

    /// Ready if a read would give something: bytes, an end, or an error.
    pub fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        match &self.io {
            StreamTransport::Tcp(socket) => socket.poll_read_ready(cx).map(drop),
            StreamTransport::Unix(socket) => socket.poll_read_ready(cx).map(drop),
            StreamTransport::Tls(session) => session.poll_read_ready(cx),
        }
    }

    /// Waits until the client has left, without reading what it has sent. A reset shows that at once. A client
    /// that has only half-closed may still wait for a response, so it counts as gone only after
    /// [`HALF_CLOSED_MAX`].
    pub(crate) async fn wait_until_peer_leaves(&self) {
        let Some(socket) = self.tcp_socket() else {
            return pending().await;
        };
        // Unlike READABLE, these two interests don't become ready if only data has arrived.
        let ready = socket.ready(Interest::PRIORITY | Interest::ERROR).await;
        if ready.is_ok_and(|ready| !ready.is_error()) {
            let _reset_meanwhile = tokio::time::timeout(HALF_CLOSED_MAX, self.wait_until_broken()).await;
        }
    }

    /// Whether the peer has ended its side, or has reset the connection. What it has sent is not read.
    pub(crate) fn has_ended(&self) -> bool {
        let ready = |socket: &TcpStream| socket.ready(Interest::PRIORITY | Interest::ERROR).now_or_never();
        self.tcp_socket().and_then(ready).is_some()
    }

    /// Waits until the connection is broken, for example by the peer's reset. An end of the peer's side does
    /// not count, and what the peer has sent is not read.
    pub(crate) async fn wait_until_broken(&self) {
        let Some(socket) = self.tcp_socket() else {
            return pending().await;
        };
        // This fails only if the runtime shuts down.
        let _is_broken = socket.ready(Interest::ERROR).await;
    }

    /// Ready if a write could take something, or would give an error.
    pub fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        if let (Some(window), Some(socket)) = (&self.window, self.tcp_socket()) {
            ready!(window.poll_room(socket, cx));
        }
        match &self.io {
            StreamTransport::Tcp(socket) => socket.poll_write_ready(cx).map(drop),
            StreamTransport::Unix(socket) => socket.poll_write_ready(cx).map(drop),
            StreamTransport::Tls(session) => session.poll_write_ready(cx),
        }
    }

    /// How many bytes at the front of the next write are fixed, because the socket has already taken a part of their
    /// TLS record. The next write must begin with exactly these bytes, or nothing more can be sent on this
    /// connection.
    #[must_use]
    pub(crate) fn sealed_len(&self) -> usize {
        match &self.io {
            StreamTransport::Tls(session) => session.sealed_len(),
            StreamTransport::Tcp(_) | StreamTransport::Unix(_) => 0,
        }
    }

    /// Limits the length of a write to one TLS record. With a longer write, the peer could read the first records
    /// while [`NetStream::try_write`] still reports zero bytes written.
    #[inline]
    pub(crate) fn limit_to_one_record(&self, len: usize) -> usize {
        match &self.io {
            StreamTransport::Tls(_) => len.min(tls_session::RECORD_MAX),
            StreamTransport::Tcp(_) | StreamTransport::Unix(_) => len,
        }
    }

    /// Whether nothing has arrived since the last read: neither bytes nor an end of stream. It costs a system call only
    /// with `ask_kernel`.
    pub(crate) fn is_silent(&mut self, ask_kernel: bool) -> bool {
        let read = match &mut self.io {
            StreamTransport::Tcp(socket) => socket.try_read(&mut [0]),
            StreamTransport::Unix(socket) => socket.try_read(&mut [0]),
            StreamTransport::Tls(session) => return session.is_silent(ask_kernel),
        };
        let blocks =
            |read: io::Result<usize>| read.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
        blocks(read) && (!ask_kernel || blocks(self.socket().peek(&mut [MaybeUninit::uninit()])))
    }

    /// Half-closes the connection gracefully: the peer reads an end of stream, and can still send.
    ///
    /// # Errors
    /// Those of the socket: then the peer sees a reset.
    pub(crate) fn end_writes(&mut self) -> io::Result<()> {
        if let StreamTransport::Tls(session) = &mut self.io {
            session.send_close_notify();
        }
        self.socket().shutdown(Shutdown::Write)
    }

    /// Reads and throws away what the peer still sends. Zero bytes: the peer has ended its side.
    ///
    /// # Errors
    /// Those of the socket, `WouldBlock` among them.
    pub(crate) fn try_discard(&mut self, waste: &mut Vec<u8>) -> io::Result<usize> {
        waste.clear();
        match &self.io {
            StreamTransport::Tcp(socket) => socket.try_read_buf(waste),
            StreamTransport::Unix(socket) => socket.try_read_buf(waste),
            StreamTransport::Tls(session) => session.socket().try_read_buf(waste),
        }
    }

    /// Ready if [`NetStream::try_discard`] would give something.
    pub(crate) fn poll_discard_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        match &self.io {
            StreamTransport::Tls(session) => session.socket().poll_read_ready(cx).map(drop),
            StreamTransport::Tcp(_) | StreamTransport::Unix(_) => self.poll_read_ready(cx),
        }
    }

    /// Marks the connection as idle between two requests, or as busy. Dropping an idle connection closes it
    /// gracefully, with `close_notify` under TLS.
    pub(crate) fn set_idle(&mut self, resting: bool) {
        if let StreamTransport::Tls(session) = &mut self.io {
            session.set_idle(resting);
        }
    }

    /// Closes gracefully. Under TLS, `close_notify` tells the peer that it has got everything.
    pub(crate) fn close(mut self) {
        if let StreamTransport::Tls(session) = &mut self.io {
            session.send_close_notify();
        }
    }

    /// Undoes [`NetStream::reset_on_drop`]: from now on, dropping the stream closes it gracefully.
    pub(crate) fn close_on_drop(&self) {
        self.set_linger(None);
    }

    /// From now on, dropping the stream resets the connection. So does the death of the process.
    pub(crate) fn reset_on_drop(&mut self) {
        self.set_linger(Some(Duration::ZERO));
    }

    /// Resets the connection at once. The peer sees that its data may be incomplete, and the kernel sends no
    /// queued bytes.
    pub(crate) fn reset(mut self) {
        self.reset_on_drop();
    }

    fn set_linger(&self, linger: Option<Duration>) {
        if let Some(socket) = self.tcp_socket() {
            let _best_effort = SockRef::from(socket).set_linger(linger);
        }
    }

    /// Turns TCP keepalive on. A peer that has vanished without closing is then detected after two minutes.
    pub(crate) fn keep_alive(&self) {
        self.probe_when_idle(Duration::from_secs(60), Duration::from_secs(15));
    }

    /// Like [`NetStream::keep_alive`], but detects a vanished peer within `limit`, or five seconds if that is longer.
    pub(crate) fn keep_alive_within(&self, limit: Duration) {
        let pause = (limit / 6).max(Duration::from_secs(1));
        self.probe_when_idle(pause, pause);
    }

    fn probe_when_idle(&self, first: Duration, pause: Duration) {
        let often = TcpKeepalive::new().with_time(first).with_interval(pause);
        if let Some(socket) = self.tcp_socket() {
            let _best_effort = SockRef::from(socket).set_tcp_keepalive(&often.with_retries(4));
        }
    }

    /// Limits further writes to the peer's receive window. The kernel ends the connection if a written byte is not
    /// acknowledged within `timeout`, even while this process is stopped.
    pub(crate) fn limit_to_receive_window(&mut self, timeout: Duration) {
        if self.window.is_none() && self.tcp_socket().is_some() {
            self.window = Some(Box::new(ReceiveWindow::new(timeout)));
        }
    }

    /// Undoes [`NetStream::limit_to_receive_window`] if the next write would have to wait because of it.
    #[inline]
    pub(crate) fn drop_window_limit_if_full(&mut self) {
        if let (Some(window), Some(socket)) = (&self.window, self.tcp_socket())
            && window.is_full(socket)
            && SockRef::from(socket).set_tcp_user_timeout(None).is_ok()
        {
            self.window = None;
        }
    }

    /// From now on the kernel ends the connection if the peer takes no bytes for `timeout`, whatever the reason.
    /// That also applies after a graceful close.
    pub(crate) fn set_user_timeout(&self, timeout: Duration) {
        if let Some(socket) = self.tcp_socket() {
            let _best_effort = SockRef::from(socket).set_tcp_user_timeout(Some(timeout));
        }
    }

    /// What the kernel knows about the connection. `None` for a Unix socket.
    pub(crate) fn tcp_info(&self) -> Option<TcpInfo> {
        TcpInfo::of(self.tcp_socket()?.as_fd()).ok()
    }

    /// The TCP socket, also under TLS.
    pub(crate) fn tcp_socket(&self) -> Option<&TcpStream> {
        match &self.io {
            StreamTransport::Tcp(socket) => Some(socket),
            StreamTransport::Tls(session) => Some(session.socket()),
            StreamTransport::Unix(_) => None,
        }
    }

    fn socket(&self) -> SockRef<'_> {
        match &self.io {
            StreamTransport::Tcp(socket) => socket.into(),
            StreamTransport::Unix(socket) => socket.into(),
            StreamTransport::Tls(session) => session.socket().into(),
        }
    }
}

fn would_block() -> io::Result<()> {
    Err(io::ErrorKind::WouldBlock.into())
}
