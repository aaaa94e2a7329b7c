//! Shares probe results between the active gates, for sessions at the store whose response was lost.
//!
//! Any gate may *probe* such a session: ask the store whether it is still alive. While it is, higher tokens have to
//! wait. This task writes the gate's own results to the session's key in etcd, and applies those of the other gates.
//! [`ProbeSync`](crate::decide::proof::ProbeSync) decides which of the two is due.

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcd_client::{Txn, TxnOp};
use tokio::time::sleep;

use super::lost::open_orphans;
use super::registration::{LostSessionId, Registration};
use super::values::{LostSessionValue, revision_is};
use crate::base::backoff::Backoff;
use crate::decide::proof::{OrphanedSession, ProbeFinding, ProbeResult, ProbeSyncStep};
use crate::marks::ledger::KeeperHandle;
use crate::marks::ledger::etcd::cluster::EtcdResponse;
use crate::marks::ledger::etcd::error::EtcdError;
use crate::marks::ledger::etcd::jobs::WriterExit;
use crate::marks::ledger::etcd::values::json;

/// Synchronizes each lost session with its key, again and again. Never returns.
pub(super) async fn run(registration: &Registration) -> WriterExit {
    let mut pause = Backoff::new(TICK, RETRY_PAUSE_MAX);
    loop {
        open_orphans(registration);
        let ids: Vec<LostSessionId> = registration.lost_orphans.borrow().keys().copied().collect();
        let mut outcome = Ok(());
        for id in ids {
            outcome = outcome.and(update(registration, id).await);
        }
        sleep(pause.pause_after(&outcome)).await;
    }
}

async fn update(registration: &Registration, id: LostSessionId) -> Result<(), EtcdError> {
    let known = registration.lost_orphans.borrow().get(&id).cloned();
    let key = registration.roster.borrow().lost.get(&id).cloned();
    let (Some(known), Some((value, revision)), Some(keeper)) = (known, key, registration.keeper()) else {
        return Ok(());
    };
    let seen = known.orphan.probe_state();
    let next = known.agreement.next(seen, value.stored(revision));
    let (seen, revision) = match next {
        None => (seen, revision),
        Some(ProbeSyncStep::Take(probe_result)) => {
            apply_shared_result(keeper, &known.orphan, probe_result);
            (known.orphan.probe_state(), revision)
        }
        Some(ProbeSyncStep::Write(probe_result)) => {
            match write(registration, id, (value, revision), probe_result).await? {
                Some(written) => (seen, written),
                None => return Ok(()),
            }
        }
    };
    if let Some(known) = registration.lost_orphans.borrow_mut().get_mut(&id) {
        known.agreement.record(seen, revision);
    }
    if next.is_some() {
        registration.reconsider();
    }
    Ok(())
}

fn apply_shared_result(
    keeper: Arc<dyn KeeperHandle>,
    orphan: &Arc<OrphanedSession>,
    probe_result: ProbeResult,
) {
    let finding = match probe_result {
        ProbeResult::Gone => ProbeFinding::Gone,
        ProbeResult::Alive => ProbeFinding::Alive,
        ProbeResult::OutOfSight => {
            // This gate may have missed the result `Alive`. Record it now, because the timed wait (`settle_after`)
            // counts from the last time that the session was alive.
            orphan.record(ProbeFinding::Alive, Instant::now());
            ProbeFinding::Unprovable("another gate has lost sight of the session".into())
        }
    };
    keeper.on_probe_finding(Arc::clone(orphan), finding);
}

/// Writes a probe result to the session's key. Returns the new revision, or `None` if another gate was faster.
async fn write(
    registration: &Registration,
    (gate, number): LostSessionId,
    (mut value, revision): (LostSessionValue, i64),
    probe_result: ProbeResult,
) -> Result<Option<i64>, EtcdError> {
    value.sighting = Some(probe_result);
    let key = registration.cluster.keys.lost(gate, number);
    let unchanged = Txn::new().when([revision_is(key.clone(), revision)]);
    let change = unchanged.and_then([TxnOp::put(key, json(&value), None)]);
    let response = registration.cluster.transact(&change).await?;
    Ok(response.succeeded().then_some(response.origin()?.revision))
}

const TICK: Duration = Duration::from_millis(50);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);
