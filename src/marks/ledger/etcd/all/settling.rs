//! Records in etcd that the wait for an old session at the store is over because enough time has passed, although the
//! session was never seen to end (`store.active: all`). Its writes then count as *settled*: they take no effect any
//! more.
//!
//! The key of such a session stays for a while, so that a gate can still use a new lock holder's login to look for the
//! session at the store. Without a flag, each gate that finds the key would start the wait again.
//!
//! The flag is the JSON field `settled`. In `session:ID/NUMBER` it covers one lost session of this gate. In `about:ID`
//! it covers all writes of a gate that has ended. It is cleared if a session is seen alive.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use etcd_client::{KeyValue, Txn, TxnOp};
use serde_json::{Map, Value};

use super::handle::SettledSessions;
use super::registration::Registration;
use super::values::{ABOUT, read, revision_is};
use crate::base::backoff::Backoff;
use crate::decide::membership::GateId;
use crate::decide::proof::RaiseWait;
use crate::marks::ledger::etcd::cluster::EtcdCluster;
use crate::marks::ledger::etcd::error::EtcdError;
use crate::marks::ledger::etcd::jobs::WriterExit;
use crate::marks::ledger::etcd::pages::EtcdReadError;
use crate::marks::ledger::etcd::values::json;
use crate::observe::paced;

/// Writes the changed flags to etcd, a few times a second. Never returns.
pub(super) async fn run(registration: &Registration, settled_sessions: &SettledSessions) -> WriterExit {
    let mut settled_gates = HashSet::new();
    let mut pause = Backoff::new(TICK, RETRY_PAUSE_MAX);
    loop {
        tokio::time::sleep(pause.next()).await;
        let of_sessions = record_sessions(registration, settled_sessions).await;
        match of_sessions.and(record_gates(registration, &mut settled_gates).await) {
            Ok(()) => pause.reset(),
            Err(error) => paced!(debug, %error, "what has settled can't be recorded now"),
        }
    }
}

pub(super) fn is_settled(kv: &KeyValue) -> bool {
    read::<Value>(kv).is_ok_and(|value| value[SETTLED] == true)
}

async fn record_sessions(
    registration: &Registration,
    settled_sessions: &SettledSessions,
) -> Result<(), EtcdReadError> {
    let next = || settled_sessions.lock().pop_first();
    while let Some((number, has_settled)) = next() {
        let key = registration.cluster.keys.session(registration.id, number);
        if let Err(error) = write(&registration.cluster, key, has_settled).await {
            settled_sessions.lock().entry(number).or_insert(has_settled);
            return Err(error);
        }
    }
    Ok(())
}

async fn record_gates(
    registration: &Registration,
    recorded: &mut HashSet<GateId>,
) -> Result<(), EtcdReadError> {
    let mut changes = Vec::new();
    recorded.retain(|id| registration.roster.borrow().gates.contains_key(id));
    for (id, gate) in &registration.roster.borrow().gates {
        let Some(run) = &gate.unclean_run else { continue };
        let has_settled = run.settled(Instant::now()).is_all_settled();
        // A gate that nothing waits for needs no flag, because its keys are about to be deleted.
        if has_settled != recorded.contains(id) && registration.wait_for(gate, None) != Some(RaiseWait::Over)
        {
            changes.push((*id, has_settled));
        }
    }
    for (id, has_settled) in changes {
        write(
            &registration.cluster,
            registration.cluster.keys.of_gate(ABOUT, id),
            has_settled,
        )
        .await?;
        match has_settled {
            true => recorded.insert(id),
            false => recorded.remove(&id),
        };
    }
    Ok(())
}

/// Sets or clears the flag in one key. The transaction compares the key's revision. So if it arrives late, it neither
/// recreates a deleted key nor overwrites a newer flag.
async fn write(cluster: &EtcdCluster, key: String, has_settled: bool) -> Result<(), EtcdReadError> {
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
        false => Err(EtcdError::Busy.into()),
    }
}

const SETTLED: &str = "settled";
const TICK: Duration = Duration::from_millis(250);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(2);
