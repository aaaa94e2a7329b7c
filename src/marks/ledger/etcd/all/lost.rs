//! Sessions whose answer a gate has lost, and which it can't look for itself. The new holder may log in at another
//! gate, so all gates get the case, and share their findings through its key.
//!
//! A mark is written only by a gate that knows all these keys: its transaction compares their revisions.

use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Instant;

use etcd_client::{GetOptions, Txn, TxnOp, TxnOpResponse};

use super::membership::{LostCase, LostId, Membership};
use super::values::{LOST, LostValue, none_newer};
use crate::decide::proof::{
    Agreement, Case, Finding, LOST_RESOURCES_MAX, NameId, Session, Sighting, Stored, Wait,
};
use crate::marks::ledger::KeeperHandle;
use crate::marks::ledger::etcd::OpenError;
use crate::marks::ledger::etcd::cluster::ranges_read;
use crate::marks::ledger::etcd::values::{FORMAT_ALL, Keys};

impl LostValue {
    pub(super) fn new(session: Session, resources: &[NameId]) -> LostValue {
        LostValue {
            format: FORMAT_ALL,
            session,
            resources: resources.iter().map(ToString::to_string).collect(),
            sighting: None,
        }
    }

    pub(super) fn stored(&self, revision: i64) -> Stored {
        let sighting = self.sighting;
        Stored { sighting, revision }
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
        .map(|(id, value, revision)| (wait_of(member, id, value.stored(revision)), value));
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

fn wait_of(member: &Membership, id: LostId, stored: Stored) -> Wait {
    let cases = member.lost_cases.borrow();
    match (stored.sighting, cases.get(&id).zip(member.keeper())) {
        (Some(Sighting::Gone), _) => Wait::Over,
        (_, Some((known, _))) if known.case.finding() == Some(Finding::Gone) => Wait::Over,
        (Some(Sighting::Alive), _) => Wait::Proof,
        (_, Some((known, _))) if known.agreement.has_to_take(stored) => Wait::Proof,
        (_, Some((known, keeper))) => known.case.wait(keeper.cases(), Instant::now()),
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

/// Gives this gate a case for each lost session in the roster.
pub(super) fn open_cases(member: &Membership) {
    let (roster, mut cases) = (member.roster.borrow(), member.lost_cases.borrow_mut());
    if cases.extract_if(|id, _| !roster.lost.contains_key(id)).count() > 0 {
        member.reconsider();
    }
    let Some(keeper) = member.keeper() else { return };
    for (&(gate, number), (value, _)) in &roster.lost {
        let Entry::Vacant(place) = cases.entry((gate, number)) else {
            continue;
        };
        let case = match gate == member.id {
            true => keeper.lost_case(number),
            false => Some(open_case(member, &*keeper, &value.session)),
        };
        if let Some(case) = case {
            let agreement = Agreement::default();
            place.insert(LostCase { case, agreement });
        }
    }
}

/// The case has no time of its own: the session's gate waits for that, and keeps its uses for so long.
fn open_case(member: &Membership, keeper: &dyn KeeperHandle, session: &Session) -> Arc<Case> {
    let settle_after = member.cluster.settings.settle_after.get();
    let case = keeper.cases().open(session.clone(), Instant::now(), settle_after);
    keeper.cases().opened.notify_waiters();
    member.reconsider();
    case
}
