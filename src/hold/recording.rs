//! Records the start and the end of a run beside each of its locks, for `fencegate status`. A run never fails for that.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::Stop;
use super::holding::Holding;
use super::say::say;
use crate::base::clock::boot_now;
use crate::locks::{Recorder, RunsError, Trouble};

/// One recorder for each lock, unless its service keeps no record for this user.
pub(super) struct Recording(Vec<Option<Recorder>>);

impl Recording {
    pub(super) async fn begin(holding: &mut Holding) -> Recording {
        let recorders = holding.held.iter().map(|held| Recorder::new(held.number));
        let mut recording = Recording(recorders.collect());
        // No lock is renewed meanwhile.
        let ends = holding.leases.iter().map(|lease| lease.get().end_at());
        let left = ends.min().unwrap_or_default().since(boot_now());
        let _the_end_tries_again = recording.record(holding, None, RECORD_MAX.min(left / 3)).await;
        recording
    }

    pub(super) async fn end(mut self, holding: &mut Holding, outcome: &Result<u8, Stop>) {
        let (exit_code, has_lost) = match outcome {
            Ok(code) => (*code, false),
            Err(stop) => (stop.exit_code, stop.lost.is_some()),
        };
        let limit = if has_lost { AFTER_LOSS_MAX } else { RECORD_MAX };
        let troubles = self.record(holding, Some(exit_code), limit).await;
        if let Some(trouble) = troubles.first().filter(|_| !has_lost) {
            say!("warning: the end of this run may be missing in `fencegate status`: {trouble}");
        }
    }

    async fn record(
        &mut self,
        holding: &mut Holding,
        exit_code: Option<u8>,
        limit: Duration,
    ) -> Vec<Trouble> {
        let writes = self
            .0
            .iter_mut()
            .zip(&mut holding.locks)
            .map(|(recorder, chosen)| async move {
                match timeout(limit, recorder.as_mut()?.record(&mut *chosen.lock, exit_code)).await {
                    Ok(Ok(())) => None,
                    // A user who has the rights for the lock alone must not get a mail from cron for each run.
                    Ok(Err(RunsError::NotKept | RunsError::Denied(_))) => {
                        *recorder = None;
                        None
                    }
                    Ok(Err(RunsError::Trouble(trouble))) => Some(trouble),
                    Err(_late) => Some(Trouble::Away(format!("no answer within {limit:?}"))),
                }
            });
        join_all(writes).await.into_iter().flatten().collect()
    }
}

/// A first record needs six round trips.
const RECORD_MAX: Duration = Duration::from_secs(3);
/// The service of a lost lock is often away.
const AFTER_LOSS_MAX: Duration = Duration::from_secs(1);
