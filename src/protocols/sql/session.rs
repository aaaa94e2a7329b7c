//! Relays the messages of a PostgreSQL or MySQL session after its login, until something ends it.
//!
//! When the client sends a message, the session gets a *flight*: its permit to send, for which a new lock holder waits. The
//! flight is settled when the server has answered everything, so the messages of a pipeline share one. It is checked before
//! each write to the server, so the end of a message or of a COPY never leaves after a newer holder has come (S5 in
//! `contributing/design.md`).

mod ahead;
mod closing;
mod wait;

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use self::closing::GracefulClose;
use super::DatabaseDialect;
use super::connections::{ClientServerLink, SqlSessionEnd, drop_own_response};
use super::holder::{SqlHolder, SqlSessionRecord};
use crate::base::buf::BUF_MAX;
use crate::base::{ByteBuf, Reason};
use crate::gate::OUTDATED_SESSION_MESSAGE;
use crate::gate::upstream::SendOutcome;
use crate::marks::keeper::Flight;
use crate::net::{DeadlineTimer, SlowReader};
use crate::wire::conversation::{ClientInput, ServerActivity, SqlConversation};

/// A session whose login has ended.
pub struct SqlSession<'k, D: DatabaseDialect> {
    pub(crate) dialect: D,
    pub(crate) holder: SqlHolder<'k, D>,
    /// It is declared before `flight`, so that a dropped session resets the connection before the flight ends. A flight
    /// that ends without its responses is *in doubt*: its writes may still take effect.
    pub(crate) link: ClientServerLink<D::Conversation>,
    pub(crate) flight: Option<Flight<'k>>,
    /// It is declared after `link` and `flight`, so that the connection is closed before the record ends.
    pub(super) record: SqlSessionRecord,
    /// Bytes for the server. The conversation already counts them as sent.
    pub(crate) outbox: ByteBuf,
    /// The server had answered everything before the messages in the outbox, and has got none of them.
    was_at_rest: bool,
    /// This many bytes at the front of the server's inbox have passed the conversation, and are for the client.
    pub(crate) answer_len: usize,
    /// The flight has carried only messages that change no data, so no token was compared for it.
    is_harmless: bool,
    /// The inbox has no bytes that could be handled.
    pub(super) wants_client: bool,
    /// The client will send no more.
    pub(super) has_quit: bool,
    /// A cancelled statement has had its `response_timeout` already.
    pub(super) is_overdue: bool,
    /// When bytes last moved. The clock is read only if `idle_timeout` needs it.
    moved_at: Option<Instant>,
    /// When the server last got bytes that it has not answered. The clock is read only for the fenced bytes of a
    /// session that the gate may be unable to kill, and for bytes that `fencegate traffic` counts.
    sent_at: Option<Instant>,
    /// Extends `idle_timeout` while the client reads its responses.
    reader: SlowReader,
    /// When the session next gives its empty buffers back.
    release_at: Instant,
    /// How many more times the session frees its buffers as soon as it is at rest, without waiting for `release_at`.
    early_releases: u8,
    /// Only a graceful shutdown needs it.
    closing: Option<Box<GracefulClose>>,
    alarm: DeadlineTimer,
}

/// What [`DatabaseDialect::screen`] has found in the client's next bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ScreenResult {
    /// They may change data, or present a token. The session has to be admitted.
    Fenced,
    /// They change no data. They may go before the session has a token.
    Harmless,
    /// They belong to the messages before them, and are harmless if those are.
    AsBefore,
    /// More bytes have to come first.
    Incomplete,
    /// The server has to answer first.
    Early,
}

/// A way to move a session's bytes.
pub(super) trait SqlRelay<D: DatabaseDialect>: Send {
    /// Moves the bytes that can be moved, and waits for more.
    fn turn(
        &mut self,
        session: &mut SqlSession<'_, D>,
    ) -> impl Future<Output = Result<(), SqlSessionEnd>> + Send;
}

/// The relay for `scope: session`.
struct SessionScopeRelay;

impl<D: DatabaseDialect> SqlRelay<D> for SessionScopeRelay {
    fn turn(
        &mut self,
        session: &mut SqlSession<'_, D>,
    ) -> impl Future<Output = Result<(), SqlSessionEnd>> + Send {
        session.turn()
    }
}

impl<'k, D: DatabaseDialect> SqlSession<'k, D> {
    pub(crate) fn new(dialect: D, holder: SqlHolder<'k, D>, link: ClientServerLink<D::Conversation>) -> Self {
        SqlSession {
            dialect,
            holder,
            link,
            flight: None,
            record: SqlSessionRecord::default(),
            outbox: ByteBuf::default(),
            was_at_rest: false,
            answer_len: 0,
            is_harmless: false,
            wants_client: false,
            has_quit: false,
            is_overdue: false,
            moved_at: None,
            sent_at: None,
            reader: SlowReader::default(),
            release_at: Instant::now() + RELEASE_EVERY,
            early_releases: EARLY_RELEASES,
            closing: None,
            alarm: DeadlineTimer::default(),
        }
    }

    /// Relays until the session has to end.
    pub(crate) async fn run(&mut self) -> SqlSessionEnd {
        self.run_as(&mut SessionScopeRelay).await
    }

    pub(super) async fn run_as(&mut self, relay: &mut impl SqlRelay<D>) -> SqlSessionEnd {
        let phase = Arc::clone(&self.holder.gate().phase);
        let mut closing = pin!(phase.closing());
        // One poll registers the waker. Later, `poll_wait` reads the shutdown phase directly, which needs no lock.
        let _has_closed = poll_fn(|cx| Poll::Ready(closing.as_mut().poll(cx))).await;
        loop {
            // This poll lets the next reload wake the session.
            let latest = self.holder.latest_gate();
            let mut replacing = pin!(latest.replacing());
            let _is_replaced = poll_fn(|cx| Poll::Ready(replacing.as_mut().poll(cx))).await;
            while !latest.is_replaced() {
                if let Err(end) = relay.turn(self).await {
                    return end;
                }
            }
        }
    }

    async fn turn(&mut self) -> Result<(), SqlSessionEnd> {
        self.read_server()?;
        self.write_client()?;
        self.settle();
        self.read_client()?;
        self.take_messages().await?;
        self.write_server()?;
        self.settle();
        self.check_has_quit()?;
        if self.needs_readmission() {
            Box::pin(self.take_new_rules()).await?;
        }
        self.record_move();
        poll_fn(|cx| self.poll_wait(cx)).await
    }

    pub(super) fn check_has_quit(&self) -> Result<(), SqlSessionEnd> {
        match self.has_quit
            && self.is_flushed()
            && self.link.conversation.activity() != ServerActivity::Working
        {
            true => Err(SqlSessionEnd::Over),
            false => Ok(()),
        }
    }

    pub(super) fn record_move(&mut self) {
        self.moved_at = None;
    }

    // ---- client → server

    fn reads_client(&self) -> bool {
        self.wants_client && !self.has_quit && self.outbox.is_empty()
    }

    pub(super) fn read_client(&mut self) -> Result<(), SqlSessionEnd> {
        if !self.reads_client() {
            return Ok(());
        }
        let client = &mut self.link.client;
        client.inbox.take_spare();
        match client.stream.try_read(&mut client.inbox, usize::MAX) {
            Ok(0) => self.has_quit = true,
            Ok(len) => grow_after(len, &mut client.inbox),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(_) => return Err(SqlSessionEnd::Over),
        }
        Ok(())
    }

    /// Moves the client's messages to the outbox, as far as they may go now.
    async fn take_messages(&mut self) -> Result<(), SqlSessionEnd> {
        loop {
            let upcoming = self.link.conversation.peek(self.link.client.inbox.filled())?;
            self.wants_client = upcoming == ClientInput::Incomplete;
            match upcoming {
                ClientInput::Piece(len) if self.holds_back(len) => {
                    if !self.request_responses() {
                        return Ok(());
                    }
                }
                ClientInput::Piece(len) => {
                    let is_fenced = self.is_fenced();
                    if self.holder.has_new_rules() && (!is_fenced || self.holder.must_admit_again()) {
                        Box::pin(self.take_new_rules()).await?;
                    }
                    match self
                        .dialect
                        .screen(&mut self.holder, &self.link, len, is_fenced)?
                    {
                        ScreenResult::Incomplete => {
                            self.wants_client = true;
                            return Ok(());
                        }
                        ScreenResult::Early => {
                            self.write_server()?;
                            self.settle();
                            if is_fenced && self.flight.is_none() {
                                continue;
                            }
                            return Ok(());
                        }
                        _ if is_fenced => {}
                        ScreenResult::AsBefore if self.flight.is_some() => {}
                        // A transaction needs admission even here, to be watched under its present rules.
                        ScreenResult::Harmless if !self.link.conversation.in_transaction() => {
                            self.begin_flight(Flight::unfenced(), true);
                        }
                        ScreenResult::Fenced | ScreenResult::AsBefore | ScreenResult::Harmless => {
                            self.flight = None;
                            self.is_harmless = false;
                            let is_at_rest = !self.link.conversation.in_transaction();
                            let flight = match is_at_rest
                                && !self.holder.is_admitted()
                                && self.holder.has_token()
                            {
                                true => Box::pin(D::admit_anew(self)).await?,
                                false => self.holder.admit_as(&self.link.client.stream, is_at_rest).await?,
                            };
                            self.holder.record(&flight, &mut self.record).await?;
                            self.begin_flight(flight, false);
                        }
                    }
                    self.queue(len);
                }
                ClientInput::ForGate(len) => {
                    self.write_server()?;
                    self.settle();
                    if !self.is_idle() {
                        return Ok(());
                    }
                    Box::pin(self.dialect.handle(&mut self.holder, &mut self.link, len)).await?;
                }
                ClientInput::Quit => {
                    self.has_quit = true;
                    return Ok(());
                }
                ClientInput::Early if let Some(len) = self.pipelined_message_len() => self.queue(len),
                ClientInput::Incomplete | ClientInput::Early => return Ok(()),
            }
        }
    }

    /// The next messages go under this flight.
    #[inline]
    pub(super) fn begin_flight(&mut self, flight: Flight<'k>, is_harmless: bool) {
        self.flight = Some(flight);
        self.is_harmless = is_harmless;
        if !is_harmless {
            self.holder.record_flight(self.flight.as_ref());
        }
    }

    /// Moves the client's next `len` bytes to the outbox.
    #[inline]
    pub(super) fn queue(&mut self, len: usize) {
        self.was_at_rest = self.is_server_at_rest();
        let piece = &self.link.client.inbox.filled()[..len];
        self.dialect.record_sent(piece, &self.link.conversation);
        self.link.conversation.send(piece);
        if self.holder.remote.detaches(piece) {
            self.link.conversation.set_interrupted(true);
        }
        self.outbox.take_spare();
        self.outbox.end().extend_from_slice(piece);
        self.link.client.inbox.consume(len);
    }

    /// Whether the server has answered all that it has got. The outbox doesn't count.
    #[inline]
    pub(crate) fn is_server_at_rest(&self) -> bool {
        let conversation = &self.link.conversation;
        let is_idle = || conversation.activity() == ServerActivity::Idle && !conversation.is_sending();
        !conversation.is_receiving()
            && if self.outbox.is_empty() {
                is_idle()
            } else {
                self.was_at_rest
            }
    }

    /// Puts the session under the rules of the last reload. An open transaction is admitted at once, so that a newer
    /// holder can end it.
    pub(super) async fn take_new_rules(&mut self) -> Result<(), SqlSessionEnd> {
        if self.is_fenced() {
            return self.admit_open_flight().await;
        }
        self.holder.take_new_rules();
        if self.link.conversation.in_transaction() {
            self.holder
                .admit_as(&self.link.client.stream, false)
                .await?
                .settle();
        }
        Ok(())
    }

    /// Admits the open flight again under the new rules. A pipeline or a COPY is one flight, and its client could keep
    /// it open for ever under the old rules. The same is done for a running statement that has no fence, or whose
    /// resource has a new name.
    async fn admit_open_flight(&mut self) -> Result<(), SqlSessionEnd> {
        let has_fences = self.has_fences();
        if !self.holder.keeps_fences_under_new_rules() && has_fences {
            return Err(SqlSessionEnd::new(Reason::Draining, OUTDATED_SESSION_MESSAGE));
        }
        let mut flight = self.holder.admit_as(&self.link.client.stream, false).await?;
        self.holder.record(&flight, &mut self.record).await?;
        // The server has messages already, so a new holder has to wait for their responses.
        flight.commit_session().map_err(|cut| self.holder.cut(cut))?;
        self.holder.record_flight(Some(&flight));
        if let Some(earlier) = self.flight.replace(flight) {
            earlier.settle();
        }
        Ok(())
    }

    /// Whether a higher token can stop the flight. Under a rule that only observes, an admitted flight has no fences.
    pub(super) fn has_fences(&self) -> bool {
        self.flight.as_ref().is_some_and(Flight::is_fenced_write)
    }

    /// Whether the session has a flight for which it was admitted.
    pub(super) fn is_fenced(&self) -> bool {
        self.flight.is_some() && !self.is_harmless
    }

    pub(super) fn write_server(&mut self) -> Result<(), SqlSessionEnd> {
        let Some(flight) = &mut self.flight else {
            return Ok(());
        };
        self.was_at_rest = false;
        // A shutdown can begin as soon as the server has the statement.
        self.holder.tracked.set_idle(false);
        if !self.outbox.is_empty() && (self.holder.may_lack_proof() || self.holder.is_counted()) {
            self.sent_at = (flight.is_fenced_write() || self.holder.is_counted()).then(Instant::now);
        }
        match self.link.server.relay_buffered(flight, &mut self.outbox) {
            SendOutcome::All | SendOutcome::Part | SendOutcome::Blocked => Ok(()),
            SendOutcome::Cut(cut) => Err(self.holder.cut(cut).into()),
            SendOutcome::Broken(error) => Err(SqlSessionEnd::unreachable(error)),
        }
    }

    /// Settles the flight if nothing that was sent can take effect any more.
    pub(super) fn settle(&mut self) {
        let conversation = &self.link.conversation;
        if let Some(flight) = &mut self.flight
            && self.outbox.is_empty()
            && conversation.activity() == ServerActivity::Idle
        {
            if conversation.is_interrupted() {
                return self.settle_interrupted();
            }
            flight.settle_in_place();
            // The rest of a message belongs to the flight of its beginning.
            if !conversation.is_sending() {
                self.flight = None;
                self.holder.record_flight(None);
            }
        }
    }

    // ---- server → client

    pub(super) fn read_server(&mut self) -> Result<(), SqlSessionEnd> {
        if self.answer_len > 0 {
            return Ok(());
        }
        let ClientServerLink {
            server, conversation, ..
        } = &mut self.link;
        server.inbox.take_spare();
        match server.read() {
            Ok(0) => return Err(SqlSessionEnd::unreachable("the server has closed it")),
            Ok(len) => grow_after(len, &mut server.inbox),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(SqlSessionEnd::unreachable(error)),
        }
        drop_own_response(server, conversation)?;
        let bytes = server.inbox.filled();
        while let len @ 1.. = conversation.receive(&bytes[self.answer_len..])? {
            self.answer_len += len;
        }
        if self.sent_at.is_some() && conversation.activity() == ServerActivity::Idle {
            self.holder.check_duration(self.sent_at.take());
        }
        Ok(())
    }

    pub(super) fn write_client(&mut self) -> Result<(), SqlSessionEnd> {
        if self.answer_len == 0 {
            return Ok(());
        }
        let inbox = &mut self.link.server.inbox;
        match self
            .link
            .client
            .stream
            .try_write(&inbox.filled()[..self.answer_len])
        {
            Ok(len) => {
                inbox.consume(len);
                self.answer_len -= len;
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
            Err(_) => Err(SqlSessionEnd::Over),
        }
    }

    // ---- waiting

    pub(super) fn is_flushed(&self) -> bool {
        self.outbox.is_empty() && self.answer_len == 0
    }

    fn is_idle(&self) -> bool {
        self.flight.is_none() && self.is_flushed() && !self.link.conversation.is_receiving()
    }

    /// Whether an open transaction or pipeline has to be admitted under new rules now, without waiting for its client.
    /// The client may be paused, and a new holder could then not end the transaction, and would wait for its row locks.
    pub(super) fn needs_readmission(&self) -> bool {
        let conversation = &self.link.conversation;
        let must_be_admitted = || match conversation.activity() {
            ServerActivity::Unfinished => true,
            ServerActivity::Working if !self.has_fences() || conversation.has_batch() => true,
            ServerActivity::Working | ServerActivity::Idle => {
                self.has_fences() && self.holder.fits_new_rules()
            }
            ServerActivity::Closing => false,
        };
        self.holder.has_new_rules()
            && match self.is_fenced() {
                true => self.holder.has_stricter_rules() && must_be_admitted(),
                false => conversation.in_transaction() && self.is_idle(),
            }
    }
}

/// Doubles a buffer if one read has filled most of it. A long stream then needs fewer system calls.
fn grow_after(read: usize, buffer: &mut ByteBuf) {
    let capacity = buffer.capacity();
    if read > capacity / 4 * 3 && capacity * 2 <= BUF_MAX {
        let end = buffer.end();
        end.reserve_exact(capacity * 2 - end.len());
    }
}

/// How often a session frees its empty buffers. Freeing them only when it is quiet would need the clock for each message.
const RELEASE_EVERY: Duration = Duration::from_secs(1);
/// The initial `early_releases`. A mostly idle session then keeps no buffers, so many logins need only a few buffers.
const EARLY_RELEASES: u8 = 16;
