//! The state that a fence has only while something is under way there: its core, the resource's name, the
//! requests to wake. It is dropped when the fence is at rest and no information would be lost.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;

use tokio::sync::oneshot;

use super::Fence;
use super::raises::Source;
use super::reading::Reading;
use crate::base::{Moment, Token, TokenFormat};
use crate::decide::crew::Standing;
use crate::decide::fence::{Core, Door, Step};
use crate::marks::ledger::Audit;

/// The active state of one fence, under its entry's mutex.
#[derive(Debug)]
pub struct ActiveFence {
    pub core: Core,
    /// The resource's name, once a request has told it. Every raise does.
    pub name: Option<Arc<str>>,
    pub format: TokenFormat,
    /// Requests refused here since the start.
    pub refused: u64,
    /// When the raise under way began.
    pub since: Option<Moment>,
    /// Whether the ledger's last answer was a failure.
    pub unstored: bool,
    pub reset: Option<PendingReset>,
    pub(super) join: Join,
    /// What the last join has read, if it has left no use.
    pub(super) reading: Option<Reading>,
    /// The gate has joined a resource without a mark. Only this state keeps such a fence in the table.
    is_kept: bool,
    /// Where the highest token came from. `None` if another gate has it.
    pub(super) raised_by: Option<Source>,
    /// Where the token came from that is on its way to the ledger.
    pub(super) storing_for: Option<Source>,
    waiters: Vec<Waiter>,
}

/// The latest attempt to join the resource.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Join {
    Over,
    UnderWay,
    Failed,
}

/// A reset that is not durable yet.
#[derive(Debug)]
pub struct PendingReset {
    pub audit: Audit,
    pub done: oneshot::Sender<()>,
}

/// A request that is woken when the fence moves.
#[derive(Debug)]
struct Waiter {
    id: WaiterId,
    kind: WaiterKind,
    waker: Waker,
}

/// The state of a request that is to be woken.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WaiterKind {
    /// A request that waits to be admitted.
    Waiting,
    /// A flight before its commit point.
    Uncommitted,
    /// A flight that counts as committed, but can still be cut.
    Exposed,
    /// A flight past its commit point.
    Committed,
    /// A session, with or without a flight.
    Session,
}

/// A place in a fence's list of waiters. The id is unique in the process: a fence's active state comes and
/// goes, and the owner of an old place must not match a waiter in the new list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WaiterId(u64);

impl WaiterId {
    fn new() -> WaiterId {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        WaiterId(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

impl ActiveFence {
    fn new(core: Core) -> ActiveFence {
        ActiveFence {
            core,
            name: None,
            format: TokenFormat::Integer,
            refused: 0,
            since: None,
            unstored: false,
            reset: None,
            join: Join::Over,
            reading: None,
            is_kept: false,
            raised_by: None,
            storing_for: None,
            waiters: Vec::new(),
        }
    }

    /// Whether nothing is under way here, and no request or session is registered.
    pub(super) fn is_idle(&self) -> bool {
        self.core.is_at_rest()
            && self.waiters.is_empty()
            && self.reset.is_none()
            && self.join != Join::UnderWay
    }

    /// Takes from the ledger's answer what the core doesn't know of. This comes before the door opens.
    pub(super) fn note_standing(&mut self, door: &Door, standing: &Standing) {
        self.reading = None;
        self.is_kept = standing.is_joined && standing.mark.is_none();
        if standing.mark.is_some_and(|mark| mark.is_vacant) && self.raised_by.is_none() {
            door.set_vacant(true);
        }
    }

    /// Notes the resource's name and format, if they are not known yet.
    pub fn is_named(&mut self, name: &str, format: TokenFormat) {
        if self.name.is_none() {
            self.name = Some(name.into());
            self.format = format;
        }
    }

    /// A holder has come to a vacant fence. Returns the mark if no raise is under way that will name the holder.
    pub(super) fn occupy(&mut self, door: &Door, by: &Source) -> Option<Token> {
        door.set_vacant(false);
        self.raised_by = Some(by.clone());
        if matches!(self.core.step(), Step::Committing(persist) if Some(persist.token) == self.core.highest())
        {
            self.storing_for = Some(by.clone());
        }
        self.core.mark().filter(|_| self.core.step() == Step::Open)
    }

    /// Registers a waker, in the place `id` if that still exists.
    pub fn register(&mut self, id: &mut Option<WaiterId>, kind: WaiterKind, waker: &Waker) {
        if let Some(old) = self.waiters.iter_mut().find(|s| Some(s.id) == *id) {
            old.waker.clone_from(waker);
            return;
        }
        let new = WaiterId::new();
        *id = Some(new);
        self.waiters.push(Waiter {
            id: new,
            kind,
            waker: waker.clone(),
        });
    }

    /// Takes all wakers. A request that still waits registers again.
    pub fn take_wakers(&mut self) -> Vec<Waker> {
        self.waiters.drain(..).map(|s| s.waker).collect()
    }

    /// The wakers of the requests of this kind. They stay registered.
    pub fn wakers(&self, kind: WaiterKind) -> impl Iterator<Item = Waker> {
        let of_kind = self.waiters.iter().filter(move |s| s.kind == kind);
        of_kind.map(|s| s.waker.clone())
    }

    /// How many requests of this kind are registered here.
    pub fn count(&self, kind: WaiterKind) -> usize {
        self.waiters.iter().filter(|s| s.kind == kind).count()
    }

    /// Tells the operator that the reset is durable, and returns its entry in the audit trail.
    pub fn reset_is_durable(&mut self) -> Option<Audit> {
        let reset = self.reset.take()?;
        // It fails if the operator has gone, and then no answer is needed.
        let _gone = reset.done.send(());
        Some(reset.audit)
    }
}

/// The active state of `fence`. If there is none, it is made from the fence's door.
pub fn open<'g>(slot: &'g mut Option<Box<ActiveFence>>, fence: &Fence<'_>) -> &'g mut ActiveFence {
    slot.get_or_insert_with(|| Box::new(ActiveFence::new(Core::at_rest(&fence.door))))
}

/// Takes a waiter off the fence's list.
pub fn forget(fence: &Fence<'_>, id: WaiterId) {
    let mut slot = fence.active();
    if let Some(active) = slot.as_deref_mut() {
        active.waiters.retain(|s| s.id != id);
        rest(&mut slot);
    }
}

/// Drops the active state if no information is lost with it.
pub fn rest(slot: &mut Option<Box<ActiveFence>>) {
    if slot
        .as_ref()
        .is_some_and(|s| s.is_idle() && s.refused == 0 && !s.is_kept && s.reading.is_none())
    {
        *slot = None;
    }
}
