//! Handles other gates that have ended, with `store.active: all`. This task *retires* a gate whose lease has expired,
//! which means to declare it dead in etcd. It then waits until that gate's writes have *settled*, so that none can take
//! effect any more, and deletes the gate's keys.
//!
//! It is safe to retire a gate that still runs. That gate's transactions fail from then on. The wait for its writes
//! starts only when this gate has seen the retirement, so it outlasts that gate's last renewal. But a retired gate
//! loses its sessions, so [`super::renewal_gaps`] gives it a grace period first.

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use etcd_client::{KeyValue, Txn, TxnOp};
use tokio::time::sleep;

use super::handle::{GateStatus, GateStatusKind};
use super::registration::Registration;
use super::roster::RosterGate;
use super::values::{
    self, ABOUT, ALIVE, AboutValue, GATE, GateValue, LOST, RegistrationState, SESSION, TURN, USE,
    delete_with_prefix, revision_is,
};
use super::{settling, unjoined};
use crate::base::backoff::Backoff;
use crate::base::clock::boot_now;
use crate::decide::membership::{GateId, PendingChange};
use crate::decide::proof::{RaiseWait, UncleanRun, UncleanRunRecord};
use crate::marks::ledger::etcd::jobs::WriterExit;
use crate::marks::ledger::etcd::pages::{EtcdReadError, all_with_prefix};
use crate::marks::ledger::etcd::values::{json, read_session};
use crate::observe::paced;

/// Retires silent gates, deletes the keys of settled ones, and publishes the status of all. Never returns.
pub(super) async fn run(registration: &Registration) -> WriterExit {
    let watching = async {
        let mut silent_since = HashMap::new();
        let mut pause = Backoff::new(TICK, PAUSE_MAX);
        loop {
            let outcome = retire_and_load(registration, &mut silent_since).await;
            if let Err(error) = &outcome {
                paced!(debug, %error, "a gate that has ended can't be dealt with now");
            }
            sleep(pause.pause_after(&outcome)).await;
        }
    };
    // The cleanup has its own loop, because it can take long.
    let clearing = async {
        let mut settled_since = HashMap::new();
        let mut pause = Backoff::new(5 * TICK, PAUSE_MAX);
        loop {
            let outcome = delete_settled_gates(registration, &mut settled_since).await;
            if let Err(error) = &outcome {
                paced!(debug, %error, "the keys of a gate that has ended can't be deleted now");
            }
            sleep(pause.pause_after(&outcome)).await;
        }
    };
    let showing = async {
        let mut waits = Vec::new();
        loop {
            publish_statuses(registration, &mut waits);
            sleep(TICK).await;
        }
    };
    tokio::select! {
        never = watching => never,
        never = clearing => never,
        never = showing => never,
    }
}

/// The gates for which `test` has been true for at least `wait`. `since` keeps the start times between calls.
fn gates_matching_for(
    registration: &Registration,
    since: &mut HashMap<GateId, Instant>,
    wait: Duration,
    test: impl Fn(GateId, &RosterGate) -> bool,
) -> Vec<(GateId, GateValue, i64)> {
    let roster = registration.roster.borrow();
    since.retain(|id, _| roster.gates.get(id).is_some_and(|gate| test(*id, gate)));
    let gates = roster.gates.iter().filter(|(id, gate)| test(**id, gate));
    let due = gates.filter(|(id, _)| since.entry(**id).or_insert_with(Instant::now).elapsed() >= wait);
    due.map(|(id, gate)| (*id, gate.value.clone(), gate.revision))
        .collect()
}

/// Retires the gates whose lease has expired, and reads what each ended gate has left unsettled.
async fn retire_and_load(
    registration: &Registration,
    silent_since: &mut HashMap<GateId, Instant>,
) -> Result<(), EtcdReadError> {
    let cluster = &registration.cluster;
    let keys = &registration.cluster.keys;
    // A gate whose own lease has expired retires no other gate until it has a new lease.
    let alive = registration.roster.borrow().alive.clone();
    let is_silent = |id, gate: &RosterGate| {
        gate.value.state == RegistrationState::Active
            && alive.contains(&registration.id)
            && !alive.contains(&id)
    };
    let grace = registration.renewal_gaps.get().grace(boot_now());
    for (id, gate, revision) in gates_matching_for(registration, silent_since, grace, is_silent) {
        let unchanged = [
            revision_is(keys.of_gate(GATE, id), revision),
            revision_is(keys.of_gate(ALIVE, id), 0),
        ];
        let retirement = Txn::new().when(unchanged).and_then([
            TxnOp::put(
                keys.of_gate(GATE, id),
                json(&gate.with_state(RegistrationState::Retired)),
                None,
            ),
            TxnOp::delete(keys.of_gate(TURN, id), None),
        ]);
        cluster.transact(&retirement).await?;
        silent_since.remove(&id);
    }
    let is_unread = |_, gate: &RosterGate| {
        matches!(
            gate.value.state,
            RegistrationState::Ended | RegistrationState::Retired
        ) && gate.unclean_run.is_none()
    };
    for (id, gate, revision) in
        gates_matching_for(registration, &mut HashMap::new(), Duration::ZERO, is_unread)
    {
        let Some(keeper) = registration.keeper() else {
            break;
        };
        let (left, wait) = read_leftovers(registration, id, &gate, revision).await?;
        if let Some(known) = registration.roster.borrow_mut().gates.get_mut(&id) {
            let why = match gate.uses_all {
                // Besides a change of mode, `fencegate store create` and an import leave such a record too.
                true => {
                    "writes from before the active gates may still take effect: new holders wait, unless there is proof"
                }
                false => {
                    "another gate has not stopped cleanly: new holders of the resources that it used wait, unless there is proof"
                }
            };
            tracing::warn!(gate = %id, who = gate.who, ?wait, "{why}");
            known.unclean_run = Some(UncleanRun::new(
                left,
                known.seen_at,
                wait,
                // A clean stop records a `settle_after` of zero. But if a probe finds one of its sessions alive and a
                // later probe fails, that session needs a timed wait.
                match gate.settle_after() {
                    Duration::ZERO => cluster.settings.settle_after.get(),
                    recorded => recorded,
                },
                keeper.orphans(),
            ));
        }
        registration.reconsider();
    }
    Ok(())
}

/// Reads the keys of a gate's sessions. `revision` is that of the gate's record.
async fn sessions_of(
    registration: &Registration,
    id: GateId,
    gate: &GateValue,
    revision: i64,
) -> Result<Vec<KeyValue>, EtcdReadError> {
    let cluster = &registration.cluster;
    let keys = &registration.cluster.keys;
    if !gate.uses_all {
        return Ok(all_with_prefix(cluster, &keys.sessions_of(id)).await?);
    }
    let mut all = all_with_prefix(cluster, &keys.at(SESSION)).await?;
    all.retain(|kv| kv.mod_revision() < revision);
    Ok(all)
}

/// Reads the backends and sessions that an ended gate has recorded. Also returns how long to wait unless the store
/// confirms that the sessions are gone. Another gate may be deleting these keys, but only after all writes have
/// settled.
async fn read_leftovers(
    registration: &Registration,
    id: GateId,
    gate: &GateValue,
    revision: i64,
) -> Result<(UncleanRunRecord, Duration), EtcdReadError> {
    // A watch may have reported the gate's end, and a stale read could then lack its last sessions.
    registration.cluster.catch_up().await?;
    let stored = sessions_of(registration, id, gate, revision).await?;
    let sessions: Vec<_> = stored
        .iter()
        .filter_map(|kv| read_session(kv.value()).ok())
        .collect();
    let about = registration
        .cluster
        .get(registration.cluster.keys.of_gate(ABOUT, id), None)
        .await?;
    let wait = match about.kvs().first().is_some_and(settling::is_settled) {
        true => Duration::ZERO,
        false => gate.overlap() + gate.settle_after(),
    };
    let about = about
        .kvs()
        .first()
        .and_then(|kv| values::read::<AboutValue>(kv).ok());
    let left = UncleanRunRecord {
        used: None,
        is_complete: about.is_some() && sessions.len() == stored.len(),
        reaches: about.map(|about| about.reaches).unwrap_or_default(),
        sessions,
    };
    Ok((left, wait))
}

/// Deletes the keys of the ended gates whose writes have all settled. A gate's record is deleted last, because its
/// other keys can't be interpreted without it.
async fn delete_settled_gates(
    registration: &Registration,
    settled_since: &mut HashMap<GateId, Instant>,
) -> Result<(), EtcdReadError> {
    let cluster = &registration.cluster;
    let keys = &registration.cluster.keys;
    let Some(rank) = registration.rank() else {
        return Ok(());
    };
    let timeout = DELAY_PER_RANK * u32::try_from(rank).unwrap_or(u32::MAX).min(30);
    let is_settled = |_, gate: &RosterGate| registration.wait_for(gate, None) == Some(RaiseWait::Over);
    for (id, gate, revision) in gates_matching_for(registration, settled_since, timeout, is_settled) {
        let mut own = all_with_prefix(cluster, &keys.at(USE)).await?;
        own.retain(|kv| keys.parse_usage_key(kv.key()).is_some_and(|(_, user)| user == id));
        if gate.uses_all {
            own.extend(sessions_of(registration, id, &gate, revision).await?);
        }
        let mut deletions: Vec<TxnOp> = own.iter().map(|kv| TxnOp::delete(kv.key(), None)).collect();
        for (name, pending) in &registration.roster.borrow().pending_changes {
            if matches!(pending.pending_change, PendingChange::Reset(_, by) if by == id) {
                let unchanged =
                    Txn::new().when([revision_is(keys.pending_change(*name), pending.revision.0)]);
                deletions.push(TxnOp::txn(
                    unchanged.and_then([TxnOp::delete(keys.pending_change(*name), None)]),
                ));
            }
        }
        deletions.extend([keys.sessions_of(id), keys.of_gate(LOST, id)].map(delete_with_prefix));
        deletions.extend([ABOUT, GATE].map(|folder| TxnOp::delete(keys.of_gate(folder, id), None)));
        for part in deletions.chunks(DELETIONS_MAX) {
            cluster.transact(&Txn::new().and_then(part)).await?;
        }
        if gate.state != RegistrationState::Stopped {
            tracing::info!(gate = %id, who = gate.who, "all writes of the gate that has ended have settled");
        }
        registration.reconsider();
    }
    if rank == 0 {
        finish_abandoned_raises(registration).await?;
    }
    Ok(())
}

/// Completes the raises to a higher token that are recorded in etcd, and that no gate works on any more.
async fn finish_abandoned_raises(registration: &Registration) -> Result<(), EtcdReadError> {
    let mut names = Vec::new();
    for pending in registration.roster.borrow_mut().pending_changes.values_mut() {
        if pending.seen_at.elapsed() > ABANDONED_AFTER && names.len() < DELETIONS_MAX {
            pending.seen_at = Instant::now();
            names.push(pending.resource.clone());
        }
    }
    for name in names {
        unjoined::raise(registration, &name, &|_| None).await?;
    }
    Ok(())
}

/// Publishes the status of the gates to the other threads, and wakes the writer when a wait has changed.
fn publish_statuses(registration: &Registration, waits: &mut Vec<(GateId, Option<bool>)>) {
    let roster = registration.roster.borrow();
    let keeper = registration.keeper();
    let now = Instant::now();
    let is_wait_running = |gate: &RosterGate| {
        gate.unclean_run
            .as_ref()
            .map(|unclean_run| now < unclean_run.until())
    };
    let ended = roster.gates.iter().filter(|(id, _)| roster.has_ended(**id));
    let present: Vec<_> = ended.map(|(id, gate)| (*id, is_wait_running(gate))).collect();
    if std::mem::replace(waits, present) != *waits {
        registration.reconsider();
    }
    let shown = |(id, gate): (&GateId, &RosterGate)| {
        let until = gate.seen_at + gate.value.overlap() + gate.value.settle_after();
        let until = gate.unclean_run.as_ref().map_or(until, UncleanRun::until);
        let unclean_run = gate.unclean_run.as_ref().zip(keeper.as_ref());
        let state = match (gate.value.state, registration.wait_for(gate, None)) {
            (RegistrationState::Active, _) => GateStatusKind::Active,
            (RegistrationState::Stopped, _) => GateStatusKind::Stopped,
            (RegistrationState::Ended | RegistrationState::Retired, wait) => GateStatusKind::Retired {
                wait_left: match wait {
                    None | Some(RaiseWait::Over | RaiseWait::Unchecked) => Duration::ZERO,
                    Some(RaiseWait::Until(until)) => until.saturating_duration_since(now),
                    Some(RaiseWait::Proof) => until.saturating_duration_since(now),
                },
                why: unclean_run
                    .and_then(|(unclean_run, keeper)| unclean_run.why(None, keeper.orphans(), now)),
            },
        };
        GateStatus {
            id: *id,
            who: gate.value.who.clone(),
            version: gate.value.version.clone(),
            since_ms: gate.value.since_ms,
            is_this: *id == registration.id,
            is_stopping: gate.value.stopping,
            state,
        }
    };
    *registration.group_state.gates.lock() = roster.gates.iter().map(shown).collect();
    registration
        .group_state
        .has_unsettled_gate
        .store(registration.has_unsettled_gate(), Ordering::Relaxed);
}

const TICK: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long a gate delays the cleanup for each older gate, so that usually only the oldest one does it.
const DELAY_PER_RANK: Duration = Duration::from_secs(2);
const ABANDONED_AFTER: Duration = Duration::from_secs(10);
/// Deletions per transaction. They fit even the lowest `--max-txn-ops` that this mode works with.
const DELETIONS_MAX: usize = 24;
