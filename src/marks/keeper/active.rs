//! The *active state* of a fence (a resource's state in memory): its state machine, its name, and the requests to wake.
//!
//! A gate can have millions of fences, and most need only a few atomics. So this state is allocated only while
//! something is under way at a fence: a request waits, or the resource's highest token is being raised. The state is
//! dropped again as soon as no information would be lost.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;

use tokio::sync::oneshot;

use super::Fence;
use super::raises::TokenOrigin;
use crate::decide::fence::FenceCore;
use crate::decide::resource::ResourceMachine;
use crate::marks::ledger::ResetAudit;

/// The active state of one fence, under its entry's mutex.
#[derive(Debug)]
pub(crate) struct ActiveFence {
    pub(super) machine: ResourceMachine<TokenOrigin>,
    /// The resource's name, once a request has supplied it. Every raise supplies it.
    pub(crate) name: Option<Arc<str>>,
    /// The number of requests that were refused here since the start.
    pub(crate) refused: u64,
    /// Whether the last attempt to store this fence's new token durably has failed.
    pub(crate) unstored: bool,
    pub(crate) reset: Option<PendingReset>,
    waiters: Vec<FenceWaiter>,
}

/// An operator's request to set the highest token, also to a lower value. The new value is not durable yet.
#[derive(Debug)]
pub(crate) struct PendingReset {
    pub(crate) audit: ResetAudit,
    pub(crate) done: oneshot::Sender<ResetCompletion>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ResetCompletion {
    Done,
    /// The reset was dropped, because another gate has changed the resource's highest token.
    Dropped,
}

/// A request that is woken when the fence's state changes.
#[derive(Debug)]
struct FenceWaiter {
    id: WaiterId,
    kind: WaiterKind,
    waker: Waker,
}

/// The state of a request that is to be woken. A *flight* is a request that was admitted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WaiterKind {
    /// A request that waits to be admitted.
    Waiting,
    /// An admitted request before its commit point, the moment just before its last byte goes to the store.
    Uncommitted,
    /// A flight that has passed its commit point early. The end of a graceful shutdown can still abort it.
    CommittedEarly,
    /// A flight past its commit point.
    Committed,
    /// A session, with or without a flight.
    Session,
}

/// Identifies a waiter in a fence's list. The id is unique in the process, because a fence's active state can be
/// dropped and created again. An old id must not match a waiter in the new list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct WaiterId(u64);

impl WaiterId {
    fn new() -> WaiterId {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        WaiterId(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

impl ActiveFence {
    fn new(machine: ResourceMachine<TokenOrigin>) -> ActiveFence {
        ActiveFence {
            machine,
            name: None,
            refused: 0,
            unstored: false,
            reset: None,
            waiters: Vec::new(),
        }
    }

    pub(super) fn core(&self) -> &FenceCore {
        self.machine.core()
    }

    /// Whether nothing is under way here, and no request or session is registered.
    pub(super) fn is_idle(&self) -> bool {
        self.machine.is_idle() && self.waiters.is_empty()
    }

    /// Records the resource's name, if it is not known yet.
    pub(crate) fn set_name(&mut self, name: &str) {
        self.name.get_or_insert_with(|| name.into());
    }

    /// Registers a waker. If the waiter `id` is still in the list, its waker is replaced. Otherwise `id` gets a new value.
    pub(crate) fn register(&mut self, id: &mut Option<WaiterId>, kind: WaiterKind, waker: &Waker) {
        if let Some(old) = self.waiters.iter_mut().find(|s| Some(s.id) == *id) {
            old.waker.clone_from(waker);
            return;
        }
        let new = WaiterId::new();
        *id = Some(new);
        self.waiters.push(FenceWaiter {
            id: new,
            kind,
            waker: waker.clone(),
        });
    }

    /// Takes all wakers. A request that still waits registers again.
    pub(crate) fn take_wakers(&mut self) -> impl Iterator<Item = Waker> {
        self.waiters.drain(..).map(|s| s.waker)
    }

    /// The wakers of the requests of this kind. They stay registered.
    pub(crate) fn wakers(&self, kind: WaiterKind) -> impl Iterator<Item = Waker> {
        let of_kind = self.waiters.iter().filter(move |s| s.kind == kind);
        of_kind.map(|s| s.waker.clone())
    }

    /// How many requests of this kind are registered here.
    pub(crate) fn count(&self, kind: WaiterKind) -> usize {
        self.waiters.iter().filter(|s| s.kind == kind).count()
    }

    /// Tells the operator how the reset has ended, and returns its entry in the audit trail.
    pub(crate) fn finish_reset(&mut self, end: ResetCompletion) -> Option<ResetAudit> {
        let reset = self.reset.take()?;
        // Sending fails if the operator has disconnected, and then no response is needed.
        let _gone = reset.done.send(end);
        Some(reset.audit)
    }
}

/// The active state of `fence`. If there is none, it is created from the fence's lock-free part, `fence.fast_path`.
pub(crate) fn get_or_create<'g>(
    slot: &'g mut Option<Box<ActiveFence>>,
    fence: &Fence<'_>,
) -> &'g mut ActiveFence {
    slot.get_or_insert_with(|| Box::new(ActiveFence::new(ResourceMachine::new(&fence.fast_path))))
}

/// Takes a waiter off the fence's list.
pub(crate) fn remove_waiter(fence: &Fence<'_>, id: WaiterId) {
    let mut slot = fence.active();
    if let Some(active) = slot.as_deref_mut() {
        active.waiters.retain(|s| s.id != id);
        drop_if_idle(&mut slot);
    }
}

/// Drops the active state if no information is lost with it.
pub(crate) fn drop_if_idle(slot: &mut Option<Box<ActiveFence>>) {
    if slot
        .as_ref()
        .is_some_and(|s| s.machine.can_be_dropped() && s.waiters.is_empty() && s.refused == 0)
    {
        *slot = None;
    }
}
