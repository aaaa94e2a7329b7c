//! The gate's connections to the backend: connecting, pooling and sending.
//!
//! All bytes for a backend leave through the methods of [`UpstreamConn`]. These need a [`Flight`], the record of an
//! admitted request, so forwarding without a token check doesn't compile. A higher token can *cut* (abort) a flight.
//! Before each system call that could carry a write's last byte, the methods *commit* the flight. This fails if the
//! flight was cut, and afterwards it can't be cut any more.
//! A connection that is dropped is reset, so that the kernel sends no more of it (S6 in `contributing/design.md`).
//!
//! A backend may pause reading for any time. `silence.rs` gives up on a backend that acknowledges nothing. A paused
//! gate can't reset its connections. So if another instance could take over, committed bytes must not wait in the
//! kernel: see [`NetStream::limit_to_receive_window`].
//!
//! A backend can be several servers. `primary.rs` finds their primary, and `route.rs` resets the connections to an
//! old one. `address.rs` finds a session's server again after its host name has moved to another address.

mod address;
mod connect;
pub(crate) mod demand;
mod idle;
mod own_login;
mod polling;
mod pool;
mod primary;
mod probe;
pub(crate) mod queued;
mod reachability;
mod route;
mod silence;
mod slots;
mod writable;

use std::future::poll_fn;
use std::io;
use std::time::{Duration, Instant};

pub(crate) use self::address::{ProbeTarget, RecordedAddress, SessionProber};
pub(crate) use self::connect::connect;
pub(crate) use self::own_login::OwnLoginStatus;
pub(crate) use self::polling::{PollError, PollResult, PollTimes, PolledServer, keep_polling};
pub(crate) use self::pool::PoolError;
pub use self::pool::UpstreamPool;
pub(crate) use self::primary::{PrimarySearch, PrimaryTracker, SearchHandle, UpstreamStatus};
pub use self::probe::UpstreamProbeError;
pub(crate) use self::probe::probe;
use self::route::RouteRegistration;
pub(crate) use self::route::{ConnDestination, UpstreamRoute};
use self::silence::SilenceWatch;
pub use self::slots::ConnPurpose;
pub(crate) use self::slots::{ConnSlot, ConnSlots, ReservePriority, limit_connections};
pub(crate) use self::writable::{PostgresTimeline, ServerRole, search_writable};
use crate::base::ByteBuf;
use crate::marks::keeper::{Flight, FlightCut};
use crate::net::{ClientTls, NetStream, SplicePipe, TcpInfo};

/// One connection to the backend.
#[derive(Debug)]
pub struct UpstreamConn {
    /// `silence` and `registration` are declared before `stream`, so that they are dropped before the socket closes.
    silence: Option<SilenceWatch>,
    registration: Option<Box<RouteRegistration>>,
    stream: NetStream,
    /// How long the backend may leave sent bytes unacknowledged.
    ack_timeout: Duration,
    /// The present request or session has committed a write, and another instance could take over this gate's lease.
    has_leased_write: bool,
    /// Bytes that were received and not consumed yet.
    pub inbox: ByteBuf,
    /// How many bytes of the present request the socket took.
    sent: u64,
    /// The connection has carried an earlier request.
    reused: bool,
    /// The connection belongs to one client: see [`UpstreamConn::bind`].
    is_bound: bool,
    idle_since: Instant,
    /// After this moment the connection doesn't go back to the pool.
    retires_at: Option<Instant>,
    slot: ConnSlot,
}

/// After this time a connection is replaced, also if it is always busy: the backend's name may lead elsewhere
/// by now, or its certificate may have been replaced.
const AGE_MAX: Duration = Duration::from_secs(60);

/// A connection that was idle for longer is checked by a system call before it is used.
const IDLE_CHECK_AFTER: Duration = Duration::from_millis(10);

/// The outcome of an attempt to send.
#[derive(Debug)]
pub enum SendOutcome {
    /// The socket has taken all bytes.
    All,
    /// The socket has taken a part. The caller should send again at once.
    Part,
    /// The socket takes nothing now.
    Blocked,
    /// The flight may not send its last byte. The connection must be dropped.
    Cut(FlightCut),
    /// The connection is broken. [`UpstreamConn::sent`] says whether anything had been taken.
    Broken(io::Error),
}

impl SendOutcome {
    fn of(result: io::Result<usize>, all_taken: bool) -> SendOutcome {
        match result {
            Ok(_) if all_taken => SendOutcome::All,
            Ok(_) => SendOutcome::Part,
            Err(error) => match error.kind() {
                io::ErrorKind::WouldBlock => SendOutcome::Blocked,
                io::ErrorKind::Interrupted => SendOutcome::Part,
                _ => SendOutcome::Broken(error),
            },
        }
    }
}

impl UpstreamConn {
    /// Sends from the front of `outbox`. `last` says that the request ends with these bytes. `first_byte` says that the
    /// request can take effect from its first byte on, and not only with its last.
    ///
    /// The flight commits before a system call that could carry that deciding byte. If the socket did not take the
    /// byte, the commit is undone right after the call. Nothing is awaited in between.
    pub fn send(
        &mut self,
        flight: &mut Flight<'_>,
        outbox: &mut ByteBuf,
        last: bool,
        first_byte: bool,
    ) -> SendOutcome {
        if outbox.is_empty() {
            return SendOutcome::All;
        }
        self.write_once(flight, last, first_byte, |stream| {
            let result = stream
                .try_write(outbox.filled())
                .inspect(|taken| outbox.consume(*taken));
            (result, outbox.is_empty())
        })
    }

    /// Sends at most `len` bytes of `outbox`, which are not enough for the backend to carry out the request.
    pub(crate) fn send_front(
        &mut self,
        flight: &mut Flight<'_>,
        outbox: &mut ByteBuf,
        len: usize,
    ) -> SendOutcome {
        self.write_once(flight, false, false, |stream| {
            let result = stream.try_write(&outbox.filled()[..len]);
            (result.inspect(|taken| outbox.consume(*taken)), false)
        })
    }

    /// Undoes an early commit, because the bytes sent so far are not enough for the backend to carry out the request.
    pub(crate) fn uncommit(&mut self, flight: &mut Flight<'_>) {
        self.has_leased_write = false;
        flight.uncommit();
    }

    /// Like [`UpstreamConn::send`], for bytes in a kernel pipe. If the pipe is dropped, none of its bytes are sent.
    pub(crate) fn send_spliced(
        &mut self,
        flight: &mut Flight<'_>,
        pipe: &mut SplicePipe,
        last: bool,
        first_byte: bool,
    ) -> SendOutcome {
        self.write_once(flight, last, first_byte, |stream| {
            (pipe.drain_to(stream), pipe.is_empty())
        })
    }

    /// Makes one write, with the commit before it and the undo after it. `write` makes the system call, and also returns
    /// whether all its bytes were taken.
    fn write_once(
        &mut self,
        flight: &mut Flight<'_>,
        last: bool,
        first_byte: bool,
        write: impl FnOnce(&mut NetStream) -> (io::Result<usize>, bool),
    ) -> SendOutcome {
        let commits = last || first_byte;
        if commits && let Err(cut) = flight.commit() {
            return SendOutcome::Cut(cut);
        }
        self.set_send_mode(commits && flight.is_leased_write());
        let (result, all_taken) = write(&mut self.stream);
        self.record_write();
        if let Ok(taken) = result {
            // With TLS `taken` can be 0 although a part of a record has left.
            self.sent += taken.max(1) as u64;
        }
        let counts = if first_byte {
            self.sent > 0
        } else {
            last && all_taken
        };
        if commits && !counts {
            flight.uncommit();
        }
        SendOutcome::of(result, all_taken)
    }

    /// Decides whether the next write may leave bytes in the kernel for which the backend has no room yet. That is
    /// faster, and harmless before the flight commits. `commits_leased_write` says that the write commits a flight,
    /// and that another instance could take over.
    #[inline]
    fn set_send_mode(&mut self, commits_leased_write: bool) {
        // If `sent` is 0, a new request begins. The earlier one was answered, so its commit no longer matters.
        self.has_leased_write = commits_leased_write || self.has_leased_write && self.sent > 0;
        match self.has_leased_write {
            true => self.stream.limit_to_receive_window(self.ack_timeout),
            false => self.stream.drop_window_limit_if_full(),
        }
    }

    #[inline]
    fn record_write(&self) {
        if let Some(silence) = &self.silence {
            silence.record_write();
        }
    }

    /// Sends from the front of a session's `outbox`. Any byte of a session may take effect, so the flight is checked
    /// before each write.
    pub(crate) fn relay_buffered(&mut self, flight: &mut Flight<'_>, outbox: &mut ByteBuf) -> SendOutcome {
        if outbox.is_empty() {
            return SendOutcome::All;
        }
        match flight.commit_session() {
            Ok(()) => self.send(flight, outbox, false, true),
            Err(cut) => SendOutcome::Cut(cut),
        }
    }

    /// Like [`UpstreamConn::relay_buffered`], for bytes in a kernel pipe. If the pipe is dropped, none of its bytes are sent.
    pub(crate) fn relay_spliced(&mut self, flight: &mut Flight<'_>, pipe: &mut SplicePipe) -> SendOutcome {
        match flight.commit_session() {
            Ok(()) => self.send_spliced(flight, pipe, false, true),
            Err(cut) => SendOutcome::Cut(cut),
        }
    }

    /// Sends a whole request, and waits while the socket takes nothing.
    ///
    /// # Errors
    /// The socket has failed, or the flight was cut. The connection must be dropped.
    pub(crate) async fn send_whole(
        &mut self,
        flight: &mut Flight<'_>,
        outbox: &mut ByteBuf,
    ) -> io::Result<()> {
        loop {
            match self.send(flight, outbox, true, false) {
                SendOutcome::All => return Ok(()),
                SendOutcome::Part => {}
                SendOutcome::Blocked => poll_fn(|cx| self.stream.poll_write_ready(cx)).await,
                SendOutcome::Cut(_) => return Err(io::Error::other("a newer holder has arrived")),
                SendOutcome::Broken(error) => return Err(error),
            }
        }
    }

    /// Waits for more bytes, and reads them into the inbox.
    ///
    /// # Errors
    /// The socket's errors, and `UnexpectedEof` if the backend has closed its side.
    pub(crate) async fn read_more(&mut self) -> io::Result<()> {
        match self.stream.read(&mut self.inbox).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// Reads into the inbox.
    ///
    /// # Errors
    /// The socket's errors, including `WouldBlock`.
    pub fn read(&mut self) -> io::Result<usize> {
        self.stream.try_read(&mut self.inbox, usize::MAX)
    }

    /// Reads at most `max` bytes into another buffer. The inbox must be empty.
    ///
    /// # Errors
    /// The socket's errors, including `WouldBlock`.
    pub(crate) fn read_into(&mut self, buf: &mut ByteBuf, max: usize) -> io::Result<usize> {
        debug_assert!(self.inbox.is_empty());
        self.stream.try_read(buf, max)
    }

    /// How many bytes of the present request the socket took.
    #[must_use]
    pub(crate) fn sent(&self) -> u64 {
        self.sent
    }

    /// Whether the connection has carried an earlier request. If so, the backend may have closed it meanwhile.
    #[must_use]
    pub(crate) fn is_reused(&self) -> bool {
        self.reused
    }

    /// The socket, for reading and for waiting.
    #[must_use]
    pub fn stream(&self) -> &NetStream {
        &self.stream
    }

    /// Prepares a bound connection for its client's next request. Returns false if it can't be used any more.
    pub(crate) fn reuse(&mut self) -> bool {
        self.sent = 0;
        self.is_reusable(Duration::MAX)
    }

    /// Binds the connection to one client. This is needed if the backend has authenticated the connection, and not the
    /// single request.
    pub(crate) fn bind(&mut self) {
        self.is_bound = true;
    }

    /// Whether the connection is bound to one client.
    #[must_use]
    pub(crate) fn is_own(&self) -> bool {
        self.is_bound
    }

    /// Marks the connection as idle, after its last response has arrived completely.
    pub(crate) fn set_idle(&mut self, now: Instant) {
        self.reused = true;
        self.idle_since = now;
    }

    /// Whether an idle connection can still be used: the backend neither closed it nor sent anything.
    fn is_reusable(&mut self, idle_max: Duration) -> bool {
        if !self.inbox.is_empty() {
            return false;
        }
        let idle = self.idle_since.elapsed();
        // After a short pause, the runtime's readiness state shows whether something has arrived, without a system call.
        // After a longer pause the kernel is queried: a system call is cheap then, compared with a write on a closed
        // connection.
        idle <= idle_max && self.stream.is_silent(idle >= IDLE_CHECK_AFTER)
    }

    /// Starts TLS on a connection of [`UpstreamPool::without_tls`]. The caller has to limit the time.
    ///
    /// # Errors
    /// The handshake failed, or unencrypted bytes came before it. Anybody on the network path could have sent those.
    pub(crate) async fn start_tls(mut self, tls: &ClientTls) -> io::Result<UpstreamConn> {
        if !self.inbox.is_empty() {
            return Err(io::Error::other("unencrypted data came before the TLS handshake"));
        }
        // Unregister the socket first, because a handshake that fails closes it.
        self.silence = None;
        self.registration
            .iter()
            .for_each(|registration| registration.detach());
        let host = self
            .registration
            .as_ref()
            .and_then(|registration| registration.to.server.host());
        self.stream = tls
            .for_host(host.unwrap_or_default())
            .upgrade(self.stream)
            .await?;
        self.registration
            .iter()
            .try_for_each(|registration| registration.attach(&self.stream))?;
        self.silence = SilenceWatch::start(&self.stream, self.ack_timeout)?;
        Ok(self)
    }

    /// Whether this is one of the connections that are reserved for fenced writes.
    #[must_use]
    pub(crate) fn is_reserved(&self) -> bool {
        self.slot.is_reserved
    }

    /// Shuts down the sending side of a tunnel or a session.
    ///
    /// # Errors
    /// The socket's errors.
    pub(crate) fn end_writes(&mut self) -> io::Result<()> {
        self.stream.end_writes().inspect(|()| self.record_write())
    }

    /// Makes the kernel abort the connection if the backend pauses reading. This is for a connection that stays open
    /// after its flight ends. Otherwise bytes in the kernel's send buffer could reach the backend after the gate has
    /// stopped waiting for that write.
    pub(crate) fn abort_if_backend_pauses(&self) {
        self.stream.set_user_timeout(self.ack_timeout);
        // The kernel checks that limit only with its next window probe. After a long pause, that would be too late.
        let is_paused = |info: TcpInfo| info.unsent > 0 && info.since_sent >= self.ack_timeout / 2;
        if let Some(socket) = self.stream.tcp_socket()
            && self.stream.tcp_info().is_some_and(is_paused)
        {
            let _best_effort = rustix::net::connect_unspec(socket);
        }
    }

    /// Whether bytes, or the shutdown of the sending side, still wait in the kernel.
    pub(crate) fn has_unsent(&self) -> bool {
        self.stream.tcp_info().is_some_and(|info| info.unsent > 0)
    }

    /// Whether a backend that has closed its side has acknowledged all bytes, and has sent no reset. This is always
    /// true for a Unix socket, because a close with unread bytes gives an error there, and no clean end.
    pub(crate) fn has_delivered_all(&self) -> bool {
        let is_delivered = |info: TcpInfo| info.is_alive && !info.has_queue();
        self.stream.tcp_socket().is_none() || self.stream.tcp_info().is_some_and(is_delivered)
    }

    /// Closes the connection gracefully, instead of resetting it. Nothing may be under way on it.
    pub(crate) fn close(mut self) {
        self.silence = None;
        self.registration = None;
        self.stream.set_user_timeout(self.ack_timeout);
        self.stream.close_on_drop();
        self.stream.close();
    }
}

/// How long a backend may leave bytes unacknowledged. After `settle_after`, the gate assumes that a write can no longer
/// take effect, so such bytes must be dropped before that (A4 in `docs/guarantees.md`). The result is never zero, which
/// the kernel would take for no limit.
fn ack_timeout(settle_after: Duration) -> Duration {
    (settle_after * 3 / 4).max(Duration::from_millis(1))
}
