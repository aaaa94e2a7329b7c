//! Relays the bytes of an admitted raw TCP session in both directions, until the backend has closed its side.
//!
//! The gate doesn't know the protocol, so any byte may take effect. The whole session is one *flight*: a write for which a
//! newer holder waits. The flight is *committed* once the backend may have its first byte. Its token is checked before each
//! read from the client and each write to the backend.
//!
//! When a newer holder *cuts* the session, its client is reset, and the backend reads an EOF. The session is *settled* once
//! the backend has closed its side after that. Any other end leaves its writes *in doubt*: they may still take effect. If
//! the gate has read bytes that the backend's socket has not taken, the connection is reset, because an EOF would make the
//! stream look complete. A Unix socket has no reset, so there the backend reads a normal EOF. `store_end.rs` says what the
//! backend's close proves.

mod relay_buf;
mod store_end;
mod wait;

use std::io;
use std::pin::pin;
use std::time::Instant;

use self::relay_buf::RelayBuf;
use self::store_end::StoreEnd;
use super::{TcpSessionContext, TcpSettings};
use crate::base::{ByteBuf, Reason};
use crate::gate::upstream::{SendOutcome, UpstreamConn};
use crate::gate::{OUTDATED_SESSION_MESSAGE, OpenSession};
use crate::marks::keeper::{ExpiryWaiter, Flight, FlightCut, FlightWatch};
use crate::net::{DeadlineTimer, NetStream, SlowReader};

/// A session that is admitted and connected.
pub(crate) struct TcpSession<'a, 'k> {
    context: &'a TcpSessionContext<'a>,
    /// Signals that a reload ends the session. `None` once it has done so.
    open: Option<&'a OpenSession<TcpSettings>>,
    /// `None` once the client has left or was reset.
    client: Option<NetStream>,
    conn: UpstreamConn,
    /// `None` once both sides have ended. The client may then still read the rest of the backend's bytes.
    flight: Option<Flight<'k>>,
    /// Bytes from the client.
    outbox: RelayBuf,
    /// Bytes from the backend.
    reply: RelayBuf,
    to_backend: ToBackendState,
    to_client: ToClientState,
    /// Wakes this task when a higher token arrives for one of the flight's resources.
    watch: Option<FlightWatch<'k>>,
    /// Whether the flight was committed when `watch` was made.
    watched_as_committed: bool,
    /// Wakes this task when this instance ceases to be the owner.
    expiry_waiter: Option<ExpiryWaiter>,
    alarm: DeadlineTimer,
    /// When bytes were moved last.
    moved_at: Instant,
    /// This and `backend_reader` extend `idle_timeout` while a side still reads bytes from the kernel's buffers.
    client_reader: SlowReader,
    backend_reader: SlowReader,
    /// A newer holder has cut the session, and the gate waits for the backend to close its side.
    was_cut: bool,
    /// The session has been quiet for a while, and has freed its buffers.
    is_quiet: bool,
    /// The deadline of the present wait already takes the listener's shutdown into account.
    wait_knows_shutdown: bool,
    /// The session was ended because the listener closes.
    ended_by_shutdown: bool,
}

/// The direction to the backend.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ToBackendState {
    Open,
    /// No more is read. The bytes that were read are still sent.
    Ending,
    /// Our side was ended at this moment.
    Ended(Instant),
    /// The backend takes no more bytes. The bytes that it has sent are still passed on.
    Refused,
}

/// The direction to the client.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ToClientState {
    Open,
    /// The backend has closed its side.
    Ended(StoreEnd),
    /// The client has got the end too.
    Forwarded(StoreEnd),
}

/// Why a session can't go on.
enum TcpRelayError {
    Cut(FlightCut),
    Broken(Reason, String),
}

impl TcpRelayError {
    fn backend_broke(error: &io::Error) -> TcpRelayError {
        let why = format!("the store's connection broke: {error}");
        TcpRelayError::Broken(Reason::UpstreamFailed, why)
    }
}

/// After this many rounds in which bytes were moved, other tasks get their turn.
const BUSY_MAX: u32 = 16;

impl<'a, 'k> TcpSession<'a, 'k> {
    /// A session that begins now. The bytes in `outbox` go to the backend first, and those in `reply` to the client.
    pub(crate) fn new(
        (context, open): (&'a TcpSessionContext<'a>, &'a OpenSession<TcpSettings>),
        mut client: NetStream,
        conn: UpstreamConn,
        flight: Flight<'k>,
        (outbox, reply): (ByteBuf, ByteBuf),
    ) -> Self {
        // If this process is killed, the client must not take that for a graceful close.
        client.reset_on_drop();
        conn.stream().keep_alive();
        TcpSession {
            context,
            open: Some(open),
            client: Some(client),
            conn,
            flight: Some(flight),
            outbox: outbox.into(),
            reply: reply.into(),
            to_backend: ToBackendState::Open,
            to_client: ToClientState::Open,
            watch: None,
            watched_as_committed: false,
            expiry_waiter: None,
            alarm: DeadlineTimer::default(),
            moved_at: Instant::now(),
            client_reader: SlowReader::default(),
            backend_reader: SlowReader::default(),
            was_cut: false,
            is_quiet: false,
            wait_knows_shutdown: false,
            ended_by_shutdown: false,
        }
    }

    /// Runs the session until it ends.
    pub(crate) async fn run(mut self) {
        let mut closing = pin!(self.context.gate.phase.closing());
        // This comes before the first check of the phase, so that the closing is not missed.
        closing.as_mut().enable();
        let mut busy = 0;
        loop {
            let moved = match self.step() {
                Ok(moved) => moved,
                Err(TcpRelayError::Cut(cut)) => match self.cut(cut) {
                    Ok(()) => true,
                    Err(stop) => return self.end(stop),
                },
                Err(stop) => return self.end(stop),
            };
            self.settle();
            if self.is_over() {
                return self.finish();
            }
            if moved {
                self.moved_at = Instant::now();
                self.is_quiet = false;
                busy += 1;
                if busy % BUSY_MAX == 0 {
                    tokio::task::yield_now().await;
                }
                continue;
            }
            busy = 0;
            if let Err(stop) = self.wait(closing.as_mut()).await {
                return self.end(stop);
            }
        }
    }

    /// Moves the bytes that can be moved, from and to each side.
    fn step(&mut self) -> Result<bool, TcpRelayError> {
        if self.open.take_if(|open| open.is_outdated()).is_some() {
            self.end_outdated()?;
        }
        let mut moved = self.pull_client()?;
        moved |= self.push_backend()?;
        moved |= self.pull_backend()?;
        moved |= self.push_client();
        Ok(moved)
    }

    // ---- client → backend

    fn wants_client(&self) -> bool {
        // Read more only when all is sent, because a cut throws away bytes that were read and not sent.
        self.to_backend == ToBackendState::Open && self.outbox.is_empty()
    }

    fn pull_client(&mut self) -> Result<bool, TcpRelayError> {
        if !self.wants_client() {
            return Ok(false);
        }
        let (Some(client), Some(flight)) = (&mut self.client, &self.flight) else {
            return Ok(false);
        };
        flight.check().map_err(TcpRelayError::Cut)?;
        match self.outbox.read_client(client) {
            Ok(0) => {
                self.to_backend = ToBackendState::Ending;
                Ok(true)
            }
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
            // That includes a TLS connection that ends without `close_notify`: an attacker may have truncated it.
            Err(_) => {
                self.drop_client();
                Ok(true)
            }
        }
    }

    fn push_backend(&mut self) -> Result<bool, TcpRelayError> {
        if !matches!(self.to_backend, ToBackendState::Open | ToBackendState::Ending) {
            return Ok(false);
        }
        let mut moved = false;
        if let Some(flight) = &mut self.flight
            && !self.outbox.is_empty()
        {
            // A shutdown can begin as soon as the backend has these bytes.
            self.context.tracked.set_idle(false);
            match self
                .outbox
                .write_backend(&mut self.conn, flight, self.client.as_ref())
            {
                SendOutcome::All | SendOutcome::Part => moved = true,
                SendOutcome::Blocked => {}
                SendOutcome::Cut(cut) => return Err(TcpRelayError::Cut(cut)),
                SendOutcome::Broken(error) => {
                    // Keep reading: the backend may have sent the reason before it closed.
                    tracing::debug!(%error, "the rest of a session's data can't be sent to the store");
                    self.outbox.clear();
                    self.to_backend = ToBackendState::Refused;
                    return Ok(true);
                }
            }
        }
        if self.to_backend == ToBackendState::Ending && self.outbox.is_empty() {
            self.end_writes()?;
            moved = true;
        }
        Ok(moved)
    }

    fn end_writes(&mut self) -> Result<(), TcpRelayError> {
        self.conn
            .end_writes()
            .map_err(|error| TcpRelayError::backend_broke(&error))?;
        self.to_backend = ToBackendState::Ended(Instant::now());
        Ok(())
    }

    // ---- backend → client

    fn wants_backend(&self) -> bool {
        self.to_client == ToClientState::Open && (self.reply.is_empty() || self.client.is_none())
    }

    fn pull_backend(&mut self) -> Result<bool, TcpRelayError> {
        if !self.wants_backend() {
            return Ok(false);
        }
        if self.client.is_none() {
            self.reply.clear();
        }
        match self.reply.read_backend(&mut self.conn) {
            Ok(0) => {
                self.take_store_end();
                Ok(true)
            }
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
            Err(error) => Err(TcpRelayError::backend_broke(&error)),
        }
    }

    fn push_client(&mut self) -> bool {
        let Some(client) = &mut self.client else {
            return false;
        };
        let mut moved = false;
        if !self.reply.is_empty() {
            match self.reply.write_client(client, self.conn.stream()) {
                Ok(_) => moved = true,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(_) => {
                    self.drop_client();
                    return true;
                }
            }
        }
        if let ToClientState::Ended(end) = self.to_client
            && self.reply.is_empty()
        {
            // If the backend has refused bytes, the client must not see a graceful close.
            if self.to_backend != ToBackendState::Refused && client.end_writes().is_err() {
                self.drop_client();
            }
            self.to_client = ToClientState::Forwarded(end);
            return true;
        }
        moved
    }

    // ---- the end

    /// Resets the client, unless it has left. The backend reads an end after the bytes that were read.
    fn drop_client(&mut self) {
        if let Some(client) = self.client.take() {
            client.reset();
        }
        self.reply.clear();
        if self.to_backend == ToBackendState::Open {
            self.to_backend = ToBackendState::Ending;
        }
    }

    /// A newer holder has come, or this instance is not the owner any more.
    fn cut(&mut self, cut: FlightCut) -> Result<(), TcpRelayError> {
        if !self.is_committed() {
            return Err(TcpRelayError::Cut(cut));
        }
        if let FlightCut::NotOwner = cut {
            let why = "this gate stopped being the owner".into();
            return Err(TcpRelayError::Broken(Reason::NotOwner, why));
        }
        self.watch = None;
        self.was_cut = true;
        // Log the cut now. The session goes on until the backend closes its side.
        self.context.refuse_cut(None, cut);
        if !self.outbox.is_empty() {
            let why = "the store had not yet accepted all of the client's data".into();
            return Err(TcpRelayError::Broken(Reason::StaleToken, why));
        }
        if self.to_client != ToClientState::Open {
            let why = "the store had already closed its side of the connection".into();
            return Err(TcpRelayError::Broken(Reason::StaleToken, why));
        }
        self.drop_client();
        match self.to_backend {
            ToBackendState::Open | ToBackendState::Ending => self.end_writes(),
            ToBackendState::Ended(_) => {
                self.to_backend = ToBackendState::Ended(Instant::now());
                Ok(())
            }
            ToBackendState::Refused => Ok(()),
        }
    }

    /// Ends the session for a reload. If new holders would wait for it, the backend gets an EOF and not a reset, so that
    /// no write stays in doubt.
    fn end_outdated(&mut self) -> Result<(), TcpRelayError> {
        let is_fenced = self.flight.as_ref().is_some_and(Flight::is_fenced_write);
        if !is_fenced || !self.is_committed() || !self.outbox.is_empty() {
            return Err(TcpRelayError::Broken(
                Reason::Draining,
                OUTDATED_SESSION_MESSAGE.into(),
            ));
        }
        self.context.log_broken(None, OUTDATED_SESSION_MESSAGE, false);
        self.drop_client();
        Ok(())
    }

    fn is_committed(&self) -> bool {
        self.flight.as_ref().is_some_and(Flight::is_committed)
    }

    /// Ends the flight once both sides have ended. The client may take longer to read the rest.
    fn settle(&mut self) {
        let (ToBackendState::Ended(_), ToClientState::Ended(end) | ToClientState::Forwarded(end)) =
            (self.to_backend, self.to_client)
        else {
            return;
        };
        self.watch = None;
        if let Some(flight) = self.flight.take() {
            self.end_flight(flight, end);
        }
    }

    /// Whether both sides have ended, and the client has got everything.
    fn is_over(&self) -> bool {
        let client_has_all = match self.to_client {
            ToClientState::Open => false,
            ToClientState::Ended(_) => self.client.is_none(),
            ToClientState::Forwarded(_) => true,
        };
        client_has_all
            && matches!(
                self.to_backend,
                ToBackendState::Ended(_) | ToBackendState::Refused
            )
    }

    fn finish(mut self) {
        if self.to_backend == ToBackendState::Refused {
            let why = "the store stopped accepting the session's data".into();
            return self.end(TcpRelayError::Broken(Reason::UpstreamFailed, why));
        }
        self.conn.close();
        if let Some(client) = self.client.take() {
            client.close_on_drop();
            client.close();
        }
        self.outbox.release();
        self.reply.release();
    }

    /// Breaks the session off.
    fn end(mut self, stop: TcpRelayError) {
        let client = self.client.take();
        let in_doubt = self.is_committed();
        self.watch = None;
        // This resets the backend's connection. Do it before the doubt starts, because the kernel could send bytes
        // until the reset.
        drop(self.conn);
        let reason = match &stop {
            TcpRelayError::Cut(_) => Reason::StaleToken,
            TcpRelayError::Broken(reason, _) => *reason,
        };
        self.context.gate.upstream_failures().count(reason);
        if let Some(flight) = self.flight.take() {
            if let ToClientState::Ended(end) | ToClientState::Forwarded(end) = self.to_client {
                end.explain_doubt(self.context, &flight);
            }
            self.context.lose(flight, reason.as_str());
        }
        match stop {
            TcpRelayError::Cut(cut) => self.context.refuse_cut(client, cut),
            TcpRelayError::Broken(_, why) => self.context.log_broken(client, &why, in_doubt),
        }
    }
}
