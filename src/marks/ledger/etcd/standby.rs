//! An instance that doesn't own the prefix: it looks for an owner, and tries to become the owner if there is
//! none.
//!
//! Only transactions decide. The one that makes an instance the owner verifies that there is no other owner,
//! and that the marker and the identity have not changed since they were read.

use std::time::{Duration, Instant};

use etcd_client::{Compare, CompareOp, KeyValue, PutOptions, Txn, TxnOp, TxnResponse};

use super::OpenError;
use super::cluster::{Answer, Cluster, keys_read};
use super::failure::Failure;
use super::history::{History, Origin, Standing};
use super::leases::{Leases, revoke};
use super::pause::Pause;
use super::settings::DEADLINE;
use super::tenure::{Lease, Tenure};
use super::values::{self, DecodeError, IdentityValue, Keys, MarkerValue, OwnerValue, random_id};
use crate::base::Moment;
use crate::base::clock::{boot_now, wall_ms};
use crate::decide::owner::{Marker, Overlap, Revision, Validity, take_over};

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

/// This instance has become the owner.
pub(super) struct Won {
    pub(super) tenure: Tenure,
    pub(super) validity: Validity,
    /// What the earlier run has left.
    pub(super) found: Option<Marker>,
    /// The marker that this instance has written.
    pub(super) written: Marker,
    /// When the answer to the transaction came.
    pub(super) answered_at: Instant,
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
    let found: Vec<Option<KeyValue>> = keys_read(answer).collect();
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
    match history.standing(allowed, origin, identity_value) {
        Standing::Untrusted(why) => return Err(LookError::Untrusted(why)),
        Standing::Adopted => {
            tracing::warn!(
                cluster = values::shown_cluster(origin.cluster),
                revision = origin.revision,
                "an operator has adopted the prefix: a new history starts here"
            );
            history.begin_again(origin);
        }
        Standing::Known => history.note(origin),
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

/// Tries to become the owner of a prefix that had none. `None` if another instance was faster.
pub(super) async fn stand(cluster: &Cluster, seen: &Seen, leases: &Leases) -> Result<Option<Won>, Failure> {
    let ttl = cluster.settings.ttl_seconds();
    // The lease counts from before its request is sent.
    let sent_at = boot_now();
    let granted = cluster
        .ask(async |mut client| client.lease_grant(ttl, None).await)
        .await?;
    let lease = Lease {
        id: granted.id(),
        ttl: Duration::from_secs(granted.ttl().unsigned_abs()),
    };
    leases.note_own(lease.id);
    let validity = Validity::granted(sent_at, lease.ttl);
    let marker = seen.marker.as_ref().map(|marker| &marker.value);
    let overlap = Overlap::length(
        marker.map(MarkerValue::marker),
        marker.and_then(MarkerValue::owner_ttl),
        leases.longest_observed(),
        lease.ttl,
    );
    let won = elect(cluster, seen, (lease, validity), overlap).await;
    if !matches!(won, Ok(Some(_))) {
        revoke(cluster, lease.id).await;
    }
    won
}

/// Sends the transaction that makes this instance the owner. If there is no answer, it is sent again for as
/// long as the lease holds: only what a later one reads tells whether the first has taken effect.
async fn elect(
    cluster: &Cluster,
    seen: &Seen,
    (lease, validity): (Lease, Validity),
    overlap: Duration,
) -> Result<Option<Won>, Failure> {
    let id = random_id();
    let identity = match &seen.identity {
        Some(identity) => identity.value.clone(),
        None => IdentityValue::new(seen.origin.cluster, wall_ms()),
    };
    let found = seen.marker.as_ref().map(|marker| marker.value.marker());
    let written = take_over(found, cluster.settings.settle_after.get()).marker;
    let owner_ttl = Overlap::since(Moment(0), overlap).to_record(lease.ttl, Moment(0));
    let marker = MarkerValue::new(written, owner_ttl, &id, wall_ms());
    let election = election(cluster, seen, (&id, lease.id), &identity, &marker);
    let mut pause = Pause::new(PAUSE_MIN, PAUSE_MAX);
    let answer = loop {
        match cluster.transact(&election).await {
            Ok(answer) => break answer,
            Err(failure) if failure.is_of_the_cluster() || !validity.holds(boot_now()) => {
                return Err(failure);
            }
            Err(_) => tokio::time::sleep(pause.next()).await,
        }
    };
    let made = if answer.succeeded() {
        Some(answer.origin()?.revision)
    } else {
        made_by(&id, &answer)
    };
    let Some(revision) = made else {
        return Ok(None);
    };
    // Noted also if this transaction has made the identity. Otherwise a later adoption could not be
    // recognized.
    cluster.history.lock().belongs_to(&identity);
    Ok(Some(Won {
        tenure: Tenure::new(id, lease, Revision(revision), validity.until(), overlap),
        validity,
        found,
        written,
        answered_at: Instant::now(),
    }))
}

fn election(
    cluster: &Cluster,
    seen: &Seen,
    (id, lease): (&str, i64),
    identity: &IdentityValue,
    marker: &MarkerValue,
) -> Txn {
    let (now, keys) = (wall_ms(), &cluster.keys);
    let owner = OwnerValue {
        format: values::FORMAT,
        id: id.to_owned(),
        who: cluster.settings.instance.clone(),
        since_ms: now,
    };
    let leased = PutOptions::new().with_lease(lease);
    let mut writes = vec![
        TxnOp::put(keys.owner(), values::json(&owner), Some(leased)),
        TxnOp::put(keys.marker(), values::json(marker), None),
    ];
    if seen.identity.is_none() {
        writes.push(TxnOp::put(keys.identity(), values::json(identity), None));
    }
    Txn::new()
        .when([
            Compare::create_revision(keys.owner(), CompareOp::Equal, 0),
            unchanged(keys.marker(), seen.marker.as_ref()),
            unchanged(keys.identity(), seen.identity.as_ref()),
        ])
        .and_then(writes)
        .or_else([TxnOp::get(keys.owner(), None)])
}

/// The revision at which this instance made the owner's key, if an earlier attempt without an answer has
/// taken effect.
fn made_by(id: &str, answer: &TxnResponse) -> Option<i64> {
    let owner = keys_read(answer).next()??;
    let value: OwnerValue = values::read(owner.value()).ok()?;
    (value.id == id).then(|| owner.create_revision())
}

const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
