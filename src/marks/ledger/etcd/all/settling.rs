//! Notes in etcd what has settled although it was never seen to end. Such records stay for a while, so that new holders
//! can look for their sessions. Without the note, each gate that finds one would begin its wait again.
//!
//! The note is a member `settled`: in `session:ID/NUMBER` for a lost session of this gate, and in `about:ID` for all
//! writes of a gate that has ended. It is taken back if a session is seen alive.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use etcd_client::{KeyValue, Txn, TxnOp};
use serde_json::{Map, Value};

use super::link::Notes;
use super::membership::Membership;
use super::values::{ABOUT, read, revision_is};
use crate::base::pause::Pause;
use crate::decide::crew::GateId;
use crate::decide::proof::Wait;
use crate::marks::ledger::etcd::cluster::Cluster;
use crate::marks::ledger::etcd::failure::Failure;
use crate::marks::ledger::etcd::jobs::WriterExit;
use crate::marks::ledger::etcd::pages::ReadError;
use crate::marks::ledger::etcd::values::json;
use crate::observe::paced;

/// Never returns.
pub(super) async fn run(member: &Membership, notes: &Notes) -> WriterExit {
    let mut settled_gates = HashSet::new();
    let mut pause = Pause::new(TICK, RETRY_PAUSE_MAX);
    loop {
        tokio::time::sleep(pause.next()).await;
        let of_sessions = note_sessions(member, notes).await;
        match of_sessions.and(note_gates(member, &mut settled_gates).await) {
            Ok(()) => pause.reset(),
            Err(error) => paced!(debug, %error, "what has settled can't be recorded now"),
        }
    }
}

pub(super) fn is_settled(kv: &KeyValue) -> bool {
    read::<Value>(kv).is_ok_and(|value| value[SETTLED] == true)
}

async fn note_sessions(member: &Membership, notes: &Notes) -> Result<(), ReadError> {
    let next = || notes.lock().pop_first();
    while let Some((number, has_settled)) = next() {
        let key = member.cluster.keys.session(member.id, number);
        if let Err(error) = write(&member.cluster, key, has_settled).await {
            notes.lock().entry(number).or_insert(has_settled);
            return Err(error);
        }
    }
    Ok(())
}

async fn note_gates(member: &Membership, noted: &mut HashSet<GateId>) -> Result<(), ReadError> {
    let mut changes = Vec::new();
    noted.retain(|id| member.roster.borrow().gates.contains_key(id));
    for (id, gate) in &member.roster.borrow().gates {
        let Some(run) = &gate.unclean_run else { continue };
        let has_settled = run.settled(Instant::now()).is_all();
        // If nothing at all waits for a gate, its keys are deleted.
        if has_settled != noted.contains(id) && member.wait_for(gate, None) != Some(Wait::Over) {
            changes.push((*id, has_settled));
        }
    }
    for (id, has_settled) in changes {
        write(
            &member.cluster,
            member.cluster.keys.of_gate(ABOUT, id),
            has_settled,
        )
        .await?;
        match has_settled {
            true => noted.insert(id),
            false => noted.remove(&id),
        };
    }
    Ok(())
}

/// A transaction that comes late neither brings a deleted key back, nor overwrites a later note.
async fn write(cluster: &Cluster, key: String, has_settled: bool) -> Result<(), ReadError> {
    let found = cluster.get(key.clone(), None).await?;
    let Some(kv) = found.kvs().first().filter(|kv| !(has_settled && is_settled(kv))) else {
        return Ok(());
    };
    let mut value: Map<String, Value> = read(kv)?;
    value.insert(SETTLED.to_owned(), has_settled.into());
    let unchanged = Txn::new().when([revision_is(key.clone(), kv.mod_revision())]);
    let change = unchanged.and_then([TxnOp::put(key, json(&value), None)]);
    match cluster.transact(&change).await?.succeeded() {
        true => Ok(()),
        false => Err(Failure::Busy.into()),
    }
}

const SETTLED: &str = "settled";
const TICK: Duration = Duration::from_millis(250);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(2);
