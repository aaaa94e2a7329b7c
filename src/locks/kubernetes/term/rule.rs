//! Decides whether two states of a Kubernetes Lease belong to the same term, which is one holder's unbroken period.
//! `fencegate hold --follow` and a gate's settings `watch` and `confirm` all use this rule. This file does no I/O.
//!
//! Kubernetes doesn't say what a renewal may change, and the election libraries (electors) differ. So a write continues
//! the term unless [`has_term_ended`] says otherwise. If writes between two records are unknown, there may be no proof either
//! way. In that case `hold` ends the user's command, while the gate goes on accepting its token. So the gate never
//! refuses a token that `hold` still uses.

use std::time::Duration;

use crate::base::time::parse_rfc3339;
use crate::locks::kubernetes::record::LeaseRecord;

/// Whether the term of `earlier` is over at `later`, whatever was written between both.
pub(in crate::locks::kubernetes) fn has_term_ended(earlier: &LeaseRecord, later: &LeaseRecord) -> bool {
    let acquired = &earlier.spec.acquire_time;
    // A new `acquireTime` proves nothing if the holder writes one at each renewal.
    let is_rewritten = is_within_a_second(acquired, &earlier.spec.renew_time)
        || earlier.has_only_acquire_time() && later.has_only_acquire_time();
    let outlasts_renewals = !acquired.is_empty() && !is_rewritten;
    !has_same_holder(earlier, later)
        || outlasts_renewals && !is_within_a_second(acquired, &later.spec.acquire_time)
}

/// How the present holder's elector writes the Lease. This decides what two records prove about the writes between.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::locks::kubernetes) enum ElectorStyle {
    /// An acquisition changes `acquireTime` or `leaseTransitions`.
    Usual,
    /// The elector raises `leaseTransitions` at renewals too, as the Java client fabric8 5.12 does.
    CountsRenewals,
    /// The acquisition has left `acquireTime` as it was. A second acquisition may leave no trace at all.
    InheritsTime,
}

impl ElectorStyle {
    /// The style of a new holder. `former` is a record from before its term.
    pub(in crate::locks::kubernetes) fn of_acquisition(
        former: &LeaseRecord,
        record: &LeaseRecord,
    ) -> ElectorStyle {
        match former.uid == record.uid && former.spec.acquire_time == record.spec.acquire_time {
            true => ElectorStyle::InheritsTime,
            false => ElectorStyle::Usual,
        }
    }

    /// The updated style after two consecutive records, which have no write between them.
    pub(in crate::locks::kubernetes) fn after(self, last: &LeaseRecord, next: &LeaseRecord) -> ElectorStyle {
        match self {
            _ if has_term_ended(last, next) => ElectorStyle::of_acquisition(last, next),
            ElectorStyle::Usual if transitions_between(last, next) > Some(0) => ElectorStyle::CountsRenewals,
            style => style,
        }
    }

    /// Whether the records show that the term was not interrupted between them.
    pub(in crate::locks::kubernetes) fn proves_one_term(
        self,
        earlier: &LeaseRecord,
        later: &LeaseRecord,
    ) -> bool {
        match self {
            _ if earlier.version >= later.version => {
                earlier.version == later.version && earlier.has_same_uid_and_spec(later)
            }
            ElectorStyle::Usual => transitions_between(earlier, later) == Some(0),
            ElectorStyle::CountsRenewals => transitions_between(earlier, later) >= Some(0),
            ElectorStyle::InheritsTime => false,
        }
    }
}

/// The growth of `leaseTransitions`. `None` unless both records have the same holder and the same `acquireTime`.
fn transitions_between(earlier: &LeaseRecord, later: &LeaseRecord) -> Option<i64> {
    let old = &earlier.spec;
    let new = &later.spec;
    (has_same_holder(earlier, later) && !old.acquire_time.is_empty() && old.acquire_time == new.acquire_time)
        .then(|| new.lease_transitions.saturating_sub(old.lease_transitions))
}

fn has_same_holder(one: &LeaseRecord, other: &LeaseRecord) -> bool {
    one.uid == other.uid && one.holder() == other.holder()
}

/// Whether two times are at most a second apart. Electors read their clock twice for one write, and round a time that
/// they have read from the Lease.
fn is_within_a_second(one: &str, other: &str) -> bool {
    match [one, other].map(parse_rfc3339) {
        [Some(one), Some(other)] => one.max(other) <= one.min(other) + Duration::from_secs(1),
        _ => one == other,
    }
}
