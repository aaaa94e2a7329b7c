//! The record of the recent runs of a job, which is the user's command that `fencegate hold` runs under a lock. The
//! record is one JSON text that PostgreSQL, MySQL or Redis stores beside the lock. The service keeps the text of the
//! writer with the highest token, so a stale holder's late write changes nothing.
//!
//! All times are on the server's clock. The record contains nothing of the job's command.

use serde::{Deserialize, Serialize};

use super::LockError;
use super::holder::HolderProcess;

/// The stored record. A later version may add fields.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct RunHistoryRecord {
    /// The newest run, which may still be going on.
    pub(super) latest: Option<JobRun>,
    pub(super) previous: Option<JobRun>,
    /// The newest run with the exit code 0.
    pub(super) success: Option<JobRun>,
}

/// One run of a job.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct JobRun {
    pub(crate) token: u64,
    pub(crate) process: HolderProcess,
    pub(crate) started_ms: u64,
    /// `None` while the run goes on. It stays `None` if `hold` was killed or could not reach the service.
    pub(crate) end: Option<JobRunEnd>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct JobRunEnd {
    pub(crate) ended_ms: u64,
    /// The exit code of `hold`.
    pub(crate) exit_code: u8,
}

/// The unparsed record, as a service has returned it.
pub(crate) struct StoredRuns {
    pub(super) text: Option<String>,
    /// The server's time at the read.
    pub(super) now_ms: u64,
}

/// Why the record can't be read or written.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum RunsError {
    #[error("only PostgreSQL, MySQL and Redis keep a record of the runs")]
    NotKept,
    /// The user lacks a permission. The text says how to grant it.
    #[error("{0}")]
    Denied(String),
    #[error(transparent)]
    Service(#[from] LockError),
}

impl StoredRuns {
    /// Parses the record. An invalid text counts as an empty record, and the next run replaces it.
    pub(super) fn runs(&self) -> RunHistoryRecord {
        let text = self.text.as_deref().unwrap_or_default();
        serde_json::from_str(text).unwrap_or_default()
    }
}

impl RunHistoryRecord {
    /// Records a new run, or replaces the latest run if that has the same token.
    pub(super) fn add(&mut self, run: JobRun) {
        if run.end.is_some_and(|end| end.exit_code == 0) {
            self.success = Some(run.clone());
        }
        let token = run.token;
        if let Some(earlier) = self.latest.replace(run).filter(|earlier| earlier.token != token) {
            self.previous = Some(earlier);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::StoredRuns;

    #[test]
    fn the_first_format_is_read_also_with_further_members() {
        let text = r#"{"latest":{"token":9,"process":{"host":"b","pid":2},"started_ms":30,"end":null,"new":1},
            "previous":null,"success":{"token":7,"process":{"host":"a","pid":1},"started_ms":10,
            "end":{"ended_ms":20,"exit_code":0}}}"#;
        let stored = StoredRuns {
            text: Some(text.into()),
            now_ms: 0,
        };
        let runs = stored.runs();
        assert_eq!(runs.latest.map(|run| (run.token, run.end)), Some((9, None)));
        assert_eq!(runs.success.and_then(|run| run.end).unwrap().ended_ms, 20);
    }
}
