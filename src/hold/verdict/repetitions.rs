//! The rule of `--exact` for one way: a failed write is missing until the job sends the same write again.
//!
//! | `hold` has seen | its repetition |
//! | --- | --- |
//! | the whole write | a later attempt with the same content. Each attempt repeats one write. If it fails too, it is missing in its place |
//! | only its start, or its preparation | a later write of the same command line, which begins in the same way and reaches the store. Its rest may differ, so `hold` warns |
//! | only a login or a `BEGIN` | a later one of the same command line |
//!
//! A write may fail only after its repetition has ended. So both are collected, and compared from time to time.

use std::collections::{BTreeSet, HashMap};

use super::content::Content;
use super::failure::Failure;
use super::request::{Fingerprint, Target};
use crate::base::Moment;

#[derive(Default)]
pub(super) struct Repetitions {
    lost: Vec<(Wanted, Loss)>,
    /// The latest whole writes that have arrived or failed, and have repeated none yet. Each with its time of sending.
    attempts: Vec<(Fingerprint, Moment)>,
    /// The latest prefixes and preludes that have arrived, each hashed with its command line.
    starts: Vec<(Fingerprint, Moment)>,
    /// For each head, the lengths at which writes were cut.
    cuts: HashMap<Fingerprint, BTreeSet<u64>>,
    /// How many entries are newer than the last comparison.
    uncompared: usize,
    /// More writes have failed than can be kept.
    pub(super) has_overflowed: bool,
    /// The name of a loss that counts as repeated, although its repetition has data that it didn't show.
    pub(super) assumed: Option<String>,
}

/// A write that a client has sent, or has begun to send.
pub(super) struct Attempt {
    pub(super) what: String,
    pub(super) content: Content,
    pub(super) is_whole: bool,
    /// The folder that it creates, if it does nothing else.
    pub(super) new_folder: Option<String>,
    pub(super) sent_at: Moment,
}

#[derive(Clone)]
pub(super) struct Loss {
    pub(super) what: String,
    pub(super) failure: Failure,
    /// Only what is sent after this can be the repetition.
    pub(super) since: Moment,
    pub(super) new_folder: Option<String>,
}

/// A client's command line, if `hold` has found it.
pub(super) type CommandLine = Option<Fingerprint>;

/// What repeats a loss.
#[derive(Clone, Copy)]
enum Wanted {
    Whole(Fingerprint),
    /// A write that began before `known_at` has no hash at the length of `seen`. For it, `checkpoint` is enough.
    Prefix {
        seen: Fingerprint,
        /// A repetition with this as its whole content has nothing unseen.
        content: Fingerprint,
        checkpoint: Fingerprint,
        known_at: Moment,
    },
    Prelude(Fingerprint),
}

/// Entries that can be searched by their hash and time. The number tells equal ones apart.
struct Index(BTreeSet<(Fingerprint, Moment, usize)>);

impl Repetitions {
    pub(super) fn begin(&self, head: Fingerprint) -> Content {
        let cuts = self.cuts.get(&head).into_iter().flatten();
        Content::new(head, cuts.copied().collect())
    }

    /// The store has answered the write, perhaps with an error of its own.
    pub(super) fn note_arrived(&mut self, attempt: Attempt, command: CommandLine) {
        if attempt.is_whole {
            self.attempts
                .push((attempt.content.fingerprint(), attempt.sent_at));
        }
        for prefix in attempt.content.into_prefixes() {
            self.starts
                .push((Fingerprint::of((command, prefix)), attempt.sent_at));
        }
        self.count();
    }

    pub(super) fn note_lost(
        &mut self,
        attempt: Attempt,
        command: CommandLine,
        (failure, since): (Failure, Moment),
        now: Moment,
    ) {
        let content = &attempt.content;
        let wanted = if attempt.is_whole {
            self.attempts.push((content.fingerprint(), attempt.sent_at));
            Wanted::Whole(content.fingerprint())
        } else {
            let checkpoint = content.last_checkpoint();
            let seen = if self.keep_cut(content) {
                content.fingerprint()
            } else {
                checkpoint
            };
            Wanted::Prefix {
                seen: Fingerprint::of((command, seen)),
                content: content.fingerprint(),
                checkpoint: Fingerprint::of((command, checkpoint)),
                known_at: now,
            }
        };
        let loss = Loss {
            what: attempt.what,
            failure,
            since,
            new_folder: attempt.new_folder,
        };
        self.lost.push((wanted, loss));
        self.count();
    }

    /// A login can fail before it has named its database. Then one to any database repeats it.
    pub(super) fn note_prelude(&mut self, command: CommandLine, database: Option<&Target>, sent_at: Moment) {
        for database in [database, None] {
            self.starts.push((Fingerprint::of((command, database)), sent_at));
        }
        self.count();
    }

    pub(super) fn note_lost_prelude(&mut self, command: CommandLine, database: Option<&Target>, loss: Loss) {
        self.lost
            .push((Wanted::Prelude(Fingerprint::of((command, database))), loss));
        self.count();
    }

    /// Whether a loss may wait for its repetition.
    pub(super) fn has_losses(&self) -> bool {
        !self.lost.is_empty()
    }

    /// A write that creates a folder is not missing if the folder exists.
    pub(super) fn drop_probes(&mut self, exists: impl Fn(&str) -> bool) {
        self.lost
            .retain(|(_, loss)| !loss.new_folder.as_deref().is_some_and(&exists));
    }

    /// The oldest loss without a repetition. A write says more than a prelude, and a command that never led had no reason
    /// to write after its prelude.
    pub(super) fn first_missing(&mut self, has_led: bool) -> Option<Loss> {
        self.compare();
        let all = self
            .lost
            .iter()
            .map(|(wanted, loss)| (matches!(wanted, Wanted::Prelude(_)), loss));
        let counted = all.filter(|(is_prelude, _)| has_led || !is_prelude);
        let (_, first) = counted.min_by_key(|(is_prelude, loss)| (*is_prelude, loss.since))?;
        Some(first.clone())
    }

    /// False if later writes get no further hash at this length.
    fn keep_cut(&mut self, content: &Content) -> bool {
        if content.len == 0 || self.cuts.len() >= RECENT_MAX {
            return false;
        }
        let cuts = self.cuts.entry(content.head).or_default();
        if cuts.len() < CUTS_MAX {
            cuts.insert(content.len);
        }
        cuts.contains(&content.len)
    }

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

    /// Forgets the losses that were repeated, and the attempts that have repeated them.
    fn compare(&mut self) {
        if self.lost.is_empty() {
            return self.cuts.clear();
        }
        let mut attempts = Index::of(&self.attempts);
        let wholes = Index::of(&self.attempts);
        let starts = Index::of(&self.starts);
        let mut preludes = BTreeSet::new();
        // The latest loss has the fewest repetitions to choose from, and can stand for earlier ones of the same prelude.
        self.lost.sort_by_key(|(_, loss)| std::cmp::Reverse(loss.since));
        self.lost.retain(|(wanted, loss)| match *wanted {
            Wanted::Whole(content) => !attempts.take_next(content, loss.since),
            Wanted::Prefix {
                seen,
                content,
                checkpoint,
                known_at,
            } => {
                let is_missing = starts.next(seen, loss.since).is_none()
                    && starts
                        .next(checkpoint, loss.since)
                        .is_none_or(|(_, at, _)| at > known_at);
                if !is_missing && wholes.next(content, loss.since).is_none() {
                    self.assumed.get_or_insert_with(|| loss.what.clone());
                }
                is_missing
            }
            Wanted::Prelude(prelude) => {
                starts.next(prelude, loss.since).is_none() && preludes.insert(prelude)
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

impl Index {
    fn of(entries: &[(Fingerprint, Moment)]) -> Index {
        let numbered = entries.iter().enumerate();
        Index(numbered.map(|(number, &(hash, at))| (hash, at, number)).collect())
    }

    /// The first entry with this hash that is later than `since`.
    fn next(&self, hash: Fingerprint, since: Moment) -> Option<(Fingerprint, Moment, usize)> {
        let next = self.0.range((hash, since, usize::MAX)..).next();
        next.copied().filter(|(found, ..)| *found == hash)
    }

    fn take_next(&mut self, hash: Fingerprint, since: Moment) -> bool {
        self.next(hash, since).is_some_and(|entry| self.0.remove(&entry))
    }
}

pub(super) const KEPT_MAX: usize = 100_000;
/// A write may fail only after its repetition has succeeded. So that many answered writes are remembered.
pub(super) const RECENT_MAX: usize = 10_000;
const CUTS_MAX: usize = 64;
