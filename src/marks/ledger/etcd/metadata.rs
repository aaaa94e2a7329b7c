//! Stores the metadata lists ([`MetadataStore`]) in etcd, each in a key `memo:NAME`. These are small JSON lists that
//! gates keep beside the marks (each resource's highest token). [`MetadataList`] names them. One example is the id that
//! identifies this set of marks.
//!
//! Their requests use the thread and the connections of the *agent*, which does a gate's I/O with etcd. Like all
//! responses, theirs are refused if they come from another cluster or a restored copy. But they change neither the
//! preferred member of etcd nor the latest revision that the agent knows ([`KnownHistory`]).

use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};

use etcd_client::{Compare, CompareOp, GetOptions, Txn, TxnOp, TxnResponse};
use serde::de::DeserializeOwned;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::JoinHandle;

use super::cluster::{EtcdCluster, EtcdResponse as _, keys_read};
use super::error::EtcdError;
use super::history::KnownHistory;
use super::pages::EtcdReadError;
use super::prefix_state::PrefixState;
use super::settings::{DEADLINE, EtcdLedgerSettings};
use super::values::PrefixKeys;
use super::{EtcdOpenError, spawn};
use crate::marks::ledger::metadata::{
    MetadataBackend, MetadataBackendError, MetadataEntries, MetadataList, MetadataStore, decode,
};
use crate::marks::ledger::{FoundId, MarksId};

struct EtcdMetadata {
    keys: PrefixKeys,
    /// The queue stays short, because [`MetadataStore`] makes one request at a time.
    requests: UnboundedSender<(Txn, SyncSender<Result<TxnResponse, EtcdError>>)>,
}

/// Returns the metadata lists, and a function that spawns their task. The task ends with the thread that spawned it.
pub(super) fn open(cluster: Arc<EtcdCluster>) -> (MetadataStore, impl FnOnce() -> JoinHandle<()> + Send) {
    let (requests, mut queue) = unbounded_channel();
    let keys = cluster.keys.clone();
    let metadata = MetadataStore::with_backend(EtcdMetadata { keys, requests });
    let start = move || {
        tokio::task::spawn_local(async move {
            while let Some((transaction, reply)) = queue.recv().await {
                let _gone = reply.send(Box::pin(transact(&cluster, &transaction)).await);
            }
        })
    };
    (metadata, start)
}

/// Opens the metadata lists for a `fencegate store` command. They get a thread, which ends when they are dropped.
pub(crate) fn open_metadata(settings: EtcdLedgerSettings) -> Result<MetadataStore, EtcdOpenError> {
    settings.check()?;
    let (metadata, start) = open(Arc::new(EtcdCluster::new(settings)));
    spawn(|| async move { drop(start().await) })?;
    Ok(metadata)
}

/// Reads the lists of [`MetadataList::ALL`] at one revision.
pub(super) async fn all(cluster: &EtcdCluster, revision: i64) -> Result<MetadataEntries, EtcdOpenError> {
    let mut all = MetadataEntries::new();
    for list in MetadataList::ALL {
        all.insert(list, read(cluster, list, revision).await?);
    }
    Ok(all)
}

/// Refuses a key prefix unless it has marks with this id. A prefix without the key `marker` was never used.
pub(super) async fn check_id(
    cluster: &EtcdCluster,
    prefix_state: &PrefixState,
    id: &MarksId,
) -> Result<(), EtcdReadError> {
    let found = match prefix_state.marker {
        None => FoundId::NoMarks,
        Some(_) => FoundId::of(read(cluster, MetadataList::Id, prefix_state.origin.revision).await?),
    };
    let prefix = &cluster.settings.prefix;
    let refusal = |wrong| EtcdOpenError::Settings(format!("the prefix {prefix} in etcd: {wrong}"));
    Ok(id.check(found).map_err(refusal)?)
}

async fn read<T: DeserializeOwned>(
    cluster: &EtcdCluster,
    list: MetadataList,
    revision: i64,
) -> Result<Vec<T>, EtcdReadError> {
    let key = key(&cluster.keys, list);
    let response = cluster
        .get(&*key, Some(GetOptions::new().with_revision(revision)))
        .await?;
    let entries = decode(&key, response.kvs().first().map(etcd_client::KeyValue::value));
    Ok(entries.map_err(|error| EtcdOpenError::Failed(error.to_string()))?)
}

async fn transact(cluster: &EtcdCluster, transaction: &Txn) -> Result<TxnResponse, EtcdError> {
    let mut failure = EtcdError::Busy;
    for at in cluster.members_in_order() {
        let before = cluster.history.lock().latest();
        let request = cluster.request_unchecked(at, DEADLINE, async |mut client| {
            client.txn(transaction.clone()).await
        });
        failure = match request.await {
            Ok(response) => match KnownHistory::allows(before, response.origin()?) {
                Ok(()) => return Ok(response),
                Err(why) => EtcdError::ForeignHistory(why),
            },
            Err(failure) if failure.is_cluster_wide() => return Err(failure),
            Err(failure) => failure,
        };
    }
    Err(failure)
}

impl EtcdMetadata {
    fn request(&self, transaction: Txn) -> Result<TxnResponse, MetadataBackendError> {
        let (reply, response) = sync_channel(1);
        drop(self.requests.send((transaction, reply)));
        match response.recv().map_err(|_| "the marks are closed")? {
            Err(EtcdError::RequestTooLarge) => {
                Err("it has more bytes than etcd takes (--max-request-bytes)".into())
            }
            response => Ok(response?),
        }
    }
}

impl MetadataBackend for EtcdMetadata {
    fn describe(&self, list: MetadataList) -> String {
        format!("the key {} in etcd", key(&self.keys, list))
    }

    fn get(&self, list: MetadataList) -> Result<(Option<Vec<u8>>, i64), MetadataBackendError> {
        let response = self.request(Txn::new().and_then([TxnOp::get(key(&self.keys, list), None)]))?;
        let found = keys_read(&response).next().flatten();
        Ok(found.map_or((None, 0), |kv| (Some(kv.value().to_vec()), kv.mod_revision())))
    }

    fn put(&self, list: MetadataList, text: String, revision: i64) -> Result<bool, MetadataBackendError> {
        if text.len() > BYTES_MAX {
            return Err(format!("it would have more than {} KiB; use fewer rules", BYTES_MAX >> 10).into());
        }
        let key = key(&self.keys, list);
        let unchanged = Txn::new().when([Compare::mod_revision(&*key, CompareOp::Equal, revision)]);
        Ok(self
            .request(unchanged.and_then([TxnOp::put(key, text, None)]))?
            .succeeded())
    }
}

fn key(keys: &PrefixKeys, list: MetadataList) -> String {
    keys.at(&format!("memo:{}", list.as_str()))
}

/// The size limit of one list. By default, etcd accepts requests of 1.5 MiB.
const BYTES_MAX: usize = 1400 << 10;
