//! Stores the record of the recent runs of a job (the command that `fencegate hold` runs under a lock) in PostgreSQL or
//! MySQL. The table `fencegate_runs` has one row for each lock, with the record as JSON and the token of its writer.

use super::SqlLockSession;
use super::statements::{StatementAccess, StatementError, clock};
use super::tables::{RUNS, with_grant_hint};
use crate::locks::RunsError;
use crate::locks::runs::StoredRuns;

pub(super) async fn load(session: &mut impl SqlLockSession) -> Result<StoredRuns, RunsError> {
    let (now, text) = match session.run(LOAD, StatementAccess::Read).await {
        Ok(response) => (response.value(0).unwrap_or_default(), response.value(1)),
        Err(StatementError::MissingTable) => (clock(session).await?, None),
        Err(error) => {
            return Err(with_grant_hint(error, session, StatementAccess::Read)
                .await
                .into());
        }
    };
    Ok(StoredRuns {
        text,
        now_ms: now / 1000,
    })
}

/// Stores the record, unless a holder with a higher token has written it.
pub(super) async fn save<S: SqlLockSession>(
    session: &mut S,
    token: u64,
    text: &str,
) -> Result<(), RunsError> {
    let text = S::literal(text);
    let statements = [
        format!(
            "UPDATE {{runs}} SET token = {token}, runs = {text} WHERE {{key_column}} = {{key}} AND token <= {token}"
        ),
        format!("INSERT INTO {{runs}} VALUES ({{key}}, {token}, {text}) {{unless_there}}"),
    ];
    RUNS.write(session, &statements, StatementAccess::LocalWrite)
        .await?;
    Ok(())
}

const LOAD: &str = "SELECT {now}, (SELECT runs FROM {runs} WHERE {key_column} = {key})";
