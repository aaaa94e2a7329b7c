//! One type for all connections: TCP, a Unix socket, and TLS over TCP. Callers ask for readiness, and then
//! read or write without waiting. No written byte is buffered here, because the caller would take it for
//! sent.

mod alarm;
mod ask;
pub(crate) mod command;
mod dial;
mod duplex;
pub mod linger;
pub(crate) mod race;
mod session;
mod slow_reader;
mod splice_pipe;
mod syscalls;
pub(crate) mod task;
mod tcp_info;
mod tls;
mod tls_failure;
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

pub use self::alarm::Alarm;
pub(crate) use self::ask::HttpClient;
pub use self::ask::ask;
pub(crate) use self::dial::{dial, dial_to_send, dial_with};
pub use self::duplex::Duplex;
pub use self::session::Session;
pub(crate) use self::slow_reader::SlowReader;
pub use self::splice_pipe::{SplicePipe, limit_splice_pipes};
pub(crate) use self::tcp_info::TcpInfo;
pub(crate) use self::tls::{Check, Checked, Like, as_libpq, names, system_authorities};
pub use self::tls::{
    ClientFiles, ClientTls, Contents, FromFiles, Refreshed, ServerFiles, ServerTls, Unfit, Watched,
};
pub(crate) use self::tls_failure::{FailureSlot, TlsFailure};
use self::window::Window;
use crate::base::buf::BUF_MAX;
use crate::base::{Buf, ClientCert};

/// A connection.
#[derive(Debug)]
pub struct Stream {
    io: Io,
    /// Set while writes keep to the peer's receive window.
    window: Option<Box<Window>>,
}

/// How long a half-closed client may still wait for its turn. It is long enough for a new holder's first
/// write.
const HALF_CLOSED_MAX: Duration = Duration::from_secs(1);

#[derive(Debug)]
enum Io {
    Tcp(TcpStream),
    Unix(UnixStream),
    /// Boxed: most connections are plain, and idle ones should be small.
    Tls(Box<Session>),
}

impl Stream {
    /// Over TCP.
    #[must_use]
    pub fn tcp(socket: TcpStream) -> Stream {
        Stream::of(Io::Tcp(socket))
    }

    /// Over a Unix socket.
    #[must_use]
    pub fn unix(socket: UnixStream) -> Stream {
        Stream::of(Io::Unix(socket))
    }

    /// TLS over TCP.
    #[must_use]
    pub fn tls(session: Session) -> Stream {
        Stream::of(Io::Tls(Box::new(session)))
    }

    fn of(io: Io) -> Stream {
        Stream { io, window: None }
    }

    /// The state of TLS; `None` without TLS.
    #[must_use]
    pub fn secured(&self) -> Option<&rustls::CommonState> {
        match &self.io {
            Io::Tls(session) => Some(session.state()),
            Io::Tcp(_) | Io::Unix(_) => None,
        }
    }

    /// The names in the peer's certificate, which was verified; `None` if the peer has shown none.
    #[must_use]
    pub fn peer_names(&self) -> Option<ClientCert> {
        let chain = self.secured()?.peer_certificates()?;
        chain.first().map(tls::names)
    }

    /// Waits until something has come, and reads it to the end of `buf`. Zero bytes: the peer has ended its
    /// side. If the caller gives up the wait, no byte is lost.
    ///
    /// # Errors
    /// As [`Stream::try_read`], without `WouldBlock`.
    pub async fn read(&mut self, buf: &mut Buf) -> io::Result<usize> {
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
    pub async fn fill<'b>(&mut self, buf: &'b mut Buf, len: usize) -> io::Result<&'b [u8]> {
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

    /// Writes all of `bytes`. It must not carry a fenced request, because it asks no flight.
    ///
    /// # Errors
    /// Those of the socket.
    pub async fn write_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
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
            Io::Tls(session) => session.cause_of(error),
            Io::Tcp(_) | Io::Unix(_) => error,
        }
    }

    /// The place where a later failure of TLS to a server is noted.
    pub(crate) fn failure_slot(&mut self) -> FailureSlot {
        match &mut self.io {
            Io::Tls(session) => session.failure_slot(),
            Io::Tcp(_) | Io::Unix(_) => FailureSlot::default(),
        }
    }

    /// Waits for the peer's next byte, and tells whether it begins a TLS handshake. The byte is not read.
    pub async fn begins_with_tls(&self) -> bool {
        let (Io::Tcp(socket), mut first) = (&self.io, [0]) else {
            return false;
        };
        socket.peek(&mut first).await.is_ok() && first == [0x16]
    }

    /// Whether the kernel has a byte of the peer. The byte is not read.
    pub(crate) fn has_next_byte(&self) -> bool {
        self.socket()
            .peek(&mut [MaybeUninit::uninit()])
            .is_ok_and(|len| len > 0)
    }

    /// The socket of a plain TCP connection, to start TLS on it.
    #[must_use]
    pub fn into_tcp(self) -> Option<TcpStream> {
        match self.io {
            Io::Tcp(socket) => Some(socket),
            Io::Unix(_) | Io::Tls(_) => None,
        }
    }

    /// The peer's address; `None` for a Unix socket.
    #[must_use]
    pub fn peer_address(&self) -> Option<SocketAddr> {
        self.tcp_socket()?.peer_addr().ok()
    }

    /// Whether it is a Unix socket, or its peer has a loopback address.
    pub(crate) fn is_local(&self) -> bool {
        let is_loopback = |peer: SocketAddr| peer.ip().to_canonical().is_loopback();
        matches!(self.io, Io::Unix(_)) || self.peer_address().is_some_and(is_loopback)
    }

    /// The address to which the peer has connected; `None` for a Unix socket.
    pub(crate) fn local_address(&self) -> Option<SocketAddr> {
        self.tcp_socket()?.local_addr().ok()
    }

    /// One read of at most `max` bytes to the end of `buf`. Zero bytes: the peer has ended its side.
    ///
    /// # Errors
    /// Those of the socket, `WouldBlock` among them; `UnexpectedEof` where the connection ended without TLS's
    /// own end: somebody on the way may have cut it off.
    pub fn try_read(&mut self, buf: &mut Buf, max: usize) -> io::Result<usize> {
        match &mut self.io {
            Io::Tcp(socket) => {
                let (end, room) = buf.room(BUF_MAX);
                syscalls::recv(socket, end, room.min(max))
            }
            Io::Unix(socket) => {
                let (end, room) = buf.room(BUF_MAX);
                socket.try_read_buf(&mut end.limit(room.min(max)))
            }
            Io::Tls(session) => session.try_read(buf, max),
        }
    }

    /// One write from the front of `bytes`, which is not empty: at most one system call. The bytes that it
    /// says were taken are in the kernel, and none of them waits here. `Ok(0)`: with TLS, a part of a record
    /// was taken. The next call has to begin with the same bytes.
    ///
    /// # Errors
    /// Those of the socket, `WouldBlock` among them.
    pub fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let window = self.window.as_deref();
        match &mut self.io {
            Io::Tcp(socket) => Window::send(window, socket, bytes.len(), |len| {
                syscalls::send(socket, &bytes[..len])
            }),
            Io::Unix(socket) => socket.try_write(bytes),
            Io::Tls(session) => session.try_write_within(bytes, window),
        }
    }

    /// Ready if a read would give something: bytes, an end, or an error.
    pub fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        match &self.io {
            Io::Tcp(socket) => socket.poll_read_ready(cx).map(drop),
            Io::Unix(socket) => socket.poll_read_ready(cx).map(drop),
            Io::Tls(session) => session.poll_read_ready(cx),
        }
    }

    /// Waits until the client has left, without reading what it has sent. After a reset that is clear at
    /// once. If the client has only ended its side, it may still wait for an answer, so this takes
    /// [`HALF_CLOSED_MAX`] longer.
    pub async fn left(&self) {
        let Some(socket) = self.tcp_socket() else {
            return pending().await;
        };
        // Unlike READABLE, these two are not ready where only data has come.
        let ready = socket.ready(Interest::PRIORITY | Interest::ERROR).await;
        if ready.is_ok_and(|ready| !ready.is_error()) {
            let _reset_meanwhile = tokio::time::timeout(HALF_CLOSED_MAX, self.broken()).await;
        }
    }

    /// Whether the peer has ended its side, or has reset the connection. What it has sent is not read.
    pub(crate) fn has_ended(&self) -> bool {
        let ready = |socket: &TcpStream| socket.ready(Interest::PRIORITY | Interest::ERROR).now_or_never();
        self.tcp_socket().and_then(ready).is_some()
    }

    /// Waits until the connection is broken, for example by the peer's reset. An end of the peer's side does
    /// not count, and what the peer has sent is not read.
    pub async fn broken(&self) {
        let Some(socket) = self.tcp_socket() else {
            return pending().await;
        };
        // It fails only where the runtime ends.
        let _is_broken = socket.ready(Interest::ERROR).await;
    }

    /// Ready if a write could take something, or would give an error.
    pub fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        if let (Some(window), Some(socket)) = (&self.window, self.tcp_socket()) {
            ready!(window.poll_room(socket, cx));
        }
        match &self.io {
            Io::Tcp(socket) => socket.poll_write_ready(cx).map(drop),
            Io::Unix(socket) => socket.poll_write_ready(cx).map(drop),
            Io::Tls(session) => session.poll_write_ready(cx),
        }
    }

    /// How many bytes at the front of the next write can't be changed any more, because the socket has taken
    /// a part of their TLS record. Either they are sent as they are, or nothing can be sent on this
    /// connection.
    #[must_use]
    pub fn sealed(&self) -> usize {
        match &self.io {
            Io::Tls(session) => session.sealed(),
            Io::Tcp(_) | Io::Unix(_) => 0,
        }
    }

    /// Shortens a write, so that the peer can read none of its bytes that [`Stream::try_write`] has not reported as taken.
    #[inline]
    pub(crate) fn exact_len(&self, len: usize) -> usize {
        match &self.io {
            Io::Tls(_) => len.min(session::RECORD_MAX),
            Io::Tcp(_) | Io::Unix(_) => len,
        }
    }

    /// Whether nothing has come since the last read, neither bytes nor an end. It costs a system call only
    /// with `ask_kernel`.
    pub fn is_silent(&mut self, ask_kernel: bool) -> bool {
        let read = match &mut self.io {
            Io::Tcp(socket) => socket.try_read(&mut [0]),
            Io::Unix(socket) => socket.try_read(&mut [0]),
            Io::Tls(session) => return session.is_silent(ask_kernel),
        };
        let blocks =
            |read: io::Result<usize>| read.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
        blocks(read) && (!ask_kernel || blocks(self.socket().peek(&mut [MaybeUninit::uninit()])))
    }

    /// Ends our side in order: the peer reads an end, and can still send.
    ///
    /// # Errors
    /// Those of the socket: then the peer sees a reset.
    pub fn end_writes(&mut self) -> io::Result<()> {
        if let Io::Tls(session) = &mut self.io {
            session.say_goodbye();
        }
        self.socket().shutdown(Shutdown::Write)
    }

    /// Reads and throws away what the peer still sends. Zero bytes: the peer has ended its side.
    ///
    /// # Errors
    /// Those of the socket, `WouldBlock` among them.
    pub fn try_discard(&mut self, waste: &mut Vec<u8>) -> io::Result<usize> {
        waste.clear();
        match &self.io {
            Io::Tcp(socket) => socket.try_read_buf(waste),
            Io::Unix(socket) => socket.try_read_buf(waste),
            Io::Tls(session) => session.socket().try_read_buf(waste),
        }
    }

    /// Ready if [`Stream::try_discard`] would give something.
    pub fn poll_discard_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        match &self.io {
            Io::Tls(session) => session.socket().poll_read_ready(cx).map(drop),
            Io::Tcp(_) | Io::Unix(_) => self.poll_read_ready(cx),
        }
    }

    /// With `resting`, dropping it from now on is an end in order, and with TLS the peer is told. Between two
    /// requests that is right.
    pub fn rest(&mut self, resting: bool) {
        if let Io::Tls(session) = &mut self.io {
            session.rest(resting);
        }
    }

    /// Closes in order. With TLS the peer is told that it has got everything.
    pub fn close(mut self) {
        if let Io::Tls(session) = &mut self.io {
            session.say_goodbye();
        }
    }

    /// From now on dropping it closes it in order, also if it was set up to be reset.
    pub fn forgive(&self) {
        self.set_linger(None);
    }

    /// From now on dropping it resets it, also where the process is killed.
    pub fn reset_on_drop(&mut self) {
        self.set_linger(Some(Duration::ZERO));
    }

    /// Closes it at once. The peer sees that what it has got may not be whole, and the kernel sends nothing
    /// more.
    pub fn reset(mut self) {
        self.reset_on_drop();
    }

    fn set_linger(&self, linger: Option<Duration>) {
        if let Some(socket) = self.tcp_socket() {
            let _best_effort = SockRef::from(socket).set_linger(linger);
        }
    }

    /// Has the kernel find out whether the peer is still there: one that is gone without a word is known to
    /// be after two minutes.
    pub fn keep_alive(&self) {
        self.probe_when_idle(Duration::from_secs(60), Duration::from_secs(15));
    }

    /// The same within `limit`, or within five seconds if that is longer.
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

    /// From now on a write takes only the bytes for which the peer has room. The kernel ends the connection if
    /// one of them is not acknowledged within `timeout`, even while this process is stopped.
    pub(crate) fn keep_to_window(&mut self, timeout: Duration) {
        if self.window.is_none() && self.tcp_socket().is_some() {
            self.window = Some(Box::new(Window::new(timeout)));
        }
    }

    /// Undoes [`Stream::keep_to_window`] if the next write would have to wait because of it.
    #[inline]
    pub(crate) fn leave_full_window(&mut self) {
        if let (Some(window), Some(socket)) = (&self.window, self.tcp_socket())
            && window.is_full(socket)
            && SockRef::from(socket).set_tcp_user_timeout(None).is_ok()
        {
            self.window = None;
        }
    }

    /// From now on the kernel ends the connection if the peer takes no bytes for `timeout`, whatever the reason.
    /// That also holds after the connection was closed in order.
    pub(crate) fn give_up_after(&self, timeout: Duration) {
        if let Some(socket) = self.tcp_socket() {
            let _best_effort = SockRef::from(socket).set_tcp_user_timeout(Some(timeout));
        }
    }

    /// What the kernel knows about the connection. `None` for a Unix socket.
    pub(crate) fn tcp_info(&self) -> Option<TcpInfo> {
        TcpInfo::of(self.tcp_socket()?.as_fd()).ok()
    }

    /// The socket of TCP, also under TLS.
    pub(crate) fn tcp_socket(&self) -> Option<&TcpStream> {
        match &self.io {
            Io::Tcp(socket) => Some(socket),
            Io::Tls(session) => Some(session.socket()),
            Io::Unix(_) => None,
        }
    }

    fn socket(&self) -> SockRef<'_> {
        match &self.io {
            Io::Tcp(socket) => socket.into(),
            Io::Unix(socket) => socket.into(),
            Io::Tls(session) => session.socket().into(),
        }
    }
}

fn would_block() -> io::Result<()> {
    Err(io::ErrorKind::WouldBlock.into())
}
