//! Asks several servers at once, so that a silent one doesn't hold up the others.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard, mpsc};
use tokio::time::{Instant, timeout, timeout_at};

use super::connection::STEP_TIMEOUT;

/// The answers, in the order in which they come.
pub(super) struct FanOut<T> {
    receiver: mpsc::UnboundedReceiver<T>,
    began: Instant,
    until: Option<Instant>,
}

/// What becomes of a question that still waits for its turn when nobody needs its answer any more.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum QueuedRequestPolicy {
    Dropped,
    Sent,
}

/// Each server gets one question at a time, in their order. A question that has begun always goes on, or a
/// slow server would never get as far as a connection.
pub(super) fn fan_out<S: Send + 'static, F: Future<Output: Send> + Send>(
    servers: &[Arc<Mutex<S>>],
    policy: QueuedRequestPolicy,
    request: impl FnOnce(OwnedMutexGuard<S>) -> F + Clone + Send + 'static,
) -> FanOut<F::Output>
where
    F::Output: 'static,
{
    let (sender, coming) = mpsc::unbounded_channel();
    for server in servers {
        let (server, sender, request) = (Arc::clone(server), sender.clone(), request.clone());
        tokio::spawn(async move {
            let guard = tokio::select! {
                biased;
                guard = timeout(STEP_TIMEOUT, server.lock_owned()) => guard.ok(),
                () = sender.closed(), if policy == QueuedRequestPolicy::Dropped => None,
            };
            if let Some(server) = guard {
                let _nobody_waits = sender.send(request(server).await);
            }
        });
    }
    FanOut {
        receiver: coming,
        began: Instant::now(),
        until: None,
    }
}

impl<T> FanOut<T> {
    /// `None` if no more answers come in time.
    pub(super) async fn next(&mut self) -> Option<T> {
        match self.until {
            Some(until) => timeout_at(until, self.receiver.recv()).await.ok()?,
            None => self.receiver.recv().await,
        }
    }

    /// The caller can do without the missing answers. They get `hedge_delay`, and as long again as the others took.
    pub(super) fn limit_wait(&mut self, hedge_delay: Duration) {
        let more = hedge_delay + self.began.elapsed().min(STEP_TIMEOUT / 3);
        self.until.get_or_insert(Instant::now() + more);
    }
}
