//! One *rename barrier*. A reload of the configuration can rename a resource while writes under its old name may still
//! take effect. The barrier connects the old name's fence (its state in memory) to the new name, so that a higher token
//! under the new name waits for these writes.
//!
//! A thread calls [`RenameBarrier::poll`] until the writes have *settled*, and so can't take effect any more. If a new
//! lock holder has to wait for long, the barrier interrupts the old requests.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use crate::base::{Token, TokenFormat};
use crate::decide::fence::{FastPath, ResourceKey};
use crate::decide::rules::{FenceRename, NamePattern};
use crate::marks::keeper::active::{ActiveFence, WaiterKind};
use crate::marks::keeper::joining::MarkFetch;
use crate::marks::keeper::{Fence, Keeper};

/// What is known of a resource's new name.
#[derive(Clone)]
pub(super) enum NewName {
    Exactly(Arc<str>),
    /// Any name of this pattern, except the old name. The old name's own fence waits for the writes already.
    Among(NamePattern, Option<Arc<str>>),
}

pub(super) struct RenameBarrier<'k> {
    keeper: &'k Arc<Keeper>,
    old: Fence<'k>,
    new_name: NewName,
    /// The new name's fence. While it is held here, the gate counts as using the new name, so other gates wait too.
    new: Option<Fence<'k>>,
    format: TokenFormat,
    /// The lowest token with which a write can still land under the old name.
    token: Option<Token>,
    /// Whether the last poll has seen requests. A request that was just woken is registered nowhere for a moment, so it
    /// takes two polls to be sure that no request is left.
    had_requests: bool,
    interrupt_at: Option<Instant>,
}

impl NewName {
    pub(super) fn of(rename: &FenceRename, old: Option<&Arc<str>>) -> NewName {
        match old.and_then(|old| rename.new_name(old)) {
            Some(name) => NewName::Exactly(name.into()),
            None => NewName::Among(rename.to.pattern.clone(), old.cloned()),
        }
    }

    pub(super) fn fits(&self, resource: &str) -> bool {
        match self {
            NewName::Exactly(name) => **name == *resource,
            NewName::Among(pattern, old) => pattern.fits(resource) && old.as_deref() != Some(resource),
        }
    }
}

impl<'k> RenameBarrier<'k> {
    pub(super) fn new(
        keeper: &'k Arc<Keeper>,
        old: Fence<'k>,
        name: Option<&Arc<str>>,
        rename: &FenceRename,
    ) -> Self {
        let new_name = NewName::of(rename, name);
        let new = match &new_name {
            NewName::Exactly(name) => Some(keeper.fences.table.get_or_insert(keeper.fences.key(name))),
            NewName::Among(..) => None,
        };
        RenameBarrier {
            keeper,
            old,
            new_name,
            new,
            format: rename.to.format,
            token: None,
            had_requests: true,
            interrupt_at: None,
        }
    }

    /// Checks the old fence, and returns false if its writes have settled. `has_old_work` says whether a request from
    /// before the reload is still under way. `blocked` are the resources whose higher tokens wait.
    pub(super) fn poll(&mut self, has_old_work: bool, blocked: &BTreeSet<Arc<str>>) -> bool {
        let slot = self.old.active();
        let fast_path = &self.old.fast_path;
        let active = slot.as_deref();
        let has_requests = has_old_work && has_requests(fast_path, active);
        let has_doubts = active.is_some_and(|active| active.core().in_doubt(self.keeper.clock.now()) > 0)
            || self.keeper.doubts.is_blocked(self.old.key());
        self.token = match active {
            Some(active) if fast_path.committed() == 0 && !has_doubts => active.core().highest(),
            Some(_) | None => fast_path.mark(),
        };
        drop(slot);
        self.join();
        if has_requests && self.is_overtaken(blocked) {
            self.interrupt_if_due();
        }
        std::mem::replace(&mut self.had_requests, has_requests) || has_requests || has_doubts
    }

    /// The name that the barrier blocks, and the highest token that need not wait there.
    pub(super) fn blocked_name(&self) -> (NewName, Option<Token>) {
        (self.new_name.clone(), self.token)
    }

    pub(super) fn old_key(&self) -> ResourceKey {
        self.old.key()
    }

    /// Starts to record in a shared ledger that this gate uses the new name. It doesn't wait.
    fn join(&self) {
        if let (Some(new), NewName::Exactly(name)) = (&self.new, &self.new_name) {
            let mut fetch = MarkFetch::new(self.keeper, new, name, self.format);
            let _goes_on = fetch.poll(&mut Context::from_waker(Waker::noop()));
        }
    }

    /// Whether the new name has seen a higher token than that of the old writes.
    fn is_overtaken(&self, blocked: &BTreeSet<Arc<str>>) -> bool {
        let is_higher = |name: &Arc<str>| self.keeper.fences.highest_seen(name) > self.token;
        match &self.new_name {
            NewName::Exactly(name) => is_higher(name),
            NewName::Among(..) => blocked
                .iter()
                .filter(|name| self.new_name.fits(name))
                .any(is_higher),
        }
    }

    /// Aborts the old requests as a higher token would, once the delay is over. A retry is compared under the new name.
    fn interrupt_if_due(&mut self) {
        let now = Instant::now();
        if now < *self.interrupt_at.get_or_insert(now + INTERRUPT_AFTER) {
            return;
        }
        self.interrupt_at = Some(now + INTERRUPT_AGAIN_AFTER);
        let mut slot = self.old.active();
        self.old.fast_path.advance_generation();
        let wakers: Vec<Waker> = slot.iter_mut().flat_map(|active| active.take_wakers()).collect();
        drop(slot);
        wakers.into_iter().for_each(Waker::wake);
    }
}

/// Whether a write is in flight at this fence, or a request waits there for another reason than a barrier.
pub(super) fn has_requests(fast_path: &FastPath, active: Option<&ActiveFence>) -> bool {
    let has = |kind| active.is_some_and(|active| active.count(kind) > 0);
    fast_path.committed() > 0
        || has(WaiterKind::Uncommitted)
        || has(WaiterKind::Waiting) && (fast_path.is_shut() || fast_path.is_unjoined())
}

/// Most requests end by themselves in this time.
const INTERRUPT_AFTER: Duration = Duration::from_millis(500);
const INTERRUPT_AGAIN_AFTER: Duration = Duration::from_secs(10);
