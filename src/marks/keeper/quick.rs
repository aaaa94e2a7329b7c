//! What a request learns from its fences without a wait: a [`Flight`] if its tokens are open, or a refusal.

use std::sync::Arc;

use super::ask::{Ask, Refused};
use super::fence_ref::{FenceRef, FenceRefs};
use super::flight::Flight;
use super::{Keeper, active, joining};
use crate::decide::fence::Key;

impl Keeper {
    /// The fast path, which nearly every request takes: all its tokens are open. It takes no lock and never
    /// waits. `None` means that the request needs [`Keeper::admit`].
    #[must_use]
    pub fn quick<'k>(self: &'k Arc<Self>, asks: &[Ask<'_>], write: bool) -> Option<Flight<'k>> {
        if !self.is_owner() {
            return None;
        }
        if !write {
            return self.quick_read(asks);
        }
        let fence_refs: Option<FenceRefs> = asks
            .iter()
            .map(|ask| self.fence_ref(ask).filter(FenceRef::is_open_at_once))
            .collect();
        Some(Flight::new(self, fence_refs?, write))
    }

    /// [`Keeper::quick`] for one ask. `before` is a flight with the same claim for the same fence, if there
    /// is one: it saves the search for the fence.
    #[inline(always)] // the flight is large, and is then built in its final place
    #[must_use]
    pub fn quick_one<'k>(
        self: &'k Arc<Self>,
        ask: &Ask<'_>,
        write: bool,
        before: Option<&Flight<'k>>,
    ) -> Option<Flight<'k>> {
        if !self.is_owner() {
            return None;
        }
        if !write {
            return self.quick_read(std::slice::from_ref(ask));
        }
        let before = before.and_then(Flight::only_fence_ref);
        let fence_ref = match before.filter(|before| before.is_open_at_once()) {
            Some(before) => before.again(),
            None => self.fence_ref(ask).filter(FenceRef::is_open_at_once)?,
        };
        Some(Flight::of_one(self, fence_ref))
    }

    /// A reference to the fence of an ask, open or not. `None` if the ask needs the slow path.
    #[inline(always)]
    fn fence_ref(&self, ask: &Ask<'_>) -> Option<FenceRef<'_>> {
        let key = self.table.key(ask.name);
        FenceRef::at_a_glance(&self.table, key, ask.claim).or_else(|| self.bare_fence_ref(key, ask))
    }

    /// A resource without a mark admits writes without a token.
    fn bare_fence_ref(&self, key: Key, ask: &Ask<'_>) -> Option<FenceRef<'_>> {
        let fence = ask.is_bare().then(|| self.table.get_or_bare(key))?;
        fence.door.touch();
        (!self.is_below_floor(&fence, ask)).then(|| FenceRef::new(fence, ask.claim))
    }

    /// A read leaves no trace in the fences.
    fn quick_read<'k>(self: &'k Arc<Self>, asks: &[Ask<'_>]) -> Option<Flight<'k>> {
        let is_open = |ask: &Ask<'_>| self.fence_ref(ask).is_some_and(|fence| fence.is_open_at_once());
        match asks {
            [] => Some(Flight::unfenced()),
            _ => asks.iter().all(is_open).then(|| Flight::read(self)),
        }
    }

    /// Why a request would be refused at this moment. Nothing is raised, and the call doesn't wait.
    /// A stale token counts as a refusal at its fence. One of several active gates sees only what it has joined.
    #[must_use]
    pub fn look(&self, asks: &[Ask<'_>]) -> Option<Refused> {
        if !self.is_owner() {
            return Some(Refused::NotOwner);
        }
        asks.iter().enumerate().find_map(|(index, ask)| {
            let key = self.table.key(ask.name);
            if FenceRef::at_a_glance(&self.table, key, ask.claim).is_some_and(|fence| fence.is_open()) {
                return None;
            }
            let Some(fence) = self.table.get(key) else {
                return self.floor_refusal(ask, index).filter(|_| !self.is_one_of_several);
            };
            let mut slot = fence.active();
            if self.is_one_of_several && joining::is_away(&fence, slot.as_deref()) {
                return None;
            }
            let highest = match slot.as_deref() {
                Some(active) => active.core.highest(),
                None => fence.door.mark(),
            };
            let Some(highest) = highest else {
                return self.floor_refusal(ask, index);
            };
            let refused = ask.refusal(index, highest)?;
            if let Refused::Stale { .. } = refused {
                active::open(&mut slot, &fence).refused += 1;
            }
            Some(refused)
        })
    }

    /// Whether a higher token than that of the ask was seen. Unlike [`Keeper::look`], this counts no refusal.
    pub(crate) fn has_overtaken(&self, ask: &Ask<'_>) -> bool {
        let refusal = self.refusal_now(ask);
        matches!(refusal, Some(Refused::Stale { .. }))
    }

    /// Why the ask would be refused at this moment. This changes and counts nothing.
    pub(super) fn refusal_now(&self, ask: &Ask<'_>) -> Option<Refused> {
        match self.highest_seen(ask.name) {
            Some(highest) => ask.refusal(0, highest),
            None if self.is_one_of_several && self.is_away(ask.name) => None,
            None => self.floor_refusal(ask, 0),
        }
    }
}
