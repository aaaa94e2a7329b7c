//! Sessions whose answer a gate has lost, and which it can't look for itself. The new holder may log in at another
//! gate, so all gates get the case, and pass their findings back through its key.
//!
//! A mark is written only by a gate that knows all these keys: its transaction compares their revisions.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use etcd_client::{GetOptions, Txn, TxnOp, TxnOpResponse};
use tokio::time::sleep;

use super::membership::Membership;
use super::values::{LOST, LostValue, Sighting, none_newer, revision_is};
use crate::decide::crew::GateId;
use crate::decide::proof::{Case, Finding, LOST_RESOURCES_MAX, NameId, Session, Wait};
use crate::marks::ledger::etcd::OpenError;
use crate::marks::ledger::etcd::cluster::ranges_read;
use crate::marks::ledger::etcd::jobs::WriterExit;
use crate::marks::ledger::etcd::values::{FORMAT_ALL, Keys, json};

impl LostValue {
    pub(super) fn new(session: Session, resources: &[NameId]) -> LostValue {
        LostValue {
            format: FORMAT_ALL,
            session,
            resources: resources.iter().map(ToString::to_string).collect(),
            sighting: None,
        }
    }

    fn may_write(&self, hash: &String) -> bool {
        self.resources.len() >= LOST_RESOURCES_MAX || self.resources.contains(hash)
    }
}

/// As [`Membership::is_held`], but lost sessions count too.
pub(super) fn is_held(member: &Membership, name: &str, bearable: Wait) -> bool {
    member.is_held(Some(name), bearable) || wait_for(member, name).is_some_and(|(wait, _)| wait > bearable)
}

/// The longest wait for a lost session that may write this resource, and its reason for people. The session's gate
/// may have left the resource.
pub(super) fn wait_for(member: &Membership, name: &str) -> Option<(Wait, String)> {
    let (roster, own) = (member.roster.borrow(), member.own_lost.borrow());
    if roster.lost.is_empty() && own.is_empty() {
        return None;
    }
    let hash = NameId::of(name).to_string();
    let others = roster.lost.iter().filter(|((gate, _), _)| *gate != member.id);
    let own = own.iter().map(|(number, value)| {
        let id = (member.id, *number);
        (id, roster.lost.get(&id).map_or(value, |(stored, _)| stored))
    });
    let all = others.map(|(id, (value, _))| (*id, value)).chain(own);
    let waits = all
        .filter(|(_, value)| value.may_write(&hash))
        .map(|(id, value)| (wait_of(member, id, value), value));
    let (wait, value) = waits
        .filter(|(wait, _)| *wait > Wait::Over)
        .max_by_key(|(wait, _)| *wait)?;
    let state = match value.sighting {
        Some(Sighting::Alive) => "is still alive",
        Some(Sighting::Gone | Sighting::OutOfSight) | None => "was never seen to end",
    };
    Some((
        wait,
        format!("an old session {state} at {}", value.session.upstream),
    ))
}

fn wait_of(member: &Membership, id: (GateId, u64), value: &LostValue) -> Wait {
    let cases = member.lost_cases.borrow();
    match (value.sighting, cases.get(&id).zip(member.keeper())) {
        (Some(Sighting::Gone), _) => Wait::Over,
        (_, Some((case, _))) if case.finding() == Some(Finding::Gone) => Wait::Over,
        (Some(Sighting::Alive), _) => Wait::Proof,
        (_, Some((case, keeper))) => case.wait(keeper.cases(), Instant::now()),
        // The keeper has the case, and holds its own changes back.
        (_, None) if id.0 == member.id => Wait::Unchecked,
        (_, None) => Wait::Proof,
    }
}

/// Reads all lost sessions, if one was written after the revision `known`.
pub(super) fn reading(keys: &Keys, known: i64) -> TxnOp {
    let all = TxnOp::get(keys.at(LOST), Some(GetOptions::new().with_prefix()));
    TxnOp::txn(Txn::new().when([none_newer(keys.at(LOST), known)]).or_else([all]))
}

/// Takes the answer to [`reading`], which came after all writes of the transaction of this revision.
pub(super) fn learn(
    member: &Membership,
    answer: Option<TxnOpResponse>,
    revision: i64,
) -> Result<(), OpenError> {
    if let Some(TxnOpResponse::Txn(answer)) = answer
        && let Some(all) = ranges_read(&answer).next()
    {
        member
            .roster
            .borrow_mut()
            .list_lost(&member.cluster.keys, &all, revision)?;
    }
    open_cases(member);
    Ok(())
}

/// Gives this gate a case for each lost session of the others.
fn open_cases(member: &Membership) {
    let (roster, mut cases) = (member.roster.borrow(), member.lost_cases.borrow_mut());
    if cases.extract_if(|id, _| !roster.lost.contains_key(id)).count() > 0 {
        member.reconsider();
    }
    let Some(keeper) = member.keeper() else { return };
    for (id, (value, _)) in roster.lost.iter().filter(|((gate, _), _)| *gate != member.id) {
        cases.entry(*id).or_insert_with(|| {
            // The session's own gate waits for the time, and keeps its uses for so long.
            let settle_after = member.cluster.settings.settle_after.get();
            let case = keeper
                .cases()
                .open(value.session.clone(), Instant::now(), settle_after);
            keeper.cases().opened.notify_waiters();
            member.reconsider();
            case
        });
    }
}

/// Never returns.
pub(super) async fn run(member: &Membership) -> WriterExit {
    // For the sessions of other gates, the sighting that this gate has passed on.
    let mut passed: HashMap<(GateId, u64), Sighting> = HashMap::new();
    // For this gate's own sessions, the revision whose sighting the keeper has got.
    let mut taken: HashMap<u64, i64> = HashMap::new();
    loop {
        sleep(TICK).await;
        let lost = member.roster.borrow().lost.clone();
        open_cases(member);
        passed.retain(|id, _| lost.contains_key(id));
        taken.retain(|number, _| lost.contains_key(&(member.id, *number)));
        let Some(keeper) = member.keeper() else {
            continue;
        };
        let is_timed = |case: &Arc<Case>| matches!(case.wait(keeper.cases(), Instant::now()), Wait::Until(_));
        for ((gate, number), (value, revision)) in lost {
            if gate == member.id {
                if let Some(sighting) = value
                    .sighting
                    .filter(|_| taken.insert(number, revision) != Some(revision))
                {
                    Arc::clone(&keeper).found(number, finding_of(sighting));
                }
                continue;
            }
            let case = member.lost_cases.borrow().get(&(gate, number)).cloned();
            let sighting = match case.as_ref().and_then(|case| case.finding()) {
                Some(Finding::Gone) => Sighting::Gone,
                Some(Finding::Alive) => Sighting::Alive,
                Some(Finding::Unprovable(_)) if value.sighting == Some(Sighting::Alive) => {
                    Sighting::OutOfSight
                }
                // It was alive between two ticks: nothing else gives this gate's case a time.
                Some(Finding::Unprovable(_))
                    if value.sighting.is_none() && case.as_ref().is_some_and(is_timed) =>
                {
                    Sighting::Alive
                }
                Some(Finding::Unprovable(_)) | None => continue,
            };
            if passed.get(&(gate, number)) == Some(&sighting) || value.sighting == Some(Sighting::Gone) {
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
                passed.insert((gate, number), sighting);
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
