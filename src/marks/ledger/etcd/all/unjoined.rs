//! Changes that a gate with `store.active: all` makes in etcd without *joining* a resource (recording that it uses it):
//!
//! - It raises the mark, the resource's highest token, after the lock's holder is gone. If other gates use the
//!   resource, the new token waits for them as a *pending change*.
//! - It resets a floor, the lowest valid token for resources whose marks were deleted.
//! - It records a clean stop after its registration has ended.
//!
//! These transactions are not ordered by the gate's key `turn:ID`. Each one compares everything that it depends on,
//! so it is correct whenever it takes effect.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Txn, TxnOp};

use super::lost;
use super::raisers::ResourceRaisers;
use super::registration::Registration;
use super::resource_txn::{ResourceOutcome, ResourceTxn};
use super::values::{EMPTY, FLOORS, GATE, GateValue, RegistrationState, TURN, read, revision_is};
use crate::base::backoff::Backoff;
use crate::base::clock::wall_ms;
use crate::decide::membership::{MarkLevel, PendingChange, PlannedOp, TxnCondition};
use crate::decide::owner::Revision;
use crate::decide::proof::RaiseWait;
use crate::marks::ledger::etcd::cluster::{EtcdResponse, TxnParts, keys_read};
use crate::marks::ledger::etcd::error::EtcdError;
use crate::marks::ledger::etcd::floors::StoredFloors;
use crate::marks::ledger::etcd::pages::{EtcdReadError, next_audit_number};
use crate::marks::ledger::etcd::values;
use crate::marks::ledger::{FloorChange, KeeperHandle, LedgerError, RaiseRecord, RaiseTarget};
use crate::observe::events::{LastRaise, RaiseSource};

/// Repeats [`raise`] until it succeeds or the registration has ended.
pub(super) async fn raise_until_done(registration: Rc<Registration>, name: Arc<str>, target: RaiseTarget) {
    let _permit = registration.side_transactions.acquire().await;
    let mut pause = Backoff::new(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
    while registration.term.end_reason().is_none() {
        match raise(&registration, &name, &*target).await {
            Ok(raised) => {
                if let Some(((before, level), keeper)) = raised.zip(registration.keeper()) {
                    keeper.on_unjoined_raise(&name, before.token, level);
                }
                return;
            }
            Err(EtcdReadError::Fatal(error)) => {
                return tracing::error!(%error, "a holder that is gone can't be shut out");
            }
            Err(EtcdReadError::Failure(_)) => tokio::time::sleep(pause.next()).await,
        }
    }
}

/// Raises a resource to a new token, which `target` computes from the highest token so far. If no gate uses the
/// resource, this writes the mark, and otherwise a pending change. It also completes a pending raise whose resource no
/// gate uses any more. If `target` has raised the resource, returns the highest token before and after.
pub(super) async fn raise(
    registration: &Registration,
    name: &str,
    target: &dyn Fn(MarkLevel) -> Option<MarkLevel>,
) -> Result<Option<(MarkLevel, MarkLevel)>, EtcdReadError> {
    let mut resource_txn = ResourceTxn::for_non_member(&registration.cluster.keys, name);
    let mut planned_ops = Vec::new();
    let mut raised = None;
    for _ in 0..ATTEMPTS_MAX {
        let parts = TxnParts {
            then: vec![resource_txn.operation(&planned_ops)],
            ..TxnParts::default()
        };
        let response = match planned_ops.is_empty() {
            true => registration.cluster.transact_checking_stamp(parts).await?,
            false => registration.cluster.write(parts).await?,
        };
        if !response.succeeded() {
            continue;
        }
        let ResourceOutcome { view, raised_by, .. } = resource_txn.read(
            &planned_ops,
            response.op_responses().into_iter().next(),
            Revision(response.origin()?.revision),
        )?;
        let at = |revision: Option<Revision>| revision.unwrap_or_default();
        let mark_at = at(view.mark.map(|mark| mark.1));
        let pending_change_at = at(view.pending.map(|pending_change| pending_change.1));
        if !planned_ops.is_empty() && mark_at.max(pending_change_at).0 == response.origin()?.revision {
            return Ok(raised);
        }
        let (highest, is_pending) = match (view.pending, view.mark) {
            (Some((PendingChange::Raise(level), _)), _) => (level, true),
            (None, Some((level, _))) => (level, false),
            (Some((PendingChange::Reset(..), _)), _) | (None, None) => return Ok(None),
        };
        let higher = target(highest).filter(|level| level.token > highest.token);
        resource_txn.raisers = ResourceRaisers {
            own: higher.map(|level| watch_raise_record(registration, level)),
            pending: raised_by,
        };
        raised = higher.map(|level| (highest, level));
        let level = higher.unwrap_or(highest);
        let unchanged = vec![
            TxnCondition::MarkIs(mark_at),
            TxnCondition::PendingChangeIs(pending_change_at),
        ];
        resource_txn.lost_at = registration.roster.borrow().lost_at;
        let is_free = view.others.is_empty() && !lost::is_blocked(registration, name, RaiseWait::Over);
        planned_ops = vec![match (is_free, raised.is_some()) {
            (true, is_raised) if is_raised || is_pending => PlannedOp::If(
                [unchanged, vec![TxnCondition::NoOthers]].concat(),
                vec![PlannedOp::Mark(level), PlannedOp::DeletePendingChange],
                Vec::new(),
            ),
            (false, true) => PlannedOp::If(
                unchanged,
                vec![PlannedOp::PutPendingChange(PendingChange::Raise(level))],
                Vec::new(),
            ),
            (true | false, _) => return Ok(None),
        }];
    }
    Err(EtcdError::Busy.into())
}

/// The record of a raise that this gate makes itself, because its watch of the lock service shows the holder gone.
fn watch_raise_record(registration: &Registration, level: MarkLevel) -> Arc<RaiseRecord> {
    Arc::new(RaiseRecord {
        token: level.token,
        format: level.format,
        raise: LastRaise {
            by: RaiseSource::Watch,
            at_ms: wall_ms(),
        },
        gate: Some(registration.cluster.settings.instance.as_str().into()),
        statement: None,
    })
}

/// Records a clean stop for a registration that has ended, as soon as none of its writes can take effect any more.
/// Elapsed time alone doesn't show that, if the other gates could still find one of its sessions at the store. The task
/// gives up when the other gates' wait is over anyway.
pub(super) async fn report_settled(registration: Rc<Registration>, keeper: Arc<dyn KeeperHandle>) {
    let cluster = &registration.cluster;
    let settings = &registration.cluster.settings;
    let key = cluster.keys.of_gate(GATE, registration.id);
    let record = async || -> Result<bool, EtcdReadError> {
        let found = cluster.get(key.clone(), None).await?;
        let Some(kv) = found.kvs().first() else {
            return Ok(true);
        };
        let stopped = read::<GateValue>(kv)?.with_state(RegistrationState::Stopped);
        let change = Txn::new()
            .when([revision_is(key.clone(), kv.mod_revision())])
            .and_then([
                TxnOp::put(key.clone(), values::json(&stopped), None),
                TxnOp::delete(cluster.keys.of_gate(TURN, registration.id), None),
            ]);
        Ok(cluster.transact(&change).await?.succeeded())
    };
    let trying = async {
        while !keeper.is_settled() {
            tokio::time::sleep(RETRY_PAUSE_MIN).await;
        }
        let mut pause = Backoff::new(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
        while !(keeper.is_settled() && record().await.unwrap_or(false)) {
            tokio::time::sleep(pause.next()).await;
        }
    };
    let _late = tokio::time::timeout(settings.owner_ttl + settings.settle_after.get(), trying).await;
}

/// Sets a floor at an operator's request, and adds the audit entry in the same transaction.
pub(super) async fn reset_floor(
    registration: &Registration,
    change: &FloorChange,
) -> Result<(), LedgerError> {
    let cluster = &registration.cluster;
    let keys = &registration.cluster.keys;
    let Some((name, mark, audit)) = change.audit_record() else {
        return Err(LedgerError::Failed(
            "only an operator changes floors in this way".to_owned(),
        ));
    };
    let entry = values::write_reset(&name, mark, audit);
    for _ in 0..ATTEMPTS_MAX {
        let held = StoredFloors::read(cluster, 0)
            .await
            .map_err(|read_error| read_error.to_ledger_error())?;
        let audit = keys.audit(
            next_audit_number(cluster)
                .await
                .map_err(|failure| failure.to_ledger_error())?,
        );
        let mut writes = held.writes(keys, &held.floors.with_change(change));
        writes.push(TxnOp::put(keys.at(FLOORS), EMPTY, None));
        writes.push(TxnOp::put(audit.clone(), entry.clone(), None));
        let parts = TxnParts {
            when: vec![
                revision_is(keys.floors(), held.revision.0),
                revision_is(audit.clone(), 0),
            ],
            then: writes,
            otherwise: vec![TxnOp::get(audit, None)],
        };
        let response = cluster
            .write(parts)
            .await
            .map_err(|failure| failure.to_ledger_error())?;
        if response.succeeded()
            || keys_read(&response)
                .next()
                .flatten()
                .is_some_and(|kv| kv.value() == entry)
        {
            return Ok(());
        }
    }
    Err(EtcdError::Busy.to_ledger_error())
}

const ATTEMPTS_MAX: usize = 12;
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);
