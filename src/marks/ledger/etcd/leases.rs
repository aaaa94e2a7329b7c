//! Renews and revokes etcd leases. The *owner*, the one gate that admits writes, holds the key `owner` with a lease,
//! and records the lease's length in the key `marker`. If it has not, a standby gate asks etcd for that length. After a
//! take-over, the length tells how long the old owner may still send writes.

use std::cell::Cell;
use std::time::Duration;

use super::cluster::EtcdCluster;
use super::error::EtcdError;
use super::settings::DEADLINE;
use super::values::MarkerValue;

/// What this gate knows about the leases on the owner's key: its own, and those of other owners.
#[derive(Debug, Default)]
pub(super) struct OwnerLeases {
    /// The lease with which this gate was last the owner, or has last tried to take over.
    own: Cell<Option<i64>>,
    /// The latest lease whose length was read from etcd.
    last_read_lease: Cell<Option<i64>>,
    longest_observed: Cell<Duration>,
}

impl OwnerLeases {
    pub(super) fn record_own(&self, lease: i64) {
        self.own.set(Some(lease));
    }

    /// The longest lease of an owner that has not recorded it in the marker. Zero if none was seen.
    pub(super) fn longest_observed(&self) -> Duration {
        self.longest_observed.get()
    }

    /// Revokes the current owner's lease if it is an old lease of this gate. Otherwise reads the lease's length from
    /// etcd, unless the marker has it. Call this only while the gate is a standby.
    pub(super) async fn inspect_owner_lease(
        &self,
        cluster: &EtcdCluster,
        lease: i64,
        marker: Option<&MarkerValue>,
    ) {
        let recorded = marker.and_then(MarkerValue::owner_ttl);
        if self.own.get() == Some(lease) {
            // This gate could not revoke its old lease while etcd was unreachable, and a new leader of etcd has
            // renewed it. No gate could admit writes until it expires.
            revoke(cluster, lease).await;
        } else if recorded.is_none() && self.last_read_lease.get() != Some(lease) {
            self.read_granted_ttl(cluster, lease).await;
        }
    }

    async fn read_granted_ttl(&self, cluster: &EtcdCluster, lease: i64) {
        let response = cluster.request_unchecked(cluster.preferred(), DEADLINE, async |mut client| {
            client.lease_time_to_live(lease, None).await
        });
        match response.await {
            Ok(response) => {
                let granted = Duration::from_secs(u64::try_from(response.granted_ttl()).unwrap_or(0));
                self.longest_observed.set(self.longest_observed().max(granted));
                self.last_read_lease.set(Some(lease));
            }
            Err(failure) => tracing::debug!(%failure, "the owner's lease could not be read; trying again"),
        }
    }
}

/// Renews a lease for its full time to live, at one member.
///
/// Each renewal opens a new stream. On a stream that stays open, etcd's gRPC proxy answers only once in a third of
/// the lease, and keeps renewing for a gate that is paused.
pub(super) async fn keep_alive(
    cluster: &EtcdCluster,
    at: usize,
    lease: i64,
    deadline: Duration,
) -> Result<(), EtcdError> {
    let renewing = cluster.request_unchecked(at, deadline.max(KEEP_ALIVE_MIN), async move |mut client| {
        client.lease_keep_alive(lease).await.map(drop)
    });
    Box::pin(renewing).await
}

/// Revokes a lease. If that fails, the lease expires by itself.
pub(super) async fn revoke(cluster: &EtcdCluster, lease: i64) {
    for at in cluster.members_in_order() {
        let revoked = cluster
            .request_unchecked(at, DEADLINE, async move |mut client| {
                client.lease_revoke(lease).await
            })
            .await;
        match revoked {
            Ok(_) | Err(EtcdError::LeaseGone) => return,
            Err(failure) => tracing::debug!(%failure, "a lease was not given back; it runs out by itself"),
        }
    }
}

/// The shortest timeout of a renewal, because etcd's gRPC proxy forwards renewals only twice a second.
const KEEP_ALIVE_MIN: Duration = Duration::from_millis(750);
