//! Opens a Redis session's connection to the server, and logs in on it. This file also sends the queries that the session
//! needs on the gate's separate control connection: for the command table, for a command's keys, and `CLIENT UNBLOCK`.

use std::future::Future;
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::RedisShell;
use super::spare::SpareConnState;
use crate::base::Reason;
use crate::base::backoff::Backoff;
use crate::decide::rules::redis::CommandTable;
use crate::gate::upstream::UpstreamConn;
use crate::observe::paced;
use crate::protocols::redis::control::{self, ControlConnection, ControlError};
use crate::protocols::redis::keys::{CommandKeys, query_keys};
use crate::protocols::redis::proof::CapabilityCache;
use crate::protocols::redis::proof::modules::query_modules;
use crate::protocols::redis::session::machine::{
    ClientIdState, NotSent, RedisSessionEnd, ServerAuthState, ServerConnKind, ServerPurpose,
};

/// The connection to the server that belongs to one client.
#[derive(Default)]
pub(super) struct ServerConn {
    pub(crate) conn: Option<UpstreamConn>,
    /// The server's `run_id`, once this connection has told it.
    pub(crate) run: Option<Arc<str>>,
    pub(crate) spare: Option<SpareConnState>,
    /// The gate's count of orphaned sessions (those with lost replies) when this client last asked for a check of them.
    pub(crate) orphan_count_at_last_probe: u64,
}

impl ServerConn {
    /// Whether the socket is writable (if `writes`) or readable (if `reads`). If not, this task is woken once that changes.
    #[inline]
    pub(crate) fn is_ready(&self, writes: bool, reads: bool, cx: &mut Context<'_>) -> bool {
        self.conn
            .as_ref()
            .map(UpstreamConn::stream)
            .is_some_and(|stream| {
                writes && stream.poll_write_ready(cx).is_ready()
                    || reads && stream.poll_read_ready(cx).is_ready()
            })
    }

    /// Closes the connection. Unless the end is `in_order`, with no request or reply under way, the connection is reset.
    pub(crate) fn close(self, in_order: bool) {
        if let Some(conn) = self.conn.filter(|_| in_order) {
            conn.close();
        }
    }
}

impl RedisShell<'_> {
    /// Opens the connection, unless it is open. If a command with this `purpose` needs it, this also queries the
    /// connection's identity.
    pub(super) async fn ensure_connected(&mut self, purpose: ServerPurpose) -> Result<(), NotSent> {
        let is_new = self.server.conn.is_none();
        if is_new {
            self.connect(purpose == ServerPurpose::Login).await?;
        }
        let is_multi = purpose == ServerPurpose::Multi;
        let is_due =
            |shell: &Self| is_multi || purpose != ServerPurpose::Login && shell.is_unidentified_holder();
        if is_due(self) {
            self.identify_early();
            // `MULTI` goes in the same round trip as the queries, and `finish_setup_after_multi` follows it.
            if is_multi && (self.record.is_done() || self.record.is_asking()) {
                return Ok(());
            }
            // The replies name the server's `run_id`. That saves a round trip to check the cached command table.
            self.await_identity().await?;
        }
        let has_table = !is_new || self.try_table().await?;
        if is_due(self) && (has_table || is_multi) {
            self.identify().await?;
        }
        if purpose == ServerPurpose::Prefix {
            self.identify_before_prefix().await?;
        }
        Ok(())
    }

    /// Waits for the connection's identity and the command table, which [`RedisShell::ensure_connected`] has not
    /// waited for before a `MULTI`.
    pub(super) async fn finish_setup_after_multi(&mut self) -> Result<(), RedisSessionEnd> {
        self.await_identity().await?;
        self.sync_record_stage();
        self.try_table().await.map(drop)
    }

    async fn connect(&mut self, logs_in: bool) -> Result<(), NotSent> {
        let mut conn = self.connect_regular_or_spare(logs_in).await?;
        self.log_in(&mut conn).await?;
        let is_spare = self.env.core().spare.counts(&conn);
        self.server.spare = is_spare.then(|| SpareConnState::from_now(false));
        self.machine.outbox.begin_at(conn.sent());
        self.server.conn = Some(conn);
        self.machine.server.conn_kind = if is_spare {
            ServerConnKind::Spare
        } else {
            ServerConnKind::Open
        };
        Ok(())
    }

    /// Logs in with `upstream.credentials`. No command is sent before the server has agreed, because it would run as
    /// the default user.
    async fn log_in(&mut self, conn: &mut UpstreamConn) -> Result<(), NotSent> {
        let settings = &self.env.gate.settings;
        let Some(credentials) = settings.credentials() else {
            return Ok(());
        };
        let user = credentials.current();
        let limit = settings.keys.upstream.response_timeout;
        let reply = self
            .while_relaying(Box::pin(timeout(limit, control::log_in(conn, &user))))
            .await?;
        if let Err(error) = reply.unwrap_or(Err(ControlError::TimedOut(limit))) {
            let listener = self.env.listener();
            paced!(warn, listener, %error, "the gate can't log in with upstream.credentials");
            return Err(error.refusal().into());
        }
        self.machine.server.auth = ServerAuthState::Accepted;
        Ok(())
    }

    // ---- the control connection

    /// The control connection to the server that has this session.
    pub(super) fn control(&self) -> ControlConnection {
        self.control_and_capabilities().0
    }

    pub(super) fn control_and_capabilities(&self) -> (ControlConnection, Arc<CapabilityCache>) {
        let conn = self.server.conn.as_ref();
        let (control, capabilities) = self.env.core().controls.for_conn(self.env.gate, conn);
        (control.for_run_id(self.server.run.clone()), capabilities)
    }

    /// Reads the command table early, so that the first write does not have to wait for it. If this fails, each command
    /// that needs the table asks again.
    async fn try_table(&mut self) -> Result<bool, RedisSessionEnd> {
        match self.table().await {
            Err(NotSent::End(end)) => Err(end),
            read => Ok(read.is_ok()),
        }
    }

    /// The server's command table. It is read once for each connection.
    pub(super) async fn table(&mut self) -> Result<Arc<CommandTable>, NotSent> {
        let table = match self.machine.server.table.clone() {
            Some(table) => table,
            None => self.await_control(self.control().table()).await?,
        };
        Ok(Arc::clone(self.machine.server.table.insert(table)))
    }

    pub(super) async fn query_keys(&mut self, words: &[&[u8]]) -> Result<CommandKeys, NotSent> {
        let control = self.control();
        if self
            .table()
            .await?
            .find(words[0], words.get(1).copied())
            .is_none()
        {
            // The server may have gained this command since the table was read.
            let table = self.await_control(control.newer_table()).await?;
            let entry = self
                .machine
                .server
                .table
                .insert(table)
                .find(words[0], words.get(1).copied());
            if let Some(keys) = entry.and_then(|entry| CommandKeys::from_table(entry, words)) {
                return Ok(keys);
            }
        }
        self.await_control(query_keys(&control, words)).await
    }

    async fn await_control<T>(
        &mut self,
        query: impl Future<Output = Result<T, ControlError>>,
    ) -> Result<T, NotSent> {
        self.while_relaying(Box::pin(query)).await?.map_err(|error| {
            let listener = self.env.listener();
            paced!(warn, listener, %error, "the store can't be asked about its commands");
            error.refusal().into()
        })
    }

    /// Has the server end the command that blocks.
    pub(super) async fn unblock(&mut self) -> Result<(), RedisSessionEnd> {
        let ClientIdState::Known(id) = self.machine.server.client_id else {
            paced!(
                info,
                "a blocking command can't be ended: the store does not report the connection's client ID"
            );
            return Err(RedisSessionEnd::Lost(Reason::UpstreamFailed));
        };
        let control = self.control();
        let settings = &self.env.gate.settings;
        if self
            .machine
            .pending
            .first_blocked_mut()
            .is_some_and(|blocked| blocked.is_of_module)
            && let Ok(modules) = self.while_relaying(Box::pin(query_modules(&control))).await?
            && let Some(blocked) = self.machine.pending.first_blocked_mut()
        {
            blocked.is_of_module = settings.cover().reason_if_uncovered(&modules).is_some();
        }
        let unblocking = timeout(settings.keys.upstream.response_timeout, control.unblock(id));
        match self.while_relaying(unblocking).await? {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                paced!(warn, %error, "a blocking command can't be ended");
                return Err(RedisSessionEnd::Lost(Reason::UpstreamFailed));
            }
            Err(_elapsed) => return Err(RedisSessionEnd::Lost(Reason::UpstreamTimeout)),
        }
        if let Some(since) = self.machine.pending.unblocking_since() {
            let pause = (since.elapsed() / 2).clamp(UNBLOCK_AGAIN_MIN, UNBLOCK_AGAIN_MAX);
            self.while_relaying(sleep(Backoff::jittered(pause))).await?;
        }
        Ok(())
    }
}

/// `CLIENT UNBLOCK` does nothing if it comes before the command blocks, so it is repeated.
const UNBLOCK_AGAIN_MIN: Duration = Duration::from_millis(20);
const UNBLOCK_AGAIN_MAX: Duration = Duration::from_millis(500);
