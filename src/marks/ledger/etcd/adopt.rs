//! What operators do with a prefix: look at it without owning it, and adopt it after its history was lost.

use etcd_client::{Compare, CompareOp, Txn, TxnOp};
use tokio::runtime::Runtime;

use super::cluster::{Answer as _, Cluster, keys_read};
use super::floors::HeldFloors;
use super::pages::{ReadError, audit_trail, next_audit, scan};
use super::settings::Settings;
use super::standby::{Seen, look_once, unchanged};
use super::values::{self, IdentityValue, MarkerValue, shown_cluster};
use super::{OpenError, all, memos, new_runtime};
use crate::base::clock::wall_ms;
use crate::decide::owner::settled_in;
use crate::marks::ledger::{AuditEntry, Floors, Found, MemoEntries, NamedMarks};

/// A prefix at one revision, read without owning it.
pub struct Reader {
    runtime: Runtime,
    cluster: Cluster,
    view: View,
    are_all_active: bool,
}

/// What a prefix holds, except the marks and the audit trail.
#[derive(Clone, Debug)]
pub struct View {
    /// The owner's name for people.
    pub owner: Option<String>,
    /// How the last run has ended; not clean while one runs. `None` if the prefix was never used.
    pub found: Option<Found>,
    /// The id of the cluster that answered.
    pub cluster: String,
    /// The id of the cluster that the prefix was made or adopted in.
    pub made_in: Option<String>,
    /// etcd's revision.
    pub revision: i64,
}

/// The result of an adoption.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Adopted {
    /// The cluster that the prefix belongs to from now on.
    pub cluster: String,
    /// The cluster that it belonged to before, if any.
    pub from: Option<String>,
    /// etcd's revision after the adoption.
    pub revision: i64,
}

impl Reader {
    /// Reads what the prefix holds now. All later reads are of the same revision.
    ///
    /// # Errors
    /// [`OpenError`] if etcd doesn't answer, or holds a value that can't be read.
    pub fn open(settings: Settings) -> Result<Reader, OpenError> {
        let (runtime, cluster) = begin(settings)?;
        let (seen, found) = runtime.block_on(look_at_either_mode(&cluster))?;
        let are_all_active = seen.are_all_active();
        let view = View {
            owner: seen.owner,
            found,
            cluster: shown_cluster(seen.origin.cluster),
            made_in: seen.identity.map(|identity| identity.value.cluster),
            revision: seen.origin.revision,
        };
        Ok(Reader {
            runtime,
            cluster,
            view,
            are_all_active,
        })
    }

    /// Whether the prefix is in the mode `store.active: all`.
    pub(crate) fn are_all_active(&self) -> bool {
        self.are_all_active
    }

    /// What [`Reader::open`] has read.
    #[must_use]
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Up to `limit` marks whose names start with `prefix` and come after `after`, in the byte order of the
    /// names.
    ///
    /// # Errors
    /// [`OpenError`] if etcd doesn't answer, holds a value that can't be read, or has compacted the revision
    /// away meanwhile.
    pub fn scan(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<NamedMarks, OpenError> {
        let revision = self.view.revision;
        self.runtime
            .block_on(scan(&self.cluster, (prefix, after), limit, revision))
            .map_err(OpenError::from)
    }

    /// The memos.
    pub(crate) fn memos(&self) -> Result<MemoEntries, OpenError> {
        self.runtime
            .block_on(memos::all(&self.cluster, self.view.revision))
    }

    /// The floors.
    pub(crate) fn floors(&self) -> Result<Floors, OpenError> {
        let held = self
            .runtime
            .block_on(HeldFloors::read(&self.cluster, self.view.revision))?;
        Ok(held.floors)
    }

    /// The latest `limit` resets, the newest first.
    ///
    /// # Errors
    /// The same as for [`Reader::scan`].
    pub fn audit_trail(&self, limit: usize) -> Result<Vec<AuditEntry>, OpenError> {
        self.runtime
            .block_on(audit_trail(&self.cluster, limit, self.view.revision))
            .map_err(OpenError::from)
    }
}

impl From<ReadError> for OpenError {
    fn from(unread: ReadError) -> OpenError {
        match unread {
            ReadError::Failure(failure) => failure.into(),
            ReadError::Fatal(error) => error,
        }
    }
}

/// Adopts the prefix: an operator says that its marks count, although they may be older than what was
/// acknowledged. From now on the prefix belongs to the cluster that answers, and instances that wait for the
/// adoption go on. The next owner waits as after an unclean stop.
///
/// # Errors
/// [`OpenError`]: the prefix has an owner, it was never used, or etcd doesn't answer.
pub fn adopt(settings: Settings, reason: &str, by: &str) -> Result<Adopted, OpenError> {
    let settle_after = settings.settle_after.get();
    let (runtime, cluster) = begin(settings)?;
    runtime.block_on(async {
        let keys = &cluster.keys;
        let (seen, found) = look_at_either_mode(&cluster).await?;
        if let Some(owner) = &seen.owner {
            let what =
                format!("{owner} owns the prefix; adopt it once that gate is stopped or has given it up");
            return Err(OpenError::Failed(what));
        }
        let Some(marker) = &seen.marker else {
            return Err(OpenError::Failed(format!(
                "there is no marker at {:?}: the prefix is empty, and there is nothing to adopt. If its marks are lost, stop all \
                 gates and holders, and run `fencegate store create`",
                keys.marker()
            )));
        };
        let now = wall_ms();
        let before = seen.identity.as_ref().map(|identity| identity.value.clone());
        let from = before.as_ref().map(|identity| identity.cluster.clone());
        // Running gates know an adoption by its `earlier`, so a prefix without an identity gets one first.
        let before = before.unwrap_or_else(|| IdentityValue::new(seen.origin.cluster, now));
        let adopted = before.adopted(seen.origin.cluster, now);
        let unclean = settled_in(found.unwrap_or_default().settle_after.max(settle_after));
        // The copy doesn't show what the last owner of the lost history has said, so its lease counts.
        let owner_ttl = marker.value.owner_ttl().unwrap_or_default();
        let owner_ttl = owner_ttl.max(cluster.settings.owner_ttl);
        let unclean = MarkerValue::new(unclean, owner_ttl, &adopted.adoption, now);
        let record = keys.audit(next_audit(&cluster).await?);
        let mut writes = vec![
            TxnOp::put(keys.identity(), values::json(&adopted), None),
            TxnOp::put(keys.marker(), values::json(&unclean), None),
            TxnOp::put(record.clone(), values::write_adoption(reason, by, now), None),
        ];
        if seen.are_all_active() {
            // The uses of the copy say nothing about the lost history. The next gate takes the prefix for one whose
            // single owner has crashed.
            writes.extend(all::leftovers(keys));
        }
        let transaction = Txn::new()
            .when([
                Compare::create_revision(keys.owner(), CompareOp::Equal, 0),
                unchanged(keys.marker(), seen.marker.as_ref()),
                unchanged(keys.identity(), seen.identity.as_ref()),
                Compare::create_revision(record, CompareOp::Equal, 0),
            ])
            .and_then(writes)
            .or_else([TxnOp::get(keys.identity(), None)]);
        let answer = cluster.transact(&transaction).await?;
        // A transaction without an answer was sent again. If the first one has taken effect, the identity is
        // this adoption's own.
        let identity = keys_read(&answer).next().flatten();
        let identity = identity.and_then(|kv| values::read_identity(kv.value()).ok());
        if !answer.succeeded() && identity.as_ref() != Some(&adopted) {
            let what = "the prefix has changed meanwhile: look at it again".to_owned();
            return Err(OpenError::Failed(what));
        }
        Ok(Adopted {
            cluster: adopted.cluster,
            from,
            revision: answer.origin()?.revision,
        })
    })
}

/// What is below the prefix, and how its latest runs have ended. Gates that are all active count as its owner.
async fn look_at_either_mode(cluster: &Cluster) -> Result<(Seen, Option<Found>), OpenError> {
    let mut seen = look_once(cluster).await?;
    if !seen.are_all_active() {
        let found = seen.marker.as_ref().map(|marker| marker.value.marker());
        return Ok((seen, found));
    }
    let (running, found) = all::others_running(cluster).await?;
    seen.owner = running.map(|names| format!("a group of active gates ({names})"));
    Ok((seen, Some(found)))
}

fn begin(settings: Settings) -> Result<(Runtime, Cluster), OpenError> {
    settings.check()?;
    Ok((new_runtime()?, Cluster::new(settings)))
}
