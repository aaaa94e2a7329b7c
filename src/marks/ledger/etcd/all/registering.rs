//! Registers a gate among the active gates (`store.active: all`). It also converts the gates' key prefix in etcd
//! between that mode and the mode in which a single elected *owner* admits writes (`store.active: one`).
//!
//! The key `marker` says how the last run has ended, and its field `format` says which mode the prefix is in. An
//! election and a registration both compare that key, so the two modes never run at the same time. After a conversion,
//! the new mode still waits for those writes of the old mode that may yet take effect.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{GetOptions, PutOptions, Txn, TxnOp};

use super::error::RegisterError;
use super::handle::{GroupState, PublishedRules};
use super::roster::Roster;
use super::values::{
    self, ABOUT, ALIVE, AboutValue, EMPTY, GATE, GateValue, RegistrationState, SESSION, TURN, USE, WATCHED,
    delete_with_prefix, none_newer, none_with_prefix, revision_is,
};
use crate::base::clock::{boot_now, wall_ms};
use crate::decide::membership::GateId;
use crate::decide::owner::{ALIVE_TTL_MAX, LeaseValidity, OwnerOverlap, Revision, RunMarker};
use crate::marks::ledger::Floors;
use crate::marks::ledger::etcd::EtcdOpenError;
use crate::marks::ledger::etcd::cluster::{EtcdCluster, EtcdResponse, TxnParts, keys_read, ranges_read};
use crate::marks::ledger::etcd::error::EtcdError;
use crate::marks::ledger::etcd::floors::StoredFloors;
use crate::marks::ledger::etcd::leases::{OwnerLeases, revoke};
use crate::marks::ledger::etcd::pages::{EtcdReadError, all_with_prefix};
use crate::marks::ledger::etcd::prefix_state::{PrefixState, unchanged};
use crate::marks::ledger::etcd::term::{GrantedLease, OwnerTerm};
use crate::marks::ledger::etcd::values::{
    FORMAT_ALL, IdentityValue, MarkerValue, PrefixKeys, json, random_number,
};

/// The result of a successful registration.
pub(in crate::marks::ledger::etcd) struct NewRegistration {
    pub(super) id: GateId,
    pub(super) term: Arc<OwnerTerm>,
    pub(super) validity: LeaseValidity,
    pub(super) gate: GateValue,
    pub(super) about: AboutValue,
    pub(in crate::marks::ledger::etcd) floors: Floors,
    pub(super) floors_revision: Revision,
}

/// Reads the records of all gates, and which gates have a lease, at one revision.
async fn read_roster(cluster: &EtcdCluster) -> Result<Roster, EtcdReadError> {
    let get = |folder| TxnOp::get(cluster.keys.at(folder), Some(GetOptions::new().with_prefix()));
    let response = cluster
        .transact(&Txn::new().and_then([GATE, ALIVE].map(get)))
        .await?;
    let mut roster = Roster::default();
    let all: Vec<_> = ranges_read(&response).flatten().collect();
    roster.apply_listing(&cluster.keys, &all, response.origin()?.revision)?;
    Ok(roster)
}

/// Checks that the rules `own` are compatible with those of all other gates that may write. Returns a revision:
/// rules that were written after it may not have been checked.
pub(super) async fn compare_rules(
    cluster: &EtcdCluster,
    own: &PublishedRules,
    me: Option<GateId>,
) -> Result<i64, RegisterError> {
    let roster = read_roster(cluster).await?;
    let keys = &cluster.keys;
    for kv in all_with_prefix(cluster, &keys.at(ABOUT)).await? {
        let id = keys
            .strip_folder(ABOUT, kv.key())
            .and_then(GateId::parse)
            .filter(|id| Some(*id) != me);
        let Some((id, gate)) = id.and_then(|id| roster.gates.get_key_value(&id)) else {
            continue;
        };
        // A gate without a lease counts only while some gate runs. Otherwise no gate would ever declare it dead, and
        // its rules would block the prefix for ever.
        let may_write = gate.value.state == RegistrationState::Active
            && (roster.alive.contains(id) || !roster.running().is_empty());
        if may_write && let Some(why) = own.conflict_with(values::read::<AboutValue>(&kv)?.rules).await {
            return Err(RegisterError::Blocked(format!(
                "gate {id} ({}) has other rules: {why}",
                gate.value.who
            )));
        }
    }
    Ok(roster.listed_at)
}

/// Tries to register this gate in a prefix that has no owner. A prefix with `store.active: one` is converted.
pub(in crate::marks::ledger::etcd) async fn register(
    cluster: &EtcdCluster,
    group_state: &GroupState,
    prefix_state: &PrefixState,
    leases: &OwnerLeases,
) -> Result<NewRegistration, RegisterError> {
    let declared = group_state
        .declared
        .lock()
        .0
        .clone()
        .ok_or(RegisterError::Conflict)?;
    let keys = &cluster.keys;
    let settings = &cluster.settings;
    let compared_at = compare_rules(cluster, &declared, None).await?;
    if prefix_state.marker.is_none() {
        refuse_stray_marks(cluster).await?;
    }
    let floors = StoredFloors::read(cluster, 0).await?;
    let lease = grant_alive_lease(cluster).await?;
    let id = GateId(random_number());
    let gate = GateValue::new(
        &settings.instance,
        settings.owner_ttl,
        settings.settle_after.get(),
    );
    let about = AboutValue {
        format: FORMAT_ALL,
        rules: declared.rules,
        reaches: Vec::new(),
    };
    let identity = prefix_state
        .identity
        .as_ref()
        .map(|identity| identity.value.clone());
    let identity = identity.unwrap_or_else(|| IdentityValue::new(prefix_state.origin.cluster, wall_ms()));
    let mut writes = vec![
        TxnOp::put(keys.of_gate(GATE, id), json(&gate), None),
        TxnOp::put(keys.of_gate(ABOUT, id), json(&about), None),
        TxnOp::put(keys.of_gate(TURN, id), EMPTY, None),
        TxnOp::put(
            keys.of_gate(ALIVE, id),
            EMPTY,
            Some(PutOptions::new().with_lease(lease.id)),
        ),
    ];
    writes.extend(
        prefix_state
            .identity
            .is_none()
            .then(|| TxnOp::put(keys.identity(), json(&identity), None)),
    );
    let converts = !prefix_state.are_all_active();
    if converts {
        writes.extend(conversion_writes(cluster, prefix_state, leases, id));
    }
    let entry = TxnParts {
        when: vec![
            revision_is(keys.owner(), 0),
            revision_is(keys.of_gate(GATE, id), 0),
            unchanged(keys.marker(), prefix_state.marker.as_ref()),
            unchanged(keys.identity(), prefix_state.identity.as_ref()),
            none_newer(keys.at(ABOUT), compared_at),
        ],
        then: writes,
        otherwise: vec![TxnOp::get(keys.of_gate(TURN, id), None)],
    };
    let validity = LeaseValidity::granted(boot_now(), settings.owner_ttl);
    let response = cluster.write(entry).await?;
    // An earlier attempt at this transaction may have taken effect without a response. Then `turn:ID` exists.
    let revision = match keys_read(&response).next() {
        None => response.origin()?.revision,
        Some(Some(turn)) => turn.mod_revision(),
        Some(None) => {
            revoke(cluster, lease.id).await;
            return Err(RegisterError::Conflict);
        }
    };
    cluster.history.lock().set_identity(&identity);
    if converts && prefix_state.marker.is_some() {
        tracing::info!("the prefix now has store.active: all");
    }
    let term = OwnerTerm::new(
        id.to_string(),
        lease,
        Revision(revision),
        validity.until(),
        Duration::ZERO,
    );
    Ok(NewRegistration {
        id,
        term: Arc::new(term),
        validity,
        gate,
        about,
        floors: floors.floors,
        floors_revision: floors.revision,
    })
}

/// Gets a new lease for the key `all:alive/ID`.
pub(super) async fn grant_alive_lease(cluster: &EtcdCluster) -> Result<GrantedLease, EtcdError> {
    let seconds = cluster
        .settings
        .ttl_seconds()
        .min(ALIVE_TTL_MAX.as_secs().cast_signed());
    let granted = cluster.grant(seconds).await?;
    Ok(GrantedLease {
        id: granted.id(),
        ttl: Duration::from_secs(granted.ttl().unsigned_abs()),
    })
}

/// Refuses a prefix that has marks (the resources' tokens) but no key `marker`. It is not new, but has lost keys.
async fn refuse_stray_marks(cluster: &EtcdCluster) -> Result<(), RegisterError> {
    let keys = &cluster.keys;
    let first = GetOptions::new().with_prefix().with_limit(1).with_keys_only();
    let reading = Txn::new().when([revision_is(keys.marker(), 0)]);
    let response = cluster
        .transact(&reading.and_then([TxnOp::get(keys.mark(""), Some(first))]))
        .await?;
    match keys_read(&response).next().flatten() {
        None => Ok(()),
        Some(kv) => Err(RegisterError::Fatal(EtcdOpenError::Incomplete {
            key: keys.marker(),
            beside: String::from_utf8_lossy(kv.key()).into_owned(),
        })),
    }
}

/// The writes that convert the prefix to `store.active: all`. The last owner may have crashed, or may have left store
/// sessions that were never seen to end. It is then recorded as an ended gate, so the active gates wait for its writes.
fn conversion_writes(
    cluster: &EtcdCluster,
    prefix_state: &PrefixState,
    leases: &OwnerLeases,
    by: GateId,
) -> Vec<TxnOp> {
    let keys = &cluster.keys;
    let settings = &cluster.settings;
    let unclean = RunMarker {
        clean: false,
        settle_after: settings.settle_after.get(),
    };
    let marker = MarkerValue {
        format: FORMAT_ALL,
        ..MarkerValue::new(unclean, settings.owner_ttl, &by.to_string(), wall_ms())
    };
    let found = prefix_state
        .marker
        .as_ref()
        .map(|found| &found.value)
        .filter(|found| !found.clean);
    let record = |state, overlap, settle_after| {
        let owner = GateValue {
            state,
            uses_all: true,
            version: String::new(),
            ..GateValue::new("whatever wrote before the active gates", overlap, settle_after)
        };
        TxnOp::put(keys.of_gate(GATE, GateId(random_number())), json(&owner), None)
    };
    let earlier_run = found.map_or_else(
        || {
            let has_no_sessions = Txn::new().when([none_with_prefix(keys.at(SESSION))]);
            TxnOp::txn(has_no_sessions.or_else([record(
                RegistrationState::Ended,
                Duration::ZERO,
                Duration::ZERO,
            )]))
        },
        |found| {
            let observed = leases.longest_observed();
            let overlap = OwnerOverlap::length(
                Some(found.marker()),
                found.owner_ttl(),
                observed,
                settings.owner_ttl,
            );
            let settle_after = found.marker().settle_after.max(unclean.settle_after);
            record(RegistrationState::Retired, overlap, settle_after)
        },
    );
    vec![TxnOp::put(keys.marker(), json(&marker), None), earlier_run]
}

/// Returns the names of the running gates, and the marker that a gate with `store.active: one` would find.
pub(in crate::marks::ledger::etcd) async fn running_gates_and_marker(
    cluster: &EtcdCluster,
) -> Result<(Option<String>, RunMarker), EtcdReadError> {
    let roster = read_roster(cluster).await?;
    Ok((running_names(&roster), marker_after(&roster).0))
}

fn running_names(roster: &Roster) -> Option<String> {
    let names: Vec<&str> = roster
        .running()
        .iter()
        .map(|id| &*roster.gates[id].value.who)
        .collect();
    (!names.is_empty()).then(|| names.join(", "))
}

/// The marker for a single owner that follows these gates, and how long they may still send writes.
fn marker_after(roster: &Roster) -> (RunMarker, Duration) {
    let unsettled = || {
        roster
            .gates
            .values()
            .map(|gate| &gate.value)
            .filter(|gate| gate.state != RegistrationState::Stopped)
    };
    let marker = RunMarker {
        clean: unsettled().next().is_none(),
        settle_after: unsettled().map(GateValue::settle_after).max().unwrap_or_default(),
    };
    (
        marker,
        unsettled().map(GateValue::overlap).max().unwrap_or_default(),
    )
}

/// Deletes the keys that only `store.active: all` has, which ends every gate's registration. The records of the store
/// sessions stay for the next owner.
pub(in crate::marks::ledger::etcd) fn delete_group_keys(keys: &PrefixKeys) -> [TxnOp; 4] {
    [WATCHED, ABOUT, TURN, USE].map(|folder| delete_with_prefix(keys.at(folder)))
}

/// Converts the prefix to `store.active: one`, unless an active gate still runs.
pub(in crate::marks::ledger::etcd) async fn convert_to_single_owner(
    cluster: &EtcdCluster,
    prefix_state: &PrefixState,
) -> Result<(), RegisterError> {
    let roster = read_roster(cluster).await?;
    let keys = &cluster.keys;
    if let Some(who) = running_names(&roster) {
        return Err(RegisterError::Blocked(format!(
            "gates with store.active: all serve this prefix ({who}); set it here too, or stop them all"
        )));
    }
    let (marker, overlap) = marker_after(&roster);
    let marker = MarkerValue::new(marker, overlap, "", wall_ms());
    let mut writes = vec![TxnOp::put(keys.marker(), json(&marker), None)];
    writes.extend(delete_group_keys(keys));
    let change = Txn::new().when([
        unchanged(keys.marker(), prefix_state.marker.as_ref()),
        none_newer(keys.at(GATE), roster.listed_at),
        none_with_prefix(keys.at(ALIVE)),
    ]);
    if cluster.transact(&change.and_then(writes)).await?.succeeded() {
        tracing::warn!("the prefix now has store.active: one");
    }
    Ok(())
}
