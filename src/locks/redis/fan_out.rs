//! Asks several servers at once, so that a silent one doesn't hold up the others.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard, mpsc};
use tokio::time::{Instant, timeout, timeout_at};

use super::link::STEP_TIMEOUT;

/// The answers, in the order in which they come.
pub(super) struct Answers<T> {
    coming: mpsc::UnboundedReceiver<T>,
    began: Instant,
    until: Option<Instant>,
}

/// What becomes of a question that still waits for its turn when nobody needs its answer any more.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unneeded {
    Dropped,
    Sent,
}

/// Each server gets one question at a time, in their order. A question that has begun always goes on, or a
/// slow server would never get as far as a connection.
pub(super) fn ask_each<S: Send + 'static, F: Future<Output: Send> + Send>(
    servers: &[Arc<Mutex<S>>],
    unneeded: Unneeded,
    ask: impl FnOnce(OwnedMutexGuard<S>) -> F + Clone + Send + 'static,
) -> Answers<F::Output>
where
    F::Output: 'static,
{
    let (answers, coming) = mpsc::unbounded_channel();
    for server in servers {
        let (server, answers, ask) = (Arc::clone(server), answers.clone(), ask.clone());
        tokio::spawn(async move {
            let turn = tokio::select! {
                biased;
                turn = timeout(STEP_TIMEOUT, server.lock_owned()) => turn.ok(),
                () = answers.closed(), if unneeded == Unneeded::Dropped => None,
            };
            if let Some(server) = turn {
                let _nobody_waits = answers.send(ask(server).await);
            }
        });
    }
    Answers {
        coming,
        began: Instant::now(),
        until: None,
    }
}

impl<T> Answers<T> {
    /// `None` if no more answers come in time.
    pub(super) async fn next(&mut self) -> Option<T> {
        match self.until {
            Some(until) => timeout_at(until, self.coming.recv()).await.ok()?,
            None => self.coming.recv().await,
        }
    }

    /// The caller can do without the missing answers. They get `hedge_delay`, and as long again as the others took.
    pub(super) fn limit_wait(&mut self, hedge_delay: Duration) {
        let more = hedge_delay + self.began.elapsed().min(STEP_TIMEOUT / 3);
        self.until.get_or_insert(Instant::now() + more);
    }
}
