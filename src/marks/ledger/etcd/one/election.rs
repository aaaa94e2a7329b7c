//! The leader election among gates with `store.active: one`: a standby becomes the owner of a key prefix in etcd by
//! creating the key `owner` with a lease.
//!
//! One transaction decides. It verifies that there is no other owner, and that the keys `marker` (how the last run
//! has ended) and `identity` (which cluster the prefix belongs to) have not changed since they were read.

use std::time::{Duration, Instant};

use etcd_client::{Compare, CompareOp, PutOptions, TxnOp, TxnResponse};

use crate::base::Moment;
use crate::base::backoff::Backoff;
use crate::base::clock::{boot_now, wall_ms};
use crate::decide::owner::{LeaseValidity, OwnerOverlap, Revision, RunMarker, take_over};
use crate::locks::random_id;
use crate::marks::ledger::etcd::cluster::{EtcdCluster, EtcdResponse, TxnParts, keys_read};
use crate::marks::ledger::etcd::error::EtcdError;
use crate::marks::ledger::etcd::leases::{OwnerLeases, revoke};
use crate::marks::ledger::etcd::prefix_state::{PrefixState, unchanged};
use crate::marks::ledger::etcd::term::{GrantedLease, OwnerTerm};
use crate::marks::ledger::etcd::values::{self, IdentityValue, MarkerValue, OwnerValue};

/// The result of an election that this gate has won.
pub(in crate::marks::ledger::etcd) struct ElectionWin {
    pub(in crate::marks::ledger::etcd) term: OwnerTerm,
    pub(in crate::marks::ledger::etcd) validity: LeaseValidity,
    /// How the previous run has ended. `None` if the prefix is new.
    pub(in crate::marks::ledger::etcd) found: Option<RunMarker>,
    /// The marker that this gate has written.
    pub(in crate::marks::ledger::etcd) written: RunMarker,
    /// When the response to the transaction arrived.
    pub(in crate::marks::ledger::etcd) answered_at: Instant,
}

/// Tries to become the owner of a prefix that had none. Returns `None` if another gate was faster.
pub(in crate::marks::ledger::etcd) async fn campaign(
    cluster: &EtcdCluster,
    prefix_state: &PrefixState,
    leases: &OwnerLeases,
) -> Result<Option<ElectionWin>, EtcdError> {
    let ttl = cluster.settings.ttl_seconds();
    // etcd starts the lease later than this, so counting from here is safe.
    let sent_at = boot_now();
    let granted = cluster.grant(ttl).await?;
    let lease = GrantedLease {
        id: granted.id(),
        ttl: Duration::from_secs(granted.ttl().unsigned_abs()),
    };
    leases.record_own(lease.id);
    let validity = LeaseValidity::granted(sent_at, lease.ttl);
    let marker = prefix_state.marker.as_ref().map(|marker| &marker.value);
    let overlap = OwnerOverlap::length(
        marker.map(MarkerValue::marker),
        marker.and_then(MarkerValue::owner_ttl),
        leases.longest_observed(),
        lease.ttl,
    );
    let won = elect(cluster, prefix_state, (lease, validity), overlap).await;
    if !matches!(won, Ok(Some(_))) {
        revoke(cluster, lease.id).await;
    }
    won
}

/// Sends the transaction that makes this gate the owner. Without a response, it is sent again for as long as the
/// lease is valid, because only a later attempt can show whether the first one has taken effect.
async fn elect(
    cluster: &EtcdCluster,
    prefix_state: &PrefixState,
    (lease, validity): (GrantedLease, LeaseValidity),
    overlap: Duration,
) -> Result<Option<ElectionWin>, EtcdError> {
    let id = random_id();
    let identity = match &prefix_state.identity {
        Some(identity) => identity.value.clone(),
        None => IdentityValue::new(prefix_state.origin.cluster, wall_ms()),
    };
    let found = prefix_state.marker.as_ref().map(|marker| marker.value.marker());
    let written = take_over(found, cluster.settings.settle_after.get()).marker;
    let owner_ttl = OwnerOverlap::since(Moment(0), overlap).to_record(lease.ttl, Moment(0));
    let marker = MarkerValue::new(written, owner_ttl, &id, wall_ms());
    let election = election_transaction(cluster, prefix_state, (&id, lease.id), &identity, &marker);
    let mut pause = Backoff::new(PAUSE_MIN, PAUSE_MAX);
    let response = loop {
        match cluster.write(election.clone()).await {
            Ok(response) => break response,
            Err(failure) if failure.is_cluster_wide() || !validity.holds(boot_now()) => {
                return Err(failure);
            }
            Err(_) => tokio::time::sleep(pause.next()).await,
        }
    };
    let made = if response.succeeded() {
        Some(response.origin()?.revision)
    } else {
        own_create_revision(&id, &response)
    };
    let Some(revision) = made else {
        return Ok(None);
    };
    // Record the identity even if this transaction has just created it. Otherwise this gate could not recognize
    // a later `fencegate store adopt`.
    cluster.history.lock().set_identity(&identity);
    Ok(Some(ElectionWin {
        term: OwnerTerm::new(id, lease, Revision(revision), validity.until(), overlap),
        validity,
        found,
        written,
        answered_at: Instant::now(),
    }))
}

fn election_transaction(
    cluster: &EtcdCluster,
    prefix_state: &PrefixState,
    (id, lease): (&str, i64),
    identity: &IdentityValue,
    marker: &MarkerValue,
) -> TxnParts {
    let now = wall_ms();
    let keys = &cluster.keys;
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
    if prefix_state.identity.is_none() {
        writes.push(TxnOp::put(keys.identity(), values::json(identity), None));
    }
    TxnParts {
        when: vec![
            Compare::create_revision(keys.owner(), CompareOp::Equal, 0),
            unchanged(keys.marker(), prefix_state.marker.as_ref()),
            unchanged(keys.identity(), prefix_state.identity.as_ref()),
        ],
        then: writes,
        otherwise: vec![TxnOp::get(keys.owner(), None)],
    }
}

/// The revision at which this gate has created the owner's key, if an earlier attempt without a response has
/// taken effect.
fn own_create_revision(id: &str, response: &TxnResponse) -> Option<i64> {
    let owner = keys_read(response).next()??;
    let value: OwnerValue = values::read(owner.value()).ok()?;
    (value.id == id).then(|| owner.create_revision())
}

const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
