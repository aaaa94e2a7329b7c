//! Logs a warning for versions of etcd that are unsupported, or whose leader can revoke healthy leases after a pause or
//! a slow disk. That bug doesn't break the fencing, but it can make another gate take over without need.

use std::sync::Arc;
use std::time::Duration;

use super::cluster::EtcdCluster;
use super::error::EtcdError;
use super::settings::DEADLINE;
use crate::base::backoff::Backoff;
use crate::clients::versions::ServerVersion;
use crate::clients::warnings::warn_if_old;

/// Requests a member's version until it answers, and warns if that version is too old or has the bug.
pub(super) async fn check(cluster: Arc<EtcdCluster>, at: usize) {
    let endpoint = &cluster.settings.endpoints[at];
    let mut pause = Backoff::new(PAUSE_MIN, PAUSE_MAX);
    let status = loop {
        match cluster
            .request_unchecked(at, DEADLINE, async |mut client| client.status().await)
            .await
        {
            Ok(status) => break status,
            Err(EtcdError::Denied(why)) => {
                return tracing::debug!(endpoint, why, "etcd doesn't tell its version");
            }
            Err(_) => tokio::time::sleep(pause.next()).await,
        }
    };
    let version = ServerVersion::of_etcd(status.version());
    if version.as_ref().is_some_and(ServerVersion::is_too_old) {
        warn_if_old(version, endpoint);
    } else if revokes_leases_early(status.version()) {
        tracing::warn!(
            endpoint,
            version = status.version(),
            "this version of etcd can revoke leases early after a pause of its leader; then another gate takes \
             over without need, and new holders wait for owner_ttl and settle_after. This is rarer, but still \
             possible, in etcd 3.4.31, 3.5.13 and later: upgrade etcd"
        );
    }
}

/// Whether this version lacks the fix that etcd's changelog lists under 3.4.31 and 3.5.13. The fix makes the bug rarer.
/// Returns false if the text is not a version.
fn revokes_leases_early(version: &str) -> bool {
    let mut numbers = version
        .split(['.', '-', '+'])
        .map(|part| part.parse::<u32>().ok());
    let mut next = || numbers.next().flatten();
    let (Some(major), Some(minor), Some(patch)) = (next(), next(), next()) else {
        return false;
    };
    let version = (major, minor, patch);
    version < (3, 4, 31) || ((3, 5, 0)..(3, 5, 13)).contains(&version)
}

const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use super::revokes_leases_early;

    #[test]
    fn versions_before_the_fix_of_their_series_have_the_fault() {
        for version in ["3.3.27", "3.4.9", "3.4.30", "3.5.0-rc.1", "3.5.2", "3.5.12"] {
            assert!(revokes_leases_early(version), "{version}");
        }
        for version in [
            "3.4.31", "3.4.100", "3.5.13", "3.5.21+x", "3.6.0", "4.0.0", "", "new",
        ] {
            assert!(!revokes_leases_early(version), "{version}");
        }
    }
}
