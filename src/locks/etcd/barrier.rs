//! A barrier in etcd: the parties' places are below `NAME/N/`, and the key `NAME/N` opens a round. Its value
//! names the members, and its `create_revision` is the round's number.

use etcd_client::{Compare, CompareOp, GetOptions, SortOrder, SortTarget, Txn, TxnOp, WatchOptions};

use super::super::Trouble;
use super::super::barrier::{BarrierClient, Round, Seen};
use super::EtcdLock;
use crate::base::Moment;

impl EtcdLock {
    /// The key that opens a round.
    fn round(&self) -> String {
        self.prefix.trim_end_matches('/').to_owned()
    }

    /// Changes the round's key, if it still has this `create_revision`.
    async fn change_round(&mut self, created: i64, change: TxnOp) -> Result<(), Trouble> {
        let is_unchanged = Compare::create_revision(self.round(), CompareOp::Equal, created);
        let txn = Txn::new().when([is_unchanged]).and_then([change]);
        self.cluster.transact::<0>(txn).await.map(drop)
    }
}

impl BarrierClient for EtcdLock {
    async fn place(&mut self) -> Result<(String, Moment), Trouble> {
        let place = self.hold_place().await?;
        Ok((place.key, place.lease.asked_at))
    }

    fn forget_place(&mut self) {
        self.forget();
    }

    async fn look(&mut self) -> Result<Seen, Trouble> {
        let oldest_first = GetOptions::new()
            .with_prefix()
            .with_keys_only()
            .with_sort(SortTarget::Create, SortOrder::Ascend);
        let gets = [
            TxnOp::get(self.round(), None),
            TxnOp::get(&*self.prefix, Some(oldest_first)),
        ];
        let (revision, [round, places]) = self.cluster.read(gets).await?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok(Seen {
            revision,
            round: round.first().map(|kv| Round {
                number: kv.create_revision().unsigned_abs(),
                members: text(kv.value()).lines().map(str::to_owned).collect(),
            }),
            places: places.iter().map(|kv| text(kv.key())).collect(),
        })
    }

    async fn open(&mut self, _seen: &Seen, members: &[String]) -> Result<(), Trouble> {
        let put = TxnOp::put(self.round(), members.join("\n"), None);
        self.change_round(0, put).await
    }

    async fn close(&mut self, seen: &Seen) -> Result<(), Trouble> {
        let number = seen.round.as_ref().map_or(0, |round| round.number.cast_signed());
        self.change_round(number, TxnOp::delete(self.round(), None)).await
    }

    async fn wait(&mut self, seen: &Seen) -> Result<(), Trouble> {
        // The round's key, and every place.
        let (key, all) = (self.round(), WatchOptions::new().with_prefix());
        self.wait_for(key.as_bytes(), all, seen.revision).await;
        Ok(())
    }
}
