//! A session at PostgreSQL in which `fencegate hold` acquires and renews an advisory lock, or a gate reads locks. After
//! getting the lock, the holder commits its new fencing token to the lock's row in the table `fencegate_locks`. The
//! code calls this step *counting*. The session's `idle_session_timeout` is the ttl, so any statement renews the lock.
//!
//! A token that "belongs to a lease" was issued for the other kind of lock, which is a row that expires (`--lease`).

mod queue;
mod tables;

use std::time::Duration;

use tokio::time::{Instant, timeout};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Error, Row};

use super::server::PostgresConnector;
use super::settings::{PostgresAddress, PostgresUrlSettings};
use super::{errors, pooler};
use crate::base::Moment;
use crate::base::clock::boot_now;
use crate::clients::ConnectionEnd;
use crate::clients::postgres::PostgresClientConnection;
use crate::clients::warnings::warn;
use crate::locks::hedging::{REQUEST_TIMEOUT, within};
use crate::locks::observer::{LockState, replica_error};
use crate::locks::sql::statements::{StatementAccess, StatementError, StatementOutput};
use crate::locks::sql::{
    self, CounterState, LOGIN_MAX, NO_WAIT_TIMEOUT, POOLER_HINT, SessionPurpose, SqlHost, SqlServerInfo,
    SqlServerRole, session_lost, token_loss_warning,
};
use crate::locks::wait_reason::{AcquireProgress, WaitReason};
use crate::locks::{Grant, LockError, LockToken};
use crate::net::as_libpq::TlsOptionError;

/// One host of a lock's URL.
#[derive(Clone)]
pub(super) struct PostgresHost {
    /// Connects with only the user's options.
    server: PostgresConnector,
    /// Connects with the user's options and those that a session lock needs.
    for_session_lock: PostgresConnector,
    ttl: Duration,
    /// The application's schema.
    schema: Option<String>,
    /// The URL has no other host.
    is_only_host: bool,
}

pub(super) struct PostgresLockSession {
    host: PostgresHost,
    connection: PostgresClientConnection,
    server_info: SqlServerInfo,
    /// The advisory lock's key.
    key: i64,
    name: String,
    /// The quoted schema of the table `fencegate_locks`, once it was looked up.
    schema: Option<String>,
    settings: SessionOptionsState,
}

/// Whether the startup options of a session lock have reached the server.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SessionOptionsState {
    /// The session has started with the options, so it belongs to this client alone.
    FromLogin,
    /// The session's timeout is not the ttl, so a pooler has dropped the options.
    OtherTimeout,
    /// A pooler may have set the options later, or the user may not read where they come from.
    Unknown,
}

impl PostgresHost {
    pub(super) fn new(
        settings: &PostgresUrlSettings,
        host: &PostgresAddress,
        ttl: Duration,
    ) -> Result<PostgresHost, TlsOptionError> {
        let mut server = PostgresConnector::new(settings, host, ttl)?;
        if !settings.options.is_empty() {
            server.config.options(&settings.options);
        }
        // These options override the settings of the server, the database and the role, and the user's own options.
        let options = format!(
            "{} -c idle_session_timeout={} -c tcp_keepalives_idle={} {OPTIONS}",
            settings.options,
            ttl.as_millis(),
            sql::keepalive(ttl).as_secs()
        );
        let mut for_session_lock = server.clone();
        for_session_lock.config.options(options.trim_start());
        Ok(PostgresHost {
            server,
            for_session_lock,
            ttl,
            schema: settings.schema.clone(),
            is_only_host: settings.servers.len() == 1,
        })
    }

    /// Reads what the client must know about a new session's server. The statements are pipelined.
    async fn prepare(
        &self,
        connection: PostgresClientConnection,
        name: &str,
    ) -> Result<PostgresLockSession, Error> {
        let began = Instant::now();
        let client = &connection.client;
        let facts = async { client.query_typed_one(FACTS, &[(&name, Type::TEXT)]).await };
        let (facts, risks) = tokio::join!(biased; facts, client.query_typed_one(RISKS, &[]));
        let facts = facts?;
        let risks = risks.ok();
        let server_info = SqlServerInfo {
            identity: facts.get("identity"),
            role: self.role(&facts, risks.as_ref()),
            round_trip: began.elapsed(),
            warnings: risks.as_ref().map(warnings).unwrap_or_default(),
        };
        Ok(PostgresLockSession {
            key: name.parse().unwrap_or_else(|_| facts.get("hash")),
            name: name.to_owned(),
            // If `fencegate_leases` exists, its schema is used. Otherwise a role with a private schema would store its
            // tokens in that private schema, and would not see the leases.
            schema: risks.as_ref().and_then(|risks| risks.get("schema_of_leases")),
            settings: risks.map_or(SessionOptionsState::Unknown, |risks| self.settings(&risks)),
            host: self.clone(),
            connection,
            server_info,
        })
    }

    fn role(&self, facts: &Row, risks: Option<&Row>) -> SqlServerRole {
        // If a role or a database is read-only by default, that is so on all servers. But if one server is read-only
        // by default, that tells clients with several hosts to use another host.
        let is_for_all = risks.is_some_and(|risks| risks.get("is_read_only_everywhere"));
        match (facts.get("is_standby"), facts.get("is_read_only")) {
            (true, _) => SqlServerRole::Replica("it is in recovery"),
            (false, false) => SqlServerRole::Primary,
            (false, true) if self.is_only_host || is_for_all => SqlServerRole::ReadOnlyByDefault,
            (false, true) => SqlServerRole::Replica("default_transaction_read_only is on"),
        }
    }

    fn settings(&self, risks: &Row) -> SessionOptionsState {
        let is_ttl = u128::try_from(risks.get::<_, i64>("lease")) == Ok(self.ttl.as_millis());
        match (is_ttl, risks.get("is_from_login")) {
            (true, true) => SessionOptionsState::FromLogin,
            (true, false) => SessionOptionsState::Unknown,
            (false, _) => SessionOptionsState::OtherTimeout,
        }
    }
}

impl SqlHost for PostgresHost {
    type Session = PostgresLockSession;

    const BATCH_MAX: usize = 2000;

    fn shown(&self) -> String {
        self.server.address.clone()
    }

    async fn open(&self, name: &str, purpose: SessionPurpose) -> Result<PostgresLockSession, LockError> {
        let connection = match purpose {
            SessionPurpose::SessionLock => self.for_session_lock.log_in().await?,
            SessionPurpose::Statements => self.server.log_in().await?,
        };
        within(LOGIN_MAX, self.prepare(connection, name)).await
    }
}

impl sql::SqlLockSession for PostgresLockSession {
    fn server_info(&self) -> &SqlServerInfo {
        &self.server_info
    }

    async fn acquire(&mut self, wait: bool, progress: &AcquireProgress) -> Result<Option<Grant>, LockError> {
        self.prepare_for_session_lock().await?;
        let commit_time = self.until_writable(progress).await?;
        if !queue::acquire(self.client(), self.key, wait, progress).await? {
            return Ok(None);
        }
        // The table may have been locked during the wait. After this timeout, a waiter gives the lock up and retries.
        let limit = match wait {
            true => TOKEN_COMMIT_MAX + (commit_time + self.server_info.round_trip) * 4,
            false => NO_WAIT_TIMEOUT,
        };
        let mut ended_lease = 0;
        let (number, mut sent_at) = loop {
            let sent_at = boot_now();
            progress.record(WaitReason::Commit);
            let counting = timeout(limit, self.count(ended_lease));
            if let Some(number) = counting.await.map_err(|_late| progress.to_error())?? {
                break (number, sent_at);
            }
            match sql::wait_for_lease_end(self, wait, progress).await? {
                Some(token) => ended_lease = token,
                None => return self.release().await.map(|()| None),
            }
        };
        // The commit may have waited for a standby or for a lock on the table.
        if boot_now().since(sent_at) > self.host.ttl / 10 {
            sent_at = self.renew().await?;
        }
        Ok(Some(Grant::of(number, sent_at)))
    }

    async fn renew(&mut self) -> Result<Moment, LockError> {
        let sent_at = boot_now();
        let renewed = self.query_for_lock(RENEW).await;
        match renewed.map_err(|error| errors::renewal_error(&error))?.get(0) {
            true => Ok(sent_at),
            false => Err(session_lost(&format!(
                "a different session answered; behind a pooler, {POOLER_HINT}"
            ))),
        }
    }

    fn end(&self) -> &ConnectionEnd {
        &self.connection.end
    }

    async fn release(&mut self) -> Result<(), LockError> {
        Ok(self.client().batch_execute(RELEASE).await?)
    }

    async fn leave_queue(&mut self) {
        // The server notices a closed connection only after the running statement, which may be blocked.
        let cancelling = self
            .host
            .server
            .cancel(self.client().cancel_token(), self.connection.has_tls);
        let _best_effort = timeout(REQUEST_TIMEOUT, cancelling).await;
    }

    async fn read(&mut self, locks: &[String]) -> Result<Vec<CounterState>, LockError> {
        let standby = self.client().query_typed_one("SELECT pg_is_in_recovery()", &[]);
        let (standby, mut states) = tokio::join!(standby, self.states(locks));
        if standby?.get(0) {
            return Err(replica_error());
        }
        if has_error_code(&states, &[SqlState::UNDEFINED_TABLE]) {
            if !self.find_table().await? {
                return Ok(vec![CounterState::Known(LockState::Free(None)); locks.len()]);
            }
            states = self.states(locks).await;
        }
        Ok(states?)
    }

    fn lock(&self) -> &str {
        &self.name
    }

    fn fill(&self, statement: &str, lock: &str) -> String {
        self.fill_placeholders(statement, lock)
    }

    fn literal(text: &str) -> String {
        tables::literal(text)
    }

    async fn run(
        &mut self,
        statement: &str,
        access: StatementAccess,
    ) -> Result<StatementOutput, StatementError> {
        self.run_in_table_schema(statement, access).await
    }

    async fn prepare_for_lease(&mut self) -> Result<(), StatementError> {
        Ok(self.choose_only_table().await?)
    }
}

impl PostgresLockSession {
    fn client(&self) -> &Client {
        &self.connection.client
    }

    /// Checks that no pooler shares the session, and then changes its settings. In the other order, the settings would
    /// stay in a shared session.
    async fn prepare_for_session_lock(&self) -> Result<(), LockError> {
        let limit = REQUEST_TIMEOUT + self.server_info.round_trip * 3;
        let checking = pooler::shares_sessions(self.client(), &self.host.for_session_lock, limit);
        if self.settings != SessionOptionsState::FromLogin && within(NO_WAIT_TIMEOUT, checking).await? {
            return Err(LockError::Refused(format!(
                "a pooler shares the server's sessions between its clients, so no session can keep the lock; {POOLER_HINT}"
            )));
        }
        if self.settings == SessionOptionsState::OtherTimeout {
            warn(&format!(
                "the session's idle_session_timeout is not the ttl, so two jobs may get the lock, or none; {POOLER_HINT}"
            ));
        }
        let settings = [
            // This is no startup option, because older servers would refuse the login.
            (self.connection.version >= 17, "SET transaction_timeout = 0"),
            (
                self.server_info.role == SqlServerRole::ReadOnlyByDefault,
                "SET default_transaction_read_only = off",
            ),
        ];
        for (_, statement) in settings.iter().filter(|(is_needed, _)| *is_needed) {
            within(NO_WAIT_TIMEOUT, self.client().batch_execute(statement)).await?;
        }
        Ok(())
    }

    async fn query_for_lock(&self, statement: &str) -> Result<Row, Error> {
        self.client()
            .query_typed_one(statement, &[(&self.key, Type::INT8)])
            .await
    }

    async fn states(&self, locks: &[String]) -> Result<Vec<CounterState>, Error> {
        let keys: Vec<Option<i64>> = locks.iter().map(|lock| lock.parse().ok()).collect();
        let statement = self.fill_placeholders(STATES, "");
        let rows = self
            .client()
            .query_typed(
                &statement,
                &[(&locks, Type::TEXT_ARRAY), (&keys, Type::INT8_ARRAY)],
            )
            .await?;
        let state = |row: &Row| {
            let last = row.get::<_, Option<i64>>(0).map(i64::unsigned_abs);
            match last.filter(|_| row.get(2)) {
                Some(token) => CounterState::OfLease(token),
                None => CounterState::Known(LockState::of(last.map(LockToken::of), row.get(1))),
            }
        };
        Ok(rows.iter().map(state).collect())
    }

    /// Waits until a token could be committed, or another session has the lock. Returns how long the test commit took.
    async fn until_writable(&mut self, progress: &AcquireProgress) -> Result<Duration, LockError> {
        while !queue::is_held(self.client(), self.key).await? {
            sql::record_write_start(progress);
            let began = Instant::now();
            if timeout(NO_WAIT_TIMEOUT, self.test_write())
                .await
                .map_err(|_late| progress.to_error())??
            {
                return Ok(began.elapsed());
            }
            sql::wait_for_table(progress).await;
        }
        Ok(Duration::ZERO)
    }

    /// Tests whether a token can be committed: writes one, and rolls back to a savepoint. The commit still waits for the
    /// standbys, but keeps no row locked meanwhile. Returns false if another session blocks the write.
    async fn test_write(&mut self) -> Result<bool, LockError> {
        let statements = |count: String| {
            format!("BEGIN; SET LOCAL lock_timeout = '1s'; SAVEPOINT s; {count}; ROLLBACK TO s; COMMIT")
        };
        let mut tried = self.client().batch_execute(&statements(self.counting(0))).await;
        if has_error_code(&tried, &[SqlState::UNDEFINED_TABLE]) {
            self.client().batch_execute("ROLLBACK").await?;
            self.find_or_create_table().await?;
            tried = self.client().batch_execute(&statements(self.counting(0))).await;
        }
        if has_error_code(&tried, &[SqlState::LOCK_NOT_AVAILABLE]) {
            self.client().batch_execute("ROLLBACK").await?;
            return Ok(false);
        }
        tried?;
        Ok(true)
    }

    /// Commits a new token for this session, and returns it. Returns `None` if the last token belongs to a lease, unless
    /// that token is `ended_lease`.
    async fn count(&mut self, ended_lease: u64) -> Result<Option<u64>, LockError> {
        // This uses the simple query protocol. After an INSERT in the extended one, pgpool can leave a transaction open.
        let mut counted = self.send(&self.counting(ended_lease)).await;
        if has_error_code(&counted, &[SqlState::UNDEFINED_TABLE]) {
            self.find_or_create_table().await?;
            counted = self.send(&self.counting(ended_lease)).await;
        }
        let counted = counted?;
        let token = counted.value(0);
        if let Some((token, clock)) = token.zip(counted.value(1)) {
            sql::warn_if_ahead(token, clock);
        }
        Ok(token)
    }

    /// The statement [`STORE_NEXT_TOKEN`] for this session's lock.
    fn counting(&self, ended_lease: u64) -> String {
        self.fill_placeholders(
            &STORE_NEXT_TOKEN.replace("{ended_lease}", &ended_lease.to_string()),
            &self.name,
        )
    }
}

fn warnings(risks: &Row) -> Vec<String> {
    let mut warnings = Vec::new();
    if risks.get::<_, &str>("fsync") == "off" {
        warnings.push(token_loss_warning("PostgreSQL has fsync=off", "set fsync=on"));
    }
    if risks.get("is_unlogged") {
        let hint = "run: ALTER TABLE fencegate_locks SET LOGGED";
        warnings.push(token_loss_warning("the table fencegate_locks is unlogged", hint));
    }
    let schemas: Vec<&str> = risks.get("schemas");
    if schemas.len() > 1 {
        warnings.push(format!(
            "the schemas {} each have a table fencegate_locks; holders and gates that use different ones \
                don't know each other's tokens. Keep one, in the search_path of all their roles",
            schemas.join(" and ")
        ));
    }
    warnings
}

fn has_error_code<T>(result: &Result<T, Error>, codes: &[SqlState]) -> bool {
    let code = result.as_ref().err().and_then(Error::code);
    code.is_some_and(|code| codes.contains(code))
}

/// How long a waiter may hold the lock before its token is committed, if the server is near and fast.
const TOKEN_COMMIT_MAX: Duration = Duration::from_secs(5);

/// The startup options of a session that holds a lock.
const OPTIONS: &str = "-c synchronous_commit=on -c statement_timeout=0 -c lock_timeout=0 -c tcp_user_timeout=0 \
    -c idle_in_transaction_session_timeout=0 -c exit_on_error=off -c default_transaction_isolation=read\\ committed";

const FACTS: &str = "SELECT hashtextextended($1, 0) AS hash, pg_is_in_recovery() AS is_standby,
    current_setting('default_transaction_read_only')::bool AS is_read_only,
    concat(extract(epoch FROM pg_postmaster_start_time()), ':', current_setting('port')) AS identity";
/// Reads the settings that endanger a lock. A lock also works if this query fails.
const RISKS: &str = "SELECT current_setting('fsync') AS fsync,
    (extract(epoch FROM current_setting('idle_session_timeout')::interval) * 1000)::bigint AS lease,
    EXISTS (SELECT FROM pg_settings WHERE name = 'idle_session_timeout' AND source = 'client') AS is_from_login,
    EXISTS (SELECT FROM pg_class WHERE relname = 'fencegate_locks' AND relpersistence = 'u') AS is_unlogged,
    ARRAY (SELECT relnamespace::regnamespace::text FROM pg_class
        WHERE relname = 'fencegate_locks' AND relkind = 'r' ORDER BY 1) AS schemas,
    (SELECT relnamespace::regnamespace::text FROM pg_class WHERE relname = 'fencegate_leases' AND relkind = 'r'
        AND relpersistence <> 't' ORDER BY oid LIMIT 1) AS schema_of_leases,
    current_setting('default_transaction_read_only')::bool AND EXISTS (SELECT FROM pg_settings
        WHERE name = 'default_transaction_read_only'
        AND source IN ('global', 'database', 'user', 'database user', 'client')) AS is_read_only_everywhere";

const RENEW: &str =
    "SELECT EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()
    AND granted AND objsubid = 1 AND (classid::bigint << 32 | objid::bigint) = $1)";
const RELEASE: &str = "SELECT pg_advisory_unlock_all()";

/// Stores the next token and this session's process id. Returns the token and the server's clock.
const STORE_NEXT_TOKEN: &str = "INSERT INTO {locks} AS last (lock, epoch, pid)
    VALUES ({key}, (extract(epoch FROM clock_timestamp()) * 1000000)::bigint, pg_backend_pid())
    ON CONFLICT (lock) DO UPDATE SET epoch = greatest(last.epoch + 1, excluded.epoch), pid = excluded.pid
    WHERE last.pid <> 0 OR last.epoch = {ended_lease}
    RETURNING epoch, (extract(epoch FROM clock_timestamp()) * 1000000)::bigint";

/// Reads for each lock its last token, whether that token's session still holds the lock, and whether the token belongs
/// to a lease. A session that is younger than the token is not its holder: it has only got the same process id.
const STATES: &str = "WITH held AS MATERIALIZED (SELECT classid::bigint << 32 | objid::bigint AS key, pid,
        (SELECT extract(epoch FROM backend_start) * 1000000 FROM pg_stat_get_activity(pg_locks.pid)) AS began
        FROM pg_locks WHERE locktype = 'advisory' AND granted AND objsubid = 1 AND mode = 'ExclusiveLock'
        AND database = (SELECT oid FROM pg_database WHERE datname = current_database()))
    SELECT epoch, held.pid IS NOT NULL AND (began > epoch) IS NOT TRUE, last.pid = 0
    FROM unnest($1, $2) WITH ORDINALITY AS asked (name, key, place)
    LEFT JOIN {locks} AS last ON lock = coalesce(asked.key, hashtextextended(name, 0))
    LEFT JOIN held ON held.key = lock AND held.pid = last.pid ORDER BY place";
