//! A session at MySQL or MariaDB in which `fencegate hold` acquires and renews a lock, or a gate reads locks. The lock
//! is a named lock from `GET_LOCK`. After getting it, the holder commits its new fencing token to the lock's row in the
//! table `fencegate_locks`. The code calls this step *counting*. A *lease* is the other kind of lock: a row that
//! expires.
//!
//! No statement is prepared. That would need a second round trip, and the server may allow no more prepared statements.

mod queue;

use std::sync::Arc;
use std::time::Duration;

use mysql_async::prelude::{FromRow, Queryable};
use mysql_async::{Conn, DriverError, Error, Row, from_value_opt};
use tokio::sync::{Mutex, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::errors::{self, is_blocked, lacks_table};
use super::facts::{MysqlFacts, STATUS, VARIABLES};
use super::login::MysqlConnector;
use super::settings::{MysqlAddress, MysqlUrlSettings};
use crate::base::clock::boot_now;
use crate::base::{Moment, hex};
use crate::clients::ConnectionEnd;
use crate::clients::versions::ServerVersion;
use crate::clients::warnings::{warn, warn_if_old};
use crate::locks::hedging::within;
use crate::locks::observer::{LockState, replica_error};
use crate::locks::sql::statements::{StatementAccess, StatementError, StatementOutput};
use crate::locks::sql::{
    self, CounterState, LOGIN_MAX, SessionPurpose, SqlHost, SqlServerInfo, SqlServerRole, session_lost,
    token_loss_warning,
};
use crate::locks::wait_reason::{AcquireProgress, WaitReason};
use crate::locks::{Grant, LockError, LockToken};

/// One host of a lock's URL.
pub(super) struct MysqlHost {
    login: MysqlConnector,
    ttl: Duration,
    /// The URL has no other host.
    is_only_host: bool,
    /// The URL has both a host and the lock's name.
    is_fixed: bool,
}

pub(super) struct MysqlLockSession {
    runner: StatementRunner,
    server_info: SqlServerInfo,
    facts: MysqlFacts,
    /// The name of the lock.
    name: String,
    ttl: Duration,
    is_only_host: bool,
}

/// Runs a connection's statements in a task, because the library can't go on after a dropped call. If this value is
/// dropped while a statement waits for a lock, the server takes the session out of the queue.
struct StatementRunner {
    connection: Arc<Mutex<Conn>>,
    tasks: JoinSet<()>,
    end: ConnectionEnd,
}

impl MysqlHost {
    pub(super) fn new(settings: &MysqlUrlSettings, address: &MysqlAddress, ttl: Duration) -> MysqlHost {
        MysqlHost {
            login: MysqlConnector::new(settings, address, ttl),
            ttl,
            is_only_host: settings.addresses.len() == 1,
            is_fixed: settings.is_fixed,
        }
    }

    /// Applies the session's settings to a new connection, and reads the facts about its server.
    async fn prepare(
        &self,
        mut connection: Conn,
        end: ConnectionEnd,
        name: &str,
        purpose: SessionPurpose,
    ) -> Result<MysqlLockSession, Error> {
        let began = Instant::now();
        let seconds = self.ttl.as_millis().div_ceil(1000);
        connection
            .query_drop(format!("SET SESSION wait_timeout = {seconds}, {SETTINGS}"))
            .await?;
        let round_trip = began.elapsed();
        connection.query_drop(TRANSACTIONS).await?;
        let mut runner = StatementRunner {
            connection: Arc::new(Mutex::new(connection)),
            tasks: JoinSet::new(),
            end,
        };
        let mut all: Vec<(String, Option<String>)> = Vec::new();
        for query in [VARIABLES, STATUS] {
            match runner.rows(query.into()).await {
                Err(Error::Server(_forbidden)) => {}
                rows => all.extend(rows?),
            }
        }
        let facts = MysqlFacts::new(
            all.into_iter()
                .map(|(name, value)| (name, value.unwrap_or_default())),
        );
        warn_if_old(ServerVersion::of_mysql(facts.text("version")), self.shown());
        let server_info = SqlServerInfo {
            identity: facts.identity(),
            role: facts.role(!self.is_only_host),
            round_trip,
            warnings: facts.warnings((purpose == SessionPurpose::SessionLock).then_some(self.ttl)),
        };
        Ok(MysqlLockSession {
            runner,
            server_info,
            facts,
            name: name.to_owned(),
            ttl: self.ttl,
            is_only_host: self.is_only_host,
        })
    }
}

impl SqlHost for MysqlHost {
    type Session = MysqlLockSession;

    const BATCH_MAX: usize = 200;

    fn shown(&self) -> String {
        match &self.login.address {
            MysqlAddress::Tcp(name, port) if name.contains(':') => format!("[{name}]:{port}"),
            MysqlAddress::Tcp(name, port) => format!("{name}:{port}"),
            MysqlAddress::Socket(path) => path.clone(),
        }
    }

    async fn open(&self, name: &str, purpose: SessionPurpose) -> Result<MysqlLockSession, LockError> {
        let (connection, end) = self.login.log_in().await?;
        let mut session = within(LOGIN_MAX, self.prepare(connection, end, name, purpose)).await?;
        // With such a URL, a `hold` of the last release can take the lock on the first server that lets it write. So
        // this client must not pass that server by. A read-only client names no lock.
        let may_be_taken_here = self.is_fixed && !self.is_only_host && !name.is_empty();
        let is_replica = session.server_info.role != SqlServerRole::Primary;
        if may_be_taken_here && is_replica && within(LOGIN_MAX, session.runner.may_write()).await? {
            return Err(LockError::Refused(WRITABLE_REPLICA.into()));
        }
        Ok(session)
    }
}

impl sql::SqlLockSession for MysqlLockSession {
    fn server_info(&self) -> &SqlServerInfo {
        &self.server_info
    }

    async fn acquire(&mut self, wait: bool, progress: &AcquireProgress) -> Result<Option<Grant>, LockError> {
        if let Some(lease) = self.facts.lease().filter(|lease| *lease < self.ttl) {
            return Err(LockError::Refused(format!(
                "the server limits wait_timeout to {lease:?}, so the lock could end before its ttl; use --ttl \
                {lease:?} at most, or raise maximum-wait-timeout"
            )));
        }
        if !self.get_lock_and_store_token(wait, progress).await? {
            return Ok(None);
        }
        let sent_at = boot_now();
        let own: Option<(u64, u64, Option<String>)> =
            self.runner.rows(self.fill_for_lock(OWN_TOKEN)).await?.pop();
        let (token, clock, engine) = own.ok_or_else(|| session_lost(OTHER_CONNECTION))?;
        sql::warn_if_ahead(token, clock);
        if let Some(engine) =
            engine.filter(|engine| NON_DURABLE_ENGINES.contains(&&*engine.to_ascii_uppercase()))
        {
            let setting = format!("the table fencegate_locks has the engine {engine}");
            warn(&token_loss_warning(
                &setting,
                "run: ALTER TABLE fencegate_locks ENGINE=InnoDB",
            ));
        }
        Ok(Some(Grant::of(token, sent_at)))
    }

    async fn renew(&mut self) -> Result<Moment, LockError> {
        let sent_at = boot_now();
        let renewed = self.runner.rows(self.fill_for_lock(RENEW)).await;
        match renewed.map_err(errors::renewal_error)?.pop() {
            Some((true, true)) => Ok(sent_at),
            Some((true, false)) if self.is_only_host => {
                warn(
                    "the lock's server has become read-only; if another one replaces it, the lock is free there",
                );
                Ok(sent_at)
            }
            Some((true, false)) => Err(LockError::Lost(
                "the lock's server has become read-only, and the lock is free on the next primary".into(),
            )),
            Some((false, _)) | None => Err(session_lost(OTHER_CONNECTION)),
        }
    }

    fn end(&self) -> &ConnectionEnd {
        &self.runner.end
    }

    async fn release(&mut self) -> Result<(), LockError> {
        self.runner.rows::<Row>(self.fill_for_lock(RELEASE)).await?;
        Ok(())
    }

    async fn read(&mut self, locks: &[String]) -> Result<Vec<CounterState>, LockError> {
        // The row whose index is NULL comes back only from a primary.
        let primary = format!("SELECT NULL, 0, 0, 0 FROM DUAL WHERE {IS_WRITABLE}");
        let each = locks
            .iter()
            .enumerate()
            .map(|(at, lock)| format!(" UNION ALL SELECT {at}, {}", self.fill_placeholders(STATE, lock)));
        let statement = format!("{primary}{}", each.collect::<String>());
        let mut rows = self
            .runner
            .rows::<(Option<usize>, u64, bool, bool)>(statement)
            .await;
        if lacks_table(&rows) {
            rows = self.runner.rows(primary).await;
        }
        let rows = rows?;
        if !rows.iter().any(|(at, ..)| at.is_none()) {
            return Err(replica_error());
        }
        let mut states = vec![CounterState::Known(LockState::Free(None)); locks.len()];
        for (at, last, is_held, is_of_lease) in rows {
            if let Some(state) = at.and_then(|at| states.get_mut(at)) {
                // After a restart, connection ids repeat. So a token from before the restart has no holder.
                let is_held = is_held && last >= self.facts.earliest_start_us();
                *state = match is_of_lease {
                    true => CounterState::OfLease(last),
                    false => CounterState::Known(LockState::of(Some(LockToken::of(last)), is_held)),
                };
            }
        }
        Ok(states)
    }

    fn lock(&self) -> &str {
        &self.name
    }

    fn fill(&self, statement: &str, lock: &str) -> String {
        self.fill_placeholders(statement, lock)
    }

    fn literal(text: &str) -> String {
        format!("X'{}'", hex(text.as_bytes()))
    }

    async fn run(
        &mut self,
        statement: &str,
        _access: StatementAccess,
    ) -> Result<StatementOutput, StatementError> {
        let (rows, changed) = self.runner.query(self.fill_for_lock(statement)).await?;
        let text = |value| from_value_opt::<Option<String>>(value).ok().flatten();
        let rows = rows
            .into_iter()
            .map(|row| row.unwrap().into_iter().map(text).collect());
        Ok(StatementOutput {
            rows: rows.collect(),
            changed,
        })
    }

    async fn prepare_for_lease(&mut self) -> Result<(), StatementError> {
        let written = self.write(queue::TEST_WRITE).await?;
        written.map(drop).ok_or(StatementError::Blocked)
    }
}

impl MysqlLockSession {
    /// Gets the named lock, and commits a new token. Returns false if the lock is busy and `wait` is false.
    async fn get_lock_and_store_token(
        &mut self,
        wait: bool,
        progress: &AcquireProgress,
    ) -> Result<bool, LockError> {
        let mut has_lock = false;
        let mut ended_lease = 0;
        while has_lock || self.get_lock(wait, progress).await? {
            has_lock = true;
            progress.record(WaitReason::Commit);
            match self
                .write(&STORE_NEXT_TOKEN.replace("{ended_lease}", &ended_lease.to_string()))
                .await?
            {
                Some(1..) => return Ok(true),
                Some(0) => match sql::wait_for_lease_end(self, wait, progress).await? {
                    Some(token) => ended_lease = token,
                    None => return sql::SqlLockSession::release(self).await.map(|()| false),
                },
                None => {
                    sql::SqlLockSession::release(self).await?;
                    has_lock = false;
                    sql::wait_for_table(progress).await;
                }
            }
        }
        Ok(false)
    }

    /// Writes to `fencegate_locks`, and creates the table if it is missing. Returns the number of changed rows, or `None`
    /// if another session blocks the write.
    async fn write(&mut self, statement: &str) -> Result<Option<u64>, LockError> {
        let mut written = self.runner.query(self.fill_for_lock(statement)).await;
        if lacks_table(&written) {
            if !self.make_table().await? {
                return Ok(None);
            }
            written = self.runner.query(self.fill_for_lock(statement)).await;
        }
        if is_blocked(&written) {
            return Ok(None);
        }
        if let Some(what) = errors::denial_message(&written) {
            return Err(LockError::Refused(format!(
                "{what}; {}",
                sql::grant_hint(self, StatementAccess::Write).await
            )));
        }
        let (_rows, changed) = written?;
        Ok(Some(changed))
    }

    /// Creates `fencegate_locks`. Returns false if another session blocks that.
    async fn make_table(&mut self) -> Result<bool, LockError> {
        let made = self.runner.query(CREATE_LOCKS_TABLE.into()).await;
        if is_blocked(&made) {
            return Ok(false);
        }
        match made.map_err(LockError::from) {
            Err(LockError::Refused(what)) => Err(LockError::Refused(format!(
                "{what}; to count the locks' holders a table is needed; {}",
                sql::grant_hint(self, StatementAccess::Write).await
            ))),
            made => made.map(|_| true),
        }
    }

    fn fill_for_lock(&self, statement: &str) -> String {
        self.fill_placeholders(statement, &self.name)
    }

    /// Fills in the lock's name and the other placeholders of a statement. The name is written in hex digits, so it needs
    /// no escaping in any character set.
    fn fill_placeholders(&self, statement: &str, lock: &str) -> String {
        let name = format!(
            "CONVERT(CONVERT(X'{}' {}",
            hex(lock.as_bytes()),
            self.facts.charset_conversion_sql()
        );
        let statement = PLACEHOLDERS
            .iter()
            .fold(statement.to_owned(), |text, (word, meaning)| {
                text.replace(word, meaning)
            });
        statement.replace("{name}", &name)
    }
}

impl StatementRunner {
    /// Whether this account may write here. A missing table means yes, because the server checks `read_only` first.
    async fn may_write(&mut self) -> Result<bool, Error> {
        match self.rows::<Row>(WRITE_NOTHING.into()).await {
            tried if lacks_table(&tried) => Ok(true),
            Err(Error::Server(_refused)) => Ok(false),
            tried => tried.map(|_| true),
        }
    }

    async fn rows<T: FromRow>(&mut self, statement: String) -> Result<Vec<T>, Error> {
        let read = |row| T::from_row_opt(row).map_err(|error| DriverError::FromRow { row: error.0 }.into());
        let (rows, _changed) = self.query(statement).await?;
        rows.into_iter().map(read).collect()
    }

    /// Runs a statement. Returns its rows, and how many rows it has changed.
    async fn query(&mut self, statement: String) -> Result<(Vec<Row>, u64), Error> {
        while self.tasks.try_join_next().is_some() {}
        let mut connection = Arc::clone(&self.connection).lock_owned().await;
        let (sender, answered) = oneshot::channel();
        self.tasks.spawn(async move {
            let rows = connection.query::<Row, _>(statement).await;
            drop(sender.send(rows.map(|rows| (rows, connection.affected_rows()))));
        });
        answered.await.map_err(|_| DriverError::ConnectionClosed)?
    }
}

/// Session settings that override those of the server, the account and `init_connect`. In a time zone with summer time,
/// the clock would be wrong for an hour. Only MySQL runs `/*!50708 … */`, and only MariaDB runs `/*M! … */`.
const SETTINGS: &str = "autocommit = 1, sql_mode = '', time_zone = '+00:00', sql_safe_updates = 0, \
    sql_big_selects = 1, sql_select_limit = 1000000, lock_wait_timeout = 2, innodb_lock_wait_timeout = 1 \
    /*!50708 , max_execution_time = 0 */ /*M!100101 , max_statement_time = 0 */";
const TRANSACTIONS: &str =
    "COMMIT AND NO CHAIN NO RELEASE; SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ WRITE";

/// MySQL's SQL for the placeholders in the statements of this file and of `src/locks/sql/`.
const PLACEHOLDERS: [(&str, &str); 16] = [
    ("{locks}", "fencegate_locks"),
    ("{leases}", "fencegate_leases"),
    ("{runs}", "fencegate_runs"),
    ("{key_column}", "name"),
    ("{key_type}", "VARBINARY(255)"),
    // MySQL ignores the letter case in the names of locks, and MariaDB doesn't.
    ("{key}", "CAST(/*!50700 LOWER */({name}) AS BINARY)"),
    ("{session_column}", "connection"),
    (
        "{now}",
        "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))",
    ),
    ("{clock}", "FLOOR(UNIX_TIMESTAMP(SYSDATE(6)) * 1000000)"),
    ("{occupant}", "IS_USED_LOCK({name})"),
    ("{unless_there}", "ON DUPLICATE KEY UPDATE name = name"),
    ("{engine}", " ENGINE=InnoDB"),
    ("{own_user}", OWN_USER),
    ("{create_locks}", CREATE_LOCKS_TABLE),
    ("{open_schema}", ""),
    ("{is_writable}", IS_WRITABLE),
];
/// The session's account as a `GRANT` names it. It is split at the last `@`, because a user's name may contain one.
const OWN_USER: &str = "CONCAT(QUOTE(LEFT(CURRENT_USER(), CHAR_LENGTH(CURRENT_USER()) - LOCATE('@', REVERSE(CURRENT_USER())))), \
    '@', QUOTE(SUBSTRING_INDEX(CURRENT_USER(), '@', -1)))";
const IS_WRITABLE: &str = "@@read_only IN ('0', 'OFF')";

const RENEW: &str = "SELECT IS_USED_LOCK({name}) <=> CONNECTION_ID(), {is_writable}";
const RELEASE: &str = "DO RELEASE_LOCK({name})";

const CREATE_LOCKS_TABLE: &str = "CREATE TABLE IF NOT EXISTS fencegate_locks \
    (name VARBINARY(255) PRIMARY KEY, epoch BIGINT UNSIGNED NOT NULL, connection BIGINT UNSIGNED NOT NULL) ENGINE=InnoDB";
/// Stores the next token and this connection's id. It changes nothing if the last token belongs to a lease
/// (`connection = 0`), unless that lease is `{ended_lease}`. The second assignment sees the result of the first.
const STORE_NEXT_TOKEN: &str = "INSERT INTO fencegate_locks VALUES ({key}, {clock}, CONNECTION_ID()) \
    ON DUPLICATE KEY UPDATE connection = IF(connection <> 0 OR epoch = {ended_lease}, CONNECTION_ID(), 0), \
    epoch = IF(connection <> 0, GREATEST(epoch + 1, {clock}), epoch)";
/// Reads the token that this connection has stored, the clock, and the table's engine. A connection that has lost the
/// lock gets no row, so it never reads its successor's token. It checks `read_only` too, because that setting doesn't
/// stop an administrator's account from storing a token.
const OWN_TOKEN: &str = "SELECT epoch, CAST({clock} AS UNSIGNED), (SELECT MAX(engine) FROM information_schema.tables \
    WHERE table_schema = DATABASE() AND table_name = 'fencegate_locks') FROM fencegate_locks \
    WHERE name = {key} AND connection = CONNECTION_ID() AND IS_USED_LOCK({name}) = CONNECTION_ID() AND {is_writable}";
/// Reads the last token, whether its connection still holds the lock, and whether the token belongs to a lease.
const STATE: &str =
    "epoch, connection <=> IS_USED_LOCK({name}), connection = 0 FROM fencegate_locks WHERE name = {key}";

const WRITE_NOTHING: &str = "UPDATE fencegate_locks SET epoch = 0 WHERE FALSE";

const WRITABLE_REPLICA: &str = "this server is a replica, but lets this account write, so another holder may have the lock \
    here; give the replica read_only and use an account that can't override it, or name the primary first";
const NON_DURABLE_ENGINES: [&str; 2] = ["MEMORY", "MYISAM"];
const OTHER_CONNECTION: &str = "a different connection answered, or the server has become read-only; behind a proxy, use --lease on all hosts of the job";
