//! Reads the record of a lock's runs once, and writes it at the start and at the end of this process's run.

use super::holder::HolderProcess;
use super::runs::{JobRun, JobRunEnd, RunHistoryRecord, RunsError};
use super::{LockContender, LockToken};
use crate::base::Moment;
use crate::base::clock::boot_now;

pub(crate) struct RunRecorder {
    token: u64,
    began: Moment,
    /// The record as it was found, and the start of the run on the server's clock.
    found: Option<(RunHistoryRecord, u64)>,
}

impl RunRecorder {
    /// For a run that begins now. `None` for a pair, whose service keeps no record.
    pub(crate) fn new(token: LockToken) -> Option<RunRecorder> {
        Some(RunRecorder {
            token: token.as_integer()?,
            began: boot_now(),
            found: None,
        })
    }

    /// Records the start, or with an exit code the end. The end needs no recorded start. The call may be dropped.
    pub(crate) async fn record(
        &mut self,
        lock: &mut dyn LockContender,
        exit_code: Option<u8>,
    ) -> Result<(), RunsError> {
        let elapsed_ms = || u64::try_from(boot_now().since(self.began).as_millis()).unwrap_or(0);
        let (runs, started_ms) = match &mut self.found {
            Some(found) => found,
            unread => {
                let stored = lock.load_runs().await?;
                unread.insert((stored.runs(), stored.now_ms.saturating_sub(elapsed_ms())))
            }
        };
        runs.add(JobRun {
            token: self.token,
            process: HolderProcess::own(),
            started_ms: *started_ms,
            end: exit_code.map(|exit_code| JobRunEnd {
                ended_ms: *started_ms + elapsed_ms(),
                exit_code,
            }),
        });
        let text = serde_json::to_string(runs).expect("the record has only texts and numbers");
        lock.save_runs(self.token, &text).await
    }
}
