//! A ledger in memory, for trying fencegate out and for tests. A ledger stores the marks, each resource's highest
//! token. Here they are lost when the process ends, so after a restart stale tokens are accepted.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;

use super::{
    AuditEntry, CommitCallback, FloorChange, Ledger, LedgerError, Mark, MarkChange, NamedMarks, ResetAudit,
    scan_start,
};

/// A ledger that stores nothing durably. It calls each `done` from its own thread, so that a caller of `submit` may
/// hold a lock that its `done` takes.
pub struct MemoryLedger {
    stored: Arc<Mutex<MemoryContents>>,
    /// `None` only while the ledger is dropped.
    jobs: Option<Sender<MemoryJob>>,
    thread: Option<JoinHandle<()>>,
}

type MemoryJob = Box<dyn FnOnce(&Mutex<MemoryContents>) + Send>;

#[derive(Default)]
struct MemoryContents {
    marks: BTreeMap<String, Mark>,
    resets: Vec<AuditEntry>,
    closed: bool,
}

impl MemoryLedger {
    /// An empty ledger.
    ///
    /// # Panics
    /// If the thread can't be started.
    #[must_use]
    #[allow(clippy::new_without_default)]
    pub fn new() -> MemoryLedger {
        let stored = Arc::new(Mutex::new(MemoryContents::default()));
        let (jobs, queue) = channel::<MemoryJob>();
        let thread = std::thread::Builder::new().name("ledger".into()).spawn({
            let stored = stored.clone();
            move || queue.into_iter().for_each(|job| job(&stored))
        });
        MemoryLedger {
            stored,
            jobs: Some(jobs),
            thread: Some(thread.expect("the system has a thread for the ledger")),
        }
    }

    fn run(&self, job: impl FnOnce(&Mutex<MemoryContents>) + Send + 'static) {
        let jobs = self.jobs.as_ref().expect("the ledger is not dropped yet");
        let _ = jobs.send(Box::new(job));
    }
}

impl MemoryContents {
    fn apply(&mut self, change: &MarkChange) -> Result<(), LedgerError> {
        if self.closed {
            return Err(LedgerError::Closed);
        }
        let name = change.name().to_string();
        let mark = *change.mark();
        if let Some(audit) = change.audit() {
            self.record(name.clone(), mark, audit);
        }
        if change.sets_mark(self.marks.get(&name).map(|held| held.token)) {
            self.marks.insert(name, mark);
        }
        Ok(())
    }

    /// Deletes marks. The floors that replace them are not stored, because the caller keeps them in memory for as long
    /// as this ledger lives.
    fn change_floors(&mut self, change: &FloorChange) -> Result<(), LedgerError> {
        if self.closed {
            return Err(LedgerError::Closed);
        }
        for (name, token) in &change.marks {
            if self.marks.get(&**name).is_some_and(|held| held.token == *token) {
                self.marks.remove(&**name);
            }
        }
        if let Some((name, mark, audit)) = change.audit_record() {
            self.record(name, *mark, audit);
        }
        Ok(())
    }

    fn record(&mut self, name: String, mark: Mark, audit: &ResetAudit) {
        self.resets.push(AuditEntry {
            sequence: self.resets.len() as u64,
            name,
            mark,
            audit: audit.clone(),
        });
    }
}

impl Ledger for MemoryLedger {
    fn change_floors(&self, change: FloorChange, done: CommitCallback) {
        self.run(move |stored| {
            let result = stored.lock().change_floors(&change);
            done(result);
        });
    }

    fn submit(&self, change: MarkChange, done: CommitCallback) {
        self.run(move |stored| {
            // The lock is released before `done`, which may read the ledger.
            let result = stored.lock().apply(&change);
            done(result);
        });
    }

    fn scan(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<NamedMarks, LedgerError> {
        let stored = self.stored.lock();
        let from = stored
            .marks
            .range::<str, _>((scan_start(prefix, after), Bound::Unbounded));
        let matching = from.take_while(|(name, _)| name.starts_with(prefix)).take(limit);
        Ok(matching.map(|(name, mark)| (name.clone(), *mark)).collect())
    }

    fn audit_trail(&self, limit: usize) -> Result<Vec<AuditEntry>, LedgerError> {
        let stored = self.stored.lock();
        Ok(stored.resets.iter().rev().take(limit).cloned().collect())
    }

    fn note_settle_after(&self, _settle_after: Duration) -> Result<(), LedgerError> {
        Ok(())
    }

    fn close(&self, _clean: bool) -> Result<(), LedgerError> {
        // This goes through the queue, so that all earlier changes are applied first.
        let (closed, response) = sync_channel(1);
        self.run(move |stored| {
            stored.lock().closed = true;
            let _ = closed.send(());
        });
        response.recv().map_err(|_| LedgerError::Closed)
    }
}

impl Drop for MemoryLedger {
    fn drop(&mut self) {
        // Ends the thread after its last job.
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
