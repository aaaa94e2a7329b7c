//! Decides when a Kubernetes Lease has expired, so that a waiting `fencegate hold` may acquire it. This file does no
//! I/O.
//!
//! A Lease has expired when this process has seen no renewal for the holder's duration, on its own clock. The times
//! in the Lease come from another machine's clock, so they never make it count as free.

use std::time::{Duration, SystemTime};

use super::record::LeaseRecord;
use crate::base::Moment;
use crate::base::time::parse_rfc3339;

/// Tracks the expiry of a Lease across the polls of a waiting client.
#[derive(Default)]
pub(super) struct ExpiryTracker {
    /// The last record with a holder, and when it expires.
    held: Option<(LeaseRecord, Moment)>,
    /// Until this moment, the holder of a deleted Lease may still believe that it holds the lock.
    deleted_holder_until: Option<Moment>,
}

/// The result of one poll of a Lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ExpiryStatus {
    /// The time until the Lease may be acquired, unless it is renewed.
    pub(super) left: Duration,
    /// Another client has acquired, renewed or released the Lease since the last poll.
    pub(super) has_live_holder: bool,
}

impl ExpiryTracker {
    /// Applies the result of a poll. `now` must be a moment after the response. `usual` is the duration for a holder
    /// that names none.
    pub(super) fn update(
        &mut self,
        found: Option<&LeaseRecord>,
        now: Moment,
        usual: Duration,
    ) -> ExpiryStatus {
        let end_of = |record: &LeaseRecord| now.plus(record.duration().unwrap_or(usual));
        let mut has_live_holder = false;
        if let Some((before, _)) = self
            .held
            .take_if(|(before, _)| found.is_none_or(|found| !found.has_same_uid_and_spec(before)))
        {
            has_live_holder = found.is_some_and(|found| found.uid == before.uid);
            if !has_live_holder {
                // The Lease may have been renewed just before its deletion, so the whole duration starts now.
                self.deleted_holder_until = self.deleted_holder_until.max(Some(end_of(&before)));
            }
        }
        if self.held.is_none() {
            self.held = found
                .filter(|found| found.holder().is_some())
                .map(|found| (found.clone(), end_of(found)));
        }
        let end = self
            .deleted_holder_until
            .max(self.held.as_ref().map(|(_, end)| *end));
        ExpiryStatus {
            left: end
                .filter(|end| *end > now)
                .map_or(Duration::ZERO, |end| end.since(now)),
            has_live_holder,
        }
    }
}

/// Whether the Lease's own timestamp shows a recent renewal. A client that doesn't wait may give up on `true`. But
/// `false` never allows the client to acquire the Lease, because the timestamp comes from another clock.
pub(super) fn seems_renewed(record: &LeaseRecord, now: SystemTime, usual: Duration) -> bool {
    let duration = record
        .duration()
        .unwrap_or_else(|| usual.max(implicit_duration(record)));
    record.holder().is_some() && age(record, now).is_some_and(|age| age < duration)
}

/// How long a client with this ttl waits for a holder that names no duration.
pub(super) fn fallback_duration(record: &LeaseRecord, now: SystemTime, ttl: Duration) -> Duration {
    let left = implicit_duration(record).saturating_sub(age(record, now).unwrap_or_default());
    left.max(ttl)
}

/// The lease duration that the holder's election library uses but doesn't write into the Lease. Zero if it is unknown.
fn implicit_duration(record: &LeaseRecord) -> Duration {
    if record.has_only_acquire_time() {
        PEKKO_TIMEOUT
    } else {
        Duration::ZERO
    }
}

/// The distance between `now` and the time that the holder has written at its last renewal.
fn age(record: &LeaseRecord, now: SystemTime) -> Option<Duration> {
    let time = match record.has_only_acquire_time() {
        true => &record.spec.acquire_time,
        false => &record.spec.renew_time,
    };
    let renewed = parse_rfc3339(time)?;
    // A time far in the future counts as old too. Otherwise it would keep a dead holder alive.
    Some(
        now.duration_since(renewed)
            .unwrap_or_else(|ahead| ahead.duration()),
    )
}

/// The default `heartbeat-timeout` of Apache Pekko. Pekko renews only every 12 s, so a client that waited only for a
/// short ttl would acquire a Lease that is still held.
const PEKKO_TIMEOUT: Duration = Duration::from_secs(120);

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use serde_json::json;

    use super::{ExpiryTracker, LeaseRecord, seems_renewed};
    use crate::base::Moment;

    const USUAL: Duration = Duration::from_secs(7);

    fn lease(uid: &str, holder: &str, seconds: i64, renewed: &str) -> LeaseRecord {
        let metadata = json!({ "name": "a", "uid": uid, "resourceVersion": "5" });
        let spec = json!({ "holderIdentity": holder, "leaseDurationSeconds": seconds, "renewTime": renewed });
        LeaseRecord::read(json!({ "metadata": metadata, "spec": spec }))
            .unwrap()
            .unwrap()
    }

    /// Each step has the time in seconds, the Lease at that time, and the expected seconds until its expiry.
    #[track_caller]
    fn assert_left(steps: &[(u64, Option<&LeaseRecord>, u64)]) {
        let mut waiting = ExpiryTracker::default();
        for &(second, found, left) in steps {
            let look = waiting.update(found, Moment(second * 1_000_000_000), USUAL);
            assert_eq!(look.left.as_secs(), left, "at second {second}");
        }
    }

    #[test]
    fn the_time_counts_from_the_last_renewal_that_was_seen() {
        let first = lease("u", "x", 10, "1");
        let renewed = lease("u", "x", 10, "2");
        let labelled = LeaseRecord {
            version: 9,
            ..renewed.clone()
        };
        assert_left(&[
            (0, Some(&first), 10),
            (4, Some(&first), 6),
            (30, Some(&renewed), 10),
            (41, Some(&labelled), 0),
        ]);
        assert_left(&[(0, Some(&first), 10), (1, Some(&lease("u", "", 10, "2")), 0)]);
        assert_left(&[(0, Some(&lease("u", "x", 0, "1")), 7)]);
    }

    #[test]
    fn the_holder_of_a_deleted_lease_gets_its_whole_time() {
        let held = lease("u", "x", 10, "1");
        let anew = lease("v", "", 1, "1");
        assert_left(&[
            (0, None, 0),
            (1, Some(&held), 10),
            (9, None, 10),
            (12, Some(&anew), 7),
            (19, None, 0),
        ]);
        assert_left(&[(0, Some(&held), 10), (1, Some(&anew), 10)]);
    }

    #[test]
    fn only_a_time_near_our_own_seems_to_be_a_renewal() {
        for (renewed, seems) in [
            ("00:00:55", true),
            ("00:01:05", true),
            ("00:00:45", false),
            ("09:00:00", false),
            ("", false),
        ] {
            let record = lease("u", "x", 10, &format!("1970-01-01T{renewed}.000000Z"));
            assert_eq!(
                seems_renewed(&record, UNIX_EPOCH + Duration::from_secs(60), USUAL),
                seems,
                "{renewed}"
            );
        }
    }
}
