//! Marks in memory, lost when the process ends. For trying fencegate out, and for tests.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;

use super::{Audit, AuditEntry, Change, Done, FloorChange, Ledger, Mark, NamedMarks, StoreError, scan_start};

/// A ledger that nothing outlives. It calls each `done` from a thread of its own, so that a caller may hold a
/// lock in `submit` that its `done` takes.
pub struct MemoryLedger {
    stored: Arc<Mutex<Stored>>,
    /// `None` only while the ledger is dropped.
    jobs: Option<Sender<Job>>,
    thread: Option<JoinHandle<()>>,
}

type Job = Box<dyn FnOnce(&Mutex<Stored>) + Send>;

#[derive(Default)]
struct Stored {
    marks: BTreeMap<String, Mark>,
    resets: Vec<AuditEntry>,
    closed: bool,
}

impl MemoryLedger {
    /// An empty ledger.
    ///
    /// # Panics
    /// If the system gives no thread.
    #[must_use]
    #[allow(clippy::new_without_default)]
    pub fn new() -> MemoryLedger {
        let stored = Arc::new(Mutex::new(Stored::default()));
        let (jobs, coming) = channel::<Job>();
        let thread = std::thread::Builder::new().name("ledger".into()).spawn({
            let stored = stored.clone();
            move || coming.into_iter().for_each(|job| job(&stored))
        });
        MemoryLedger {
            stored,
            jobs: Some(jobs),
            thread: Some(thread.expect("the system has a thread for the ledger")),
        }
    }

    fn run(&self, job: impl FnOnce(&Mutex<Stored>) + Send + 'static) {
        let jobs = self.jobs.as_ref().expect("the ledger is not dropped yet");
        let _ = jobs.send(Box::new(job));
    }
}

impl Stored {
    fn apply(&mut self, change: &Change) -> Result<(), StoreError> {
        if self.closed {
            return Err(StoreError::Closed);
        }
        let (name, mark) = (change.name().to_string(), *change.mark());
        if let Some(audit) = change.audit() {
            self.record(name.clone(), mark, audit);
        }
        if change.sets_mark(self.marks.get(&name).map(|held| held.token)) {
            self.marks.insert(name, mark);
        }
        Ok(())
    }

    /// The floors themselves are not kept: the keeper has them for as long as this ledger lives.
    fn change_floors(&mut self, change: &FloorChange) -> Result<(), StoreError> {
        if self.closed {
            return Err(StoreError::Closed);
        }
        for (name, token) in &change.marks {
            if self.marks.get(&**name).is_some_and(|held| held.token == *token) {
                self.marks.remove(&**name);
            }
        }
        if let Some((name, mark, audit)) = change.record() {
            self.record(name, *mark, audit);
        }
        Ok(())
    }

    fn record(&mut self, name: String, mark: Mark, audit: &Audit) {
        self.resets.push(AuditEntry {
            sequence: self.resets.len() as u64,
            name,
            mark,
            audit: audit.clone(),
        });
    }
}

impl Ledger for MemoryLedger {
    fn change_floors(&self, change: FloorChange, done: Done) {
        self.run(move |stored| {
            let result = stored.lock().change_floors(&change);
            done(result);
        });
    }

    fn submit(&self, change: Change, done: Done) {
        self.run(move |stored| {
            // The lock is released before `done`, which may read the ledger.
            let result = stored.lock().apply(&change);
            done(result);
        });
    }

    fn scan(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<NamedMarks, StoreError> {
        let stored = self.stored.lock();
        let from = stored
            .marks
            .range::<str, _>((scan_start(prefix, after), Bound::Unbounded));
        let matching = from.take_while(|(name, _)| name.starts_with(prefix)).take(limit);
        Ok(matching.map(|(name, mark)| (name.clone(), *mark)).collect())
    }

    fn audit_trail(&self, limit: usize) -> Result<Vec<AuditEntry>, StoreError> {
        let stored = self.stored.lock();
        Ok(stored.resets.iter().rev().take(limit).cloned().collect())
    }

    fn note_settle_after(&self, _settle_after: Duration) -> Result<(), StoreError> {
        Ok(())
    }

    fn close(&self, _clean: bool) -> Result<(), StoreError> {
        // This goes through the queue, so that all changes before it are taken.
        let (closed, answer) = sync_channel(1);
        self.run(move |stored| {
            stored.lock().closed = true;
            let _ = closed.send(());
        });
        answer.recv().map_err(|_| StoreError::Closed)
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
