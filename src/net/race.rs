//! Runs several attempts, such as connections to different servers, so that they overlap. A slow server can't be
//! told from one that hangs. So the next attempt starts after a delay, while the earlier ones keep running.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

/// The attempts that are running, oldest first, each with the caller's key.
pub(crate) struct AttemptRace<K, F>(pub(crate) Vec<(K, Pin<Box<F>>)>);

impl<K, F: Future> AttemptRace<K, F> {
    /// Removes the first attempt that ends, and gives its result. `None` if the deadline comes first.
    pub(crate) async fn next_ended(&mut self, deadline: Option<Instant>) -> Option<(K, F::Output)> {
        let ended = poll_fn(|cx| {
            for at in 0..self.0.len() {
                if let Poll::Ready(result) = self.0[at].1.as_mut().poll(cx) {
                    return Poll::Ready((self.0.remove(at).0, result));
                }
            }
            Poll::Pending
        });
        match deadline {
            Some(deadline) => timeout_at(deadline, ended).await.ok(),
            None => Some(ended.await),
        }
    }
}

/// Tries each candidate once. The next attempt starts when one has failed, or after `head_start`. Gives the
/// first success, or all errors in the order in which they came.
pub(crate) async fn staggered<C, T, E, F: Future<Output = Result<T, E>>>(
    candidates: Vec<C>,
    head_start: Duration,
    attempt: impl Fn(C) -> F,
) -> Result<T, Vec<E>> {
    let mut untried = candidates.into_iter();
    let mut race = AttemptRace(Vec::new());
    let mut errors = Vec::new();
    loop {
        match untried.next() {
            Some(candidate) => race.0.push(((), Box::pin(attempt(candidate)))),
            None if race.0.is_empty() => return Err(errors),
            None => {}
        }
        let next_start = (untried.len() > 0).then(|| Instant::now() + head_start);
        match race.next_ended(next_start).await {
            Some(((), Ok(done))) => return Ok(done),
            Some(((), Err(error))) => errors.push(error),
            None => {}
        }
    }
}
