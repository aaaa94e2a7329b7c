//! Keeps this gate's cases and the keys of the lost sessions in agreement; see [`Agreement`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcd_client::{Txn, TxnOp};
use tokio::time::sleep;

use super::lost::open_cases;
use super::membership::{LostId, Membership};
use super::values::{LostValue, revision_is};
use crate::base::pause::Pause;
use crate::decide::proof::{Case, Finding, Sighting, Update};
use crate::marks::ledger::KeeperHandle;
use crate::marks::ledger::etcd::cluster::Answer;
use crate::marks::ledger::etcd::failure::Failure;
use crate::marks::ledger::etcd::jobs::WriterExit;
use crate::marks::ledger::etcd::values::json;

/// Never returns.
pub(super) async fn run(member: &Membership) -> WriterExit {
    let mut pause = Pause::new(TICK, RETRY_PAUSE_MAX);
    loop {
        open_cases(member);
        let ids: Vec<LostId> = member.lost_cases.borrow().keys().copied().collect();
        let mut outcome = Ok(());
        for id in ids {
            outcome = outcome.and(update(member, id).await);
        }
        sleep(pause.after(&outcome)).await;
    }
}

async fn update(member: &Membership, id: LostId) -> Result<(), Failure> {
    let known = member.lost_cases.borrow().get(&id).cloned();
    let key = member.roster.borrow().lost.get(&id).cloned();
    let (Some(known), Some((value, revision)), Some(keeper)) = (known, key, member.keeper()) else {
        return Ok(());
    };
    let seen = known.case.seen();
    let next = known.agreement.next(seen, value.stored(revision));
    let (seen, revision) = match next {
        None => (seen, revision),
        Some(Update::Take(sighting)) => {
            take(keeper, &known.case, sighting);
            (known.case.seen(), revision)
        }
        Some(Update::Write(sighting)) => match write(member, id, (value, revision), sighting).await? {
            Some(written) => (seen, written),
            None => return Ok(()),
        },
    };
    if let Some(known) = member.lost_cases.borrow_mut().get_mut(&id) {
        known.agreement.note(seen, revision);
    }
    if next.is_some() {
        member.reconsider();
    }
    Ok(())
}

fn take(keeper: Arc<dyn KeeperHandle>, case: &Arc<Case>, sighting: Sighting) {
    let finding = match sighting {
        Sighting::Gone => Finding::Gone,
        Sighting::Alive => Finding::Alive,
        Sighting::OutOfSight => {
            // This gate may have missed that it was alive, and `settle_after` counts from then.
            case.note(Finding::Alive, Instant::now());
            Finding::Unprovable("another gate has lost sight of the session".into())
        }
    };
    keeper.found(Arc::clone(case), finding);
}

/// Gives the key's new revision, or `None` if another gate was faster.
async fn write(
    member: &Membership,
    (gate, number): LostId,
    (mut value, revision): (LostValue, i64),
    sighting: Sighting,
) -> Result<Option<i64>, Failure> {
    value.sighting = Some(sighting);
    let key = member.cluster.keys.lost(gate, number);
    let unchanged = Txn::new().when([revision_is(key.clone(), revision)]);
    let change = unchanged.and_then([TxnOp::put(key, json(&value), None)]);
    let answer = member.cluster.transact(&change).await?;
    Ok(answer.succeeded().then_some(answer.origin()?.revision))
}

const TICK: Duration = Duration::from_millis(50);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);
