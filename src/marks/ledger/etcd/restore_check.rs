//! Looks at the prefix during a tenure, as a standby does. So a gate that writes nothing also notices a restore, and
//! learns the stamps of the other gates. Once in each tenure, it deletes the stamps that are no longer needed.

use std::time::Duration;

use etcd_client::{Compare, CompareOp, Txn, TxnOp};

use super::cluster::EtcdCluster;
use super::error::EtcdError;
use super::prefix_state::{PrefixPollError, poll_quietly};
use super::stamps::Stamp;

/// Runs until etcd's history can't be trusted, and gives the reason.
pub(super) async fn until_untrusted(cluster: &EtcdCluster) -> String {
    let mut has_cleared_up = false;
    loop {
        match poll_quietly(cluster).await {
            Err(PrefixPollError::Untrusted(why)) => return EtcdError::ForeignHistory(why).to_string(),
            Ok((_, seen)) if !has_cleared_up => {
                has_cleared_up = delete(cluster, seen.stamps.surplus()).await.is_ok();
            }
            // The renewals deal with an etcd that is away.
            Ok(_) | Err(PrefixPollError::Unreachable(_) | PrefixPollError::Fatal(_)) => {}
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Deletes each stamp, unless its process has written again.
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
