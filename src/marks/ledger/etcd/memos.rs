//! The memos in etcd, each in a key `memo:NAME`. Their requests share the agent's thread and connections, but change
//! nothing of what the agent knows about etcd.

use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};

use etcd_client::{Compare, CompareOp, GetOptions, Txn, TxnOp, TxnResponse};
use serde::de::DeserializeOwned;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::JoinHandle;

use super::cluster::{Answer as _, Cluster, keys_read};
use super::failure::Failure;
use super::history::History;
use super::pages::ReadError;
use super::settings::{DEADLINE, Settings};
use super::standby::Seen;
use super::values::Keys;
use super::{OpenError, spawn};
use crate::marks::ledger::memos::{Memo, MemoEntries, Memos, Place, PlaceError, decode};
use crate::marks::ledger::{FoundId, MarksId};

struct InEtcd {
    keys: Keys,
    /// [`Memos`] makes one request at a time.
    requests: UnboundedSender<(Txn, SyncSender<Result<TxnResponse, Failure>>)>,
}

/// The memos, and what starts their task on the agent's thread. The task ends with that thread.
pub(super) fn open(cluster: Arc<Cluster>) -> (Memos, impl FnOnce() -> JoinHandle<()> + Send) {
    let (requests, mut queue) = unbounded_channel();
    let keys = cluster.keys.clone();
    let memos = Memos::at(InEtcd { keys, requests });
    let start = move || {
        tokio::task::spawn_local(async move {
            while let Some((transaction, reply)) = queue.recv().await {
                let _gone = reply.send(Box::pin(transact(&cluster, &transaction)).await);
            }
        })
    };
    (memos, start)
}

/// The memos of a prefix, for a program without an agent. Their thread ends when they are dropped.
pub(crate) fn memos_of(settings: Settings) -> Result<Memos, OpenError> {
    settings.check()?;
    let (memos, start) = open(Arc::new(Cluster::new(settings)));
    spawn(|| async move { drop(start().await) })?;
    Ok(memos)
}

/// All memos at one revision.
pub(super) async fn all(cluster: &Cluster, revision: i64) -> Result<MemoEntries, OpenError> {
    let mut all = MemoEntries::new();
    for memo in Memo::ALL {
        all.insert(memo, read(cluster, memo, revision).await?);
    }
    Ok(all)
}

/// Refuses a prefix without the marks of this id.
pub(super) async fn check_id(cluster: &Cluster, seen: &Seen, id: &MarksId) -> Result<(), ReadError> {
    let found = match seen.marker {
        None => FoundId::NoMarks,
        Some(_) => FoundId::of(read(cluster, Memo::Id, seen.origin.revision).await?),
    };
    let prefix = &cluster.settings.prefix;
    let refusal = |wrong| OpenError::Settings(format!("the prefix {prefix} in etcd: {wrong}"));
    Ok(id.check(found).map_err(refusal)?)
}

async fn read<T: DeserializeOwned>(
    cluster: &Cluster,
    memo: Memo,
    revision: i64,
) -> Result<Vec<T>, ReadError> {
    let key = key(&cluster.keys, memo);
    let answer = cluster
        .get(&*key, Some(GetOptions::new().with_revision(revision)))
        .await?;
    let entries = decode(&key, answer.kvs().first().map(etcd_client::KeyValue::value));
    Ok(entries.map_err(|error| OpenError::Failed(error.to_string()))?)
}

async fn transact(cluster: &Cluster, transaction: &Txn) -> Result<TxnResponse, Failure> {
    let mut failure = Failure::Busy;
    for at in cluster.order() {
        let before = cluster.history.lock().latest();
        let asking = cluster.on(at, DEADLINE, async |mut client| {
            client.txn(transaction.clone()).await
        });
        failure = match asking.await {
            Ok(answer) => match History::allows(before, answer.origin()?) {
                Ok(()) => return Ok(answer),
                Err(why) => Failure::Foreign(why),
            },
            Err(failure) if failure.is_of_the_cluster() => return Err(failure),
            Err(failure) => failure,
        };
    }
    Err(failure)
}

impl InEtcd {
    fn ask(&self, transaction: Txn) -> Result<TxnResponse, PlaceError> {
        let (reply, answer) = sync_channel(1);
        drop(self.requests.send((transaction, reply)));
        match answer.recv().map_err(|_| "the marks are closed")? {
            Err(Failure::RequestTooLarge) => {
                Err("it has more bytes than etcd takes (--max-request-bytes)".into())
            }
            answer => Ok(answer?),
        }
    }
}

impl Place for InEtcd {
    fn describe(&self, memo: Memo) -> String {
        format!("the key {} in etcd", key(&self.keys, memo))
    }

    fn get(&self, memo: Memo) -> Result<(Option<Vec<u8>>, i64), PlaceError> {
        let answer = self.ask(Txn::new().and_then([TxnOp::get(key(&self.keys, memo), None)]))?;
        let found = keys_read(&answer).next().flatten();
        Ok(found.map_or((None, 0), |kv| (Some(kv.value().to_vec()), kv.mod_revision())))
    }

    fn put(&self, memo: Memo, text: String, revision: i64) -> Result<bool, PlaceError> {
        if text.len() > BYTES_MAX {
            return Err(format!("it would have more than {} KiB; use fewer rules", BYTES_MAX >> 10).into());
        }
        let key = key(&self.keys, memo);
        let unchanged = Txn::new().when([Compare::mod_revision(&*key, CompareOp::Equal, revision)]);
        Ok(self
            .ask(unchanged.and_then([TxnOp::put(key, text, None)]))?
            .succeeded())
    }
}

fn key(keys: &Keys, memo: Memo) -> String {
    keys.at(&format!("memo:{}", memo.as_str()))
}

/// etcd takes requests of 1.5 MiB.
const BYTES_MAX: usize = 1400 << 10;
