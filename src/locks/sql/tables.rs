//! Creates the tables `fencegate_leases` and `fencegate_runs` in PostgreSQL or MySQL at their first write. They lie
//! beside `fencegate_locks`, and have one row for each lock. If the user lacks a privilege, the error gets the SQL that
//! grants it. `statements.rs` explains the placeholders, such as `{key}`.

use super::SqlLockSession;
use super::statements::{StatementAccess, StatementError, update_or_insert};

/// A table, represented by the statement that creates it.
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
    /// Runs [`update_or_insert`], and creates the table if it is missing.
    pub(super) async fn write(
        &self,
        session: &mut impl SqlLockSession,
        statements: &[String; 2],
        access: StatementAccess,
    ) -> Result<bool, StatementError> {
        let mut written = update_or_insert(session, statements, access).await;
        if let Err(StatementError::MissingTable) = written {
            // A failure matters only if the table is still missing: another process may be creating it at the same
            // moment.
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

/// A hint with the SQL that creates all three tables and grants them to this user, so that an administrator is needed
/// only once. The SQL is at the end of the text, and can be pasted as it is.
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
