//! The control connection: the gate's own connection to a Redis server. The gate uses it to read the server's command
//! table (the reply to `COMMAND`), to ask for the keys of a command that the table doesn't describe, and to unblock clients.
//!
//! Each CPU core has one such connection for each address and login (`control_cache.rs`). The command table is
//! discarded with the connection, because a server that was restarted may have other commands.
//!
//! Behind one address, a load balancer can lead two connections to two servers. So the gate compares their `run_id`,
//! the id of a server process in `INFO`. If both ids are known, a query about a client's session is sent only to the
//! process that has this session.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Mutex;
use tokio::time::timeout;

use super::error_reply::RedisRefusal;
use super::own_connection::OwnRedisUser;
use super::run_id::{INFO, run_id};
use super::tables;
use super::{RedisSettings, RedisUser};
use crate::base::{ByteBuf, Reason};
use crate::clients::redis::ReplyDecoder;
use crate::config::ListenerConfig;
use crate::decide::rules::redis::CommandTable;
use crate::gate::upstream::{
    ConnPurpose, ConnSlots, PoolError, UpstreamConn, UpstreamPool, UpstreamProbeError, UpstreamRoute,
};
use crate::marks::keeper::Flight;
use crate::observe::paced;
use crate::wire::resp::{RespValue, write_command};

/// The control connection of one core to one server.
#[derive(Clone, Debug)]
pub(crate) struct ControlConnection {
    shared: Arc<ControlShared>,
    /// The `run_id` of the server that has to answer.
    run: Option<Arc<str>>,
}

/// What the clones of a [`ControlConnection`] share.
#[derive(Debug)]
struct ControlShared {
    pool: UpstreamPool,
    user: OwnRedisUser,
    timeout: Duration,
    /// A query takes the connection out of here while it runs: see [`ControlConnection::with_timeout`].
    connection: Mutex<Option<OpenControlConnection>>,
}

/// An authenticated connection, and the command table that the server sent on it.
#[derive(Debug)]
struct OpenControlConnection {
    conn: UpstreamConn,
    table: Arc<CommandTable>,
    read_at: Instant,
    /// When the last `PING` was sent that the server has answered.
    pinged_at: Option<Instant>,
    run: ServerRunId,
}

/// The `run_id` of a connection's server.
#[derive(Debug)]
enum ServerRunId {
    NotAsked,
    Is(String),
    /// The gate's user may not run `INFO`, so only the address identifies the server.
    Hidden,
}

/// Why a query on the control connection has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ControlError {
    /// The server can't be connected.
    #[error(transparent)]
    NoConn(#[from] PoolError),
    /// The server has not answered. It may be busy with another client's slow command.
    #[error("the store has not answered the gate's own question within {0:?}")]
    TimedOut(Duration),
    /// The connection broke, or the reply can't be parsed.
    #[error("asking the store failed: {0}")]
    Broken(#[from] io::Error),
    /// A Redis server does not answer like this.
    #[error("the store's answer to {what} doesn't look like the answer of a Redis server")]
    NotRedis {
        /// The command that was sent.
        what: &'static str,
    },
    /// A new connection doesn't lead to the server of the session.
    #[error("another server answers at the address of this connection's server; connect again")]
    OtherServer,
    /// The server has answered the query with an error.
    #[error("the store refuses {what}: {text}{advice}")]
    Refused {
        /// The command that was sent.
        what: &'static str,
        /// The server's error.
        text: String,
        /// What to do about it, if that is known.
        advice: &'static str,
    },
}

impl ControlError {
    /// The refusal for a client's command that depended on the failed query.
    pub(super) fn refusal(&self) -> RedisRefusal {
        let is_misconfigured = match self {
            ControlError::NotRedis { .. } => true,
            ControlError::Refused { text, .. } => lacks_rights(text.as_bytes()),
            ControlError::NoConn(_)
            | ControlError::TimedOut(_)
            | ControlError::Broken(_)
            | ControlError::OtherServer => false,
        };
        RedisRefusal {
            is_misconfigured,
            ..RedisRefusal::new(Reason::UpstreamUnreachable, self.to_string())
        }
    }

    /// This error with advice for the person who configures the gate. `secured`: the gate uses TLS to the server.
    pub(crate) fn into_probe_error(self, secured: bool) -> UpstreamProbeError {
        let advice = match self {
            ControlError::NoConn(PoolError::Unreachable(error)) => {
                return UpstreamProbeError::unreachable(error, secured);
            }
            ControlError::Broken(_) | ControlError::NotRedis { .. } => {
                "; upstream.url has to lead to a Redis server; if the server uses TLS, set upstream.tls"
            }
            ControlError::TimedOut(_) => {
                "; does upstream.url lead to a Redis server? If the server is only busy, the gate waits for it"
            }
            ControlError::NoConn(PoolError::Full)
            | ControlError::OtherServer
            | ControlError::Refused { .. } => "",
        };
        UpstreamProbeError {
            problem: self.into(),
            advice,
        }
    }
}

/// A larger reply is an error.
const REPLY_BYTES_MAX: usize = 16 * 1024 * 1024;
/// A command that the table lacks may be new on the server. Then the table is read again, but only if it is
/// older than this.
const TABLE_AGE_MIN: Duration = Duration::from_secs(1);
/// How long an open connection may take to answer. After that a new one is tried, because the old one may be dead.
const SILENCE_MAX: Duration = Duration::from_secs(5);

impl ControlConnection {
    /// Makes a control connection to a listener's server. It is opened for the first query. Each query may take as
    /// long as `timeout`, and that includes the wait for earlier queries.
    #[must_use]
    pub(crate) fn new(
        listener: &ListenerConfig,
        route: Option<&Arc<UpstreamRoute>>,
        settings: &RedisSettings,
        timeout: Duration,
    ) -> ControlConnection {
        ControlConnection::over(
            ControlConnection::pool(listener).with_route(route),
            OwnRedisUser::of(listener, settings),
            timeout,
        )
    }

    /// A pool for one control connection. It has its own slot, so that it never waits for a client's connection to end.
    pub(super) fn pool(listener: &ListenerConfig) -> UpstreamPool {
        UpstreamPool::new(listener, ConnSlots::new(1))
    }

    /// Like [`ControlConnection::new`], with a pool from [`ControlConnection::pool`].
    pub(super) fn over(pool: UpstreamPool, user: OwnRedisUser, timeout: Duration) -> ControlConnection {
        let line = Arc::new(ControlShared {
            pool,
            user,
            timeout,
            connection: Mutex::new(None),
        });
        ControlConnection {
            shared: line,
            run: None,
        }
    }

    /// Ties the queries to the server with this `run_id`. They fail if they can't reach that server.
    pub(super) fn for_run_id(self, run: Option<Arc<str>>) -> ControlConnection {
        ControlConnection { run, ..self }
    }

    /// Whether a reply from the server with this `run_id` is acceptable.
    pub(super) fn accepts(&self, run: &str) -> bool {
        self.run.as_deref().is_none_or(|wanted| wanted == run)
    }

    /// The command table of the server process that runs now. The table is valid for every connection to the same
    /// address that was open before this call.
    ///
    /// # Errors
    /// [`ControlError`].
    pub(crate) async fn table(&self) -> Result<Arc<CommandTable>, ControlError> {
        self.read_table(false).await
    }

    /// Like [`ControlConnection::table`], but reads the table again, unless it was read a moment ago.
    ///
    /// # Errors
    /// [`ControlError`].
    pub(crate) async fn newer_table(&self) -> Result<Arc<CommandTable>, ControlError> {
        self.read_table(true).await
    }

    async fn read_table(&self, anew: bool) -> Result<Arc<CommandTable>, ControlError> {
        let called_at = Instant::now();
        self.with_timeout(async {
            let mut held = self.shared.connection.lock().await;
            if let Some(mut connection) = held.take()
                && self.fits(&mut connection).await
                && match anew {
                    true => connection.read_at.elapsed() < TABLE_AGE_MIN,
                    // Only a restart removes commands, and the `run_id` shows that the server has not restarted.
                    false if self.run.is_some() && matches!(connection.run, ServerRunId::Is(_)) => true,
                    // Clients that connect together share a `PING`.
                    false => connection.pinged_at > Some(called_at) || is_alive(&mut connection).await,
                }
            {
                return Ok(Arc::clone(&held.insert(connection).table));
            }
            // The old connection is dropped before this, because there is only one slot.
            let connection = self.open().await?;
            Ok(Arc::clone(&held.insert(connection).table))
        })
        .await
    }

    /// Ends the blocking command of a client with an error. Nothing happens if the client is not in one.
    ///
    /// # Errors
    /// [`ControlError`].
    pub(crate) async fn unblock(&self, client: i64) -> Result<(), ControlError> {
        let id = client.to_string();
        let query: [&[u8]; 4] = [b"CLIENT", b"UNBLOCK", id.as_bytes(), b"ERROR"];
        match self.exchange(&query).await? {
            RespValue::Integer(_unblocked) => Ok(()),
            reply => Err(refused("CLIENT UNBLOCK", &reply)),
        }
    }

    /// Whether the gate's user may run this harmless command. The command is queued in a `MULTI` and then discarded,
    /// because the server checks the permission when it queues. It really runs only if the user may not use `MULTI`.
    pub(super) async fn may_run(&self, command: &[&[u8]]) -> Result<bool, ControlError> {
        self.with_timeout(async {
            let mut held = self.shared.connection.lock().await;
            let mut connection = match held.take() {
                Some(connection) => connection,
                None => self.open().await?,
            };
            let replies = exchange_all(&mut connection.conn, [&[b"MULTI"], command, &[b"DISCARD"]]).await?;
            let [began, is_allowed, ended] = replies.map(|reply| !matches!(reply, RespValue::Error(_)));
            // If the transaction is still open, the connection is dropped: later queries would only be queued.
            *held = (ended || !began).then_some(connection);
            Ok(is_allowed)
        })
        .await
    }

    /// Sends one query on a separate connection, which is closed after the reply.
    pub(super) async fn query_once(&self, query: &[&[u8]]) -> Result<RespValue, ControlError> {
        self.with_timeout(async {
            let mut conn = self.connect_and_log_in().await?;
            let reply = exchange(&mut conn, query).await?;
            conn.close();
            Ok(reply)
        })
        .await
    }

    /// Closes the connection.
    pub(crate) fn close(&self) {
        if let Ok(mut held) = self.shared.connection.try_lock()
            && let Some(connection) = held.take()
        {
            connection.conn.close();
        }
    }

    pub(super) async fn exchange(&self, query: &[&[u8]]) -> Result<RespValue, ControlError> {
        let [reply] = self.query_all([query]).await?;
        Ok(reply)
    }

    /// Sends the queries on the open connection. If that fails, it sends them again on a new one, because a server may
    /// close an idle connection. All replies come from one connection.
    pub(super) async fn query_all<const N: usize>(
        &self,
        queries: [&[&[u8]]; N],
    ) -> Result<[RespValue; N], ControlError> {
        self.with_timeout(async {
            let mut held = self.shared.connection.lock().await;
            if let Some(mut connection) = held.take()
                && self.fits(&mut connection).await
                && let Some(Ok(replies)) =
                    with_silence_timeout(exchange_all(&mut connection.conn, queries)).await
            {
                *held = Some(connection);
                return Ok(replies);
            }
            let mut connection = self.open().await?;
            let replies = exchange_all(&mut connection.conn, queries).await?;
            *held = Some(connection);
            Ok(replies)
        })
        .await
    }

    /// Runs a query under the timeout. The query takes the connection out of `self.shared.connection`, so an error or a
    /// timeout drops that connection. If it went back, the next query would read this query's reply.
    pub(super) async fn with_timeout<T>(
        &self,
        query: impl Future<Output = Result<T, ControlError>>,
    ) -> Result<T, ControlError> {
        let answered = timeout(self.shared.timeout, query).await;
        answered.unwrap_or(Err(ControlError::TimedOut(self.shared.timeout)))
    }

    async fn connect_and_log_in(&self) -> Result<UpstreamConn, ControlError> {
        let mut conn = self
            .shared
            .pool
            .connect(ConnPurpose::Other, self.shared.timeout)
            .await?;
        if let Some(user) = self.shared.user.current() {
            log_in(&mut conn, &user).await?;
        }
        Ok(conn)
    }

    async fn open(&self) -> Result<OpenControlConnection, ControlError> {
        let mut conn = self.connect_and_log_in().await?;
        let reply = exchange(&mut conn, &[b"COMMAND"]).await?;
        let table = tables::read(&reply).ok_or_else(|| refused("COMMAND", &reply))?;
        tracing::debug!(commands = table.len(), "the store's commands are read");
        let mut connection = OpenControlConnection {
            conn,
            table: Arc::new(table),
            read_at: Instant::now(),
            pinged_at: None,
            run: ServerRunId::NotAsked,
        };
        self.check_run_id(&mut connection).await?;
        Ok(connection)
    }

    /// Whether an already open connection leads to the server with the required `run_id`.
    async fn fits(&self, connection: &mut OpenControlConnection) -> bool {
        matches!(
            with_silence_timeout(self.check_run_id(connection)).await,
            Some(Ok(()))
        )
    }

    /// Checks that the connection leads to the session's server. It sends `INFO` only if the session's `run_id` is known,
    /// so a proxy that closes a connection after `INFO` never gets that command.
    async fn check_run_id(&self, connection: &mut OpenControlConnection) -> Result<(), ControlError> {
        if self.run.is_some() && matches!(connection.run, ServerRunId::NotAsked) {
            let info = exchange(&mut connection.conn, INFO).await?;
            connection.run = match run_id(&info) {
                Some(run) => ServerRunId::Is(run),
                None if info.has_code("NOPERM") => ServerRunId::Hidden,
                None => return Err(refused("INFO", &info)),
            };
        }
        match &connection.run {
            ServerRunId::Is(run) if !self.accepts(run) => Err(ControlError::OtherServer),
            ServerRunId::Is(_) | ServerRunId::Hidden | ServerRunId::NotAsked => Ok(()),
        }
    }
}

/// Logs in on a new connection.
///
/// # Errors
/// [`ControlError`].
pub(crate) async fn log_in(conn: &mut UpstreamConn, user: &RedisUser) -> Result<(), ControlError> {
    let RespValue::Error(text) = exchange(conn, &user.auth()).await? else {
        return Ok(());
    };
    // Only the error's code is kept, because a server that doesn't know AUTH repeats its arguments.
    let code = text.iter().copied().take_while(u8::is_ascii_uppercase);
    Err(ControlError::Refused {
        what: "AUTH",
        text: code.take(20).map(char::from).collect(),
        advice: "; check the gate's username and password_file",
    })
}

/// Whether the server behind an older connection answers on it.
async fn is_alive(connection: &mut OpenControlConnection) -> bool {
    let sent_at = Instant::now();
    let reply = with_silence_timeout(exchange(&mut connection.conn, &[b"PING"])).await;
    connection.pinged_at = matches!(reply, Some(Ok(_))).then_some(sent_at);
    connection.pinged_at.is_some()
}

/// Waits for a reply on an older connection. After `None` the caller has to drop that connection.
async fn with_silence_timeout<T>(reply: impl Future<Output = T>) -> Option<T> {
    let reply = timeout(SILENCE_MAX, reply).await.ok();
    if reply.is_none() {
        paced!(
            info,
            "the store has been silent on the gate's own connection for 5s; the gate opens a new one"
        );
    }
    reply
}

/// Sends all queries in one round trip, and reads their replies.
async fn exchange_all<const N: usize>(
    conn: &mut UpstreamConn,
    queries: [&[&[u8]]; N],
) -> io::Result<[RespValue; N]> {
    let mut outbox = ByteBuf::default();
    for query in queries {
        write_command(outbox.end(), query.iter().copied());
    }
    // The gate's queries change no data that a token protects.
    conn.send_whole(&mut Flight::unfenced(), &mut outbox).await?;
    let mut replies = [const { RespValue::Null }; N];
    for reply in &mut replies {
        *reply = read_reply(conn).await?;
    }
    Ok(replies)
}

async fn exchange(conn: &mut UpstreamConn, words: &[&[u8]]) -> io::Result<RespValue> {
    let [reply] = exchange_all(conn, [words]).await?;
    Ok(reply)
}

async fn read_reply(conn: &mut UpstreamConn) -> io::Result<RespValue> {
    let mut decoder = ReplyDecoder::default();
    loop {
        let taken = decoder.take(&mut conn.inbox, REPLY_BYTES_MAX);
        if let Some(reply) = taken.map_err(io::Error::other)? {
            return Ok(reply);
        }
        conn.read_more().await?;
    }
}

fn refused(what: &'static str, reply: &RespValue) -> ControlError {
    let RespValue::Error(text) = reply else {
        return ControlError::NotRedis { what };
    };
    ControlError::Refused {
        what,
        text: String::from_utf8_lossy(text).chars().take(200).collect(),
        advice: match lacks_rights(text) {
            true => "; give upstream a username and a password_file of a user who may run this command",
            false => "",
        },
    }
}

/// Whether the server's error is about the login or about a missing permission.
fn lacks_rights(error: &[u8]) -> bool {
    let codes = [&b"NOAUTH"[..], b"NOPERM", b"WRONGPASS"];
    codes.iter().any(|code| error.starts_with(code))
}
