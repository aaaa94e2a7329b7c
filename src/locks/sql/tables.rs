//! The tables beside `fencegate_locks`. Each has one row for each lock, and its first writer creates it.

use super::SqlLockSession;
use super::statements::{StatementAccess, StatementError, update_or_insert};

/// The statement that creates it.
pub(super) struct SideTable(&'static str);

pub(super) const LEASES: SideTable = SideTable(
    "CREATE TABLE IF NOT EXISTS {leases} ({key_column} {key_type} PRIMARY KEY, token BIGINT NOT NULL, \
     holder VARCHAR(32) NOT NULL, expires BIGINT NOT NULL){engine}",
);
pub(super) const RUNS: SideTable = SideTable(
    "CREATE TABLE IF NOT EXISTS {runs} ({key_column} {key_type} PRIMARY KEY, token BIGINT NOT NULL, \
     runs TEXT NOT NULL){engine}",
);

impl SideTable {
    /// Like [`update_or_insert`], and creates the table if it is missing.
    pub(super) async fn write(
        &self,
        session: &mut impl SqlLockSession,
        statements: &[String; 2],
        access: StatementAccess,
    ) -> Result<bool, StatementError> {
        let mut written = update_or_insert(session, statements, access).await;
        if let Err(StatementError::MissingTable) = written {
            // It also fails if another process creates the table at the same moment.
            let created = session.run(self.0, access).await;
            written = update_or_insert(session, statements, access).await;
            if let (Err(StatementError::MissingTable), Err(error)) = (&written, created) {
                written = Err(error);
            }
        }
        match written {
            Err(error) => Err(with_grant_hint(error, session, StatementAccess::Write).await),
            written => written,
        }
    }
}

pub(super) async fn with_grant_hint(
    error: StatementError,
    session: &mut impl SqlLockSession,
    access: StatementAccess,
) -> StatementError {
    match error {
        StatementError::Denied(what) => {
            StatementError::Denied(format!("{what}; {}", grant_hint(session, access).await))
        }
        other => other,
    }
}

/// The statements that give this user all three tables, so that an administrator is needed only once. They end the
/// text, and can be pasted as they are.
pub(in crate::locks) async fn grant_hint(
    session: &mut impl SqlLockSession,
    access: StatementAccess,
) -> String {
    let response = session.run("SELECT {own_user}", StatementAccess::Read).await;
    let user: Option<String> = response.ok().and_then(|response| response.value(0));
    let rights = match access {
        StatementAccess::Read => "SELECT",
        StatementAccess::Write | StatementAccess::LocalWrite => "SELECT, INSERT, UPDATE",
    };
    let grants =
        ["{locks}", "{leases}", "{runs}"].map(|table| format!("GRANT {rights} ON {table} TO {{user}};"));
    let statements = format!(
        "{{create_locks}}; {}; {}; {{open_schema}}{}",
        LEASES.0,
        RUNS.0,
        grants.join(" ")
    );
    let statements = session.fill(&statements, session.lock());
    format!(
        "as an administrator in the lock's database, run: {}",
        statements.replace("{user}", user.as_deref().unwrap_or("USER"))
    )
}
