//! Makes a change of a mark (a resource's highest token) durable: a raise to a higher token, or an operator's reset. It
//! sends the change to the ledger, a file or etcd, and gives the response to the resource's state machine. This happens
//! after the older writes have ended, and before the first request with the new token is sent.
//!
//! A single gate's ledger simply stores the mark. A ledger that several active gates share first waits for the other
//! gates, and its reply may have another mark than the requested one.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::Keeper;
use super::active;
use crate::base::clock::wall_ms;
use crate::decide::fence::{FenceStep, PersistRequest, ResourceKey};
use crate::decide::membership::{MarkLevel, RequestedChange};
use crate::decide::resource::{ChangeReply, LedgerResponse, ResourceEvent};
use crate::marks::ledger::{
    JoinResponse, LedgerError, Mark, MarkChange, RaisedBy, ResetAudit, UsageTracking,
};

impl Keeper {
    /// Tells the other active gates of a raise early, so that they can drain their own writes meanwhile.
    pub(super) fn announce(&self, name: &Arc<str>, level: MarkLevel, raised_by: RaisedBy) {
        if let UsageTracking::Shared(group) = self.ledger.recovery_record().usage_tracking {
            group.announce(Arc::clone(name), level, raised_by);
        }
    }

    /// Asks the ledger to finish a change. `own` is this gate's change, or `None` if another gate has begun it. `audit`
    /// belongs to a reset. The caller holds no lock.
    pub(super) fn persist(
        self: &Arc<Self>,
        key: ResourceKey,
        name: Arc<str>,
        own: Option<RequestedChange>,
        audit: Option<ResetAudit>,
        raised_by: RaisedBy,
    ) {
        let keeper = Arc::clone(self);
        self.fences.wait_for_deletions();
        if let UsageTracking::Shared(group) = self.ledger.recovery_record().usage_tracking {
            let on_reply = move |reply: Result<JoinResponse, _>| keeper.durable(key, reply.map(Some));
            self.doubts.share_sessions_of(key);
            return group.conclude(name, own, audit, raised_by, Box::new(on_reply));
        }
        let own = own.expect("only a shared ledger tells of other gates' changes");
        let done = Box::new(move |result: Result<(), _>| keeper.durable(key, result.map(|()| None)));
        let change = change(name, own, audit);
        match self.ledger.recovery_record().raises {
            Some(records) => records.submit_by(change, raised_by, done),
            None => self.ledger.submit(change, done),
        }
    }

    /// Handles the ledger's response to a change. Only a shared ledger gives a reply; a single gate's gives `Ok(None)`.
    fn durable(self: &Arc<Self>, key: ResourceKey, result: Result<Option<JoinResponse>, LedgerError>) {
        let fence = &self.fences.at(key).expect("a shut fence stays in the table");
        let mut slot = fence.active();
        let active = slot
            .as_deref_mut()
            .expect("a fence that commits keeps its active state");
        let name = active.name.clone().expect("a fence that commits has its name");
        let format = active.machine.format();
        let core = active.machine.core();
        let is_reset = matches!(
            core.step(),
            FenceStep::Committing(PersistRequest { reset: true, .. })
        );
        let is_new_to_sweeper = core.mark().is_none() || is_reset;
        let was_unjoined = fence.fast_path.is_unjoined();
        let was_unstored = std::mem::replace(&mut active.unstored, result.is_err());
        let deferred = self.handle(fence, active, ResourceEvent::Durable(response_of(&result)));
        if let Ok(Some(reply)) = &result {
            self.record_raiser(key, active, reply.raised_by.as_deref());
        }
        active::drop_if_idle(&mut slot);
        drop(slot);
        if result.is_ok() && was_unjoined {
            self.in_use.add(key, &name);
        }
        if result.is_ok() && is_new_to_sweeper {
            self.sweeper.record(&name, format);
        }
        self.unstored.record(&name, was_unstored, result.err());
        self.carry_out(fence, deferred);
    }
}

fn response_of(result: &Result<Option<JoinResponse>, LedgerError>) -> LedgerResponse<ChangeReply> {
    match result {
        Ok(None) => LedgerResponse::Done,
        Ok(Some(reply)) => LedgerResponse::Shared(ChangeReply {
            join_result: reply.join_result,
            has_dropped_reset: reply.has_dropped_reset,
        }),
        Err(_) => LedgerResponse::Failed,
    }
}

/// A change for the ledger of a single gate.
fn change(name: Arc<str>, own: RequestedChange, audit: Option<ResetAudit>) -> MarkChange {
    let level = own.level();
    let mark = Mark {
        token: level.token,
        format: level.format,
        raised_at_ms: wall_ms(),
    };
    match audit {
        Some(audit) => MarkChange::Reset { name, mark, audit },
        None => MarkChange::Raise { name, mark },
    }
}

/// Counts the raises that the ledger has failed to store, and has not stored since.
#[derive(Default)]
pub(super) struct UnstoredRaises(AtomicUsize);

impl UnstoredRaises {
    pub(super) fn any(&self) -> bool {
        self.0.load(Ordering::Acquire) > 0
    }

    fn record(&self, name: &str, was_unstored: bool, error: Option<LedgerError>) {
        match (was_unstored, error) {
            (false, Some(error)) => {
                // Log only the first of several raises that fail together. The loss of the ownership has its own line
                // in the log.
                if self.0.fetch_add(1, Ordering::AcqRel) == 0 && !matches!(error, LedgerError::NotOwner) {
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
