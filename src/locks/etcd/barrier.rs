//! Stores a barrier of `fencegate hold` in etcd. At a barrier, `N` processes (the parties) start together, in a *round*.
//! `../barrier.rs` has the algorithm.
//!
//! Each party has a key with a lease below `NAME/N/`. The key `NAME/N` exists while a round is open. Its value names
//! the round's members, and its `create_revision` is their token.

use etcd_client::{Compare, CompareOp, GetOptions, SortOrder, SortTarget, Txn, TxnOp, WatchOptions};

use super::super::LockError;
use super::super::barrier::{BarrierClient, BarrierRound, BarrierSnapshot};
use super::EtcdLock;
use crate::base::Moment;

impl EtcdLock {
    /// The name of the key that exists while a round is open.
    fn round(&self) -> String {
        self.prefix.trim_end_matches('/').to_owned()
    }

    /// Applies `change` if the round's key still has the `create_revision` in `created`.
    async fn change_round(&mut self, created: i64, change: TxnOp) -> Result<(), LockError> {
        let is_unchanged = Compare::create_revision(self.round(), CompareOp::Equal, created);
        let txn = Txn::new().when([is_unchanged]).and_then([change]);
        self.cluster.transact::<0>(txn).await.map(drop)
    }
}

impl BarrierClient for EtcdLock {
    async fn ensure_entry(&mut self) -> Result<(String, Moment), LockError> {
        let entry = self.ensure_entry().await?;
        Ok((entry.key, entry.lease.sent_at))
    }

    fn forget_entry(&mut self) {
        self.forget();
    }

    async fn read_snapshot(&mut self) -> Result<BarrierSnapshot, LockError> {
        let oldest_first = GetOptions::new()
            .with_prefix()
            .with_keys_only()
            .with_sort(SortTarget::Create, SortOrder::Ascend);
        let gets = [
            TxnOp::get(self.round(), None),
            TxnOp::get(&*self.prefix, Some(oldest_first)),
        ];
        let (revision, [round, entries]) = self.cluster.read(gets).await?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok(BarrierSnapshot {
            revision,
            round: round.first().map(|kv| BarrierRound {
                token: kv.create_revision().unsigned_abs(),
                members: text(kv.value()).lines().map(str::to_owned).collect(),
            }),
            entries: entries.iter().map(|kv| text(kv.key())).collect(),
        })
    }

    async fn open_round(&mut self, _snapshot: &BarrierSnapshot, members: &[String]) -> Result<(), LockError> {
        let put = TxnOp::put(self.round(), members.join("\n"), None);
        self.change_round(0, put).await
    }

    async fn close_round(&mut self, snapshot: &BarrierSnapshot) -> Result<(), LockError> {
        let token = snapshot
            .round
            .as_ref()
            .map_or(0, |round| round.token.cast_signed());
        self.change_round(token, TxnOp::delete(self.round(), None)).await
    }

    async fn wait_for_change(&mut self, snapshot: &BarrierSnapshot) -> Result<(), LockError> {
        // This prefix covers the round's key and the keys of all parties.
        let key = self.round();
        let all = WatchOptions::new().with_prefix();
        self.wait_for(key.as_bytes(), all, snapshot.revision).await;
        Ok(())
    }
}
