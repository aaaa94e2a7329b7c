//! What a request learns from its fences without a wait: a [`Flight`] if its tokens are open, or a refusal.

use std::slice;
use std::sync::Arc;

use super::Keeper;
use super::ask::{Ask, Refused};
use super::fence_ref::FenceRefs;
use super::flight::Flight;
use crate::decide::fence::Claim;

impl Keeper {
    /// The fast path, which nearly every request takes: all its tokens are open. It takes no lock and never
    /// waits. `None` means that the request needs [`Keeper::admit`].
    #[must_use]
    pub fn quick<'k>(self: &'k Arc<Self>, asks: &[Ask<'_>], write: bool) -> Option<Flight<'k>> {
        if !self.is_owner() || self.renames.holds_any(asks) {
            return None;
        }
        if !write {
            return self.quick_read(asks);
        }
        let fence_refs: Option<FenceRefs> = asks.iter().map(|ask| self.fences.open_ref(ask)).collect();
        Some(Flight::new(self, fence_refs?, write))
    }

    /// [`Keeper::quick`] for one ask. `before` is a flight with the same claim for the same fence, if there
    /// is one: it saves the search for the fence.
    #[must_use]
    pub fn quick_one<'k>(
        self: &'k Arc<Self>,
        ask: &Ask<'_>,
        write: bool,
        before: Option<&Flight<'k>>,
    ) -> Option<Flight<'k>> {
        let mut flight = Flight::unfenced();
        self.quick_into(&mut flight, ask, write, before).then_some(flight)
    }

    /// The same for an unfenced flight that is in its final place, because moving a new flight stalls the processor
    /// (`cargo bench --bench peers -- redis-p16`). After `false`, the request must not be sent with that flight.
    #[inline(always)]
    #[must_use]
    pub(crate) fn quick_into<'k>(
        self: &'k Arc<Self>,
        flight: &mut Flight<'k>,
        ask: &Ask<'_>,
        write: bool,
        before: Option<&Flight<'k>>,
    ) -> bool {
        self.is_owner()
            && !self.renames.holds_any(slice::from_ref(ask))
            && flight.bind(self, ask, write, before)
    }

    /// A read leaves no trace in the fences.
    fn quick_read<'k>(self: &'k Arc<Self>, asks: &[Ask<'_>]) -> Option<Flight<'k>> {
        let is_open = |ask: &Ask<'_>| self.fences.open_ref(ask).is_some();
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
        asks.iter()
            .enumerate()
            .find_map(|(index, ask)| self.fences.look(ask, index))
    }

    /// Whether a request with these asks would start a raise or a join at this moment. This changes and counts nothing. It is
    /// false if a lock service has to be asked first, because only a request that waits gets the answer.
    pub(crate) fn would_raise(&self, asks: &[Ask<'_>]) -> bool {
        let is_higher = |ask: &Ask<'_>| matches!(ask.claim, Claim::Token(token) if Some(token) > self.fences.highest_seen(ask.name));
        let raises = asks
            .iter()
            .any(|ask| is_higher(ask) || self.fences.is_away(ask.name))
            && asks.iter().all(|ask| self.fences.refusal_now(ask).is_none());
        let must_ask = || {
            let issuers = self.issuers.get();
            issuers.is_some_and(|issuers| asks.iter().any(|ask| issuers.must_confirm(ask.name)))
        };
        raises && !must_ask()
    }

    /// The raises that `start` starts share one commit, unless they have to wait for older writes.
    pub(crate) fn raise_together(&self, mut start: impl FnMut()) {
        self.ledger.together(&mut start);
    }
}
