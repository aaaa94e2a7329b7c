//! Sessions whose answer a gate has lost, and which it can't look for itself. The new holder may log in at another
//! gate, so all gates get the case, and pass their findings back through its key.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use etcd_client::{Compare, CompareOp, Txn, TxnOp};
use tokio::time::sleep;

use super::membership::Membership;
use super::values::{LostValue, Sighting, revision_is};
use crate::crew::GateId;
use crate::ledger::etcd::values::{FORMAT_ALL, json};
use crate::ledger::etcd::writer::Written;
use crate::proof::{Case, Finding, NameId, Session};

/// Shows the others a session of this gate, for as long as that is recorded. If this fails, only time settles it.
pub(super) async fn publish(member: Rc<Membership>, number: u64, session: Session, resources: Vec<NameId>) {
    let _room = member.room.acquire().await;
    let keys = &member.cluster.keys;
    let (key, recorded) = (keys.lost(member.id, number), keys.session(member.id, number));
    let value = LostValue {
        format: FORMAT_ALL,
        session,
        resources: resources.iter().map(ToString::to_string).collect(),
        sighting: None,
    };
    let when = [
        Compare::create_revision(recorded, CompareOp::Greater, 0),
        revision_is(key.clone(), 0),
    ];
    let publishing = Txn::new()
        .when(when)
        .and_then([TxnOp::put(key, json(&value), None)]);
    if let Err(failure) = member.cluster.transact(&publishing).await {
        tracing::debug!(%failure, "the other gates don't hear of a lost session");
    }
}

/// Never returns.
pub(super) async fn run(member: &Membership) -> Written {
    // The cases of other gates, each with the sighting that this gate has passed on.
    let mut cases: HashMap<(GateId, u64), (Arc<Case>, Option<Sighting>)> = HashMap::new();
    // For this gate's own sessions, the revision whose sighting the keeper has got.
    let mut taken: HashMap<u64, i64> = HashMap::new();
    loop {
        sleep(TICK).await;
        let lost = member.roster.borrow().lost.clone();
        cases.retain(|id, _| lost.contains_key(id));
        member
            .lost_cases
            .borrow_mut()
            .retain(|id, _| lost.contains_key(id));
        taken.retain(|number, _| lost.contains_key(&(member.id, *number)));
        let Some(resident) = member.resident() else {
            continue;
        };
        for ((gate, number), (value, revision)) in lost {
            if gate == member.id {
                if let Some(sighting) = value
                    .sighting
                    .filter(|_| taken.insert(number, revision) != Some(revision))
                {
                    Arc::clone(&resident).found(number, finding_of(sighting));
                }
                continue;
            }
            let (case, passed) = cases.entry((gate, number)).or_insert_with(|| {
                // That gate's own wait counts. This one only makes clients look.
                let wait = member.cluster.settings.settle_after.get();
                let case = resident
                    .docket()
                    .open(value.session.clone(), Instant::now() + wait, wait);
                member
                    .lost_cases
                    .borrow_mut()
                    .insert((gate, number), Arc::clone(&case));
                resident.docket().opened.notify_waiters();
                (case, None)
            });
            let sighting = match case.finding() {
                Some(Finding::Gone) => Sighting::Gone,
                Some(Finding::Alive) => Sighting::Alive,
                Some(Finding::Unprovable(_)) if value.sighting == Some(Sighting::Alive) => {
                    Sighting::OutOfSight
                }
                Some(Finding::Unprovable(_)) | None => continue,
            };
            if *passed == Some(sighting) || value.sighting == Some(Sighting::Gone) {
                continue;
            }
            let key = member.cluster.keys.lost(gate, number);
            let value = LostValue {
                sighting: Some(sighting),
                ..value
            };
            let unchanged = Txn::new().when([revision_is(key.clone(), revision)]);
            let answer = member
                .cluster
                .transact(&unchanged.and_then([TxnOp::put(key, json(&value), None)]))
                .await;
            if answer.is_ok_and(|answer| answer.succeeded()) {
                *passed = Some(sighting);
            }
        }
    }
}

fn finding_of(sighting: Sighting) -> Finding {
    match sighting {
        Sighting::Gone => Finding::Gone,
        Sighting::Alive => Finding::Alive,
        Sighting::OutOfSight => Finding::Unprovable("another gate has lost sight of the session".into()),
    }
}

const TICK: Duration = Duration::from_millis(50);
