//! How a client asks servers: with a time limit, and one server after the other until one answers.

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

/// Servers of which any one can answer.
pub(super) struct Servers<S> {
    /// Their addresses, and what the client needs to ask them.
    all: Vec<(String, S)>,
    /// The server that is asked first: the one that answered last.
    at: usize,
}

impl<S> Servers<S> {
    pub(super) fn new(all: Vec<(String, S)>) -> Servers<S> {
        Servers { all, at: 0 }
    }

    /// Asks one server after the other, until one answers or refuses.
    pub(super) async fn ask<T>(
        &mut self,
        question: impl AsyncFn(&str, &mut S) -> Result<T, Trouble>,
    ) -> Result<T, Trouble> {
        let mut said = String::new();
        for _ in 0..self.all.len() {
            let (address, server) = &mut self.all[self.at];
            match within(PATIENCE, question(address, server)).await {
                Err(Trouble::Away(what)) => said = format!("{address}: {what}"),
                answer => return answer,
            }
            self.skip();
        }
        Err(Trouble::Away(said))
    }

    /// The server that answered last.
    pub(super) fn present(&self) -> (&str, &S) {
        let (address, server) = &self.all[self.at];
        (address, server)
    }

    /// The server that would be asked first.
    pub(super) fn into_present(mut self) -> S {
        self.all.swap_remove(self.at).1
    }

    /// The next question goes to another server first.
    pub(super) fn skip(&mut self) {
        self.at = (self.at + 1) % self.all.len();
    }
}
