//! Changes that a gate makes without a seat. They don't take the gate's turn: each compares all that it rests on, so
//! it is right whenever it lands.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Txn, TxnOp};

use super::acts::{Seen, Subject};
use super::lost;
use super::membership::Membership;
use super::raisers::Raisers;
use super::values::{EMPTY, FLOORS, GATE, GateValue, State, TURN, read, revision_is};
use crate::base::clock::wall_ms;
use crate::base::pause::Pause;
use crate::decide::crew::{Act, Level, Test, Want};
use crate::decide::owner::Revision;
use crate::decide::proof::Wait;
use crate::marks::ledger::etcd::cluster::{Answer, Parts, keys_read};
use crate::marks::ledger::etcd::failure::Failure;
use crate::marks::ledger::etcd::floors::HeldFloors;
use crate::marks::ledger::etcd::pages::{ReadError, next_audit};
use crate::marks::ledger::etcd::values;
use crate::marks::ledger::{FloorChange, KeeperHandle, Lift, RaiseRecord, StoreError};
use crate::observe::events::{Actor, LastRaise};

/// [`lift`], until it succeeds or the membership is over.
pub(super) async fn lift_until_done(member: Rc<Membership>, name: Arc<str>, how: Lift) {
    let _room = member.room.acquire().await;
    let mut pause = Pause::new(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
    while member.tenure.over().is_none() {
        match lift(&member, &name, &*how).await {
            Ok(lifted) => {
                if let Some(((before, level), keeper)) = lifted.zip(member.keeper()) {
                    keeper.lifted(&name, before.token, level);
                }
                return;
            }
            Err(ReadError::Fatal(error)) => {
                return tracing::error!(%error, "a holder that is gone can't be shut out");
            }
            Err(ReadError::Failure(_)) => tokio::time::sleep(pause.next()).await,
        }
    }
}

/// Raises a resource to what `how` makes of its highest token: at once if no gate uses it, else by a want. It also
/// finishes a want without users. Gives the highest token before and after, if `how` has raised it.
pub(super) async fn lift(
    member: &Membership,
    name: &str,
    how: &dyn Fn(Level) -> Option<Level>,
) -> Result<Option<(Level, Level)>, ReadError> {
    let mut subject = Subject::from_outside(&member.cluster.keys, name);
    let (mut acts, mut lifted) = (Vec::new(), None);
    for _ in 0..ROUNDS_MAX {
        let parts = Parts {
            then: vec![subject.operation(&acts)],
            ..Parts::default()
        };
        let answer = match acts.is_empty() {
            true => member.cluster.demanding_stamp(parts).await?,
            false => member.cluster.write(parts).await?,
        };
        if !answer.succeeded() {
            continue;
        }
        let Seen { view, raised_by, .. } = subject.read(
            &acts,
            answer.op_responses().into_iter().next(),
            Revision(answer.origin()?.revision),
        )?;
        let at = |revision: Option<Revision>| revision.unwrap_or_default();
        let (mark_at, want_at) = (at(view.mark.map(|mark| mark.1)), at(view.want.map(|want| want.1)));
        if !acts.is_empty() && mark_at.max(want_at).0 == answer.origin()?.revision {
            return Ok(lifted);
        }
        let (highest, is_wanted) = match (view.want, view.mark) {
            (Some((Want::Raise(level), _)), _) => (level, true),
            (None, Some((level, _))) => (level, false),
            (Some((Want::Reset(..), _)), _) | (None, None) => return Ok(None),
        };
        let higher = how(highest).filter(|level| level.token > highest.token);
        subject.raisers = Raisers {
            own: higher.map(|level| by_watch(member, level)),
            wanted: raised_by,
        };
        lifted = higher.map(|level| (highest, level));
        let level = higher.unwrap_or(highest);
        let unchanged = vec![Test::MarkIs(mark_at), Test::WantIs(want_at)];
        subject.lost_at = member.roster.borrow().lost_at;
        let is_free = view.others.is_empty() && !lost::is_held(member, name, Wait::Over);
        acts = vec![match (is_free, lifted.is_some()) {
            (true, is_lifted) if is_lifted || is_wanted => Act::If(
                [unchanged, vec![Test::NoOthers]].concat(),
                vec![Act::Mark(level), Act::Unwant],
                Vec::new(),
            ),
            (false, true) => Act::If(unchanged, vec![Act::Want(Want::Raise(level))], Vec::new()),
            (true | false, _) => return Ok(None),
        }];
    }
    Err(Failure::Busy.into())
}

fn by_watch(member: &Membership, level: Level) -> Arc<RaiseRecord> {
    Arc::new(RaiseRecord {
        token: level.token,
        format: level.format,
        raise: LastRaise {
            by: Actor::Watch,
            at_ms: wall_ms(),
        },
        gate: Some(member.cluster.settings.instance.as_str().into()),
        statement: None,
    })
}

/// Records a clean stop for a membership that is over, as soon as all writes of its keeper have settled. Time doesn't
/// settle a session that the others could still find. It gives up when their wait is over anyway.
pub(super) async fn report_settled(member: Rc<Membership>, keeper: Arc<dyn KeeperHandle>) {
    let (cluster, settings) = (&member.cluster, &member.cluster.settings);
    let key = cluster.keys.of_gate(GATE, member.id);
    let record = async || -> Result<bool, ReadError> {
        let found = cluster.get(key.clone(), None).await?;
        let Some(kv) = found.kvs().first() else {
            return Ok(true);
        };
        let stopped = read::<GateValue>(kv)?.with_state(State::Stopped);
        let change = Txn::new()
            .when([revision_is(key.clone(), kv.mod_revision())])
            .and_then([
                TxnOp::put(key.clone(), values::json(&stopped), None),
                TxnOp::delete(cluster.keys.of_gate(TURN, member.id), None),
            ]);
        Ok(cluster.transact(&change).await?.succeeded())
    };
    let trying = async {
        while !keeper.is_settled() {
            tokio::time::sleep(RETRY_PAUSE_MIN).await;
        }
        let mut pause = Pause::new(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
        while !(keeper.is_settled() && record().await.unwrap_or(false)) {
            tokio::time::sleep(pause.next()).await;
        }
    };
    let _late = tokio::time::timeout(settings.owner_ttl + settings.settle_after.get(), trying).await;
}

/// Sets a floor for an operator.
pub(super) async fn reset_floor(member: &Membership, change: &FloorChange) -> Result<(), StoreError> {
    let (cluster, keys) = (&member.cluster, &member.cluster.keys);
    let Some((name, mark, audit)) = change.record() else {
        return Err(StoreError::Failed(
            "only an operator changes floors in this way".to_owned(),
        ));
    };
    let entry = values::write_reset(&name, mark, audit);
    for _ in 0..ROUNDS_MAX {
        let held = HeldFloors::read(cluster, 0)
            .await
            .map_err(|unread| unread.told())?;
        let audit = keys.audit(next_audit(cluster).await.map_err(|failure| failure.told())?);
        let mut writes = held.writes(keys, &held.floors.after(change));
        writes.push(TxnOp::put(keys.at(FLOORS), EMPTY, None));
        writes.push(TxnOp::put(audit.clone(), entry.clone(), None));
        let parts = Parts {
            when: vec![
                revision_is(keys.floors(), held.revision.0),
                revision_is(audit.clone(), 0),
            ],
            then: writes,
            otherwise: vec![TxnOp::get(audit, None)],
        };
        let answer = cluster.write(parts).await.map_err(|failure| failure.told())?;
        if answer.succeeded()
            || keys_read(&answer)
                .next()
                .flatten()
                .is_some_and(|kv| kv.value() == entry)
        {
            return Ok(());
        }
    }
    Err(Failure::Busy.told())
}

const ROUNDS_MAX: usize = 12;
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);
