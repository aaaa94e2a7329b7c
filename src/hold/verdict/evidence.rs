//! Collects the evidence that `fencegate hold --strict` needs to keep the exit code 0 of its job (the user's command).
//! It does so for one route to a gate (a `--via` or `--catch`). At least one request must have reached the store, and
//! no write may be missing.
//!
//! A failed write is *missing* until the job repeats it, which means sends it again. A failed *setup request*, such as
//! a login or a `BEGIN`, counts as missing too, because the client may have given up a write that `hold` never saw.

use std::collections::{HashMap, HashSet};

use super::failure::RequestFailure;
use super::repetitions::{KEPT_MAX, RECENT_MAX, RepetitionTracker};
use super::request::{JobRequestTarget, WriteFingerprint};
use crate::base::Moment;

#[derive(Default)]
pub(super) struct StrictEvidence {
    pub(super) has_reached_store: bool,
    missing: HashMap<WriteFingerprint, MissingWrite>,
    /// More writes have failed than can be kept.
    pub(super) has_overflowed: bool,
    /// For each recent write that the store has answered, when it was last sent.
    answered: HashMap<WriteFingerprint, Moment>,
    /// For each path, key or database, when its last successful write was sent.
    pub(super) written: HashMap<JobRequestTarget, Moment>,
    pub(super) last_write: Option<Moment>,
    /// Paths that are known to exist at the store, without a trailing slash.
    folders: HashSet<String>,
    /// The local ports whose latest session was served. Each port leads to one gate, or to one node of the store.
    live_ports: HashSet<u16>,
    /// The hashes of the command lines of those client processes that found the store down, and have had no session
    /// since.
    pub(super) waiting_commands: HashSet<WriteFingerprint>,
    /// The stricter comparison of `--exact`. `None` for plain TCP.
    pub(super) repetitions: Option<RepetitionTracker>,
}

pub(super) struct WriteRecord {
    pub(super) what: String,
    pub(super) fingerprint: WriteFingerprint,
    pub(super) target: Option<JobRequestTarget>,
    /// The write only creates a folder or a bucket. It is not missing if that exists.
    pub(super) is_new_folder: bool,
    /// Whether it is certainly a write. Otherwise it may be a read.
    pub(super) is_known_write: bool,
    pub(super) sent_at: Moment,
}

pub(super) struct MissingWrite {
    pub(super) write: WriteRecord,
    pub(super) failure: RequestFailure,
    pub(super) repetition: RepetitionRule,
    /// Only a write that is sent after this can be the repetition.
    pub(super) since: Moment,
    /// The local port, if only a setup request has failed and the client may turn to another node of the store.
    pub(super) node: Option<u16>,
    /// The client's command line, if only a setup request has failed and the store was down. If the same command gets a
    /// session later, it was only waiting for the store to start, as it would without a gate.
    pub(super) command: Option<WriteFingerprint>,
}

/// Which later write counts as the repetition of a missing one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RepetitionRule {
    SameWrite,
    SameResource,
    AnyWrite,
}

impl StrictEvidence {
    /// `is_readable` is false for plain TCP, whose requests `hold` can't parse.
    pub(super) fn new(is_readable: bool) -> StrictEvidence {
        StrictEvidence {
            repetitions: is_readable.then(RepetitionTracker::default),
            ..StrictEvidence::default()
        }
    }

    /// Whether some failed write may still lack its repetition.
    pub(super) fn has_failures(&self) -> bool {
        !self.missing.is_empty()
            || self
                .repetitions
                .as_ref()
                .is_some_and(RepetitionTracker::has_losses)
    }

    pub(super) fn take_repetitions(&mut self) -> Option<RepetitionTracker> {
        self.drop_repeated();
        self.repetitions.take()
    }

    /// Returns the writes that are still missing, as far as that is known without a query to a gate.
    pub(super) fn take_missing(&mut self, has_led: bool) -> Vec<MissingWrite> {
        self.drop_repeated();
        let all = std::mem::take(&mut self.missing).into_values();
        // Under `--follow`, a command that never led had no reason to write. So its failed setup requests don't count.
        all.filter(|missing| has_led || missing.node.is_none()).collect()
    }

    /// Records that this path exists at the store, and so each folder above it.
    pub(super) fn record_existing(&mut self, path: &str) {
        if self.folders.len() >= KEPT_MAX {
            self.drop_repeated();
            self.folders.clear();
        }
        let mut path = path.trim_end_matches('/');
        while self.folders.insert(path.to_owned())
            && let Some((parent, _)) = path.rsplit_once('/')
        {
            path = parent;
        }
    }

    /// Records that this local port has served a session. Setup requests that failed at other ports no longer count.
    pub(super) fn record_alive(&mut self, node: u16) {
        if self.live_ports.insert(node) {
            self.missing
                .retain(|_, missing| missing.node.is_none_or(|failed| failed == node));
        }
    }

    /// Records that a node is down, and returns whether another one still answers. Clients also try nodes that are
    /// down.
    pub(super) fn record_down(&mut self, node: u16) -> bool {
        self.live_ports.remove(&node);
        !self.live_ports.is_empty()
    }

    pub(super) fn record_missing(&mut self, missing: MissingWrite) {
        let fingerprint = missing.write.fingerprint;
        if self.missing.len() < KEPT_MAX || self.missing.contains_key(&fingerprint) {
            self.missing.insert(fingerprint, missing);
        } else {
            self.has_overflowed = true;
        }
    }

    /// Records that the store has answered the write, perhaps with an error.
    pub(super) fn record_answered(&mut self, write: WriteFingerprint, sent_at: Moment) {
        if self.answered.len() >= RECENT_MAX {
            self.drop_repeated();
            self.answered.clear();
            if self.missing.is_empty() {
                self.written.clear();
            }
        }
        let latest = self.answered.entry(write).or_insert(sent_at);
        *latest = sent_at.max(*latest);
    }

    /// Records that the gate has answered this request as a read. An earlier try that got no response is then no
    /// longer missing.
    pub(super) fn record_read(&mut self, read: &WriteRecord) {
        let missing = self.missing.get(&read.fingerprint);
        if missing.is_some_and(|missing| missing.failure.is_unanswered && missing.since < read.sent_at) {
            self.missing.remove(&read.fingerprint);
        }
    }

    pub(super) fn record_written(&mut self, write: WriteRecord) {
        self.record_answered(write.fingerprint, write.sent_at);
        if !write.is_known_write {
            return;
        }
        self.last_write = self.last_write.max(Some(write.sent_at));
        if let Some(target) = write.target
            && (self.written.len() < KEPT_MAX || self.written.contains_key(&target))
        {
            let latest = self.written.entry(target).or_insert(write.sent_at);
            *latest = write.sent_at.max(*latest);
        }
    }

    fn drop_repeated(&mut self) {
        let mut all = std::mem::take(&mut self.missing);
        all.retain(|_, missing| !self.is_repeated(missing) && !self.creates_existing_folder(&missing.write));
        self.missing = all;
        if let Some(repetitions) = &mut self.repetitions {
            repetitions.drop_existing_folders(|folder| self.folders.contains(folder.trim_end_matches('/')));
        }
    }

    fn is_repeated(&self, missing: &MissingWrite) -> bool {
        if let Some(command) = &missing.command
            && !self.waiting_commands.contains(command)
        {
            return true;
        }
        let write = &missing.write;
        let other = match missing.repetition {
            RepetitionRule::SameWrite => None,
            RepetitionRule::SameResource => write.target.as_ref().and_then(|target| self.written.get(target)),
            RepetitionRule::AnyWrite => self.last_write.as_ref(),
        };
        self.answered.get(&write.fingerprint).max(other) > Some(&missing.since)
    }

    fn creates_existing_folder(&self, write: &WriteRecord) -> bool {
        let folder = write.target.as_ref().filter(|_| write.is_new_folder);
        folder.is_some_and(|folder| self.folders.contains(folder.name.trim_end_matches('/')))
    }
}
