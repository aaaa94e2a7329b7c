//! Runs the lock statements that PostgreSQL and MySQL share. Each statement is one transaction and needs no state of its
//! session, so it also works behind a pooler. A [`SqlLockSession`] fills in these placeholders with its own dialect:
//!
//! | placeholder | meaning |
//! | --- | --- |
//! | `{locks}`, `{leases}`, `{runs}` | the tables |
//! | `{key_column}`, `{key_type}`, `{key}` | the column that names the lock, its type, and this lock's value |
//! | `{session_column}` | the column of `{locks}` with the session that has got the last token. It is 0 for a lease |
//! | `{now}` | the start of the statement on the server's clock, in microseconds |
//! | `{occupant}` | the id of the session that holds the database's own (advisory or named) lock, or null |
//! | `{is_writable}` | false on a replica whose read-only mode doesn't stop this account |
//! | `{unless_there}` | ends an `INSERT` that does nothing if the row exists |
//! | `{engine}` | ends a `CREATE TABLE` |
//! | `{own_user}` | the session's account, as a `GRANT` names it |
//! | `{create_locks}` | the statement that creates `{locks}` |
//! | `{open_schema}` | the `GRANT` that lets `{user}` use the tables' schema, if one is needed |

use std::str::FromStr;

use super::SqlLockSession;
use crate::locks::wait_reason::WaitReason;
use crate::locks::{LockError, RunsError};

/// Whether a statement writes, and how durable its commit must be.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::locks) enum StatementAccess {
    Read,
    /// The commit waits for the synchronous replicas.
    Write,
    /// The commit doesn't wait for replicas where that can be chosen, so that it doesn't block a session that has a
    /// lock. A failover may lose this write.
    LocalWrite,
}

/// The result of a statement, with all values as text.
#[derive(Default)]
pub(in crate::locks) struct StatementOutput {
    pub(in crate::locks) rows: Vec<Vec<Option<String>>>,
    /// How many rows the statement has changed.
    pub(in crate::locks) changed: u64,
}

#[derive(Debug, thiserror::Error)]
pub(in crate::locks) enum StatementError {
    #[error("a table of the lock is missing")]
    MissingTable,
    #[error("{0}")]
    Denied(String),
    /// The statement has timed out while it waited for a lock on a table or a row.
    #[error("{}", WaitReason::TableLocked)]
    Blocked,
    #[error(transparent)]
    Other(#[from] LockError),
}

impl StatementOutput {
    /// A value of the first row. `None` if it is null, or if there is no row.
    pub(in crate::locks) fn value<T: FromStr>(&self, column: usize) -> Option<T> {
        self.rows.first()?.get(column)?.as_ref()?.parse().ok()
    }
}

/// Runs the `UPDATE`, and then the `INSERT` if the first has changed no row. Returns whether a row was changed.
pub(super) async fn update_or_insert(
    session: &mut impl SqlLockSession,
    statements: &[String; 2],
    access: StatementAccess,
) -> Result<bool, StatementError> {
    for statement in statements {
        if session.run(statement, access).await?.changed > 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The server's clock, in microseconds.
pub(super) async fn clock(session: &mut impl SqlLockSession) -> Result<u64, StatementError> {
    let response = session.run("SELECT {now}", StatementAccess::Read).await?;
    let now = response.value(0);
    Ok(now.ok_or_else(|| LockError::Unavailable("the server tells no time".into()))?)
}

impl From<StatementError> for LockError {
    fn from(error: StatementError) -> LockError {
        match error {
            StatementError::Other(lock_error) => lock_error,
            StatementError::Denied(text) => LockError::Refused(text),
            StatementError::MissingTable | StatementError::Blocked => {
                LockError::Unavailable(error.to_string())
            }
        }
    }
}

impl From<StatementError> for RunsError {
    fn from(error: StatementError) -> RunsError {
        match error {
            StatementError::Denied(text) => RunsError::Denied(text),
            StatementError::Blocked => {
                LockError::Unavailable("another session blocks the table fencegate_runs".into()).into()
            }
            other => RunsError::Service(other.into()),
        }
    }
}
