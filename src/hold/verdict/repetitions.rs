//! Implements `fencegate hold --exact` for one route to a gate (a `--via` or `--catch`). A failed write is missing
//! until the job (the user's command) sends the same write again. Writes are compared by the hashes of their content.
//! "The same command line" below means a client process with the same program and arguments.
//!
//! | `hold` has seen of the failed write | this counts as its repetition |
//! | --- | --- |
//! | the whole write | a later attempt with the same content. Each attempt repeats one write. If it fails too, it is missing in its place |
//! | only its start, or its preparation | a later write of the same command line, which begins in the same way and reaches the store. Its rest may differ, so `hold` warns |
//! | only a setup request, such as a login or a `BEGIN` | a later setup request of the same command line |
//!
//! The failure of a write may become known only after its repetition has ended. So failures and attempts are both
//! collected, and compared from time to time.

use std::collections::{BTreeSet, HashMap};

use super::content::WriteContent;
use super::failure::RequestFailure;
use super::request::{JobRequestTarget, WriteFingerprint};
use crate::base::Moment;

#[derive(Default)]
pub(super) struct RepetitionTracker {
    /// The failed writes that may still lack a repetition.
    lost: Vec<(RepetitionKey, LostWrite)>,
    /// Recent complete writes that have arrived or failed, and are not yet used as a repetition. Each has its time
    /// of sending.
    attempts: Vec<(WriteFingerprint, Moment)>,
    /// Recent prefixes of writes and setup requests that have arrived, each hashed with its client's command line.
    starts: Vec<(WriteFingerprint, Moment)>,
    /// For each head of a write (all that precedes its data), the lengths at which such writes were cut off.
    cuts: HashMap<WriteFingerprint, BTreeSet<u64>>,
    /// How many entries are newer than the last comparison.
    uncompared: usize,
    /// More writes have failed than can be kept.
    pub(super) has_overflowed: bool,
    /// The description of a failed write that counts as repeated, although `hold` saw only a part of its data.
    pub(super) assumed: Option<String>,
}

/// A write that a client has sent, or has begun to send.
pub(super) struct WriteAttempt {
    pub(super) what: String,
    pub(super) content: WriteContent,
    /// `hold` has seen the write to its end.
    pub(super) is_whole: bool,
    /// The folder that it creates, if it does nothing else.
    pub(super) new_folder: Option<String>,
    pub(super) sent_at: Moment,
}

#[derive(Clone)]
pub(super) struct LostWrite {
    pub(super) what: String,
    pub(super) failure: RequestFailure,
    /// Only a write that is sent after this can be the repetition.
    pub(super) since: Moment,
    pub(super) new_folder: Option<String>,
}

/// The hash of a client's command line, if `hold` has found it.
pub(super) type CommandLineHash = Option<WriteFingerprint>;

/// The hash that a later write must have to count as the repetition of a failed one.
#[derive(Clone, Copy)]
enum RepetitionKey {
    Whole(WriteFingerprint),
    /// The failed write was cut off, and `seen` is the hash of its start. A write that began before `known_at` has
    /// no hash at that length, so for such a write a match of the shorter `checkpoint` is enough.
    Prefix {
        seen: WriteFingerprint,
        /// The hash of the data that was seen. If it is a repetition's whole content, nothing has to be assumed.
        content: WriteFingerprint,
        checkpoint: WriteFingerprint,
        known_at: Moment,
    },
    SetupRequest(WriteFingerprint),
}

/// Entries that can be searched by their hash and time. The `usize` keeps equal entries apart.
struct FingerprintIndex(BTreeSet<(WriteFingerprint, Moment, usize)>);

impl RepetitionTracker {
    /// Begins to hash a write with this head.
    pub(super) fn begin(&self, head: WriteFingerprint) -> WriteContent {
        let cuts = self.cuts.get(&head).into_iter().flatten();
        WriteContent::new(head, cuts.copied().collect())
    }

    /// Records that the store has answered the write, perhaps with an error of its own.
    pub(super) fn record_arrived(&mut self, attempt: WriteAttempt, command: CommandLineHash) {
        if attempt.is_whole {
            self.attempts
                .push((attempt.content.fingerprint(), attempt.sent_at));
        }
        for prefix in attempt.content.into_prefixes() {
            self.starts
                .push((WriteFingerprint::of((command, prefix)), attempt.sent_at));
        }
        self.count();
    }

    pub(super) fn record_lost(
        &mut self,
        attempt: WriteAttempt,
        command: CommandLineHash,
        (failure, since): (RequestFailure, Moment),
        now: Moment,
    ) {
        let content = &attempt.content;
        let key = if attempt.is_whole {
            self.attempts.push((content.fingerprint(), attempt.sent_at));
            RepetitionKey::Whole(content.fingerprint())
        } else {
            let checkpoint = content.last_checkpoint();
            let seen = if self.keep_cut(content) {
                content.fingerprint()
            } else {
                checkpoint
            };
            RepetitionKey::Prefix {
                seen: WriteFingerprint::of((command, seen)),
                content: content.fingerprint(),
                checkpoint: WriteFingerprint::of((command, checkpoint)),
                known_at: now,
            }
        };
        let loss = LostWrite {
            what: attempt.what,
            failure,
            since,
            new_folder: attempt.new_folder,
        };
        self.lost.push((key, loss));
        self.count();
    }

    /// Records a setup request that has arrived. It is recorded a second time without its database. That way it also
    /// counts as the repetition of a login that failed before the client had named a database.
    pub(super) fn record_setup_request(
        &mut self,
        command: CommandLineHash,
        database: Option<&JobRequestTarget>,
        sent_at: Moment,
    ) {
        for database in [database, None] {
            self.starts
                .push((WriteFingerprint::of((command, database)), sent_at));
        }
        self.count();
    }

    pub(super) fn record_lost_setup_request(
        &mut self,
        command: CommandLineHash,
        database: Option<&JobRequestTarget>,
        loss: LostWrite,
    ) {
        self.lost.push((
            RepetitionKey::SetupRequest(WriteFingerprint::of((command, database))),
            loss,
        ));
        self.count();
    }

    /// Whether some failed write may still lack its repetition.
    pub(super) fn has_losses(&self) -> bool {
        !self.lost.is_empty()
    }

    /// Forgets failed writes that only create a folder, if that folder exists.
    pub(super) fn drop_existing_folders(&mut self, exists: impl Fn(&str) -> bool) {
        self.lost
            .retain(|(_, loss)| !loss.new_folder.as_deref().is_some_and(&exists));
    }

    /// The oldest failed write without a repetition. A real write is preferred to a setup request. Setup requests don't
    /// count at all if the job never became the leader under `--follow`, because it then had no reason to write.
    pub(super) fn first_missing(&mut self, has_led: bool) -> Option<LostWrite> {
        self.compare();
        let all = self
            .lost
            .iter()
            .map(|(key, loss)| (matches!(key, RepetitionKey::SetupRequest(_)), loss));
        let counted = all.filter(|(is_setup_request, _)| has_led || !is_setup_request);
        let (_, first) = counted.min_by_key(|(is_setup_request, loss)| (*is_setup_request, loss.since))?;
        Some(first.clone())
    }

    /// Makes later writes with this head be hashed at this length too. Returns false for empty data, or at a limit.
    fn keep_cut(&mut self, content: &WriteContent) -> bool {
        if content.len == 0 || self.cuts.len() >= RECENT_MAX {
            return false;
        }
        let cuts = self.cuts.entry(content.head).or_default();
        if cuts.len() < CUTS_MAX {
            cuts.insert(content.len);
        }
        cuts.contains(&content.len)
    }

    /// Counts a new entry. After many of them, compares the entries and drops the oldest, which limits the memory.
    fn count(&mut self) {
        self.uncompared += 1;
        if self.uncompared < RECENT_MAX {
            return;
        }
        self.uncompared = 0;
        self.compare();
        self.has_overflowed |= self.lost.len() > KEPT_MAX;
        self.lost.truncate(KEPT_MAX);
        for recent in [&mut self.attempts, &mut self.starts] {
            recent.drain(..recent.len().saturating_sub(RECENT_MAX));
        }
    }

    /// Forgets the failed writes that were repeated, and the attempts that have repeated them.
    fn compare(&mut self) {
        if self.lost.is_empty() {
            return self.cuts.clear();
        }
        let mut attempts = FingerprintIndex::of(&self.attempts);
        let whole_writes = FingerprintIndex::of(&self.attempts);
        let starts = FingerprintIndex::of(&self.starts);
        let mut setup_requests = BTreeSet::new();
        // Match the latest failure first. It has the fewest candidates, and can stand for earlier ones of the same
        // setup request.
        self.lost.sort_by_key(|(_, loss)| std::cmp::Reverse(loss.since));
        self.lost.retain(|(key, loss)| match *key {
            RepetitionKey::Whole(content) => !attempts.take_next(content, loss.since),
            RepetitionKey::Prefix {
                seen,
                content,
                checkpoint,
                known_at,
            } => {
                let is_missing = starts.next(seen, loss.since).is_none()
                    && starts
                        .next(checkpoint, loss.since)
                        .is_none_or(|(_, at, _)| at > known_at);
                if !is_missing && whole_writes.next(content, loss.since).is_none() {
                    self.assumed.get_or_insert_with(|| loss.what.clone());
                }
                is_missing
            }
            RepetitionKey::SetupRequest(setup_request) => {
                starts.next(setup_request, loss.since).is_none() && setup_requests.insert(setup_request)
            }
        });
        self.attempts = attempts
            .0
            .into_iter()
            .map(|(content, at, _)| (content, at))
            .collect();
        self.attempts.sort_by_key(|(_, at)| *at);
    }
}

impl FingerprintIndex {
    fn of(entries: &[(WriteFingerprint, Moment)]) -> FingerprintIndex {
        let numbered = entries.iter().enumerate();
        FingerprintIndex(numbered.map(|(number, &(hash, at))| (hash, at, number)).collect())
    }

    /// The first entry with this hash that is later than `since`.
    fn next(&self, hash: WriteFingerprint, since: Moment) -> Option<(WriteFingerprint, Moment, usize)> {
        let next = self.0.range((hash, since, usize::MAX)..).next();
        next.copied().filter(|(found, ..)| *found == hash)
    }

    fn take_next(&mut self, hash: WriteFingerprint, since: Moment) -> bool {
        self.next(hash, since).is_some_and(|entry| self.0.remove(&entry))
    }
}

/// The most entries in a list of writes, such as the failed ones.
pub(super) const KEPT_MAX: usize = 100_000;
/// How many answered writes are remembered. A failure may become known only after its repetition has succeeded.
pub(super) const RECENT_MAX: usize = 10_000;
const CUTS_MAX: usize = 64;
