//! Renews leases and gives them back. A standby instance also measures those that it sees on the owner's key.

use std::cell::Cell;
use std::time::Duration;

use super::cluster::EtcdCluster;
use super::error::EtcdError;
use super::settings::DEADLINE;
use super::values::MarkerValue;

/// The leases of this instance and of other owners.
#[derive(Debug, Default)]
pub(super) struct OwnerLeases {
    /// The lease of this instance's latest tenure, or of its latest attempt to take over.
    own: Cell<Option<i64>>,
    /// The latest lease whose length was asked for.
    measured: Cell<Option<i64>>,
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

    /// Looks at the lease of the present owner. Call it only while this instance stands by.
    pub(super) async fn inspect_owner_lease(
        &self,
        cluster: &EtcdCluster,
        lease: i64,
        marker: Option<&MarkerValue>,
    ) {
        let recorded = marker.and_then(MarkerValue::owner_ttl);
        if self.own.get() == Some(lease) {
            // The lease could not be given back while etcd was unreachable, and a new leader of etcd has renewed it.
            // Nobody could write until it runs out.
            revoke(cluster, lease).await;
        } else if recorded.is_none() && self.measured.get() != Some(lease) {
            self.measure(cluster, lease).await;
        }
    }

    async fn measure(&self, cluster: &EtcdCluster, lease: i64) {
        let response = cluster.request_unchecked(cluster.preferred(), DEADLINE, async |mut client| {
            client.lease_time_to_live(lease, None).await
        });
        match response.await {
            Ok(response) => {
                let granted = Duration::from_secs(u64::try_from(response.granted_ttl()).unwrap_or(0));
                self.longest_observed.set(self.longest_observed().max(granted));
                self.measured.set(Some(lease));
            }
            Err(failure) => tracing::debug!(%failure, "the owner's lease could not be read; trying again"),
        }
    }
}

/// Renews a lease at one member, for as long as it was granted.
///
/// Each renewal has a stream of its own. On an open stream, etcd's gRPC proxy answers only once in a third of the
/// lease, and goes on renewing for an instance that is paused.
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

/// Gives a lease back. If that fails, the lease runs out by itself.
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

/// etcd's gRPC proxy passes renewals on only twice a second.
const KEEP_ALIVE_MIN: Duration = Duration::from_millis(750);
