//! What the `fencegate store` commands do with the key prefix in etcd under which gates keep their marks (each
//! resource's highest token). The commands read the prefix or adopt it. They never become its *owner*, the gate that
//! admits writes.
//!
//! Gates refuse a prefix that was restored from an older copy, because marks may be missing. By *adopting* the prefix,
//! an operator accepts the marks as they are. The key *marker* says how the last run has ended, and the key *identity*
//! says which etcd cluster the prefix belongs to.

use etcd_client::{Compare, CompareOp, Txn, TxnOp};
use tokio::runtime::Runtime;

use super::cluster::{EtcdCluster, EtcdResponse as _, keys_read};
use super::floors::StoredFloors;
use super::pages::{EtcdReadError, audit_trail, next_audit_number, scan};
use super::prefix_state::{PrefixState, read_unchecked, unchanged};
use super::settings::EtcdLedgerSettings;
use super::values::{self, IdentityValue, MarkerValue, format_cluster_id};
use super::{EtcdOpenError, all, metadata, new_runtime};
use crate::base::clock::wall_ms;
use crate::decide::owner::settled_in;
use crate::marks::ledger::{AuditEntry, Floors, MetadataEntries, NamedMarks, RunMarker};

/// Reads a prefix at one fixed revision, without owning it.
pub struct PrefixReader {
    runtime: Runtime,
    cluster: EtcdCluster,
    view: PrefixSummary,
    are_all_active: bool,
}

/// What a prefix holds, except the marks and the audit trail.
#[derive(Clone, Debug)]
pub struct PrefixSummary {
    /// The owner's display name.
    pub owner: Option<String>,
    /// How the last run has ended. It is not clean while a gate runs, and `None` if the prefix was never used.
    pub found: Option<RunMarker>,
    /// The id of the cluster that answered.
    pub cluster: String,
    /// The id of the cluster in which the prefix was created or adopted.
    pub made_in: Option<String>,
    /// etcd's revision.
    pub(crate) revision: i64,
}

/// The result of an adoption.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AdoptionResult {
    /// The cluster that the prefix belongs to from now on.
    pub cluster: String,
    /// The cluster that the prefix belonged to before, if any.
    pub(crate) from: Option<String>,
    /// etcd's revision after the adoption.
    pub(crate) revision: i64,
}

impl PrefixReader {
    /// Reads the present state of the prefix. All later reads use the same revision.
    ///
    /// # Errors
    /// [`EtcdOpenError`] if etcd doesn't answer, or holds a value that can't be read.
    pub fn open(settings: EtcdLedgerSettings) -> Result<PrefixReader, EtcdOpenError> {
        let (runtime, cluster) = connect(settings)?;
        let (prefix_state, found) = runtime.block_on(read_in_either_mode(&cluster))?;
        let are_all_active = prefix_state.are_all_active();
        let view = PrefixSummary {
            owner: prefix_state.owner,
            found,
            cluster: format_cluster_id(prefix_state.origin.cluster),
            made_in: prefix_state.identity.map(|identity| identity.value.cluster),
            revision: prefix_state.origin.revision,
        };
        Ok(PrefixReader {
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

    /// The state of the prefix that [`PrefixReader::open`] has read.
    #[must_use]
    pub fn view(&self) -> &PrefixSummary {
        &self.view
    }

    /// Up to `limit` marks whose names start with `prefix` and come after `after`, in the byte order of the
    /// names.
    ///
    /// # Errors
    /// [`EtcdOpenError`] if etcd doesn't answer, holds a value that can't be read, or has compacted the revision
    /// away meanwhile.
    pub fn scan(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<NamedMarks, EtcdOpenError> {
        let revision = self.view.revision;
        self.runtime
            .block_on(scan(&self.cluster, (prefix, after), limit, revision))
            .map_err(EtcdOpenError::from)
    }

    /// The entries of the metadata lists.
    pub(crate) fn metadata_entries(&self) -> Result<MetadataEntries, EtcdOpenError> {
        self.runtime
            .block_on(metadata::all(&self.cluster, self.view.revision))
    }

    /// The floors: the lowest valid tokens for resources whose marks were deleted.
    pub(crate) fn floors(&self) -> Result<Floors, EtcdOpenError> {
        let held = self
            .runtime
            .block_on(StoredFloors::read(&self.cluster, self.view.revision))?;
        Ok(held.floors)
    }

    /// The latest `limit` resets (an operator has set a token by hand) in the audit trail, the newest first.
    ///
    /// # Errors
    /// The same as for [`PrefixReader::scan`].
    pub(crate) fn audit_trail(&self, limit: usize) -> Result<Vec<AuditEntry>, EtcdOpenError> {
        self.runtime
            .block_on(audit_trail(&self.cluster, limit, self.view.revision))
            .map_err(EtcdOpenError::from)
    }
}

impl From<EtcdReadError> for EtcdOpenError {
    fn from(read_error: EtcdReadError) -> EtcdOpenError {
        match read_error {
            EtcdReadError::Failure(failure) => failure.into(),
            EtcdReadError::Fatal(error) => error,
        }
    }
}

/// Adopts the prefix: an operator accepts its marks, although they may be older than the acknowledged ones.
/// From now on the prefix belongs to the cluster that answers, and gates that wait for the adoption go on.
/// The next owner waits as after an unclean stop.
///
/// # Errors
/// [`EtcdOpenError`]: the prefix has an owner, it was never used, or etcd doesn't answer.
pub fn adopt(settings: EtcdLedgerSettings, reason: &str, by: &str) -> Result<AdoptionResult, EtcdOpenError> {
    let settle_after = settings.settle_after.get();
    let (runtime, cluster) = connect(settings)?;
    runtime.block_on(async {
        let keys = &cluster.keys;
        let (prefix_state, found) = read_in_either_mode(&cluster).await?;
        if let Some(owner) = &prefix_state.owner {
            let what =
                format!("{owner} owns the prefix; adopt it once that gate is stopped or has given it up");
            return Err(EtcdOpenError::Failed(what));
        }
        let Some(marker) = &prefix_state.marker else {
            return Err(EtcdOpenError::Failed(format!(
                "there is no marker at {:?}: the prefix is empty, and there is nothing to adopt. If its marks are lost, stop all \
                 gates and holders, and run `fencegate store create`",
                keys.marker()
            )));
        };
        let now = wall_ms();
        let before = prefix_state.identity.as_ref().map(|identity| identity.value.clone());
        let from = before.as_ref().map(|identity| identity.cluster.clone());
        // Running gates recognize an adoption by the identity's `earlier` list, so create a missing identity first.
        let before = before.unwrap_or_else(|| IdentityValue::new(prefix_state.origin.cluster, now));
        let adopted = before.adopted(prefix_state.origin.cluster, now);
        let unclean = settled_in(found.unwrap_or_default().settle_after.max(settle_after));
        // The restored copy doesn't show whether the last owner before the restore has stopped. So the next owner must
        // wait for a whole lease.
        let owner_ttl = marker.value.owner_ttl().unwrap_or_default();
        let owner_ttl = owner_ttl.max(cluster.settings.owner_ttl);
        let unclean = MarkerValue::new(unclean, owner_ttl, &adopted.adoption, now);
        let record = keys.audit(next_audit_number(&cluster).await?);
        let mut writes = vec![
            TxnOp::put(keys.identity(), values::json(&adopted), None),
            TxnOp::put(keys.marker(), values::json(&unclean), None),
            TxnOp::put(record.clone(), values::write_adoption(reason, by, now), None),
        ];
        if prefix_state.are_all_active() {
            // The copy's records of which gate uses which resource are outdated. The next gate treats the prefix as if
            // a single owner had crashed.
            writes.extend(all::delete_group_keys(keys));
        }
        let transaction = Txn::new()
            .when([
                Compare::create_revision(keys.owner(), CompareOp::Equal, 0),
                unchanged(keys.marker(), prefix_state.marker.as_ref()),
                unchanged(keys.identity(), prefix_state.identity.as_ref()),
                Compare::create_revision(record, CompareOp::Equal, 0),
            ])
            .and_then(writes)
            .or_else([TxnOp::get(keys.identity(), None)]);
        let response = cluster.transact(&transaction).await?;
        // If no response comes, the transaction is sent again. etcd refuses that retry if the first attempt took
        // effect. In that case etcd already has the identity of this adoption.
        let identity = keys_read(&response).next().flatten();
        let identity = identity.and_then(|kv| values::read_identity(kv.value()).ok());
        if !response.succeeded() && identity.as_ref() != Some(&adopted) {
            let what = "the prefix has changed meanwhile: look at it again".to_owned();
            return Err(EtcdOpenError::Failed(what));
        }
        Ok(AdoptionResult {
            cluster: adopted.cluster,
            from,
            revision: response.origin()?.revision,
        })
    })
}

/// Reads the state of the prefix, and how its latest runs have ended. With `store.active: all`, the running gates
/// together count as the owner.
async fn read_in_either_mode(
    cluster: &EtcdCluster,
) -> Result<(PrefixState, Option<RunMarker>), EtcdOpenError> {
    let mut prefix_state = read_unchecked(cluster).await?;
    if !prefix_state.are_all_active() {
        let found = prefix_state.marker.as_ref().map(|marker| marker.value.marker());
        return Ok((prefix_state, found));
    }
    let (running, found) = all::running_gates_and_marker(cluster).await?;
    prefix_state.owner = running.map(|names| format!("a group of active gates ({names})"));
    Ok((prefix_state, Some(found)))
}

fn connect(settings: EtcdLedgerSettings) -> Result<(Runtime, EtcdCluster), EtcdOpenError> {
    settings.check()?;
    Ok((new_runtime()?, EtcdCluster::new(settings)))
}
