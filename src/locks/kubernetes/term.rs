//! Works out, for a gate, which tokens belong to the present term of a Kubernetes Lease. A term is one holder's
//! unbroken period, and a token is the `resourceVersion` of a write.
//!
//! `hold --lock` publishes its token in the Lease. Under `hold --follow`, the user's program writes the Lease with its
//! own election library (the elector). Its token is the version of one write of its term, and the Lease doesn't say
//! which. But the token is not below the term's first write. The gate can search for that write until the API server
//! compacts its history.

pub(super) mod rule;

use self::rule::{ElectorStyle, has_term_ended};
use super::api::{LeaseApi, LeaseWatchError};
use super::record::LeaseRecord;
use crate::base::Moment;
use crate::locks::{LockError, LockState, LockToken};

/// The last known state of a Lease, and what is known about the start of its term.
pub(super) struct LeaseTerm {
    pub(super) record: LeaseRecord,
    /// When the last renewal was seen.
    renewed_at: Moment,
    /// The latest known version at which this term had not begun. All tokens of the term are higher.
    before: Option<u64>,
    /// The history up to this version has been searched, and can't improve `before`.
    searched_to: u64,
    style: ElectorStyle,
    /// The holder has published its token, and has not renewed in time.
    has_expired: bool,
}

impl LeaseTerm {
    /// Combines a new record with `last`, which is what was known about the Lease before. `is_next` says that the Lease
    /// had no write between the two.
    pub(super) fn new(record: LeaseRecord, last: Option<LeaseTerm>, is_next: bool, now: Moment) -> LeaseTerm {
        // After a restore of etcd, the versions start lower.
        match last.filter(|last| last.record.version <= record.version) {
            Some(last) if !has_term_ended(&last.record, &record) => last.continue_with(record, is_next, now),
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

    /// Adds a later record with the same holder. If another holder may have come in between, a later search checks that.
    fn continue_with(mut self, record: LeaseRecord, is_next: bool, now: Moment) -> LeaseTerm {
        if is_next {
            self.style = self.style.after(&self.record, &record);
        }
        if self.searched_to == self.record.version
            && (is_next || self.style.proves_one_term(&self.record, &record))
        {
            self.searched_to = record.version;
        }
        if !self.record.has_same_uid_and_spec(&record) {
            self.renewed_at = now;
            self.has_expired = false;
        }
        LeaseTerm { record, ..self }
    }

    /// The lock's state. If the holder has published no token, a lower bound stands in for it, where one is known.
    pub(super) fn state(&self) -> LockState {
        match (state_of(&self.record), self.before) {
            (LockState::Held(token), _) if self.has_expired => LockState::Free(Some(token)),
            (LockState::Unclear, Some(before)) => LockState::Held(LockToken::of(before + 1)),
            (state, _) => state,
        }
    }

    /// Whether the holder has published no token, and a search of the history may improve the lower bound.
    pub(super) fn needs_search(&self) -> bool {
        self.searched_to < self.record.version && state_of(&self.record) == LockState::Unclear
    }

    /// Searches the server's history for the term's first write.
    pub(super) async fn search(&mut self, api: &LeaseApi) -> Result<(), LockError> {
        let oldest = self.bisect(api).await?;
        self.walk_back(api, &oldest).await?;
        self.searched_to = self.record.version;
        Ok(())
    }

    /// Finds the oldest record that may belong to this term, by a binary search with one list request for each step.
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

    /// Reads the writes backwards, one by one, until it is certain that no other holder came after `oldest`. The binary
    /// search alone can jump over another holder's term.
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
                    self.before = Some(next.version - 1);
                    self.style = style;
                    break;
                }
                PastState::Unknown => break,
            }
        }
        Ok(())
    }

    /// Whether the Lease has expired by this gate's clock, and its holder is `hold --lock`. Only that holder is known to
    /// give up at the expiry. Another elector may go on with its term.
    pub(super) fn is_overdue(&self, now: Moment) -> bool {
        let is_over = self
            .record
            .duration()
            .is_some_and(|time| now >= self.renewed_at.plus(time));
        is_over && !self.has_expired && self.record.published_token().is_some()
    }

    /// Marks the term as expired if `found` shows no renewal, and returns whether it did. The read of `found` must have
    /// begun when the term was overdue.
    pub(super) fn confirm_expiry(&mut self, found: Option<&LeaseRecord>) -> bool {
        self.has_expired = found.is_some_and(|found| found.has_same_uid_and_spec(&self.record));
        self.has_expired
    }

    /// Whether this token can belong to the present holder.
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
        // If the history is gone, the token is accepted. A refusal could lock the true holder out for its whole term.
        Ok(token > self.before.unwrap_or(0))
    }

    /// Reads the Lease as it was at `version`, and compares it with a later record.
    async fn state_at(
        &self,
        api: &LeaseApi,
        version: u64,
        later: &LeaseRecord,
    ) -> Result<PastState, LockError> {
        match api.list(Some(&later.name), Some(version)).await {
            Ok(mut listing) if listing.version == version => Ok(match listing.records.pop() {
                Some(record) if record.version > version => PastState::Unknown,
                Some(record) if has_term_ended(&record, later) => {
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
    /// The Lease was in this term, or in an earlier term of the same identity.
    SameHolder(Box<LeaseRecord>),
    /// The term had not begun. The value is the elector's style, as its acquisition shows it.
    BeforeTerm(ElectorStyle),
    /// The server can't show the Lease at that version.
    Unknown,
}

/// The lock's state as far as one record proves it.
pub(super) fn state_of(record: &LeaseRecord) -> LockState {
    match (record.holder(), record.published_token()) {
        (None, _) => free_at(record.version),
        (Some(_), Some(token)) => LockState::Held(LockToken::of(token)),
        (Some(_), None) => LockState::Unclear,
    }
}

/// The state of a Lease that has no holder at this version. The tokens of all its earlier holders were lower.
pub(super) fn free_at(version: u64) -> LockState {
    LockState::Free(Some(LockToken::of(version - 1)))
}

/// How many writes are read backwards at most. That is ten minutes for a Lease with client-go's usual times.
/// Suppose that one identity had two terms, with another holder between them. If that holder's term lies further back,
/// the search misses it. A token of the identity's earlier term can then be confirmed.
pub(super) const STEPS_MAX: usize = 300;
