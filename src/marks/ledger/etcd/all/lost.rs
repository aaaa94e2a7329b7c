//! Makes a higher token at any active gate wait for another gate's *lost sessions* (`store.active: all`). These are
//! sessions at the store in which a response was lost, so that a write may still take effect. Their own gate can't
//! *probe* them: it can't ask the store whether they are gone.
//!
//! The login of the new lock holder allows such a probe, but that holder may connect to another gate. So a lost session
//! gets a key `all:lost/ID/NUMBER` in etcd. Every gate tracks the session as an *orphan*, a session that higher tokens
//! wait for, and shares its probe results through that key. A gate can write a mark (a resource's highest token) only
//! if it knows all these keys, because the transaction compares their revisions.

use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Instant;

use etcd_client::{GetOptions, Txn, TxnOp, TxnOpResponse};

use super::registration::{LostSessionId, LostSessionState, Registration};
use super::values::{LOST, LostSessionValue, none_newer};
use crate::decide::proof::{
    LOST_RESOURCES_MAX, OrphanedSession, ProbeFinding, ProbeResult, ProbeSync, RaiseWait, ResourceId,
    StoreSession, StoredProbeResult,
};
use crate::marks::ledger::KeeperHandle;
use crate::marks::ledger::etcd::EtcdOpenError;
use crate::marks::ledger::etcd::cluster::ranges_read;
use crate::marks::ledger::etcd::values::{FORMAT_ALL, PrefixKeys};

impl LostSessionValue {
    pub(super) fn new(session: StoreSession, resources: &[ResourceId]) -> LostSessionValue {
        LostSessionValue {
            format: FORMAT_ALL,
            session,
            resources: resources.iter().map(ToString::to_string).collect(),
            sighting: None,
        }
    }

    pub(super) fn stored(&self, revision: i64) -> StoredProbeResult {
        let probe_result = self.sighting;
        StoredProbeResult {
            probe_result,
            revision,
        }
    }

    /// Whether the session may write the resource with this hash. A full list may lack resources, so it counts as all.
    fn may_write(&self, hash: &String) -> bool {
        self.resources.len() >= LOST_RESOURCES_MAX || self.resources.contains(hash)
    }
}

/// Whether a change of the mark has to wait for a lost session, or for a gate (see [`Registration::is_blocked`]).
/// A wait up to `tolerated` counts as over.
pub(super) fn is_blocked(registration: &Registration, name: &str, tolerated: RaiseWait) -> bool {
    registration.is_blocked(Some(name), tolerated)
        || wait_for(registration, name).is_some_and(|(wait, _)| wait > tolerated)
}

/// The longest wait for a lost session that may write this resource, and a description of the reason. The session
/// counts even if its gate no longer uses the resource.
pub(super) fn wait_for(registration: &Registration, name: &str) -> Option<(RaiseWait, String)> {
    let roster = registration.roster.borrow();
    let own = registration.own_lost.borrow();
    if roster.lost.is_empty() && own.is_empty() {
        return None;
    }
    let hash = ResourceId::of(name).to_string();
    let others = roster
        .lost
        .iter()
        .filter(|((gate, _), _)| *gate != registration.id);
    let own = own.iter().map(|(number, value)| {
        let id = (registration.id, *number);
        let stored = roster
            .lost
            .get(&id)
            .map(|(value, revision)| (id, value, *revision));
        stored.unwrap_or((id, value, 0))
    });
    let all = others
        .map(|(id, (value, revision))| (*id, value, *revision))
        .chain(own);
    let waits = all
        .filter(|(_, value, _)| value.may_write(&hash))
        .map(|(id, value, revision)| (wait_for_session(registration, id, value.stored(revision)), value));
    let (wait, value) = waits
        .filter(|(wait, _)| *wait > RaiseWait::Over)
        .max_by_key(|(wait, _)| *wait)?;
    let state = match value.sighting {
        Some(ProbeResult::Alive) => "is still alive",
        Some(ProbeResult::Gone | ProbeResult::OutOfSight) | None => "was never seen to end",
    };
    Some((
        wait,
        format!("an old session {state} at {}", value.session.upstream),
    ))
}

fn wait_for_session(registration: &Registration, id: LostSessionId, stored: StoredProbeResult) -> RaiseWait {
    let orphans = registration.lost_orphans.borrow();
    match (stored.probe_result, orphans.get(&id).zip(registration.keeper())) {
        (Some(ProbeResult::Gone), _) => RaiseWait::Over,
        (_, Some((known, _))) if known.orphan.finding() == Some(ProbeFinding::Gone) => RaiseWait::Over,
        (Some(ProbeResult::Alive), _) => RaiseWait::Proof,
        (_, Some((known, _))) if known.agreement.has_newer_stored_result(stored) => RaiseWait::Proof,
        (_, Some((known, keeper))) => known.orphan.wait(keeper.orphans(), Instant::now()),
        // The session is this gate's own. The `Keeper` tracks it already, and delays this gate's changes for it.
        (_, None) if id.0 == registration.id => RaiseWait::Unchecked,
        (_, None) => RaiseWait::Proof,
    }
}

/// An operation that reads all lost sessions, if any of them was written after the revision `known`.
pub(super) fn read_operation(keys: &PrefixKeys, known: i64) -> TxnOp {
    let all = TxnOp::get(keys.at(LOST), Some(GetOptions::new().with_prefix()));
    TxnOp::txn(Txn::new().when([none_newer(keys.at(LOST), known)]).or_else([all]))
}

/// Applies the response to [`read_operation`]. That read must come after all writes in the transaction of `revision`.
pub(super) fn apply_response(
    registration: &Registration,
    response: Option<TxnOpResponse>,
    revision: i64,
) -> Result<(), EtcdOpenError> {
    if let Some(TxnOpResponse::Txn(response)) = response
        && let Some(all) = ranges_read(&response).next()
    {
        registration
            .roster
            .borrow_mut()
            .apply_lost_listing(&registration.cluster.keys, &all, revision)?;
    }
    open_orphans(registration);
    Ok(())
}

/// Makes this gate track an orphan for each lost session that it knows from etcd, and drops the other orphans.
pub(super) fn open_orphans(registration: &Registration) {
    let roster = registration.roster.borrow();
    let mut orphans = registration.lost_orphans.borrow_mut();
    if orphans.extract_if(|id, _| !roster.lost.contains_key(id)).count() > 0 {
        registration.reconsider();
    }
    let Some(keeper) = registration.keeper() else {
        return;
    };
    for (&(gate, number), (value, _)) in &roster.lost {
        let Entry::Vacant(entry) = orphans.entry((gate, number)) else {
            continue;
        };
        let orphan = match gate == registration.id {
            true => keeper.lost_session_orphan(number),
            false => Some(open_orphan(registration, &*keeper, &value.session)),
        };
        if let Some(orphan) = orphan {
            let agreement = ProbeSync::default();
            entry.insert(LostSessionState { orphan, agreement });
        }
    }
}

/// Tracks another gate's lost session, without waiting for `settle_after` here. The session's own gate waits for that
/// time, and keeps the session's resources recorded as in use until the time is over.
fn open_orphan(
    registration: &Registration,
    keeper: &dyn KeeperHandle,
    session: &StoreSession,
) -> Arc<OrphanedSession> {
    let settle_after = registration.cluster.settings.settle_after.get();
    let orphan = keeper
        .orphans()
        .open(session.clone(), Instant::now(), settle_after);
    keeper.orphans().orphan_added.notify_waiters();
    registration.reconsider();
    orphan
}
