//! Keeps the record of each lock's runs in the table `fencegate_runs`.

use super::Session;
use super::statements::{Access, StatementError, clock};
use super::tables::{RUNS, with_cure};
use crate::locks::RunsError;
use crate::locks::runs::StoredRuns;

pub(super) async fn load(session: &mut impl Session) -> Result<StoredRuns, RunsError> {
    let (now, text) = match session.run(LOAD, Access::Read).await {
        Ok(answer) => (answer.value(0).unwrap_or_default(), answer.value(1)),
        Err(StatementError::MissingTable) => (clock(session).await?, None),
        Err(error) => return Err(with_cure(error, session, Access::Read).await.into()),
    };
    Ok(StoredRuns {
        text,
        now_ms: now / 1000,
    })
}

/// Does nothing if a holder with a higher token has written.
pub(super) async fn save<S: Session>(session: &mut S, token: u64, text: &str) -> Result<(), RunsError> {
    let text = S::literal(text);
    let statements = [
        format!(
            "UPDATE {{runs}} SET token = {token}, runs = {text} WHERE {{key_column}} = {{key}} AND token <= {token}"
        ),
        format!("INSERT INTO {{runs}} VALUES ({{key}}, {token}, {text}) {{unless_there}}"),
    ];
    RUNS.write(session, &statements, Access::LocalWrite).await?;
    Ok(())
}

const LOAD: &str = "SELECT {now}, (SELECT runs FROM {runs} WHERE {key_column} = {key})";
