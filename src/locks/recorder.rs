//! Records at the lock service that this `fencegate hold` has run its job (the user's command): token, host, times and
//! exit code. The stored record is read once, and is written at the start and at the end of the run.

use super::holder::HolderProcess;
use super::runs::{JobRun, JobRunEnd, RunHistoryRecord, RunsError};
use super::{LockClient, LockToken};
use crate::base::Moment;
use crate::base::clock::boot_now;

pub(crate) struct RunRecorder {
    token: u64,
    began: Moment,
    /// The record, once it has been read, and the start of this run on the server's clock.
    found: Option<(RunHistoryRecord, u64)>,
}

impl RunRecorder {
    /// Creates the recorder of a run that begins now. `None` if the token is a pair such as `3.7`: services with such
    /// tokens keep no record.
    pub(crate) fn new(token: LockToken) -> Option<RunRecorder> {
        Some(RunRecorder {
            token: token.as_integer()?,
            began: boot_now(),
            found: None,
        })
    }

    /// Records the start of the run, or its end if there is an exit code. The end can be recorded without the start.
    /// The call may be dropped.
    pub(crate) async fn record(
        &mut self,
        lock: &mut dyn LockClient,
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
