//! How a client asks servers: with a time limit, and several of them if one is silent.

mod members;

use std::time::Duration;

use tokio::time::timeout;

pub(super) use self::members::{Members, PATIENCE_MAX, Pace};
use super::Trouble;
use crate::net::race::staggered;

/// How long a client waits for one answer of one server.
pub(super) const PATIENCE: Duration = Duration::from_secs(2);

/// The answer to a question, or [`Trouble::Away`] if it doesn't come in time.
pub(super) async fn within<T, E: Into<Trouble>>(
    patience: Duration,
    question: impl Future<Output = Result<T, E>>,
) -> Result<T, Trouble> {
    match timeout(patience, question).await {
        Ok(answer) => answer.map_err(Into::into),
        Err(_late) => Err(Trouble::Away(format!("no answer within {patience:?}"))),
    }
}

/// The first answer or refusal that [`staggered`] attempts bring.
pub(super) async fn first_answer<T, F>(attempts: Vec<F>, head_start: Duration) -> Result<T, Trouble>
where
    F: Future<Output = Result<T, Trouble>>,
{
    let answered = |attempt: F| async {
        match attempt.await {
            Err(Trouble::Away(reason)) => Err(reason),
            answer => Ok(answer),
        }
    };
    let ended = staggered(attempts, head_start, answered).await;
    ended.map_err(|mut reasons| {
        reasons.dedup();
        Trouble::Away(reasons.join("; "))
    })?
}
