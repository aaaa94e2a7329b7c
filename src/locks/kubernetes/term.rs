//! What a gate knows of the numbers of a Lease's present term.
//!
//! `hold --lock` notes its number in the Lease. The number of another elector, under `hold --follow`, is the version
//! of one write of its term, and the Lease doesn't say which. But it is not below the term's first write, and the API
//! server shows that write until it compacts its history.

pub(super) mod rule;

use self::rule::{ElectorStyle, has_ended};
use super::api::{LeaseApi, LeaseWatchError};
use super::record::LeaseRecord;
use crate::base::Moment;
use crate::locks::{LockError, LockState, LockToken};

/// A Lease as it was seen last.
pub(super) struct LeaseTerm {
    pub(super) record: LeaseRecord,
    /// When the last renewal was seen.
    renewed_at: Moment,
    /// A version at which this term had not begun.
    before: Option<u64>,
    /// The history up to this version has no more to tell about `before`.
    searched_to: u64,
    style: ElectorStyle,
    /// The holder has noted its number, and has not renewed in time.
    has_expired: bool,
}

impl LeaseTerm {
    /// `last` is what was known before. `is_next` says that the Lease had no write between both.
    pub(super) fn new(record: LeaseRecord, last: Option<LeaseTerm>, is_next: bool, now: Moment) -> LeaseTerm {
        // After a restore of etcd, the versions start lower.
        match last.filter(|last| last.record.version <= record.version) {
            Some(last) if !has_ended(&last.record, &record) => last.continue_with(record, is_next, now),
            last => LeaseTerm {
                style: last.as_ref().map_or(ElectorStyle::Usual, |last| {
                    ElectorStyle::of_acquisition(&last.record, &record)
                }),
                before: is_next
                    .then(|| record.version - 1)
                    .or(last.map(|last| last.record.version)),
                searched_to: if is_next { record.version } else { 0 },
                record,
                renewed_at: now,
                has_expired: false,
            },
        }
    }

    /// The Lease has the same holder. If another may have had it in between, that is left to a search.
    fn continue_with(mut self, record: LeaseRecord, is_next: bool, now: Moment) -> LeaseTerm {
        if is_next {
            self.style = self.style.after(&self.record, &record);
        }
        if self.searched_to == self.record.version
            && (is_next || self.style.proves_one_term(&self.record, &record))
        {
            self.searched_to = record.version;
        }
        if !self.record.is_unrenewed(&record) {
            (self.renewed_at, self.has_expired) = (now, false);
        }
        LeaseTerm { record, ..self }
    }

    /// The state with a lower bound in place of the holder's number.
    pub(super) fn state(&self) -> LockState {
        match (state_of(&self.record), self.before) {
            (LockState::Held(token), _) if self.has_expired => LockState::Free(Some(token)),
            (LockState::Unclear, Some(before)) => LockState::Held(LockToken::of(before + 1)),
            (state, _) => state,
        }
    }

    pub(super) fn needs_search(&self) -> bool {
        self.searched_to < self.record.version && state_of(&self.record) == LockState::Unclear
    }

    /// Looks for the term's first write.
    pub(super) async fn search(&mut self, api: &LeaseApi) -> Result<(), LockError> {
        let oldest = self.bisect(api).await?;
        self.walk_back(api, &oldest).await?;
        self.searched_to = self.record.version;
        Ok(())
    }

    /// Finds the oldest record that may be of this term, with one list for each bit of the version.
    async fn bisect(&mut self, api: &LeaseApi) -> Result<LeaseRecord, LockError> {
        let mut low = self.before.unwrap_or(0).max(self.searched_to.saturating_sub(1));
        let mut oldest = self.record.clone();
        while low + 1 < oldest.version {
            let middle = low.midpoint(oldest.version);
            match self.state_at(api, middle, &oldest).await? {
                PastState::SameHolder(record) => oldest = *record,
                PastState::BeforeTerm(style) => {
                    (low, self.before, self.style) = (middle, Some(middle), style)
                }
                PastState::Unknown => low = middle,
            }
        }
        Ok(oldest)
    }

    /// A bisection can jump over another holder's term. This reads one write after the other, until that is ruled out.
    async fn walk_back(&mut self, api: &LeaseApi, oldest: &LeaseRecord) -> Result<(), LockError> {
        let mut next = self.record.clone();
        for _ in 0..STEPS_MAX {
            if next.version <= oldest.version || self.style.proves_one_term(oldest, &next) {
                break;
            }
            match self.state_at(api, next.version - 1, &next).await? {
                PastState::SameHolder(record) => {
                    (self.style, next) = (self.style.after(&record, &next), *record)
                }
                PastState::BeforeTerm(style) => {
                    (self.before, self.style) = (Some(next.version - 1), style);
                    break;
                }
                PastState::Unknown => break,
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
        is_over && !self.has_expired && self.record.published_token().is_some()
    }

    /// Notes what a read has shown that began when the term was overdue. False if the Lease has changed.
    pub(super) fn confirm_expiry(&mut self, found: Option<&LeaseRecord>) -> bool {
        self.has_expired = found.is_some_and(|found| found.is_unrenewed(&self.record));
        self.has_expired
    }

    /// Whether the holder can have this number.
    pub(super) async fn may_have_token(&mut self, api: &LeaseApi, token: u64) -> Result<bool, LockError> {
        let state = state_of(&self.record);
        if state != LockState::Unclear {
            return Ok(state == LockState::Held(LockToken::of(token)));
        }
        if token >= self.record.version || token <= self.before.unwrap_or(0) {
            return Ok(token == self.record.version);
        }
        match self.state_at(api, token, &self.record).await? {
            PastState::SameHolder(record) if record.version != token => return Ok(false),
            PastState::BeforeTerm(_) => return Ok(false),
            PastState::SameHolder(_) | PastState::Unknown => {}
        }
        if self.needs_search() {
            self.search(api).await?;
        }
        // Where the history is gone, a refusal could lock the true holder out for its whole term.
        Ok(token > self.before.unwrap_or(0))
    }

    /// Compares the Lease at a version with a later record.
    async fn state_at(
        &self,
        api: &LeaseApi,
        version: u64,
        later: &LeaseRecord,
    ) -> Result<PastState, LockError> {
        match api.list(Some(&later.name), Some(version)).await {
            Ok(mut listing) if listing.version == version => Ok(match listing.records.pop() {
                Some(record) if record.version > version => PastState::Unknown,
                Some(record) if has_ended(&record, later) => {
                    PastState::BeforeTerm(ElectorStyle::of_acquisition(&record, later))
                }
                Some(record) => PastState::SameHolder(Box::new(record)),
                None => PastState::BeforeTerm(ElectorStyle::Usual),
            }),
            Ok(_) | Err(LeaseWatchError::Compacted) => Ok(PastState::Unknown),
            Err(LeaseWatchError::Service(error)) => Err(error),
        }
    }
}

/// The Lease at an earlier version of the cluster.
enum PastState {
    /// It was in this term, or in an earlier one of the same identity.
    SameHolder(Box<LeaseRecord>),
    /// The term had not begun. Its take shows this habit.
    BeforeTerm(ElectorStyle),
    Unknown,
}

/// What one record proves.
pub(super) fn state_of(record: &LeaseRecord) -> LockState {
    match (record.holder(), record.published_token()) {
        (None, _) => free_at(record.version),
        (Some(_), Some(token)) => LockState::Held(LockToken::of(token)),
        (Some(_), None) => LockState::Unclear,
    }
}

/// A Lease without a holder at this version. The numbers of all its holders were lower.
pub(super) fn free_at(version: u64) -> LockState {
    LockState::Free(Some(LockToken::of(version - 1)))
}

/// The writes of ten minutes, for a Lease with client-go's usual times. If another holder's term lies further back
/// between two terms of one identity, it is not found, and a token of the earlier term can be confirmed.
pub(super) const STEPS_MAX: usize = 300;
