//! Reads the record of a lock's runs once, and writes it at the start and at the end of this process's run.

use super::holder::Process;
use super::runs::{Run, RunEnd, Runs, RunsError};
use super::{Contender, Number};
use crate::base::Moment;
use crate::base::clock::boot_now;

pub(crate) struct Recorder {
    token: u64,
    began: Moment,
    /// The record as it was found, and the start of the run on the server's clock.
    found: Option<(Runs, u64)>,
}

impl Recorder {
    /// For a run that begins now. `None` for a pair, whose service keeps no record.
    pub(crate) fn new(token: Number) -> Option<Recorder> {
        Some(Recorder {
            token: token.as_integer()?,
            began: boot_now(),
            found: None,
        })
    }

    /// Records the start, or with an exit code the end. The end needs no recorded start. The call may be dropped.
    pub(crate) async fn record(
        &mut self,
        lock: &mut dyn Contender,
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
        runs.add(Run {
            token: self.token,
            process: Process::own(),
            started_ms: *started_ms,
            end: exit_code.map(|exit_code| RunEnd {
                ended_ms: *started_ms + elapsed_ms(),
                exit_code,
            }),
        });
        let text = serde_json::to_string(runs).expect("the record has only texts and numbers");
        lock.save_runs(self.token, &text).await
    }
}
