//! The way of a raise or a reset to the ledger, and of the ledger's answer back to the machine.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::Keeper;
use super::active;
use crate::base::clock::wall_ms;
use crate::decide::crew::{Level, OwnChange};
use crate::decide::fence::{Key, Persist, Step};
use crate::decide::resource::{ChangeReply, LedgerAnswer, ResourceEvent};
use crate::marks::ledger::{Audit, Change, CrewReply, Mark, Presence, RaisedBy, StoreError};

impl Keeper {
    pub(super) fn announce(&self, name: &Arc<str>, level: Level, raised_by: RaisedBy) {
        if let Presence::Shared(crew) = self.ledger.footprint().presence {
            crew.announce(Arc::clone(name), level, raised_by);
        }
    }

    /// Asks the ledger to end a change. `audit` belongs to a reset. The caller holds no lock.
    pub(super) fn persist(
        self: &Arc<Self>,
        key: Key,
        name: Arc<str>,
        own: Option<OwnChange>,
        audit: Option<Audit>,
        raised_by: RaisedBy,
    ) {
        let keeper = Arc::clone(self);
        self.fences.let_deletions_pass();
        if let Presence::Shared(crew) = self.ledger.footprint().presence {
            let on_reply = move |reply: Result<CrewReply, _>| keeper.durable(key, reply.map(Some));
            self.doubts.share_sessions_of(key);
            return crew.conclude(name, own, audit, raised_by, Box::new(on_reply));
        }
        let own = own.expect("only a shared ledger tells of other gates' changes");
        let done = Box::new(move |result: Result<(), _>| keeper.durable(key, result.map(|()| None)));
        let change = change(name, own, audit);
        match self.ledger.footprint().raises {
            Some(records) => records.submit_by(change, raised_by, done),
            None => self.ledger.submit(change, done),
        }
    }

    /// Only a shared ledger has a reply.
    fn durable(self: &Arc<Self>, key: Key, result: Result<Option<CrewReply>, StoreError>) {
        let fence = &self.fences.at(key).expect("a shut fence stays in the table");
        let mut slot = fence.active();
        let active = slot
            .as_deref_mut()
            .expect("a fence that commits keeps its active state");
        let name = active.name.clone().expect("a fence that commits has its name");
        let format = active.machine.format();
        let core = active.machine.core();
        let is_reset = matches!(core.step(), Step::Committing(Persist { reset: true, .. }));
        let is_new_to_sweeper = core.mark().is_none() || is_reset;
        let was_away = fence.door.is_away();
        let was_unstored = std::mem::replace(&mut active.unstored, result.is_err());
        let deferred = self.handle(fence, active, ResourceEvent::Durable(answer_of(&result)));
        if let Ok(Some(reply)) = &result {
            self.note_raiser(key, active, reply.raised_by.as_deref());
        }
        active::rest(&mut slot);
        drop(slot);
        if result.is_ok() && was_away {
            self.in_use.add(key, &name);
        }
        if result.is_ok() && is_new_to_sweeper {
            self.sweeper.note(&name, format);
        }
        self.unstored.note(&name, was_unstored, result.err());
        self.carry_out(fence, deferred);
    }
}

fn answer_of(result: &Result<Option<CrewReply>, StoreError>) -> LedgerAnswer<ChangeReply> {
    match result {
        Ok(None) => LedgerAnswer::Done,
        Ok(Some(reply)) => LedgerAnswer::Shared(ChangeReply {
            standing: reply.standing,
            has_dropped_reset: reply.has_dropped_reset,
        }),
        Err(_) => LedgerAnswer::Failed,
    }
}

/// A change for the ledger of a single gate.
fn change(name: Arc<str>, own: OwnChange, audit: Option<Audit>) -> Change {
    let level = own.level();
    let mark = Mark {
        token: level.token,
        format: level.format,
        raised_at_ms: wall_ms(),
    };
    match audit {
        Some(audit) => Change::Reset { name, mark, audit },
        None => Change::Raise { name, mark },
    }
}

/// Counts the raises that the ledger has refused, and has not taken since.
#[derive(Default)]
pub(super) struct UnstoredRaises(AtomicUsize);

impl UnstoredRaises {
    pub(super) fn any(&self) -> bool {
        self.0.load(Ordering::Acquire) > 0
    }

    fn note(&self, name: &str, was_unstored: bool, error: Option<StoreError>) {
        match (was_unstored, error) {
            (false, Some(error)) => {
                // Only for the first of several raises that fail together.
                // The end of a tenure has its own line in the log.
                if self.0.fetch_add(1, Ordering::AcqRel) == 0 && !matches!(error, StoreError::NotOwner) {
                    tracing::error!(resource = name, %error, "a mark could not be made durable: raises get 503 until the gate can save it");
                }
            }
            (true, None) => {
                if self.0.fetch_sub(1, Ordering::AcqRel) == 1 {
                    tracing::info!("the gate can save marks again");
                }
            }
            (false, None) | (true, Some(_)) => {}
        }
    }
}
