//! The floors in memory: what they refuse, and how they rise when marks leave.
//!
//! Three orders make forgetting safe:
//! - A floor rises in memory before a fence leaves the table, and a request reads the floors after it has pinned
//!   its fence. So it meets the mark or the floor.
//! - The store deletes a mark in the same transaction that raises its floor. Until then it has the mark.
//! - A raise of a forgotten resource reaches the ledger after the deletion, so the store keeps the new mark.

use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use arc_swap::ArcSwap;
use parking_lot::{Mutex, MutexGuard};

use super::active::ActiveFence;
use super::{Ask, Fence, Keeper, Refused};
use crate::base::clock::wall_ms;
use crate::base::{Token, TokenFormat};
use crate::marks::ledger::{Audit, Floor, FloorChange, Floors, Mark, StoreError, change_floors_now};
use crate::observe::events::{Happening, Text};

/// The floors of one keeper.
#[derive(Debug)]
pub(super) struct KeptFloors {
    pub(super) present: ArcSwap<Floors>,
    /// Held for each change of the floors, until the ledger has answered. It has a deletion that the ledger has
    /// refused.
    unstored: Mutex<Option<FloorChange>>,
    /// Held from the moment that fences leave or go away until the ledger has heard of it.
    pub(super) leaving: Mutex<()>,
}

impl KeptFloors {
    pub(super) fn new(floors: Floors) -> KeptFloors {
        KeptFloors {
            present: ArcSwap::from_pointee(floors),
            unstored: Mutex::default(),
            leaving: Mutex::default(),
        }
    }

    /// Returns when the ledger has got the deletions of all fences that have left.
    pub(super) fn let_deletions_pass(&self) {
        drop(self.leaving.lock());
    }
}

impl Keeper {
    /// The floors at this moment.
    pub(crate) fn floors(&self) -> Arc<Floors> {
        self.floors.present.load_full()
    }

    /// Why a floor refuses this ask, whose resource has seen no token. The floor stands for the forgotten mark
    /// in all respects, but only a raise admits a token.
    pub(super) fn floor_refusal(&self, ask: &Ask<'_>, index: usize) -> Option<Refused> {
        let floors = self.floors.present.load();
        ask.refusal(index, floors.over(ask.name, ask.format)?.mark.token)
    }

    /// Whether a floor shuts this pinned fence for the ask.
    pub(super) fn is_below_floor(&self, fence: &Fence<'_>, ask: &Ask<'_>) -> bool {
        ask.minds_floors() && fence.door.is_bare() && self.floor_refusal(ask, 0).is_some()
    }

    /// The floor that counts for a resource, if that has seen no token. It explains a refusal.
    pub(crate) fn floor_of(&self, resource: &str, format: TokenFormat) -> Option<Floor> {
        let floor = self.floors.present.load().over(resource, format)?.clone();
        self.highest_seen(resource).is_none().then_some(floor)
    }

    /// The highest token that a resource has seen. `None` if it has seen none, or its mark was forgotten.
    pub(super) fn highest_seen(&self, resource: &str) -> Option<Token> {
        let fence = self.table.get(self.table.key(resource))?;
        let slot = fence.active();
        slot.as_deref()
            .map_or_else(|| fence.door.mark(), |active| active.core.highest())
    }

    /// Forgets these marks unless they were used meanwhile, each below its floor. Returns the resources that have
    /// left. It waits for the ledger.
    ///
    /// # Errors
    /// The ledger still refuses the deletion of an earlier call. Nothing has changed.
    pub(super) fn forget(&self, idle: &[(Arc<str>, Floor)]) -> Result<Vec<Arc<str>>, StoreError> {
        let mut unstored = self.floors.unstored.lock();
        self.store_again(&mut unstored)?;
        if idle.is_empty() {
            return Ok(Vec::new());
        }
        let mut change = FloorChange::default();
        for (_, floor) in idle {
            change.floors.raise(floor);
        }
        self.lift_floors(&change);
        let leaving = self.floors.leaving.lock();
        for (name, Floor { mark, .. }) in idle {
            let key = self.table.key(name);
            if self.table.remove(key, mark.token, ActiveFence::is_idle) {
                // A refusal by the floor must not blame the last holder of this resource.
                self.last_raises.lock().remove(key);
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

    fn lift_floors(&self, change: &FloorChange) {
        let before = self.floors();
        for floor in change
            .floors
            .all()
            .iter()
            .filter(|floor| before.like(floor).is_none())
        {
            let (pattern, format) = floor.place();
            tracing::info!(
                pattern,
                format,
                "marks are forgotten below a new floor; versions up to 0.3.0 refuse this store"
            );
        }
        self.floors.present.store(Arc::new(before.after(change)));
    }

    /// Repeats a deletion that the ledger has refused, without the resources that have come back.
    fn store_again(&self, unstored: &mut Option<FloorChange>) -> Result<(), StoreError> {
        let Some(change) = unstored else { return Ok(()) };
        let leaving = self.floors.leaving.lock();
        change
            .marks
            .retain(|(name, _)| self.table.get(self.table.key(name)).is_none());
        self.delete(change, leaving)?;
        *unstored = None;
        Ok(())
    }

    /// Gives a deletion to the ledger, lets the raises go on, and waits for the answer.
    fn delete(&self, change: &FloorChange, leaving: MutexGuard<'_, ()>) -> Result<(), StoreError> {
        let (reply, answer) = sync_channel(1);
        self.ledger
            .change_floors(change.clone(), Box::new(move |result| drop(reply.send(result))));
        drop(leaving);
        answer.recv().unwrap_or(Err(StoreError::Closed))
    }

    /// Sets a floor for an operator, also to a lower token, and returns the token before. It waits for the ledger.
    ///
    /// # Errors
    /// The ledger has not taken the change. The floor in memory stays.
    pub(crate) fn reset_floor(
        &self,
        floor: &Floor,
        token: Token,
        reason: String,
        by: String,
    ) -> Result<Token, StoreError> {
        let mut unstored = self.floors.unstored.lock();
        self.store_again(&mut unstored)?;
        let (floors, format) = (self.floors(), floor.mark.format);
        let before = floors.like(floor).unwrap_or(floor).mark.token;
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
        let event = Happening::Reset {
            resource: Text::of(floor.audit_name()),
            token: Text::of(format.show(token)),
            before: Text::of(&from),
            reason: Text::of(&reason),
            by: Text::of(&by),
        };
        change.reset = Some(Audit { from, reason, by });
        change_floors_now(&*self.ledger, change.clone())?;
        self.floors.present.store(Arc::new(floors.after(&change)));
        self.metrics.events.tell(|| event);
        Ok(before)
    }
}
