//! What an instance reads of the prefix before it serves: the owner, the marker, the identity and the stamps.
//!
//! Here an instance decides whether it trusts etcd. If it finds an older copy, it tells the other instances.

use etcd_client::{Compare, CompareOp, KeyValue, Txn, TxnOp, TxnResponse};

use super::OpenError;
use super::cluster::{Answer, Cluster, ranges_read};
use super::failure::Failure;
use super::history::{History, Origin, Trust};
use super::settings::DEADLINE;
use super::stamps::Stamps;
use super::values::{self, DecodeError, IdentityValue, Keys, MarkerValue, OwnerValue};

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
    pub(super) stamps: Stamps,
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
    Unreachable(#[from] Failure),
    /// Only members with another history answer.
    #[error("{0}")]
    Untrusted(String),
    /// A value can't be read, now or later.
    #[error(transparent)]
    Fatal(#[from] OpenError),
}

/// The keys of [`Seen`] as a member has sent them.
struct Reading {
    origin: Origin,
    owner: Option<KeyValue>,
    marker: Option<KeyValue>,
    identity: Option<KeyValue>,
    stamps: Stamps,
}

impl Reading {
    fn request(keys: &Keys) -> Txn {
        let [owner, marker, identity] =
            [keys.owner(), keys.marker(), keys.identity()].map(|key| TxnOp::get(key, None));
        Txn::new().and_then([owner, marker, identity, Stamps::reading(keys)])
    }

    fn of(answer: &TxnResponse) -> Result<Reading, Failure> {
        let found: Vec<Vec<KeyValue>> = ranges_read(answer).collect();
        let strange = |_| Failure::Unreachable("an answer that doesn't fit the request".to_owned());
        let [mut owner, mut marker, mut identity, stamps] = found.try_into().map_err(strange)?;
        Ok(Reading {
            origin: answer.origin()?,
            owner: owner.pop(),
            marker: marker.pop(),
            identity: identity.pop(),
            stamps: Stamps::read(&stamps),
        })
    }

    fn identity(&self) -> Result<Option<AtRevision<IdentityValue>>, OpenError> {
        value_of(self.identity.clone(), values::read_identity)
    }

    fn decode(self) -> Result<Seen, OpenError> {
        Ok(Seen {
            origin: self.origin,
            identity: self.identity()?,
            lease: self.owner.as_ref().map(KeyValue::lease),
            owner: self.owner.as_ref().map(who),
            marker: value_of(self.marker, values::read_marker)?,
            stamps: self.stamps,
        })
    }
}

/// Looks at the prefix, whatever its history is. Only an operator may ask for that.
pub(super) async fn look_once(cluster: &Cluster) -> Result<Seen, OpenError> {
    let answer = cluster.transact(&Reading::request(&cluster.keys)).await?;
    Reading::of(&answer)?.decode()
}

/// Looks at the prefix. Answers count only if they are of the known history, or of one that an operator has
/// adopted. Two looks must not overlap: one could accept an adoption, and the other judge it by the old history.
pub(super) async fn look(cluster: &Cluster) -> Result<Seen, LookError> {
    let first = cluster.preferred();
    let looked = look_quietly(cluster).await;
    if let Err(LookError::Unreachable(failure)) = &looked {
        cluster.unanswered(failure);
    }
    let (at, seen) = looked?;
    cluster.prefer(first, at);
    cluster.answered(at);
    Ok(seen)
}

/// The same, but it changes neither the preferred member nor the status. It also gives the member that has answered.
pub(super) async fn look_quietly(cluster: &Cluster) -> Result<(usize, Seen), LookError> {
    let (mut unreachable, mut untrusted) = (None, None);
    for at in cluster.order() {
        let before = cluster.history.lock().clone();
        let reading = match read_at(cluster, at).await {
            Ok(reading) => reading,
            Err(failure) => {
                unreachable = Some(failure);
                continue;
            }
        };
        let Trust::Untrusted(why) = judge(cluster, &before, &reading)? else {
            return Ok((at, reading.decode()?));
        };
        if reading.origin.is_behind(before.latest()) && !has_gone_back(cluster, at).await {
            let endpoint = &cluster.settings.endpoints[at];
            unreachable = Some(Failure::Unreachable(format!(
                "{endpoint}: it answers from an old state"
            )));
            continue;
        }
        cluster.is_foreign(at, &why);
        disown_older_copy(cluster, at, &before, &reading).await;
        untrusted = Some((why, reading.origin));
    }
    if let Some((why, origin)) = untrusted {
        cluster.history.lock().distrust(origin);
        return Err(LookError::Untrusted(why));
    }
    Err(unreachable.expect("there is an endpoint: Settings::check").into())
}

async fn read_at(cluster: &Cluster, at: usize) -> Result<Reading, Failure> {
    Reading::of(&transact_at(cluster, at, Reading::request(&cluster.keys)).await?)
}

/// Asks one member, whatever its history is.
async fn transact_at(cluster: &Cluster, at: usize, transaction: Txn) -> Result<TxnResponse, Failure> {
    cluster
        .on(at, DEADLINE, async |mut client| {
            client.txn(transaction.clone()).await
        })
        .await
}

/// Judges a reading by what was known `before` its request. If it is trusted, the history takes note of it.
fn judge(cluster: &Cluster, before: &History, reading: &Reading) -> Result<Trust, OpenError> {
    let origin = reading.origin;
    let has_stamp = reading.stamps.follow(before.stamp());
    let allowed =
        History::allows(before.latest(), origin).and(has_stamp.map_err(|undone| undone.to_string()));
    let identity = match reading.identity() {
        Err(_) if allowed.is_err() => {
            return Ok(Trust::Untrusted("the prefix's identity can't be read".to_owned()));
        }
        identity => identity?.map(|identity| identity.value),
    };
    let mut history = cluster.history.lock();
    let trust = history.trust(allowed, origin, identity.as_ref());
    match trust {
        Trust::Untrusted(_) => return Ok(trust),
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
    if let Some(identity) = &identity {
        history.belongs_to(identity);
        history.note_stamp(reading.stamps.newest());
    }
    Ok(trust)
}

/// Tells a restore from a stale read. Both have a lower revision, but a request through etcd's log is never stale.
async fn has_gone_back(cluster: &Cluster, at: usize) -> bool {
    matches!(cluster.catch_up_at(at, DEADLINE).await, Err(Failure::Foreign(_)))
}

/// If this is the known prefix without the known stamp, notes that in its identity. Otherwise gates that never saw the
/// stamp would serve, and so would this one after a restart. If the write fails, the next look repeats it.
async fn disown_older_copy(cluster: &Cluster, at: usize, before: &History, reading: &Reading) {
    if let Ok(Some(identity)) = reading.identity()
        && identity.value.cluster == values::shown_cluster(reading.origin.cluster)
        && before.has_had(&identity.value)
        && reading.stamps.follow(before.stamp()).is_err()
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
        .map_or_else(|_| "a gate of another version".to_owned(), |owner| owner.who)
}
