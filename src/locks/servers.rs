//! How a client asks servers: with a time limit, and several of them if one is silent.

mod race;

use std::time::Duration;

use tokio::time::timeout;

pub(super) use self::race::{Members, PATIENCE_MAX, Pace};
use super::Trouble;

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
