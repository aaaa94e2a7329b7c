//! Polls etcd once a second while this gate serves, to detect that etcd was restored from an older copy.
//!
//! A gate that writes would notice the restore in its next transaction. The poll lets an idle gate notice it too. It
//! also reads the other gates' [stamps](super::stamps): keys that they update with each important write, and that so
//! reveal lost writes. Each time that the gate begins to serve, this task also deletes the stamps that are no longer
//! needed.

use std::time::Duration;

use etcd_client::{Compare, CompareOp, Txn, TxnOp};

use super::cluster::EtcdCluster;
use super::error::EtcdError;
use super::prefix_state::{PrefixPollError, poll_quietly};
use super::stamps::Stamp;

/// Runs until etcd's history can't be trusted, and returns the reason.
pub(super) async fn until_untrusted(cluster: &EtcdCluster) -> String {
    let mut has_cleared_up = false;
    loop {
        match poll_quietly(cluster).await {
            Err(PrefixPollError::Untrusted(why)) => return EtcdError::ForeignHistory(why).to_string(),
            Ok((_, seen)) if !has_cleared_up => {
                has_cleared_up = delete(cluster, seen.stamps.surplus()).await.is_ok();
            }
            // The renewal of the lease handles an etcd that is unreachable.
            Ok(_) | Err(PrefixPollError::Unreachable(_) | PrefixPollError::Fatal(_)) => {}
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Deletes each of these stamps, unless the gate that it belongs to has written it again.
async fn delete(cluster: &EtcdCluster, stamps: &[Stamp]) -> Result<(), EtcdError> {
    for Stamp { key, revision } in stamps {
        let unchanged = Txn::new().when([Compare::mod_revision(key.clone(), CompareOp::Equal, *revision)]);
        cluster
            .transact(&unchanged.and_then([TxnOp::delete(key.clone(), None)]))
            .await?;
    }
    Ok(())
}

const PAUSE: Duration = Duration::from_secs(1);
