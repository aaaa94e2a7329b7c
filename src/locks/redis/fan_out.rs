//! Sends a request to several Redis servers at once, and yields the replies as they arrive. So a silent server doesn't
//! hold up the others. It is used for Redlock's servers, and for the Sentinels or the nodes of a cluster.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard, mpsc};
use tokio::time::{Instant, timeout, timeout_at};

use super::connection::STEP_TIMEOUT;

/// The replies of the servers, in the order of their arrival.
pub(super) struct FanOut<T> {
    receiver: mpsc::UnboundedReceiver<T>,
    began: Instant,
    /// The deadline for the missing replies, once [`FanOut::limit_wait`] has set one.
    until: Option<Instant>,
}

/// What to do with a request that still waits behind an earlier one when the caller no longer needs its reply.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum QueuedRequestPolicy {
    Dropped,
    Sent,
}

/// Starts the request on each server. A server gets one request at a time, in their order. A request that has begun
/// is never cancelled. Otherwise the connection to a slow server would never be completed.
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
        let server = Arc::clone(server);
        let sender = sender.clone();
        let request = request.clone();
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
    /// The next reply. `None` if no more replies come in time.
    pub(super) async fn next(&mut self) -> Option<T> {
        match self.until {
            Some(until) => timeout_at(until, self.receiver.recv()).await.ok()?,
            None => self.receiver.recv().await,
        }
    }

    /// Declares that the caller can do without the missing replies. The wait for them then ends after `hedge_delay`
    /// plus the time since the start. That second part is at most a third of [`STEP_TIMEOUT`].
    pub(super) fn limit_wait(&mut self, hedge_delay: Duration) {
        let more = hedge_delay + self.began.elapsed().min(STEP_TIMEOUT / 3);
        self.until.get_or_insert(Instant::now() + more);
    }
}
