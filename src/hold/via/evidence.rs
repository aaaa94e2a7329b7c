//! What exit code 0 needs under `--strict`: for each `--via` and `--catch`, a request has reached the store, and no
//! write is missing.
//!
//! Each protocol says what its requests do (`request.rs`). `tally.rs` follows them on one connection, and reports
//! here which writes have arrived and which have failed. A failed write is *missing* until the job repeats it.
//! `resources.rs` asks the gate whether a write to another path or key was such a repetition.

mod resources;
mod tally;

use std::collections::{HashMap, HashSet};
use std::time::Instant;

pub(super) use self::tally::{Outcome, Tally};
use super::refusals::printable;
use super::request::{Fingerprint, Target};
use super::{Port, Ports};

/// What is known of one `--via` or `--catch`. All its ports share this.
#[derive(Default)]
pub(super) struct Evidence {
    has_reached_store: bool,
    missing: HashMap<Fingerprint, Missing>,
    /// More writes have failed than can be kept.
    has_overflowed: bool,
    /// When the store's latest answered writes were sent.
    answered: HashMap<Fingerprint, Instant>,
    /// The same for the targets of successful writes.
    written: HashMap<Target, Instant>,
    last_write: Option<Instant>,
    /// Paths that exist at the store, without a last slash.
    folders: HashSet<String>,
    /// The local ports whose node or gate has served its latest session.
    alive: HashSet<u16>,
    /// The command lines that have found the store down, and have had no session since.
    waiting_commands: HashSet<Fingerprint>,
}

struct Write {
    what: String,
    fingerprint: Fingerprint,
    target: Option<Target>,
    is_new_folder: bool,
    sent_at: Instant,
}

struct Missing {
    write: Write,
    why: String,
    repetition: Repetition,
    /// Only a write that is sent after this can be the repetition.
    since: Instant,
    /// The local port, if only a prelude has failed and the client may turn to another node.
    node: Option<u16>,
    /// The client's command line, if only a prelude has failed and the store was down. It would have failed without the
    /// gate too. So it was only a wait for the store if the same command gets a session later.
    command: Option<Fingerprint>,
}

/// Which later write makes up for a missing one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Repetition {
    SameWrite,
    SameResource,
    AnyWrite,
}

impl Ports {
    /// Why the ended command's success isn't shown. `None` without `--strict`.
    pub(in crate::hold) async fn lack_of_evidence(&self) -> Option<String> {
        for ports in self.by_way() {
            let label = &ports[0].refusals.label;
            let mut evidence = std::mem::take(&mut *ports[0].evidence.as_ref()?.lock());
            evidence.drop_repeated();
            // A command that never led had no reason to write.
            let has_led = ports[0].term.presented().is_some();
            evidence
                .missing
                .retain(|_, missing| has_led || missing.node.is_none());
            if let Some(missing) = resources::first_unrepeated(&evidence, ports).await {
                let what = printable(&missing.write.what);
                return Some(format!(
                    "{what} at {label} has failed, and was not repeated: {}",
                    missing.why
                ));
            }
            if evidence.has_overflowed {
                return Some(format!("more than {KEPT_MAX} writes at {label} have failed"));
            }
            if has_led && !evidence.has_reached_store {
                return Some(format!(
                    "no request at {label} has gone through to the store; the command's writes to other addresses are not protected"
                ));
            }
        }
        None
    }
}

impl Port {
    pub(super) fn is_strict(&self) -> bool {
        self.evidence.is_some()
    }

    pub(super) fn has_evidence(&self) -> bool {
        self.evidence
            .as_ref()
            .is_some_and(|evidence| evidence.lock().has_reached_store)
    }

    /// The store has this path, and so each folder above it.
    pub(super) fn note_existing(&self, path: &str) {
        let Some(evidence) = &self.evidence else { return };
        let mut evidence = evidence.lock();
        if evidence.folders.len() >= KEPT_MAX {
            evidence.drop_repeated();
            evidence.folders.clear();
        }
        let mut path = path.trim_end_matches('/');
        while evidence.folders.insert(path.to_owned())
            && let Some((parent, _)) = path.rsplit_once('/')
        {
            path = parent;
        }
    }
}

impl Evidence {
    fn note_alive(&mut self, node: u16) {
        if self.alive.insert(node) {
            self.missing
                .retain(|_, missing| missing.node.is_none_or(|failed| failed == node));
        }
    }

    fn note_missing(&mut self, missing: Missing) {
        if let Some(node) = missing.node {
            self.alive.remove(&node);
            // Clients also try nodes that are down.
            if !self.alive.is_empty() {
                return;
            }
        }
        let fingerprint = missing.write.fingerprint;
        if self.missing.len() < KEPT_MAX || self.missing.contains_key(&fingerprint) {
            self.missing.insert(fingerprint, missing);
        } else {
            self.has_overflowed = true;
        }
    }

    /// The store has answered the write, perhaps with an error.
    fn note_answered(&mut self, write: &Write) {
        if self.answered.len() >= RECENT_MAX {
            self.drop_repeated();
            self.answered.clear();
            if self.missing.is_empty() {
                self.written.clear();
            }
        }
        let latest = self.answered.entry(write.fingerprint).or_insert(write.sent_at);
        *latest = write.sent_at.max(*latest);
    }

    fn note_written(&mut self, write: Write) {
        self.note_answered(&write);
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
        all.retain(|_, missing| !self.is_repeated(missing) && !self.is_probe(&missing.write));
        self.missing = all;
    }

    fn is_repeated(&self, missing: &Missing) -> bool {
        if let Some(command) = &missing.command
            && !self.waiting_commands.contains(command)
        {
            return true;
        }
        let write = &missing.write;
        let other = match missing.repetition {
            Repetition::SameWrite => None,
            Repetition::SameResource => write.target.as_ref().and_then(|target| self.written.get(target)),
            Repetition::AnyWrite => self.last_write.as_ref(),
        };
        self.answered.get(&write.fingerprint).max(other) > Some(&missing.since)
    }

    fn is_probe(&self, write: &Write) -> bool {
        let folder = write.target.as_ref().filter(|_| write.is_new_folder);
        folder.is_some_and(|folder| self.folders.contains(folder.name.trim_end_matches('/')))
    }
}

const KEPT_MAX: usize = 100_000;
/// A write may fail only after its repetition has succeeded. So that many answered writes are remembered.
const RECENT_MAX: usize = 10_000;
