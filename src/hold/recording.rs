//! Records the start and the end of a run of `fencegate hold` in the service of each lock, so that `fencegate status`
//! can show them. This is best effort: a run never fails because its record could not be written.

use std::ops::ControlFlow;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::held_locks::HeldLocks;
use super::say::say;
use super::signals::SignalStream;
use super::{HoldError, RETRY_INTERVAL};
use crate::base::clock::boot_now;
use crate::locks::{LockError, RunRecorder, RunsError};

/// One recorder for each lock. It is `None` if the service keeps no records, or denies this user the right.
pub(super) struct RunRecording(Vec<Option<RunRecorder>>);

impl RunRecording {
    pub(super) async fn begin(locks: &mut HeldLocks) -> RunRecording {
        let recorders = locks.held.iter().map(|held| RunRecorder::new(held.token));
        let mut recording = RunRecording(recorders.collect());
        let left = time_left(locks);
        let _the_end_tries_again = recording.record(locks, None, RECORD_TIMEOUT.min(left / 3)).await;
        recording
    }

    /// Records the end. It retries during an outage, because monitoring would take a missing success for a failure.
    /// Returns `Break` if a signal has ended the retries.
    pub(super) async fn end(
        mut self,
        locks: &mut HeldLocks,
        outcome: &Result<u8, HoldError>,
        signals: &mut SignalStream,
    ) -> ControlFlow<()> {
        let exit_code = Some(
            outcome
                .as_ref()
                .map_or_else(|error| error.exit_code, |code| *code),
        );
        if outcome.as_ref().is_err_and(|error| error.lost.is_some()) {
            let _said_with_the_loss = self.record(locks, exit_code, TIMEOUT_AFTER_LOSS).await;
            return ControlFlow::Continue(());
        }
        let deadline = Instant::now() + (time_left(locks) / 2).clamp(RECORD_TIMEOUT, END_RETRY_MAX);
        let trying = async {
            // The first try is short, because it may use a dead connection. A later one gets more time, for a new
            // login.
            let mut limit = RECORD_TIMEOUT;
            loop {
                match self.record(locks, exit_code, limit).await.pop()? {
                    LockError::Unavailable(_) if Instant::now() + RETRY_INTERVAL < deadline => {
                        sleep(RETRY_INTERVAL / 4).await
                    }
                    error => return Some(error.to_string()),
                }
                limit = deadline.duration_since(Instant::now());
            }
        };
        let interrupted = async {
            // A signal ends only the retries, and not the first try.
            sleep(RECORD_TIMEOUT).await;
            signals.next_terminating().await
        };
        let (failure, flow) = tokio::select! {
            failure = trying => (failure, ControlFlow::Continue(())),
            _ = interrupted => (Some("a signal has ended the wait".into()), ControlFlow::Break(())),
        };
        if let Some(why) = failure {
            say!("warning: the end of this run may be missing in `fencegate status`: {why}");
        }
        flow
    }

    async fn record(
        &mut self,
        locks: &mut HeldLocks,
        exit_code: Option<u8>,
        limit: Duration,
    ) -> Vec<LockError> {
        let writes = self
            .0
            .iter_mut()
            .zip(&mut locks.locks)
            .map(|(recorder, prepared)| async move {
                match timeout(limit, recorder.as_mut()?.record(&mut *prepared.lock, exit_code)).await {
                    Ok(Ok(())) => None,
                    // Stay silent. A user who has rights only for the lock must not get a mail from cron for each run.
                    Ok(Err(RunsError::NotKept | RunsError::Denied(_))) => {
                        *recorder = None;
                        None
                    }
                    Ok(Err(RunsError::Service(error))) => Some(error),
                    Err(_late) => Some(LockError::Unavailable(format!("no answer within {limit:.0?}"))),
                }
            });
        join_all(writes).await.into_iter().flatten().collect()
    }
}

/// The time until the first lease ends. No lock is renewed while a record is written.
fn time_left(locks: &HeldLocks) -> Duration {
    let ends = locks.leases.iter().map(|lease| lease.get().end_at());
    ends.min().unwrap_or_default().since(boot_now())
}

/// The timeout for one write of the record. The first write needs six round trips.
const RECORD_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest time for all tries to record the end.
const END_RETRY_MAX: Duration = Duration::from_secs(15);
/// The timeout after a lost lock. It is short, because the service is often unreachable then.
const TIMEOUT_AFTER_LOSS: Duration = Duration::from_secs(1);
