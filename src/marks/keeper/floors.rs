//! Forgets the marks (highest tokens) of unused resources, and lets an operator set a floor. A *floor* is the lowest
//! valid token for all resources of a pattern that have no mark. It rises to each forgotten mark, so that stale tokens
//! are still refused.
//!
//! A mark exists twice: in the resource's fence in memory, and in the durable ledger. Three orderings make forgetting
//! safe:
//! - A floor rises in memory before a fence is removed from the table, and a request reads the floors after it has
//!   pinned its fence. So the request finds the mark or the floor.
//! - The ledger deletes a mark in the same transaction that raises its floor. Until then it has the mark.
//! - A raise of a forgotten resource reaches the ledger after the deletion, so the ledger keeps the new mark.

use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use parking_lot::{Mutex, MutexGuard};

use super::active::ActiveFence;
use super::fences::FenceSet;
use super::raises::RaiseLog;
use crate::base::Token;
use crate::base::clock::wall_ms;
use crate::marks::ledger::{
    Floor, FloorChange, Ledger, LedgerError, Mark, ResetAudit, change_floors_blocking,
};
use crate::observe::Metrics;
use crate::observe::events::{BoundedText, GateEventKind};

/// Changes the floors in memory and in the ledger, one change at a time.
pub(super) struct FloorWriter {
    ledger: Arc<dyn Ledger>,
    metrics: Arc<Metrics>,
    /// A deletion that the ledger has refused, and that must be repeated. The mutex is held during each change of the
    /// floors, until the ledger has answered.
    unstored: Mutex<Option<FloorChange>>,
}

impl FloorWriter {
    pub(super) fn new(ledger: Arc<dyn Ledger>, metrics: Arc<Metrics>) -> FloorWriter {
        FloorWriter {
            ledger,
            metrics,
            unstored: Mutex::default(),
        }
    }

    /// Raises the floors, and forgets these marks unless they were used meanwhile. Returns the forgotten resources. It
    /// waits for the ledger.
    ///
    /// # Errors
    /// The ledger still refuses the deletion of an earlier call. Nothing has changed.
    pub(super) fn forget(
        &self,
        fences: &FenceSet,
        raises: &RaiseLog,
        idle: &[(Arc<str>, Floor)],
    ) -> Result<Vec<Arc<str>>, LedgerError> {
        let mut unstored = self.unstored.lock();
        self.retry_deletion(fences, &mut unstored)?;
        if idle.is_empty() {
            return Ok(Vec::new());
        }
        let mut change = FloorChange::default();
        for (_, floor) in idle {
            change.floors.raise(floor);
        }
        raise_floors_in_memory(fences, &change);
        let leaving = fences.leaving.lock();
        for (name, Floor { mark, .. }) in idle {
            let key = fences.key(name);
            if fences.table.remove(key, mark.token, ActiveFence::is_idle) {
                // A refusal by the floor must not blame the last holder of this resource.
                raises.forget(key);
                change.marks.push((Arc::clone(name), mark.token));
            }
        }
        let stored = self.delete(&change, leaving);
        let gone: Vec<_> = change.marks.iter().map(|(name, _)| Arc::clone(name)).collect();
        self.metrics.forgetting.marks.inc_by(gone.len() as u64);
        if stored.is_err() {
            *unstored = Some(change);
        }
        Ok(gone)
    }

    /// Repeats a deletion that the ledger has refused. It leaves out the resources that are in use again.
    fn retry_deletion(
        &self,
        fences: &FenceSet,
        unstored: &mut Option<FloorChange>,
    ) -> Result<(), LedgerError> {
        let Some(change) = unstored else { return Ok(()) };
        let leaving = fences.leaving.lock();
        change.marks.retain(|(name, _)| fences.get(name).is_none());
        self.delete(change, leaving)?;
        *unstored = None;
        Ok(())
    }

    /// Submits a deletion to the ledger, releases `leaving` so that raises go on, and waits for the response.
    fn delete(&self, change: &FloorChange, leaving: MutexGuard<'_, ()>) -> Result<(), LedgerError> {
        let (reply, response) = sync_channel(1);
        self.ledger
            .change_floors(change.clone(), Box::new(move |result| drop(reply.send(result))));
        drop(leaving);
        response.recv().unwrap_or(Err(LedgerError::Closed))
    }

    /// Sets a floor for an operator, also to a lower token, and returns the previous token. It waits for the ledger.
    ///
    /// # Errors
    /// The ledger has not taken the change. The floor in memory stays.
    pub(super) fn reset(
        &self,
        fences: &FenceSet,
        floor: &Floor,
        token: Token,
        reason: String,
        by: String,
    ) -> Result<Token, LedgerError> {
        let mut unstored = self.unstored.lock();
        self.retry_deletion(fences, &mut unstored)?;
        let floors = fences.floors();
        let format = floor.mark.format;
        let before = floors.with_same_key(floor).unwrap_or(floor).mark.token;
        let mut change = FloorChange::default();
        change.floors.raise(&Floor {
            pattern: floor.pattern.clone(),
            mark: Mark {
                token,
                format,
                raised_at_ms: wall_ms(),
            },
        });
        let from = format.show(before).to_string();
        let pattern = floor.pattern.as_str();
        let to = format.show(token);
        let event = GateEventKind::Reset {
            resource: BoundedText::of(floor.audit_name()),
            token: BoundedText::of(format.show(token)),
            before: BoundedText::of(&from),
            reason: BoundedText::of(&reason),
            by: BoundedText::of(&by),
        };
        change.reset = Some(ResetAudit { from, reason, by });
        change_floors_blocking(&*self.ledger, change.clone())?;
        fences.floors.store(Arc::new(floors.with_change(&change)));
        if let Some(ResetAudit { from, reason, by }) = &change.reset {
            tracing::warn!(pattern, %from, %to, reason, peer = %by, "an operator has reset a floor");
        }
        self.metrics.events.publish(|| event);
        Ok(before)
    }
}

fn raise_floors_in_memory(fences: &FenceSet, change: &FloorChange) {
    let before = fences.floors();
    let is_new = |floor: &&Floor| before.with_same_key(floor).is_none();
    for floor in change.floors.all().iter().filter(is_new) {
        let (pattern, format) = floor.sort_key();
        tracing::info!(pattern, format, "marks are forgotten below a new floor");
    }
    fences.floors.store(Arc::new(before.with_change(change)));
}
