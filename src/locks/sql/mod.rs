//! What the locks in PostgreSQL and in MySQL have in common. There are two kinds: a [`SessionLock`] belongs to a session
//! on the primary, and a [`SqlLease`] is a row that expires. One row in the table `fencegate_locks` counts the holders
//! of both.
//!
//! The number is committed before the work begins: a number that was rolled back with a lost connection would
//! go to the next holder too. It is the last number plus one, or the server's time in microseconds if that is
//! larger. So a server that lost the last commits in a failover doesn't go back, as far as the servers' clocks
//! agree.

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
pub(super) use self::lease_row::{CounterState, after_lease};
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

/// One host of a URL, and the login there.
pub(super) trait SqlHost {
    type Session: SqlLockSession;

    /// How many locks one question may name.
    const BATCH_MAX: usize;

    /// The address, as messages show it.
    fn shown(&self) -> String;

    /// A new session for the lock `name`. It limits its own time.
    async fn open(&self, name: &str, purpose: SessionPurpose) -> Result<Self::Session, LockError>;
}

/// What a session is opened for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SessionPurpose {
    /// It needs its own settings, and must be shared with nobody.
    SessionLock,
    /// A pooler may send each of its statements to another session.
    Statements,
}

/// A connection to a server. When it is dropped, the server ends the session and gives the lock back. The
/// functions do what their namesakes in [`super::Lock`] and [`super::LockObserver`] promise for a session lock.
pub(super) trait SqlLockSession {
    fn server_info(&self) -> &SqlServerInfo;

    async fn acquire(&mut self, wait: bool, progress: &AcquireProgress) -> Result<Option<Grant>, LockError>;

    async fn renew(&mut self) -> Result<Moment, LockError>;

    fn end(&self) -> &ConnectionEnd;

    fn is_cut(&self) -> bool {
        self.end().has_ended()
    }

    async fn release(&mut self) -> Result<(), LockError>;

    /// Takes a session whose [`SqlLockSession::acquire`] was dropped or has failed out of the lock's queue.
    async fn leave_queue(&mut self) {}

    async fn read(&mut self, locks: &[String]) -> Result<Vec<CounterState>, LockError>;

    /// The name of the lock that it was opened for.
    fn lock(&self) -> &str;

    /// Fills in the words of [`statements`], for this lock.
    fn fill(&self, statement: &str, lock: &str) -> String;

    /// A text as a value of a statement.
    fn literal(text: &str) -> String;

    /// Fills in the words for its own lock, and runs the statement.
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
    /// The same for two addresses of one server.
    pub(super) identity: String,
    pub(super) role: SqlServerRole,
    /// How long the server took for an answer.
    pub(super) round_trip: Duration,
    /// They are shown only if this server is used.
    pub(super) warnings: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SqlServerRole {
    Primary,
    /// A primary whose sessions only read unless they ask for more. Any other primary goes first.
    ReadOnlyByDefault,
    /// It would give the lock, but that excludes no holder on the primary. The text says how it is known.
    Replica(&'static str),
}

/// How long a read may take.
fn read_timeout(session: &impl SqlLockSession) -> Duration {
    REQUEST_TIMEOUT + session.server_info().round_trip * 4
}

/// Tells that another session blocks the table, and pauses before the next try.
pub(super) async fn wait_for_table(progress: &AcquireProgress) {
    progress.record(WaitReason::TableLocked);
    warn(&WaitReason::TableLocked.to_string());
    sleep(POLL_INTERVAL).await;
}

/// Notes that a write begins. A table that was locked a moment ago is the likelier cause if it doesn't end.
pub(super) fn record_write_start(progress: &AcquireProgress) {
    if progress.wait_reason() != WaitReason::TableLocked {
        progress.record(WaitReason::Commit);
    }
}

pub(super) fn session_lost(why: &str) -> LockError {
    LockError::Lost(format!("the session that holds the lock has ended: {why}"))
}

/// The warning for a setting with which a crash can lose the last numbers.
pub(super) fn token_loss_warning(setting: &str, hint: &str) -> String {
    format!(
        "{setting}: a crash can lose the lock's last token, and then only the server's clock makes the next \
        one higher; {hint}"
    )
}

/// Warns if the clock doesn't protect this number. `clock` is the server's time in microseconds.
pub(super) fn warn_if_ahead(token: u64, clock: u64) {
    if token > clock.saturating_add(AHEAD_MAX) {
        warn(
            "the lock's token is ahead of the server's clock, so a failover that loses the last commits gives \
            out a lower one; check the clocks of all servers",
        );
    }
}

/// The kernel asks after so long a silence whether the peer is still there. A holder is never silent for so
/// long, so that can't end a lock before its lease.
pub(super) fn keepalive(ttl: Duration) -> Duration {
    // Linux takes no more.
    ttl.clamp(Duration::from_secs(60), Duration::from_secs(32_767))
}

/// The cure if a session lock can't work.
pub(super) const NO_POOLER: &str = "use --lease on all hosts of the job, or connect to the server itself";
/// A login needs up to ten round trips.
pub(super) const LOGIN_MAX: Duration = Duration::from_secs(15);
/// How long a client that doesn't wait for holders waits for the server.
pub(super) const TRY_MAX: Duration = Duration::from_secs(30);
/// A minute, in microseconds.
const AHEAD_MAX: u64 = 60_000_000;
