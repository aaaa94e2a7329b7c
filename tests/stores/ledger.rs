//! Helpers for the tests of the ledger: open a ledger, change marks and wait for the response, random numbers
//! with a seed, and running a test of `stores` in a child process that can be killed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use fencegate::internals::base::{Token, TokenFormat};
use fencegate::internals::marks::ledger::file::{FileLedger, FileOpenError};
use fencegate::internals::marks::ledger::{Ledger, LedgerError, Mark, MarkChange, ResetAudit, RunMarker};

pub const SETTLE: Duration = Duration::from_secs(7);

pub struct Opened {
    pub ledger: FileLedger,
    pub found: RunMarker,
    pub marks: BTreeMap<String, u128>,
}

pub fn open(folder: &Path) -> Result<Opened, FileOpenError> {
    open_with(folder, SETTLE)
}

/// A child that another test is just starting has copies of all open files, with their locks. So a folder that was
/// closed can seem to be in use for a moment.
pub fn open_with(folder: &Path, settle_after: Duration) -> Result<Opened, FileOpenError> {
    let began = Instant::now();
    loop {
        match open_once(folder, settle_after) {
            Err(FileOpenError::InUse { .. }) if began.elapsed() < Duration::from_secs(3) => {}
            opened => return opened,
        }
    }
}

fn open_once(folder: &Path, settle_after: Duration) -> Result<Opened, FileOpenError> {
    let mut marks = BTreeMap::new();
    let (ledger, found) = FileLedger::open(folder, settle_after, Arc::new(|_| ()), &mut |name, mark| {
        assert!(
            marks.insert(name.to_owned(), mark.token.0).is_none(),
            "{name} was reported twice"
        );
    })?;
    Ok(Opened { ledger, found, marks })
}

pub fn mark(token: u128) -> Mark {
    Mark {
        token: Token(token),
        format: TokenFormat::Integer,
        raised_at_ms: 1_700_000_000_000,
    }
}

pub fn raise(name: &str, token: u128) -> MarkChange {
    MarkChange::Raise {
        name: name.into(),
        mark: mark(token),
    }
}

pub fn reset(name: &str, token: u128, reason: &str) -> MarkChange {
    MarkChange::Reset {
        name: name.into(),
        mark: mark(token),
        audit: ResetAudit {
            from: "99".into(),
            reason: reason.into(),
            by: "127.0.0.1:5".into(),
        },
    }
}

/// Submits a change. The response arrives on the returned channel.
pub fn submit(ledger: &dyn Ledger, change: MarkChange) -> Receiver<Result<(), LedgerError>> {
    let (send, response) = channel();
    ledger.submit(change, Box::new(move |result| send.send(result).unwrap()));
    response
}

/// Submits a change and waits for the response.
pub fn change(ledger: &dyn Ledger, change: MarkChange) -> Result<(), LedgerError> {
    submit(ledger, change)
        .recv_timeout(Duration::from_secs(60))
        .expect("every submitted change gets an answer")
}

/// All marks, read by a scan of the open ledger.
pub fn all_marks(ledger: &dyn Ledger) -> BTreeMap<String, u128> {
    let marks = ledger.scan("", None, usize::MAX).unwrap();
    marks
        .into_iter()
        .map(|(name, mark)| (name, mark.token.0))
        .collect()
}

/// Whether `FENCEGATE_LONG` is set.
pub fn is_long_run() -> bool {
    std::env::var_os("FENCEGATE_LONG").is_some()
}

/// A temporary folder, in memory if possible, because some tests open a store thousands of times.
pub fn fast_folder() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .unwrap()
}

/// A random generator with a seed, so that each run uses the same numbers.
pub struct SeededRandom(pub u64);

impl SeededRandom {
    pub fn below(&mut self, end: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % end
    }
}

/// Runs the ignored test `name` of this binary in a child process, with `FENCEGATE_FOLDER` set.
pub fn spawn_child(name: &str, folder: &Path, more: &[(&str, PathBuf)]) -> Child {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command
        .args([&format!("stores::{name}"), "--exact", "--ignored", "--nocapture"])
        .env("FENCEGATE_FOLDER", folder)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    for (key, value) in more {
        command.env(key, value);
    }
    command.spawn().unwrap()
}

/// The folder that [`spawn_child`] has passed to this process.
/// `None` if no test has started this one, as under `--ignored`.
pub fn folder_from_parent() -> Option<PathBuf> {
    std::env::var_os("FENCEGATE_FOLDER").map(PathBuf::from)
}
