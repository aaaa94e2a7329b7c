//! The backend's side: connecting, keeping idle connections, sending.
//!
//! All bytes for a backend leave by the methods of [`UpstreamConn`]. These take the [`Flight`], so that forwarding
//! without an admission doesn't compile, and they ask the flight before each system call that could carry the
//! last byte. A connection that is dropped is reset, so that the kernel sends nothing more of it (S6).
//!
//! A backend may pause reading for any time. `silence.rs` gives up one that acknowledges nothing. A stopped
//! process resets nothing, so where another instance could take over, committed bytes must not wait in the
//! kernel: see [`NetStream::keep_to_window`].
//!
//! A backend can be several servers. `primary.rs` finds their primary, and `route.rs` resets the connections to an
//! old one. `address.rs` finds a session's server again after its name has moved.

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
pub use self::connect::connect;
pub(crate) use self::own_login::OwnLoginStatus;
pub(crate) use self::polling::{PollError, PollResult, PollTimes, PolledServer, keep_polling};
pub use self::pool::{PoolError, UpstreamPool};
pub(crate) use self::primary::{PrimarySearch, PrimaryTracker, SearchHandle, UpstreamStatus};
pub use self::probe::{UpstreamProbeError, probe};
use self::route::RouteRegistration;
pub(crate) use self::route::{ConnDestination, UpstreamRoute};
pub(crate) use self::slots::ReservePriority;
pub use self::slots::{ConnPurpose, ConnSlot, ConnSlots, limit_connections};
pub(crate) use self::writable::{PostgresTimeline, ServerRole, search_writable};
// The name that the first release had for it.
use self::silence::SilenceWatch;
use crate::base::ByteBuf;
use crate::marks::keeper::{Flight, FlightCut};
use crate::net::{ClientTls, NetStream, SplicePipe, TcpInfo};
#[doc(hidden)]
pub use crate::released::names::gate::upstream::*;

/// One connection to the backend.
#[derive(Debug)]
pub struct UpstreamConn {
    /// These two stand before the stream, so that they are dropped first.
    silence: Option<SilenceWatch>,
    registration: Option<Box<RouteRegistration>>,
    stream: NetStream,
    /// How long the backend may owe an acknowledgement.
    ack_timeout: Duration,
    /// The present request or session has committed a write, and another instance could take over.
    has_leased_write: bool,
    /// Bytes that came and were not taken yet.
    pub inbox: ByteBuf,
    /// How many bytes of the present request the socket took.
    sent: u64,
    /// It carried a request before this one.
    reused: bool,
    /// It belongs to one client.
    is_bound: bool,
    idle_since: Instant,
    /// After this moment it doesn't go back to the pool.
    retires_at: Option<Instant>,
    slot: ConnSlot,
}

/// One of several requests that stand behind each other in one outbox: see [`UpstreamConn::send_queued`].
#[derive(Debug)]
pub struct QueuedRequest<'k> {
    /// The flight of this request.
    pub flight: Flight<'k>,
    /// The position of its first byte among all bytes that the connection takes.
    pub begins: u64,
    /// The position behind its last byte; `u64::MAX` while that is not known.
    pub ends: u64,
}

/// After this time a connection is replaced, also if it is always busy: the backend's name may lead elsewhere
/// by now, or its certificate may have been replaced.
const AGE_MAX: Duration = Duration::from_secs(60);

/// A connection that was idle for longer is checked by a system call before it is used.
const IDLE_CHECK_AFTER: Duration = Duration::from_millis(10);

/// What became of an attempt to send.
#[derive(Debug)]
pub enum SendOutcome {
    /// Everything that was given has been taken.
    All,
    /// A part was taken; there is more to do at once.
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
    /// Sends from the front of `outbox`. `last` says that the request ends with it; `first_byte` that the
    /// request is committed from its first byte on.
    ///
    /// The flight commits before a system call that could carry the deciding byte. If the socket did not take
    /// that byte, the commit is taken back right after the call: nothing is awaited in between.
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

    /// Takes back an early commit, because the backend can't carry out what it has got.
    pub(crate) fn uncommit(&mut self, flight: &mut Flight<'_>) {
        self.has_leased_write = false;
        flight.uncommit();
    }

    /// As [`UpstreamConn::send`], for bytes in a pipe of the kernel's. A pipe that is dropped sends nothing of them.
    pub fn send_spliced(
        &mut self,
        flight: &mut Flight<'_>,
        pipe: &mut SplicePipe,
        last: bool,
        first_byte: bool,
    ) -> SendOutcome {
        self.write_once(flight, last, first_byte, |stream| {
            (pipe.pour(stream), pipe.is_empty())
        })
    }

    /// `write` makes one system call, and tells whether all its bytes were taken.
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

    /// Sends from the front of `outbox`, in which these requests stand one behind the other, in this order.
    /// Each request commits before a system call that could carry its last byte. If the socket did not take
    /// that byte, the commit is taken back right after the call. Where a request may not commit, only the
    /// bytes before it are sent. Once it stands at the front, the result is [`SendOutcome::Cut`].
    ///
    /// With TLS, a record that the socket has taken in part can't be changed any more. If a request that ends
    /// in it may not commit, nothing more of the record may be sent: the result is [`SendOutcome::Cut`] too.
    /// [`NetStream::sealed`] tells whether this is the case. The connection must be dropped then.
    pub fn send_queued<'r, 'k: 'r>(
        &mut self,
        requests: impl Iterator<Item = &'r mut QueuedRequest<'k>>,
        outbox: &mut ByteBuf,
    ) -> SendOutcome {
        let requests = requests.map(|request| (&mut request.flight, request.begins..request.ends));
        self.send_in_order(requests, outbox)
    }

    /// Decides whether the next write may leave bytes in the kernel for which the backend has no room yet. That
    /// is faster, and harmless before the commit point.
    #[inline]
    fn set_send_mode(&mut self, commits_leased_write: bool) {
        // An earlier request was answered, so none of its bytes counts any more.
        self.has_leased_write = commits_leased_write || self.has_leased_write && self.sent > 0;
        match self.has_leased_write {
            true => self.stream.keep_to_window(self.ack_timeout),
            false => self.stream.leave_full_window(),
        }
    }

    #[inline]
    fn record_write(&self) {
        if let Some(silence) = &self.silence {
            silence.record_write();
        }
    }

    /// Sends from the front of a session's `outbox`. Every byte may take effect, so the flight is asked each
    /// time.
    pub fn carry(&mut self, flight: &mut Flight<'_>, outbox: &mut ByteBuf) -> SendOutcome {
        if outbox.is_empty() {
            return SendOutcome::All;
        }
        match flight.go_on() {
            Ok(()) => self.send(flight, outbox, false, true),
            Err(cut) => SendOutcome::Cut(cut),
        }
    }

    /// As [`UpstreamConn::carry`], for bytes that stand in a pipe of the kernel's. A pipe that is dropped sends
    /// nothing of them.
    pub fn pour(&mut self, flight: &mut Flight<'_>, pipe: &mut SplicePipe) -> SendOutcome {
        match flight.go_on() {
            Ok(()) => self.send_spliced(flight, pipe, false, true),
            Err(cut) => SendOutcome::Cut(cut),
        }
    }

    /// Sends a whole request, and waits while the socket takes nothing.
    ///
    /// # Errors
    /// Those of the socket; also where the flight was cut. The connection must be dropped.
    pub async fn send_whole(&mut self, flight: &mut Flight<'_>, outbox: &mut ByteBuf) -> io::Result<()> {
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

    /// Waits until more has come, and reads it into the inbox.
    ///
    /// # Errors
    /// Those of the socket, and `UnexpectedEof` where the backend has closed its side.
    pub async fn read_more(&mut self) -> io::Result<()> {
        match self.stream.read(&mut self.inbox).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// Reads into the inbox.
    ///
    /// # Errors
    /// Those of the socket, `WouldBlock` among them.
    pub fn read(&mut self) -> io::Result<usize> {
        self.stream.try_read(&mut self.inbox, usize::MAX)
    }

    /// Reads at most `max` bytes into another buffer. The inbox must be empty.
    ///
    /// # Errors
    /// Those of the socket, `WouldBlock` among them.
    pub fn read_into(&mut self, buf: &mut ByteBuf, max: usize) -> io::Result<usize> {
        debug_assert!(self.inbox.is_empty());
        self.stream.try_read(buf, max)
    }

    /// How many bytes of the present request the socket took.
    #[must_use]
    pub fn sent(&self) -> u64 {
        self.sent
    }

    /// Whether it carried a request before the present one. Then the backend may have closed it meanwhile.
    #[must_use]
    pub fn is_reused(&self) -> bool {
        self.reused
    }

    /// The socket, for reading and for waiting.
    #[must_use]
    pub fn stream(&self) -> &NetStream {
        &self.stream
    }

    /// Makes it ready for another request of the client that it belongs to. False where it can't be used any
    /// more.
    pub fn again(&mut self) -> bool {
        self.sent = 0;
        self.is_fresh(Duration::MAX)
    }

    /// From now on it belongs to one client, because the backend has authenticated the connection and not the
    /// request.
    pub fn bind(&mut self) {
        self.is_bound = true;
    }

    /// Whether it belongs to one client.
    #[must_use]
    pub fn is_own(&self) -> bool {
        self.is_bound
    }

    /// Notes that its last answer has come whole.
    pub fn rest(&mut self, now: Instant) {
        self.reused = true;
        self.idle_since = now;
    }

    /// Whether an idle connection can still be used: the backend neither closed it nor sent anything.
    fn is_fresh(&mut self, idle_max: Duration) -> bool {
        if !self.inbox.is_empty() {
            return false;
        }
        let idle = self.idle_since.elapsed();
        // After a short pause the runtime knows whether something has come, and the check costs no system
        // call. After a longer one the kernel is asked: a system call is cheap then, and a write on a closed
        // connection is not.
        idle <= idle_max && self.stream.is_silent(idle >= IDLE_CHECK_AFTER)
    }

    /// Starts TLS on a connection of [`UpstreamPool::without_tls`]. The caller has to limit the time.
    ///
    /// # Errors
    /// The handshake failed, or unencrypted bytes came before it. Anybody on the way could have sent those.
    pub async fn start_tls(mut self, tls: &ClientTls) -> io::Result<UpstreamConn> {
        if !self.inbox.is_empty() {
            return Err(io::Error::other("unencrypted data came before the TLS handshake"));
        }
        // A handshake that fails closes the socket.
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

    /// Whether it is one of the connections that are reserved for fenced writes.
    #[must_use]
    pub fn is_reserved(&self) -> bool {
        self.slot.is_reserved
    }

    /// Ends our side of a tunnel or a session.
    ///
    /// # Errors
    /// Those of the socket.
    pub fn end_writes(&mut self) -> io::Result<()> {
        self.stream.end_writes().inspect(|()| self.record_write())
    }

    /// For a connection that stays open although its flight ends. From now on a backend that pauses reading
    /// loses it, so that bytes which wait in the kernel don't outlast a doubt.
    pub(crate) fn allow_no_pause(&self) {
        self.stream.give_up_after(self.ack_timeout);
        // The kernel looks at that limit with its next probe, and after a long pause this comes too late.
        let is_paused = |info: TcpInfo| info.unsent > 0 && info.since_sent >= self.ack_timeout / 2;
        if let Some(socket) = self.stream.tcp_socket()
            && self.stream.tcp_info().is_some_and(is_paused)
        {
            let _best_effort = rustix::net::connect_unspec(socket);
        }
    }

    /// Whether bytes, or the end of our side, still wait in the kernel.
    pub(crate) fn has_unsent(&self) -> bool {
        self.stream.tcp_info().is_some_and(|info| info.unsent > 0)
    }

    /// After the backend's end: whether it has acknowledged all bytes, and has sent no reset. A Unix socket that is
    /// closed with unread bytes gives an error in place of an end.
    pub(crate) fn has_delivered_all(&self) -> bool {
        let is_delivered = |info: TcpInfo| info.is_alive && !info.has_queue();
        self.stream.tcp_socket().is_none() || self.stream.tcp_info().is_some_and(is_delivered)
    }

    /// Closes a connection in order, instead of resetting it. Nothing may be under way on it.
    pub fn close(mut self) {
        (self.silence, self.registration) = (None, None);
        self.stream.give_up_after(self.ack_timeout);
        self.stream.forgive();
        self.stream.close();
    }
}

/// Stays below `settle_after`, so that bytes without an acknowledgement are dropped before a doubt could end
/// (A4). It is never zero, which the kernel would take for no limit.
fn ack_timeout(settle_after: Duration) -> Duration {
    (settle_after * 3 / 4).max(Duration::from_millis(1))
}
