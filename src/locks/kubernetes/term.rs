//! What a gate knows of the numbers of a Lease's present term.
//!
//! `hold --lock` notes its number in the Lease. The number of another elector, under `hold --follow`, is the version
//! of one write of its term, and the Lease doesn't say which. But it is not below the term's first write, and the API
//! server shows that write until it compacts its history.

pub(super) mod rule;

use self::rule::{Habit, has_ended};
use super::api::{Api, WatchError};
use super::record::Record;
use crate::base::Moment;
use crate::locks::{LockState, Number, Trouble};

/// A Lease as it was seen last.
pub(super) struct Term {
    pub(super) record: Record,
    /// When the last renewal was seen.
    renewed_at: Moment,
    /// A version at which this term had not begun.
    before: Option<u64>,
    /// The history up to this version has no more to tell about `before`.
    searched_to: u64,
    habit: Habit,
    /// The holder has noted its number, and has not renewed in time.
    has_lapsed: bool,
}

impl Term {
    /// `last` is what was known before. `is_next` says that the Lease had no write between both.
    pub(super) fn new(record: Record, last: Option<Term>, is_next: bool, now: Moment) -> Term {
        // After a restore of etcd, the versions start lower.
        match last.filter(|last| last.record.version <= record.version) {
            Some(last) if !has_ended(&last.record, &record) => last.go_on(record, is_next, now),
            last => Term {
                habit: last
                    .as_ref()
                    .map_or(Habit::Usual, |last| Habit::of_take(&last.record, &record)),
                before: is_next
                    .then(|| record.version - 1)
                    .or(last.map(|last| last.record.version)),
                searched_to: if is_next { record.version } else { 0 },
                record,
                renewed_at: now,
                has_lapsed: false,
            },
        }
    }

    /// The Lease has the same holder. If another may have had it in between, that is left to a search.
    fn go_on(mut self, record: Record, is_next: bool, now: Moment) -> Term {
        if is_next {
            self.habit = self.habit.after(&self.record, &record);
        }
        if self.searched_to == self.record.version
            && (is_next || self.habit.proves_one_term(&self.record, &record))
        {
            self.searched_to = record.version;
        }
        if !self.record.is_unrenewed(&record) {
            (self.renewed_at, self.has_lapsed) = (now, false);
        }
        Term { record, ..self }
    }

    /// The state with a lower bound in place of the holder's number.
    pub(super) fn state(&self) -> LockState {
        match (state_of(&self.record), self.before) {
            (LockState::Held(number), _) if self.has_lapsed => LockState::Free(Some(number)),
            (LockState::Unclear, Some(before)) => LockState::Held(Number::of(before + 1)),
            (state, _) => state,
        }
    }

    pub(super) fn needs_search(&self) -> bool {
        self.searched_to < self.record.version && state_of(&self.record) == LockState::Unclear
    }

    /// Looks for the term's first write.
    pub(super) async fn search(&mut self, api: &Api) -> Result<(), Trouble> {
        let oldest = self.bisect(api).await?;
        self.walk_back(api, &oldest).await?;
        self.searched_to = self.record.version;
        Ok(())
    }

    /// Finds the oldest record that may be of this term, with one list for each bit of the version.
    async fn bisect(&mut self, api: &Api) -> Result<Record, Trouble> {
        let mut low = self.before.unwrap_or(0).max(self.searched_to.saturating_sub(1));
        let mut oldest = self.record.clone();
        while low + 1 < oldest.version {
            let middle = low.midpoint(oldest.version);
            match self.at(api, middle, &oldest).await? {
                Past::Alike(record) => oldest = *record,
                Past::Outside(habit) => (low, self.before, self.habit) = (middle, Some(middle), habit),
                Past::Unknown => low = middle,
            }
        }
        Ok(oldest)
    }

    /// A bisection can jump over another holder's term. This reads one write after the other, until that is ruled out.
    async fn walk_back(&mut self, api: &Api, oldest: &Record) -> Result<(), Trouble> {
        let mut next = self.record.clone();
        for _ in 0..STEPS_MAX {
            if next.version <= oldest.version || self.habit.proves_one_term(oldest, &next) {
                break;
            }
            match self.at(api, next.version - 1, &next).await? {
                Past::Alike(record) => (self.habit, next) = (self.habit.after(&record, &next), *record),
                Past::Outside(habit) => {
                    (self.before, self.habit) = (Some(next.version - 1), habit);
                    break;
                }
                Past::Unknown => break,
            }
        }
        Ok(())
    }

    /// Only `hold --lock` is known to give up when its Lease expires. Another elector may go on with its term.
    pub(super) fn is_overdue(&self, now: Moment) -> bool {
        let is_over = self
            .record
            .duration()
            .is_some_and(|time| now >= self.renewed_at.plus(time));
        is_over && !self.has_lapsed && self.record.noted_number().is_some()
    }

    /// Notes what a read has shown that began when the term was overdue. False if the Lease has changed.
    pub(super) fn lapse(&mut self, found: Option<&Record>) -> bool {
        self.has_lapsed = found.is_some_and(|found| found.is_unrenewed(&self.record));
        self.has_lapsed
    }

    /// Whether the holder can have this number.
    pub(super) async fn may_have(&mut self, api: &Api, number: u64) -> Result<bool, Trouble> {
        let state = state_of(&self.record);
        if state != LockState::Unclear {
            return Ok(state == LockState::Held(Number::of(number)));
        }
        if number >= self.record.version || number <= self.before.unwrap_or(0) {
            return Ok(number == self.record.version);
        }
        match self.at(api, number, &self.record).await? {
            Past::Alike(record) if record.version != number => return Ok(false),
            Past::Outside(_) => return Ok(false),
            Past::Alike(_) | Past::Unknown => {}
        }
        if self.needs_search() {
            self.search(api).await?;
        }
        // Where the history is gone, a refusal could lock the true holder out for its whole term.
        Ok(number > self.before.unwrap_or(0))
    }

    /// Compares the Lease at a version with a later record.
    async fn at(&self, api: &Api, version: u64, later: &Record) -> Result<Past, Trouble> {
        match api.list(Some(&later.name), Some(version)).await {
            Ok(mut listing) if listing.version == version => Ok(match listing.records.pop() {
                Some(record) if record.version > version => Past::Unknown,
                Some(record) if has_ended(&record, later) => Past::Outside(Habit::of_take(&record, later)),
                Some(record) => Past::Alike(Box::new(record)),
                None => Past::Outside(Habit::Usual),
            }),
            Ok(_) | Err(WatchError::Compacted) => Ok(Past::Unknown),
            Err(WatchError::Trouble(trouble)) => Err(trouble),
        }
    }
}

/// The Lease at an earlier version of the cluster.
enum Past {
    /// It was in this term, or in an earlier one of the same identity.
    Alike(Box<Record>),
    /// The term had not begun. Its take shows this habit.
    Outside(Habit),
    Unknown,
}

/// What one record proves.
pub(super) fn state_of(record: &Record) -> LockState {
    match (record.holder(), record.noted_number()) {
        (None, _) => free_at(record.version),
        (Some(_), Some(number)) => LockState::Held(Number::of(number)),
        (Some(_), None) => LockState::Unclear,
    }
}

/// A Lease without a holder at this version. The numbers of all its holders were lower.
pub(super) fn free_at(version: u64) -> LockState {
    LockState::Free(Some(Number::of(version - 1)))
}

/// The writes of ten minutes, for a Lease with client-go's usual times. If another holder's term lies further back
/// between two terms of one identity, it is not found, and a token of the earlier term can be confirmed.
pub(super) const STEPS_MAX: usize = 300;
