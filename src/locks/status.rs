//! Reads the status of a lock without changing it: the present holder, and the last runs of the job, which is the
//! user's command that `fencegate hold` runs under this lock. The service stores the record of these runs beside the
//! lock.

use std::time::Duration;

use super::holder::{HolderSince, LockHolder};
use super::runs::{JobRun, RunHistoryRecord, RunsError};
use super::{LockClient, LockError, LockToken};

/// The holder of one lock, and the history of its job.
pub(crate) struct LockStatus {
    /// `None` if the lock is free.
    pub(crate) holder: Option<LockHolder>,
    pub(crate) history: Result<RunHistory, RunsError>,
}

/// The job's last finished run, and its last successful one.
pub(crate) struct RunHistory {
    pub(crate) last_run: Option<JobRun>,
    pub(crate) last_success: Option<JobRun>,
    /// The server's time at the read.
    now_ms: u64,
}

impl LockStatus {
    pub(crate) async fn read(lock: &mut dyn LockClient) -> Result<LockStatus, LockError> {
        let mut holder = lock.describe_holder().await?;
        let mut stored = lock.load_runs().await;
        // A run that began between the two reads would look like a run that never ended, so both are read again.
        for _ in 0..READS_MAX {
            let runs = stored.as_ref().map(|stored| stored.runs()).unwrap_or_default();
            if runs
                .latest
                .as_ref()
                .is_none_or(|run| run.end.is_some() || is_run_of_holder(run, holder.as_ref()))
            {
                break;
            }
            holder = lock.describe_holder().await?;
            stored = lock.load_runs().await;
            if stored.as_ref().is_ok_and(|stored| stored.runs() == runs) {
                break;
            }
        }
        let history = stored.map(|stored| RunHistory::of(stored.runs(), stored.now_ms, holder.as_mut()));
        Ok(LockStatus { holder, history })
    }
}

impl RunHistory {
    /// Builds the history. If the latest run belongs to `holder`, its process and start time are copied there.
    fn of(runs: RunHistoryRecord, now_ms: u64, holder: Option<&mut LockHolder>) -> RunHistory {
        let mut last_run = runs.latest;
        if let (Some(run), Some(holder)) = (&last_run, holder)
            && is_run_of_holder(run, Some(holder))
        {
            holder.process = Some(run.process.clone());
            holder.start = Some(HolderSince::Acquired(run.started_ms));
            if run.end.is_none() {
                last_run = runs.previous;
            }
        }
        RunHistory {
            last_run,
            last_success: runs.success,
            now_ms,
        }
    }

    /// Whether this holder's job has ended already, and the holder merely keeps the lock, as with `hold --at-least`.
    pub(crate) fn has_job_ended(&self, holder: &LockHolder) -> bool {
        self.last_run
            .as_ref()
            .is_some_and(|run| is_run_of_holder(run, Some(holder)))
    }

    /// The time since the end of the last success.
    pub(crate) fn success_age(&self) -> Option<Duration> {
        let end = self.last_success.as_ref()?.end?;
        Some(Duration::from_millis(self.now_ms.saturating_sub(end.ended_ms)))
    }
}

fn is_run_of_holder(run: &JobRun, holder: Option<&LockHolder>) -> bool {
    holder.is_some_and(|holder| holder.token == Some(LockToken::of(run.token)))
}

const READS_MAX: usize = 3;
