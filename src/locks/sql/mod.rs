//! The common part of the locks in PostgreSQL and MySQL, and the traits that each database implements. There are two
//! kinds of lock. A [`SessionLock`] belongs to a session on the primary, and a [`SqlLease`] is a row that expires. Both
//! get their tokens from the lock's row in the table `fencegate_locks`.
//!
//! The token is committed before the holder uses it. Otherwise a lost connection could roll it back, and the next
//! holder would get the same token. The token is the last one plus one, or the server's time in microseconds if that is
//! larger. So tokens don't go back when a failover loses the last commits, as far as the servers' clocks agree.

mod database;
mod lease;
mod lease_row;
pub(super) mod login;
pub(super) mod options;
mod primary;
mod runs;
mod session_lock;
pub(super) mod statements;
mod tables;

use std::time::Duration;

use tokio::time::sleep;

pub(super) use self::database::LockDatabase;
pub(super) use self::lease::SqlLease;
pub(super) use self::lease_row::{CounterState, wait_for_lease_end};
pub(super) use self::primary::SqlHosts;
pub(super) use self::session_lock::SessionLock;
use self::statements::{StatementAccess, StatementError, StatementOutput};
pub(super) use self::tables::grant_hint;
use super::hedging::REQUEST_TIMEOUT;
use super::wait_reason::{AcquireProgress, WaitReason};
use super::{Grant, LockError, POLL_INTERVAL};
use crate::base::Moment;
use crate::clients::ConnectionEnd;
use crate::clients::warnings::warn;

/// One host of a lock's URL, which can open sessions.
pub(super) trait SqlHost {
    type Session: SqlLockSession;

    /// How many locks one read may name.
    const BATCH_MAX: usize;

    /// The address, as messages show it.
    fn shown(&self) -> String;

    /// Opens a session for the lock `name`. The call has its own timeout.
    async fn open(&self, name: &str, purpose: SessionPurpose) -> Result<Self::Session, LockError>;
}

/// What a session is opened for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SessionPurpose {
    /// The session holds a session lock. It needs its own settings, and must not be shared with other clients.
    SessionLock,
    /// The session runs independent statements. A pooler may send each of them to another session.
    Statements,
}

/// A connection to a server. When it is dropped, the server ends the session and releases its lock. The methods that
/// acquire, renew, release and read a session lock have the contracts of [`super::LockClient`] and [`super::LockObserver`].
pub(super) trait SqlLockSession {
    fn server_info(&self) -> &SqlServerInfo;

    async fn acquire(&mut self, wait: bool, progress: &AcquireProgress) -> Result<Option<Grant>, LockError>;

    async fn renew(&mut self) -> Result<Moment, LockError>;

    /// Tells when the connection has ended.
    fn end(&self) -> &ConnectionEnd;

    fn is_disconnected(&self) -> bool {
        self.end().has_ended()
    }

    async fn release(&mut self) -> Result<(), LockError>;

    /// Leaves the lock's queue, after [`SqlLockSession::acquire`] was dropped or has failed.
    async fn leave_queue(&mut self) {}

    async fn read(&mut self, locks: &[String]) -> Result<Vec<CounterState>, LockError>;

    /// The name of the lock that the session was opened for.
    fn lock(&self) -> &str;

    /// Fills in the placeholders of [`statements`] for this lock.
    fn fill(&self, statement: &str, lock: &str) -> String;

    /// Quotes a text for use as a value in a statement.
    fn literal(text: &str) -> String;

    /// Fills in the placeholders for the session's own lock, and runs the statement.
    async fn run(
        &mut self,
        statement: &str,
        access: StatementAccess,
    ) -> Result<StatementOutput, StatementError>;

    /// Makes sure that the database has exactly one table `fencegate_locks`.
    async fn prepare_for_lease(&mut self) -> Result<(), StatementError>;
}

/// What a new session has learned about its server.
pub(super) struct SqlServerInfo {
    /// An id of the server, which is the same for all its addresses.
    pub(super) identity: String,
    pub(super) role: SqlServerRole,
    /// How long the server took for a response.
    pub(super) round_trip: Duration,
    /// Warnings about the server's settings. They are shown only if this server is used.
    pub(super) warnings: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SqlServerRole {
    Primary,
    /// A primary whose sessions are read-only unless they ask for more. Any other primary is preferred.
    ReadOnlyByDefault,
    /// A replica. It would grant the lock, but exclude no holder on the primary. The text says how it was recognized.
    Replica(&'static str),
}

/// The timeout for a read.
fn read_timeout(session: &impl SqlLockSession) -> Duration {
    REQUEST_TIMEOUT + session.server_info().round_trip * 4
}

/// Reports that another session blocks the table, and pauses before the next attempt.
pub(super) async fn wait_for_table(progress: &AcquireProgress) {
    progress.record(WaitReason::TableLocked);
    warn(&WaitReason::TableLocked.to_string());
    sleep(POLL_INTERVAL).await;
}

/// Records that the client now waits for a commit. If the table was locked a moment ago, that reason stays, because it
/// is the likelier cause of a write that hangs.
pub(super) fn record_write_start(progress: &AcquireProgress) {
    if progress.wait_reason() != WaitReason::TableLocked {
        progress.record(WaitReason::Commit);
    }
}

pub(super) fn session_lost(why: &str) -> LockError {
    LockError::Lost(format!("the session that holds the lock has ended: {why}"))
}

/// The warning for a setting with which a crash can lose the last tokens.
pub(super) fn token_loss_warning(setting: &str, hint: &str) -> String {
    format!(
        "{setting}: a crash can lose the lock's last token, and then only the server's clock makes the next \
        one higher; {hint}"
    )
}

/// Warns if the token is far ahead of `clock`, the server's time in microseconds. After a loss of commits, the clock
/// would then not make the next token higher.
pub(super) fn warn_if_ahead(token: u64, clock: u64) {
    if token > clock.saturating_add(AHEAD_MAX) {
        warn(
            "the lock's token is ahead of the server's clock, so a failover that loses the last commits gives \
            out a lower one; check the clocks of all servers",
        );
    }
}

/// The idle time after which TCP keepalive probes begin. A live holder is never silent for so long, so keepalive can't
/// end a lock before its lease.
pub(super) fn keepalive(ttl: Duration) -> Duration {
    // The upper limit is the largest value that Linux accepts.
    ttl.clamp(Duration::from_secs(60), Duration::from_secs(32_767))
}

/// The hint for the user if a session lock can't work.
pub(super) const POOLER_HINT: &str = "use --lease on all hosts of the job, or connect to the server itself";
/// The timeout for a login, which needs up to ten round trips.
pub(super) const LOGIN_MAX: Duration = Duration::from_secs(15);
/// How long a client waits for the server if it doesn't wait for a busy lock.
pub(super) const NO_WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// How far a token may be ahead of the server's clock without a warning: a minute, in microseconds.
const AHEAD_MAX: u64 = 60_000_000;
