//! What a gate knows of the numbers of a Lease's present term.
//!
//! `hold --lock` notes its number in the Lease. The number of another elector, under `hold --follow`, is the version
//! of one write of its term, and the Lease doesn't say which. But it is not below the term's first write, and the API
//! server shows that write until it compacts its history.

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
    /// The history has no more to tell about `before`.
    is_searched: bool,
    /// The holder has noted its number, and has not renewed in time.
    has_lapsed: bool,
}

impl Term {
    /// `last` is what was known before. `is_next` says that the Lease had no write between both.
    pub(super) fn new(record: Record, last: Option<Term>, is_next: bool, now: Moment) -> Term {
        // After a restore of etcd, the versions start lower.
        match last.filter(|last| last.record.version <= record.version) {
            Some(last) if last.record.is_unrenewed(&record) => Term { record, ..last },
            Some(last) if last.record.is_same_term(&record) => Term {
                record,
                renewed_at: now,
                has_lapsed: false,
                ..last
            },
            last => Term {
                before: is_next
                    .then(|| record.version - 1)
                    .or(last.map(|last| last.record.version)),
                record,
                renewed_at: now,
                is_searched: is_next,
                has_lapsed: false,
            },
        }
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
        !self.is_searched && state_of(&self.record) == LockState::Unclear
    }

    /// Looks for the term's first write, with one list for each bit of the version.
    pub(super) async fn search(&mut self, api: &Api) -> Result<(), Trouble> {
        let (mut low, mut high) = (self.before.unwrap_or(0), self.record.version);
        while low + 1 < high {
            let middle = low.midpoint(high);
            match self.at(api, middle).await? {
                Past::Within(version) => high = version.min(middle),
                Past::Outside => (low, self.before) = (middle, Some(middle)),
                Past::Unknown => low = middle,
            }
        }
        self.is_searched = true;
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
        match self.at(api, number).await? {
            Past::Within(version) => Ok(version == number),
            Past::Outside => Ok(false),
            Past::Unknown => {
                if self.needs_search() {
                    self.search(api).await?;
                }
                // A refusal could lock the true holder out for its whole term.
                Ok(number > self.before.unwrap_or(0))
            }
        }
    }

    async fn at(&self, api: &Api, version: u64) -> Result<Past, Trouble> {
        match api.list(Some(&self.record.name), Some(version)).await {
            Ok(listing) if listing.version == version => Ok(match listing.records.first() {
                Some(record) if record.is_same_term(&self.record) => Past::Within(record.version),
                _ => Past::Outside,
            }),
            Ok(_) | Err(WatchError::Compacted) => Ok(Past::Unknown),
            Err(WatchError::Trouble(trouble)) => Err(trouble),
        }
    }
}

/// The Lease at an earlier version of the cluster.
enum Past {
    /// It was in this term, and its last write had this version.
    Within(u64),
    Outside,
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
