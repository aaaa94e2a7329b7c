//! What an instance reads of the prefix before it serves: the owner, the marker and the identity.

use etcd_client::{Compare, CompareOp, KeyValue, Txn, TxnOp, TxnResponse};

use super::OpenError;
use super::cluster::{Answer, Cluster, keys_read};
use super::history::{History, Origin, Trust};
use super::settings::DEADLINE;
use super::values::{self, DecodeError, IdentityValue, Keys, MarkerValue, OwnerValue};
use crate::base::cold::CollectCold;

/// Everything below the prefix except the marks, the floors and the audit trail.
#[derive(Clone, Debug)]
pub(super) struct Seen {
    pub(super) origin: Origin,
    /// The owner's name for people.
    pub(super) owner: Option<String>,
    /// The lease of the owner's key.
    pub(super) lease: Option<i64>,
    pub(super) marker: Option<AtRevision<MarkerValue>>,
    pub(super) identity: Option<AtRevision<IdentityValue>>,
}

impl Seen {
    /// Whether the prefix is in the mode in which all instances are active.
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

/// Why nothing can be seen.
#[derive(Debug, thiserror::Error)]
pub(super) enum LookError {
    /// No member answers.
    #[error("no member of etcd answers")]
    Unreachable,
    /// Only members with another history answer.
    #[error("{0}")]
    Untrusted(String),
    /// A value can't be read, now or later.
    #[error(transparent)]
    Fatal(#[from] OpenError),
}

/// The transaction that reads what [`Seen`] holds.
fn reading(keys: &Keys) -> Txn {
    Txn::new().and_then([keys.owner(), keys.marker(), keys.identity()].map(|key| TxnOp::get(key, None)))
}

/// Looks at the prefix, whatever its history is. Only an operator may ask for that.
pub(super) async fn look_once(cluster: &Cluster) -> Result<Seen, OpenError> {
    let answer = cluster.transact(&reading(&cluster.keys)).await?;
    let mut found = keys_read(&answer);
    let mut next = || found.next().flatten();
    let owner = next();
    Ok(Seen {
        origin: answer.origin()?,
        lease: owner.as_ref().map(KeyValue::lease),
        owner: owner.map(|kv| who(&kv)),
        marker: value_of(next(), values::read_marker)?,
        identity: value_of(next(), values::read_identity)?,
    })
}

/// Looks at the prefix. Answers count only if they are of the known history, or of one that an operator has
/// adopted.
pub(super) async fn look(cluster: &Cluster) -> Result<Seen, LookError> {
    let read = reading(&cluster.keys);
    let (mut unreachable, mut untrusted) = (None, None);
    let first = cluster.preferred();
    for at in cluster.order() {
        let before = cluster.history.lock().latest();
        let answer = cluster
            .on(at, DEADLINE, async |mut client| client.txn(read.clone()).await)
            .await;
        let answer = match answer {
            Ok(answer) => answer,
            Err(failure) => {
                unreachable = Some(failure);
                continue;
            }
        };
        let origin = answer.origin().map_err(|_| LookError::Unreachable)?;
        match judge(cluster, before, origin, &answer) {
            Ok(seen) => {
                cluster.prefer(first, at);
                cluster.answered(at);
                return Ok(seen);
            }
            Err(LookError::Untrusted(why)) => {
                cluster.is_foreign(at, &why);
                untrusted = Some((why, origin));
            }
            Err(unseen) => return Err(unseen),
        }
    }
    if let Some((why, origin)) = untrusted {
        cluster.history.lock().distrust(origin);
        return Err(LookError::Untrusted(why));
    }
    cluster.unanswered(&unreachable.expect("there is an endpoint: Settings::check"));
    Err(LookError::Unreachable)
}

fn judge(
    cluster: &Cluster,
    before: Option<Origin>,
    origin: Origin,
    answer: &TxnResponse,
) -> Result<Seen, LookError> {
    let allowed = History::allows(before, origin);
    let found: Vec<Option<KeyValue>> = keys_read(answer).collect_cold();
    let [owner, marker, identity] = found.try_into().map_err(|_| LookError::Unreachable)?;
    let identity: Option<AtRevision<IdentityValue>> = match value_of(identity, values::read_identity) {
        Err(_) if allowed.is_err() => {
            return Err(LookError::Untrusted(
                "the prefix's identity can't be read".to_owned(),
            ));
        }
        identity => identity?,
    };
    let identity_value = identity.as_ref().map(|identity| &identity.value);
    let mut history = cluster.history.lock();
    match history.trust(allowed, origin, identity_value) {
        Trust::Untrusted(why) => return Err(LookError::Untrusted(why)),
        Trust::Adopted => {
            tracing::warn!(
                cluster = values::shown_cluster(origin.cluster),
                revision = origin.revision,
                "an operator has adopted the prefix: a new history starts here"
            );
            history.begin_again(origin);
        }
        Trust::Known => history.note(origin),
    }
    if let Some(value) = identity_value {
        history.belongs_to(value);
    }
    drop(history);
    Ok(Seen {
        origin,
        lease: owner.as_ref().map(KeyValue::lease),
        owner: owner.map(|kv| who(&kv)),
        marker: value_of(marker, values::read_marker)?,
        identity,
    })
}

fn value_of<T>(
    kv: Option<KeyValue>,
    read: fn(&[u8]) -> Result<T, DecodeError>,
) -> Result<Option<AtRevision<T>>, OpenError> {
    let value = kv.map(|kv| {
        Ok(AtRevision {
            value: values::read_key(&kv, read)?,
            revision: kv.mod_revision(),
        })
    });
    value.transpose()
}

/// Verifies that a key has not changed since it was read.
pub(super) fn unchanged<T>(key: String, seen: Option<&AtRevision<T>>) -> Compare {
    let revision = seen.map_or(0, |seen| seen.revision);
    Compare::mod_revision(key, CompareOp::Equal, revision)
}

/// The owner's name for people.
fn who(owner: &KeyValue) -> String {
    values::read::<OwnerValue>(owner.value())
        .map_or_else(|_| "an instance of another version".to_owned(), |owner| owner.who)
}
