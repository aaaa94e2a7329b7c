//! Runs the machine of one session in one task. The shell has the two sockets and the timer, and makes the flights. It
//! decides about no command.
//!
//! [`Shell::serve`] is the main loop, and `steady.rs` a shorter one for usual commands. `needs.rs` gets what a command
//! waits for, and `context.rs` carries out the machine's other effects.

mod admission;
mod client;
mod context;
mod counting;
mod env;
mod late;
mod memory;
mod needs;
mod questions;
mod record;
mod report;
mod server;
mod spare;
mod steady;
mod tracking;
mod wait;

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Instant;

use self::client::Client;
use self::context::GateContext;
pub(in crate::protocols::redis) use self::env::Env;
use self::memory::Loan;
use self::record::Record;
use self::server::Backend;
use self::tracking::Tracking;
use super::machine::{End, Machine, Presence, Reload, SavedState, Stop, Taken};
use crate::base::Reason;
use crate::clients::redis::OUTAGE_PUSH;
use crate::config::EXCLUDED_CLIENT;
use crate::gate::upstream::Sent;
use crate::gate::{OpenSession, Phase};
use crate::net::{Alarm, SlowReader, Stream};
use crate::observe::paced;
use crate::protocols::redis::Settings;
use crate::protocols::redis::error_reply::ErrorReply;

/// A client connection under one configuration.
pub(in crate::protocols::redis) struct Shell<'a> {
    env: Env<'a>,
    /// Tells that a reload ends the session.
    open: OpenSession<Settings>,
    client: Client,
    /// It stands before `machine` and `record`, so that the connection is closed before its flights and its record end.
    backend: Backend,
    machine: Machine<'a, GateContext<'a>>,
    record: Record,
    tracking: Tracking,
    /// For the pending replies of a long pipeline.
    loans: Vec<Loan>,
    alarm: Alarm,
    slow_reader: SlowReader,
}

/// The parts of a session that stay when there is a new configuration, in the same order.
pub(in crate::protocols::redis) struct Connection {
    client: Client,
    backend: Backend,
    state: SavedState,
    record: Record,
    tracking: Tracking,
}

/// After so many turns in which something was moved, other tasks get their turn.
const BUSY_TURNS_MAX: u32 = 16;

impl Connection {
    pub fn new(client: Stream) -> Connection {
        Connection {
            client: Client::new(client),
            backend: Backend::default(),
            state: SavedState::default(),
            record: Record::default(),
            tracking: Tracking::default(),
        }
    }
}

impl<'a> Shell<'a> {
    /// Goes on with a connection under the gate of `env`.
    pub fn new(env: Env<'a>, connection: Connection) -> Self {
        let mut shell = Shell {
            env,
            open: env.gate.sessions.open(env.peer.ip),
            client: connection.client,
            backend: connection.backend,
            machine: Machine::new(
                GateContext::new(env),
                env.config(),
                connection.state,
                Instant::now(),
            ),
            record: connection.record,
            tracking: connection.tracking,
            loans: Vec::new(),
            alarm: Alarm::default(),
            slow_reader: SlowReader::default(),
        };
        shell.renew_record();
        let credentials = env.gate.settings.credentials();
        if credentials.is_some_and(|credentials| !credentials.allow(&env.peer.sender())) {
            shell
                .machine
                .refuse(&ErrorReply::new(Reason::NotAllowed, EXCLUDED_CLIENT));
            shell.end();
        }
        shell
    }

    /// Takes no more commands. The client still gets the replies that wait for it.
    pub fn end(&mut self) {
        self.machine.end();
    }

    /// Serves the connection until it ends, and closes both sides. Returns the connection if it has to go on
    /// under a new configuration.
    pub async fn run(mut self) -> Option<Connection> {
        let Err(end) = self.serve().await;
        if end != End::Replaced {
            Box::pin(self.close(end)).await;
            return None;
        }
        Some(Connection {
            client: self.client,
            backend: self.backend,
            state: self.machine.save(),
            record: self.record,
            tracking: self.tracking,
        })
    }

    async fn serve(&mut self) -> Result<Infallible, End> {
        let mut busy_turns = 0;
        loop {
            let relayed = self.pump()?;
            let took_commands = if self.client.is_evicted() {
                self.refuse_backlog()
            } else if !self.machine.waits_for_new_rules() {
                self.take_commands().await?
            } else if self.machine.pending.is_empty() {
                return Err(End::Replaced);
            } else {
                false
            };
            self.track();
            if self.machine.pending.unblocking_since().is_some() {
                Box::pin(self.unblock()).await?;
            } else if self.machine.is_paused() {
                Box::pin(self.admit_again()).await?;
            } else if self.must_reserve() {
                Box::pin(self.reserve()).await?;
            } else if !(took_commands || relayed && self.may_go_on()) {
                match self.is_steady() {
                    true => self.serve_steadily().await?,
                    false => self.wait().await?,
                }
                busy_turns = 0;
                continue;
            }
            busy_turns += 1;
            if busy_turns % BUSY_TURNS_MAX == 0 {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Gives the machine what the client has sent. False if there was nothing to take.
    async fn take_commands(&mut self) -> Result<bool, End> {
        let mut moved = false;
        loop {
            // Also after a wait, because a pop must not begin again for a client that has left meanwhile.
            moved |= !self.machine.is_ending() && self.client.read(&mut self.machine.input);
            self.widen_window();
            match self
                .machine
                .take_commands(self.client.takes_replies(), Instant::now())?
            {
                Taken::Nothing => return Ok(moved),
                Taken::Something => return Ok(true),
                Taken::Waiting(waiting) => Box::pin(self.attend(waiting)).await?,
            }
            moved = true;
        }
    }

    /// Moves requests to the server, and replies to the client. It takes no new commands. True if something has moved.
    fn pump(&mut self) -> Result<bool, End> {
        self.tell_of_gate();
        if self.open.is_outdated() {
            self.machine.on_outdated()?;
        }
        let mut moved = self.send_requests();
        moved |= self.take_replies()?;
        moved |= self.give_replies()?;
        moved |= self.tend_memory();
        if let Some(spare) = self.backend.spare {
            self.release_spare(spare)?;
        }
        let has_all_input = self.machine.is_ending() || !self.client.has_backlog();
        if self.machine.is_finished() && has_all_input && self.client.has_all_replies() {
            return Err(End::Order);
        }
        Ok(moved)
    }

    /// Tells the machine of a reload or a stop.
    fn tell_of_gate(&mut self) {
        self.machine.reload = self.env.successor().map(|latest| Reload {
            rules: Arc::clone(&latest.settings.rules),
            keeps_session: latest.takes_session_of(self.env.gate, self.env.peer.ip),
        });
        self.machine.stop = match self.env.gate.phase.closed_at() {
            None => Stop::No,
            Some(at) if at.elapsed() < Phase::MOMENT => Stop::Begun,
            Some(_) => Stop::MomentIsOver,
        };
    }

    /// Whether there may be something to do at once, which no socket would report.
    fn may_go_on(&self) -> bool {
        self.backend
            .conn
            .as_ref()
            .is_none_or(|conn| !conn.inbox.is_empty())
            || self.machine.has_unsent()
            || !self.client.has_all_replies()
            || !self.machine.input.is_empty()
    }

    /// Whether no command and no reply is under way, so that the connection can be closed at once.
    fn is_resting(&self) -> bool {
        self.machine.is_idle() && self.client.has_all_replies() && !self.client.has_backlog()
    }

    // ---- the sockets

    #[inline]
    fn send_requests(&mut self) -> bool {
        let Some(conn) = self
            .backend
            .conn
            .as_mut()
            .filter(|_| self.machine.wants_to_write())
        else {
            return false;
        };
        let (requests, outbox) = self.machine.unsent();
        let result = conn.send_in_order(requests, outbox);
        if let Sent::Broken(error) = &result {
            tracing::debug!(%error, "no more commands can be sent to the store");
        }
        let moved = !matches!(result, Sent::Blocked);
        let is_sealed = conn.stream().sealed() > 0;
        self.machine
            .on_sent(result, conn.sent(), is_sealed, Instant::now());
        moved
    }

    /// Takes the server's replies, as long as the client takes them.
    fn take_replies(&mut self) -> Result<bool, End> {
        let mut moved = self.settle_replies()?;
        while self.client.takes_replies() && self.read_replies()? {
            self.settle_replies()?;
            moved = true;
        }
        Ok(moved)
    }

    /// Reads from the server. False if nothing has come.
    #[inline]
    fn read_replies(&mut self) -> Result<bool, End> {
        let Some(conn) = &mut self.backend.conn else {
            return Ok(false);
        };
        conn.inbox.take_spare();
        match conn.read() {
            Ok(1..) => self.machine.on_read(Instant::now()),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                conn.inbox.release_unless_grown();
                return Ok(false);
            }
            Ok(0) | Err(_) => {
                self.machine.on_server_closed()?;
                self.backend.conn = None;
            }
        }
        Ok(true)
    }

    /// Gives the machine the replies that were read.
    #[inline]
    fn settle_replies(&mut self) -> Result<bool, End> {
        let is_gone = self.machine.input.presence == Presence::Gone;
        let mut give = self.client.recipient(self.env.gate, is_gone);
        let Some(conn) = &mut self.backend.conn else {
            return Ok(self.machine.give_own_answers(&mut give));
        };
        let taken = self.machine.take_replies(&mut conn.inbox, &mut give);
        conn.inbox.release_unless_grown();
        drop(give);
        // The last reply may say why the connection ends.
        taken.inspect_err(|_| drop(self.client.write()))
    }

    /// Writes replies to the client's socket.
    #[inline]
    fn give_replies(&mut self) -> Result<bool, End> {
        let was_full = !self.client.takes_replies();
        let is_gone = self.machine.input.presence == Presence::Gone;
        let moved = match (!is_gone).then(|| self.client.write()) {
            Some(Ok(moved)) => moved,
            Some(Err(_)) | None => {
                self.client.drop_replies();
                self.machine.on_client_gone(Instant::now())?;
                was_full
            }
        };
        if was_full && self.client.takes_replies() {
            self.machine.on_client_resumed(Instant::now());
        }
        Ok(moved)
    }

    /// Closes both connections.
    async fn close(mut self, end: End) {
        let Env { gate, peer, .. } = self.env;
        let machine = &mut self.machine;
        match end {
            End::Lost(Reason::UpstreamTimeout) => machine.on_timeout(Instant::now()),
            End::Order if let Some(line) = machine.outage_to_push() => {
                self.client.reply(&[OUTAGE_PUSH.as_bytes(), line].concat());
            }
            _ => {}
        }
        // A stream of messages has no end.
        let delivery_timeout = match machine.only_listens() {
            true => Phase::MOMENT,
            false => gate.settings.keys.upstream.response_timeout,
        };
        // The server's connection is closed before the flights end, so that no rest of a write is sent after that.
        self.backend
            .close(end == End::Order && machine.is_server_at_rest());
        let reason = match end {
            End::Order | End::Gone | End::Replaced => "given-up",
            End::Lost(reason) => reason.as_str(),
        };
        let mut recorded = self.record.into_recorded();
        for reply in std::mem::take(&mut machine.pending).into_entries() {
            context::lose(gate, reply.flight, &reply.resources, reason, recorded.as_mut());
        }
        // The record outlasts a write that may still run, so that the run after a crash waits too.
        if let Some(recorded) = recorded.filter(|_| machine.server.runs_until <= Some(Instant::now())) {
            recorded.ended();
        }
        // A reload waits for open sessions, and this one has no more work at the server.
        drop(self.open);

        let is_gone = end == End::Gone || machine.input.presence == Presence::Gone;
        let delivers = self.env.disconnects_in_outages() && !is_gone;
        if delivers {
            self.client.deliver(delivery_timeout).await;
        }
        match end {
            End::Order if delivers && gate.phase.is_closed() => self.client.dismiss(&mut self.alarm).await,
            End::Order if machine.is_ending() => self.client.linger(&machine.input, &mut self.alarm).await,
            End::Order | End::Replaced => self.client.stream.close(),
            End::Gone => self.client.stream.reset(),
            End::Lost(reason) => {
                gate.upstream_failures().count(reason);
                paced!(
                    info,
                    listener = self.env.listener(),
                    client = %peer.ip,
                    reason = reason.as_str(),
                    "a connection is reset, and its unfinished commands get no reply"
                );
                self.client.stream.reset();
            }
        }
    }
}
