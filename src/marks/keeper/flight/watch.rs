//! Wakes the task of a *flight* (an admitted request) when a higher token comes for one of its resources. That token
//! *shuts* the resource's fence: the fence admits the older token no more.
//!
//! A flight that is still sending then learns at once that it is *cut*: it may not send its last byte. A flight that
//! has *committed*, and so may have sent that byte, learns that the request with the higher token is waiting for it.

use std::sync::Arc;
use std::task::{Context, Poll};

use smallvec::SmallVec;

use super::{FlightCut, why_cut};
use crate::marks::keeper::Keeper;
use crate::marks::keeper::active::{self, WaiterId, WaiterKind};
use crate::marks::keeper::fence_ref::FenceRef;

/// A flight's registration with its fences; see [`super::Flight::watch`].
#[derive(Debug)]
pub struct FlightWatch<'k> {
    pub(super) registrations: SmallVec<(FenceRef<'k>, Option<WaiterId>), 1>,
    pub(super) kind: WaiterKind,
    pub(super) keeper: Option<&'k Arc<Keeper>>,
}

impl<'k> FlightWatch<'k> {
    /// Turns this into the registration of a session, which doesn't count as a flight.
    pub(in crate::marks::keeper) fn for_session(mut self) -> FlightWatch<'k> {
        self.kind = WaiterKind::Session;
        self
    }

    /// Turns this into the registration of a flight that has committed early, but that the end of a graceful shutdown
    /// can still cut.
    pub(crate) fn for_early_commit(mut self) -> FlightWatch<'k> {
        self.kind = WaiterKind::CommittedEarly;
        self
    }

    /// Why [`FlightWatch::poll_shut`] was ready.
    pub(in crate::marks::keeper) fn cut(&self) -> FlightCut {
        let at = self.first_shut().unwrap_or(0);
        let (fence_ref, _) = &self.registrations[at];
        why_cut(fence_ref, at)
    }

    /// The first fence at which the flight could not commit now.
    pub(in crate::marks::keeper) fn first_shut(&self) -> Option<usize> {
        self.registrations
            .iter()
            .position(|(fence_ref, _)| !fence_ref.is_open())
    }

    /// Ready when one of the fences has shut, or was raised since the admission. An uncommitted flight is then cut.
    /// For a committed flight, it means that a raise is waiting. An uncommitted flight is also cut at the end of a
    /// graceful shutdown.
    pub fn poll_shut(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        for (fence_ref, waiter) in &mut self.registrations {
            let fence = &fence_ref.fence;
            // Check while holding the fence's lock. A raise shuts the fence and takes the wakers under the same lock,
            // so it can't happen between the check and the registration.
            let mut slot = fence.active();
            let is_late = matches!(self.kind, WaiterKind::Uncommitted | WaiterKind::CommittedEarly)
                && self.keeper.is_some_and(|keeper| keeper.work.is_sealed());
            if is_late || !fence_ref.is_open() {
                return Poll::Ready(());
            }
            active::get_or_create(&mut slot, fence).register(waiter, self.kind, cx.waker());
        }
        Poll::Pending
    }
}

impl Drop for FlightWatch<'_> {
    fn drop(&mut self) {
        for (fence_ref, waiter) in self.registrations.drain(..) {
            if let Some(id) = waiter {
                active::remove_waiter(&fence_ref.fence, id);
            }
        }
    }
}
