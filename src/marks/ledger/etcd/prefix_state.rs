//! Polls the control keys below the gates' key prefix in etcd. A gate does that before it serves, and while it serves.
//!
//! The keys are `owner` (which gate may admit writes), `marker` (how the last run has ended), `identity` (which cluster
//! the prefix belongs to) and the [stamps](super::stamps), which reveal lost writes.
//!
//! With each poll the gate decides whether etcd continues the *history* that it knows. If it finds that an older copy
//! was restored, it records that in `identity`. The other gates then stop too, until an operator *adopts* (accepts) the
//! copy.

use etcd_client::{Compare, CompareOp, KeyValue, Txn, TxnOp, TxnResponse};

use super::EtcdOpenError;
use super::cluster::{EtcdCluster, EtcdResponse, ranges_read};
use super::error::EtcdError;
use super::history::{HistoryError, HistoryTrust, KnownHistory, ResponseOrigin};
use super::settings::DEADLINE;
use super::stamps::StampList;
use super::values::{self, IdentityValue, MarkerValue, OwnerValue, PrefixKeys, ValueDecodeError};

/// The control keys of a prefix at one revision.
#[derive(Clone, Debug)]
pub(super) struct PrefixState {
    pub(super) origin: ResponseOrigin,
    /// The owner's display name.
    pub(super) owner: Option<String>,
    /// The lease of the owner's key.
    pub(super) lease: Option<i64>,
    pub(super) marker: Option<AtRevision<MarkerValue>>,
    pub(super) identity: Option<AtRevision<IdentityValue>>,
    pub(super) stamps: StampList,
}

impl PrefixState {
    /// Whether the prefix is in the mode `store.active: all`.
    pub(super) fn are_all_active(&self) -> bool {
        self.marker
            .as_ref()
            .is_some_and(|marker| marker.value.format == values::FORMAT_ALL)
    }
}

/// A value, and the revision at which it was written.
#[derive(Clone, Debug)]
pub(super) struct AtRevision<T> {
    pub(super) value: T,
    revision: i64,
}

/// Why a poll has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum PrefixPollError {
    /// No member answers.
    #[error("no member of etcd answers")]
    Unreachable(#[from] EtcdError),
    /// Only members of another cluster, or of a restored copy, answer.
    #[error("{0}")]
    Untrusted(HistoryError),
    /// A value can't be decoded, and a retry won't help.
    #[error(transparent)]
    Fatal(#[from] EtcdOpenError),
}

/// The keys of [`PrefixState`] before they are decoded.
struct RawPrefixState {
    origin: ResponseOrigin,
    owner: Option<KeyValue>,
    marker: Option<KeyValue>,
    identity: Option<KeyValue>,
    stamps: StampList,
}

impl RawPrefixState {
    fn request(keys: &PrefixKeys) -> Txn {
        let [owner, marker, identity] =
            [keys.owner(), keys.marker(), keys.identity()].map(|key| TxnOp::get(key, None));
        Txn::new().and_then([owner, marker, identity, StampList::read_operation(keys)])
    }

    fn of(response: &TxnResponse) -> Result<RawPrefixState, EtcdError> {
        let found: Vec<Vec<KeyValue>> = ranges_read(response).collect();
        let mismatch = |_| EtcdError::Unreachable("an answer that doesn't fit the request".to_owned());
        let [mut owner, mut marker, mut identity, stamps] = found.try_into().map_err(mismatch)?;
        Ok(RawPrefixState {
            origin: response.origin()?,
            owner: owner.pop(),
            marker: marker.pop(),
            identity: identity.pop(),
            stamps: StampList::read(&stamps),
        })
    }

    fn identity(&self) -> Result<Option<AtRevision<IdentityValue>>, EtcdOpenError> {
        value_of(self.identity.clone(), values::read_identity)
    }

    fn decode(self) -> Result<PrefixState, EtcdOpenError> {
        Ok(PrefixState {
            origin: self.origin,
            identity: self.identity()?,
            lease: self.owner.as_ref().map(KeyValue::lease),
            owner: self.owner.as_ref().map(owner_name),
            marker: value_of(self.marker, values::read_marker)?,
            stamps: self.stamps,
        })
    }
}

/// Reads the prefix without checking etcd's history. Only an operator's command may do that.
pub(super) async fn read_unchecked(cluster: &EtcdCluster) -> Result<PrefixState, EtcdOpenError> {
    let response = cluster.transact(&RawPrefixState::request(&cluster.keys)).await?;
    RawPrefixState::of(&response)?.decode()
}

/// Polls the prefix. A response counts only if it is from the known history, or from one that an operator has
/// adopted. Two polls must not overlap: one could accept an adoption while the other judges by the old history.
pub(super) async fn poll(cluster: &EtcdCluster) -> Result<PrefixState, PrefixPollError> {
    let first = cluster.preferred();
    let polled = poll_quietly(cluster).await;
    if let Err(PrefixPollError::Unreachable(failure)) = &polled {
        cluster.record_unreachable(failure);
    }
    let (at, seen) = polled?;
    cluster.prefer(first, at);
    cluster.record_reachable(at);
    Ok(seen)
}

/// Like [`poll`], but changes neither the preferred member nor the status. It also returns the index of the member
/// that has answered.
pub(super) async fn poll_quietly(cluster: &EtcdCluster) -> Result<(usize, PrefixState), PrefixPollError> {
    let mut unreachable = None;
    let mut untrusted = None;
    for at in cluster.members_in_order() {
        let before = cluster.history.lock().clone();
        let raw = match read_at(cluster, at).await {
            Ok(raw) => raw,
            Err(failure) => {
                unreachable = Some(failure);
                continue;
            }
        };
        let HistoryTrust::Untrusted(why) = judge(cluster, &before, &raw)? else {
            return Ok((at, raw.decode()?));
        };
        if raw.origin.is_behind(before.latest()) && !was_restored(cluster, at).await {
            let endpoint = &cluster.settings.endpoints[at];
            unreachable = Some(EtcdError::Unreachable(format!(
                "{endpoint}: it answers from an old state"
            )));
            continue;
        }
        cluster.report_foreign(at, why.clone());
        record_restore(cluster, at, &before, &raw).await;
        untrusted = Some((why, raw.origin));
    }
    if let Some((why, origin)) = untrusted {
        cluster.history.lock().distrust(origin);
        return Err(PrefixPollError::Untrusted(why));
    }
    Err(unreachable.expect("there is an endpoint: Settings::check").into())
}

async fn read_at(cluster: &EtcdCluster, at: usize) -> Result<RawPrefixState, EtcdError> {
    RawPrefixState::of(&transact_at(cluster, at, RawPrefixState::request(&cluster.keys)).await?)
}

/// Sends a transaction to one member, without checking its history.
async fn transact_at(cluster: &EtcdCluster, at: usize, transaction: Txn) -> Result<TxnResponse, EtcdError> {
    cluster
        .request_unchecked(at, DEADLINE, async |mut client| {
            client.txn(transaction.clone()).await
        })
        .await
}

/// Decides whether to trust a response, by what was known `before` its request. A trusted response updates the history.
fn judge(
    cluster: &EtcdCluster,
    before: &KnownHistory,
    raw: &RawPrefixState,
) -> Result<HistoryTrust, EtcdOpenError> {
    let origin = raw.origin;
    let has_stamp = raw.stamps.check_against(before.stamp());
    let allowed = KnownHistory::allows(before.latest(), origin).and(has_stamp.map_err(HistoryError::from));
    let identity = match raw.identity() {
        Err(_) if allowed.is_err() => {
            return Ok(HistoryTrust::Untrusted(HistoryError::UnreadableIdentity));
        }
        identity => identity?.map(|identity| identity.value),
    };
    let mut history = cluster.history.lock();
    let trust = history.trust(allowed, origin, identity.as_ref());
    match trust {
        HistoryTrust::Untrusted(_) => return Ok(trust),
        HistoryTrust::Adopted => {
            tracing::warn!(
                cluster = values::format_cluster_id(origin.cluster),
                revision = origin.revision,
                "an operator has adopted the prefix: a new history starts here"
            );
            history.restart_at(origin);
        }
        HistoryTrust::Known => history.record_response(origin),
    }
    if let Some(identity) = &identity {
        history.set_identity(identity);
        history.record_stamp(raw.stamps.newest());
    }
    Ok(trust)
}

/// Whether a member with a lower revision was restored. A stale read has a lower revision too, but a request through
/// etcd's Raft log is never stale.
async fn was_restored(cluster: &EtcdCluster, at: usize) -> bool {
    matches!(
        cluster.catch_up_at(at, DEADLINE).await,
        Err(EtcdError::ForeignHistory(_))
    )
}

/// If this is the known prefix but it lacks the known stamp, records the restore in the key `identity`. Otherwise gates
/// that never saw the stamp would serve, and so would this gate after a restart. If the write fails, the next poll
/// repeats it.
async fn record_restore(cluster: &EtcdCluster, at: usize, before: &KnownHistory, raw: &RawPrefixState) {
    if let Ok(Some(identity)) = raw.identity()
        && identity.value.cluster == values::format_cluster_id(raw.origin.cluster)
        && before.is_known_identity(&identity.value)
        && raw.stamps.check_against(before.stamp()).is_err()
    {
        let key = cluster.keys.identity();
        let is_unadopted = Txn::new().when([unchanged(key.clone(), Some(&identity))]);
        let write = TxnOp::put(key, values::json(&identity.value.disowned()), None);
        if let Err(failure) = transact_at(cluster, at, is_unadopted.and_then([write])).await {
            tracing::debug!(%failure, "the restore could not be noted in etcd");
        }
    }
}

fn value_of<T>(
    kv: Option<KeyValue>,
    read: fn(&[u8]) -> Result<T, ValueDecodeError>,
) -> Result<Option<AtRevision<T>>, EtcdOpenError> {
    let value = kv.map(|kv| {
        Ok(AtRevision {
            value: values::read_key(&kv, read)?,
            revision: kv.mod_revision(),
        })
    });
    value.transpose()
}

/// A comparison that holds if a key has not changed since it was read.
pub(super) fn unchanged<T>(key: String, seen: Option<&AtRevision<T>>) -> Compare {
    let revision = seen.map_or(0, |seen| seen.revision);
    Compare::mod_revision(key, CompareOp::Equal, revision)
}

/// The owner's display name.
fn owner_name(owner: &KeyValue) -> String {
    values::read::<OwnerValue>(owner.value())
        .map_or_else(|_| "a gate of another version".to_owned(), |owner| owner.who)
}
