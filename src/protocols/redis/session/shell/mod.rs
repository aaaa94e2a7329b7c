//! The I/O half of a Redis session. The *shell* runs the pure state machine (`machine/`) in one task. It owns the two
//! sockets and the timer, and gets the flights (the permits to send commands) from the fences. It decides about no command.
//!
//! [`RedisShell::serve`] is the main loop, and `steady.rs` has a shorter loop for commands that wait for nothing. If a
//! command has to wait, `needs.rs` awaits what it needs. `context.rs` carries out the machine's other effects.

mod admission;
mod client;
mod close;
mod context;
mod counting;
mod deferred;
mod env;
mod identify;
mod memory;
mod needs;
mod record;
mod report;
mod server;
mod sockets;
mod spare;
mod steady;
mod tracking;
mod wait;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Instant;

use self::client::RedisClientSocket;
use self::context::ShellContext;
pub(in crate::protocols::redis) use self::env::SessionEnv;
use self::memory::MemoryLoan;
use self::record::RecordProgress;
use self::server::ServerConn;
use self::tracking::ShutdownTracking;
use super::machine::{
    InputProgress, PendingReload, RedisMachine, RedisSessionEnd, SavedMachineState, ShutdownStage,
};
use crate::base::Reason;
use crate::config::EXCLUDED_CLIENT;
use crate::gate::{ListenerPhase, OpenSession};
use crate::net::{DeadlineTimer, NetStream, SlowReader};
use crate::protocols::redis::RedisSettings;
use crate::protocols::redis::error_reply::RedisRefusal;

/// A client connection under one configuration.
pub(in crate::protocols::redis) struct RedisShell<'a> {
    env: SessionEnv<'a>,
    /// Signals when a reload ends the session.
    open: OpenSession<RedisSettings>,
    client: RedisClientSocket,
    /// It is declared before `machine` and `record`, so that the connection is closed before its flights and its record end.
    server: ServerConn,
    machine: RedisMachine<'a, ShellContext<'a>>,
    record: RecordProgress,
    tracking: ShutdownTracking,
    /// The borrowed memory for the pending replies of a long pipeline.
    loans: Vec<MemoryLoan>,
    alarm: DeadlineTimer,
    slow_reader: SlowReader,
}

/// The parts of a session that survive a reload. Their order is the same as in [`RedisShell`], because it is the drop order.
pub(in crate::protocols::redis) struct RedisSessionParts {
    client: RedisClientSocket,
    server: ServerConn,
    state: SavedMachineState,
    record: RecordProgress,
    tracking: ShutdownTracking,
}

/// After this many turns in which something was moved, other tasks get their turn.
const BUSY_TURNS_MAX: u32 = 16;

impl RedisSessionParts {
    pub(crate) fn new(client: NetStream) -> RedisSessionParts {
        RedisSessionParts {
            client: RedisClientSocket::new(client),
            server: ServerConn::default(),
            state: SavedMachineState::default(),
            record: RecordProgress::default(),
            tracking: ShutdownTracking::default(),
        }
    }
}

impl<'a> RedisShell<'a> {
    /// Goes on with a connection under the gate of `env`.
    pub(crate) fn new(env: SessionEnv<'a>, connection: RedisSessionParts) -> Self {
        let mut shell = RedisShell {
            env,
            open: env.gate.sessions.open(env.peer.ip),
            client: connection.client,
            server: connection.server,
            machine: RedisMachine::new(
                ShellContext::new(env),
                env.config(),
                connection.state,
                Instant::now(),
            ),
            record: connection.record,
            tracking: connection.tracking,
            loans: Vec::new(),
            alarm: DeadlineTimer::default(),
            slow_reader: SlowReader::default(),
        };
        shell.recheck_record_after_reload();
        let credentials = env.gate.settings.credentials();
        if credentials.is_some_and(|credentials| !credentials.allow(&env.peer.sender())) {
            shell
                .machine
                .refuse(&RedisRefusal::new(Reason::NotAllowed, EXCLUDED_CLIENT));
            shell.end();
        }
        shell
    }

    /// Takes no more commands. The client still gets the replies that wait for it.
    pub(crate) fn end(&mut self) {
        self.machine.end();
    }

    /// Serves the connection until it ends, and closes both sides. Returns the connection if it has to go on
    /// under a new configuration.
    pub(crate) async fn run(mut self) -> Option<RedisSessionParts> {
        let Err(end) = self.serve().await;
        if end != RedisSessionEnd::Replaced {
            Box::pin(self.close(end)).await;
            return None;
        }
        Some(RedisSessionParts {
            client: self.client,
            server: self.server,
            state: self.machine.save(),
            record: self.record,
            tracking: self.tracking,
        })
    }

    async fn serve(&mut self) -> Result<Infallible, RedisSessionEnd> {
        let mut busy_turns = 0;
        loop {
            let relayed = self.pump()?;
            let took_commands = if self.client.is_evicted() {
                self.refuse_backlog()
            } else if !self.machine.waits_for_new_rules() {
                self.take_commands().await?
            } else if self.machine.pending.is_empty() {
                return Err(RedisSessionEnd::Replaced);
            } else {
                false
            };
            self.track();
            if self.machine.pending.unblocking_since().is_some() {
                Box::pin(self.unblock()).await?;
            } else if self.machine.outbox.is_paused {
                Box::pin(self.admit_again()).await?;
            } else if self.must_reserve() {
                Box::pin(self.reserve()).await?;
            } else if !(took_commands || relayed && self.has_buffered_work()) {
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
    async fn take_commands(&mut self) -> Result<bool, RedisSessionEnd> {
        let has_read = !self.machine.is_ending() && self.client.read(&mut self.machine.input);
        self.widen_window();
        let takes_replies = self.client.takes_replies();
        let took = match self.machine.take_commands(takes_replies, Instant::now())? {
            InputProgress::Nothing => false,
            InputProgress::Something => true,
            InputProgress::Waiting(waiting) => Box::pin(self.resolve_needs(waiting)).await?,
        };
        Ok(has_read || took)
    }

    /// Moves requests to the server, and replies to the client. It takes no new commands. True if something has moved.
    fn pump(&mut self) -> Result<bool, RedisSessionEnd> {
        self.sync_gate_state();
        if self.open.is_outdated() {
            self.machine.on_outdated()?;
        }
        let mut moved = self.send_requests();
        moved |= self.take_replies()?;
        moved |= self.give_replies()?;
        moved |= self.update_memory();
        if let Some(spare) = self.server.spare {
            self.release_spare(spare)?;
        }
        let has_all_input = self.machine.is_ending() || !self.client.has_backlog();
        if self.machine.is_finished() && has_all_input && self.client.has_all_replies() {
            return Err(RedisSessionEnd::Graceful);
        }
        Ok(moved)
    }

    /// Tells the machine about a reload or a shutdown.
    fn sync_gate_state(&mut self) {
        self.machine.reload = self.env.successor().map(|latest| PendingReload {
            rules: Arc::clone(&latest.settings.rules),
            keeps_session: latest.accepts_session_of(self.env.gate, self.env.peer.ip),
        });
        self.machine.stop = match self.env.gate.phase.closed_at() {
            None => ShutdownStage::No,
            Some(at) if at.elapsed() < ListenerPhase::SHORT_GRACE => ShutdownStage::Begun,
            Some(_) => ShutdownStage::GraceIsOver,
        };
    }

    /// Whether there may be something to do at once, which no socket would report.
    fn has_buffered_work(&self) -> bool {
        self.server
            .conn
            .as_ref()
            .is_none_or(|conn| !conn.inbox.is_empty())
            || !self.machine.outbox.is_empty()
            || !self.client.has_all_replies()
            || !self.machine.input.is_empty()
    }

    /// Whether no command and no reply is under way, so that the connection can be closed at once.
    fn is_fully_idle(&self) -> bool {
        self.machine.is_idle() && self.client.has_all_replies() && !self.client.has_backlog()
    }
}
