//! How an instance becomes the owner of a prefix that has none.
//!
//! Only transactions decide. The one that makes an instance the owner verifies that there is no other owner,
//! and that the marker and the identity have not changed since they were read.

use std::time::{Duration, Instant};

use etcd_client::{Compare, CompareOp, PutOptions, TxnOp, TxnResponse};

use crate::base::Moment;
use crate::base::clock::{boot_now, wall_ms};
use crate::base::pause::Pause;
use crate::decide::owner::{Marker, Overlap, Revision, Validity, take_over};
use crate::locks::random_id;
use crate::marks::ledger::etcd::cluster::{Answer, Cluster, Parts, keys_read};
use crate::marks::ledger::etcd::failure::Failure;
use crate::marks::ledger::etcd::leases::{Leases, revoke};
use crate::marks::ledger::etcd::standby::{Seen, unchanged};
use crate::marks::ledger::etcd::tenure::{Lease, Tenure};
use crate::marks::ledger::etcd::values::{self, IdentityValue, MarkerValue, OwnerValue};

/// This instance has become the owner.
pub(in crate::marks::ledger::etcd) struct Won {
    pub(in crate::marks::ledger::etcd) tenure: Tenure,
    pub(in crate::marks::ledger::etcd) validity: Validity,
    /// What the earlier run has left.
    pub(in crate::marks::ledger::etcd) found: Option<Marker>,
    /// The marker that this instance has written.
    pub(in crate::marks::ledger::etcd) written: Marker,
    /// When the answer to the transaction came.
    pub(in crate::marks::ledger::etcd) answered_at: Instant,
}

/// Tries to become the owner of a prefix that had none. `None` if another instance was faster.
pub(in crate::marks::ledger::etcd) async fn stand(
    cluster: &Cluster,
    seen: &Seen,
    leases: &Leases,
) -> Result<Option<Won>, Failure> {
    let ttl = cluster.settings.ttl_seconds();
    // The lease counts from before its request is sent.
    let sent_at = boot_now();
    let granted = cluster.grant(ttl).await?;
    let lease = Lease {
        id: granted.id(),
        ttl: Duration::from_secs(granted.ttl().unsigned_abs()),
    };
    leases.note_own(lease.id);
    let validity = Validity::granted(sent_at, lease.ttl);
    let marker = seen.marker.as_ref().map(|marker| &marker.value);
    let overlap = Overlap::length(
        marker.map(MarkerValue::marker),
        marker.and_then(MarkerValue::owner_ttl),
        leases.longest_observed(),
        lease.ttl,
    );
    let won = elect(cluster, seen, (lease, validity), overlap).await;
    if !matches!(won, Ok(Some(_))) {
        revoke(cluster, lease.id).await;
    }
    won
}

/// Sends the transaction that makes this instance the owner. If there is no answer, it is sent again for as
/// long as the lease holds: only what a later one reads tells whether the first has taken effect.
async fn elect(
    cluster: &Cluster,
    seen: &Seen,
    (lease, validity): (Lease, Validity),
    overlap: Duration,
) -> Result<Option<Won>, Failure> {
    let id = random_id();
    let identity = match &seen.identity {
        Some(identity) => identity.value.clone(),
        None => IdentityValue::new(seen.origin.cluster, wall_ms()),
    };
    let found = seen.marker.as_ref().map(|marker| marker.value.marker());
    let written = take_over(found, cluster.settings.settle_after.get()).marker;
    let owner_ttl = Overlap::since(Moment(0), overlap).to_record(lease.ttl, Moment(0));
    let marker = MarkerValue::new(written, owner_ttl, &id, wall_ms());
    let election = election(cluster, seen, (&id, lease.id), &identity, &marker);
    let mut pause = Pause::new(PAUSE_MIN, PAUSE_MAX);
    let answer = loop {
        match cluster.write(election.clone()).await {
            Ok(answer) => break answer,
            Err(failure) if failure.is_of_the_cluster() || !validity.holds(boot_now()) => {
                return Err(failure);
            }
            Err(_) => tokio::time::sleep(pause.next()).await,
        }
    };
    let made = if answer.succeeded() {
        Some(answer.origin()?.revision)
    } else {
        made_by(&id, &answer)
    };
    let Some(revision) = made else {
        return Ok(None);
    };
    // Noted also if this transaction has made the identity. Otherwise a later adoption could not be
    // recognized.
    cluster.history.lock().belongs_to(&identity);
    Ok(Some(Won {
        tenure: Tenure::new(id, lease, Revision(revision), validity.until(), overlap),
        validity,
        found,
        written,
        answered_at: Instant::now(),
    }))
}

fn election(
    cluster: &Cluster,
    seen: &Seen,
    (id, lease): (&str, i64),
    identity: &IdentityValue,
    marker: &MarkerValue,
) -> Parts {
    let (now, keys) = (wall_ms(), &cluster.keys);
    let owner = OwnerValue {
        format: values::FORMAT,
        id: id.to_owned(),
        who: cluster.settings.instance.clone(),
        since_ms: now,
    };
    let leased = PutOptions::new().with_lease(lease);
    let mut writes = vec![
        TxnOp::put(keys.owner(), values::json(&owner), Some(leased)),
        TxnOp::put(keys.marker(), values::json(marker), None),
    ];
    if seen.identity.is_none() {
        writes.push(TxnOp::put(keys.identity(), values::json(identity), None));
    }
    Parts {
        when: vec![
            Compare::create_revision(keys.owner(), CompareOp::Equal, 0),
            unchanged(keys.marker(), seen.marker.as_ref()),
            unchanged(keys.identity(), seen.identity.as_ref()),
        ],
        then: writes,
        otherwise: vec![TxnOp::get(keys.owner(), None)],
    }
}

/// The revision at which this instance made the owner's key, if an earlier attempt without an answer has
/// taken effect.
fn made_by(id: &str, answer: &TxnResponse) -> Option<i64> {
    let owner = keys_read(answer).next()??;
    let value: OwnerValue = values::read(owner.value()).ok()?;
    (value.id == id).then(|| owner.create_revision())
}

const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
