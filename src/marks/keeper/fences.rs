//! The marks and floors in memory, and what they say about a request without a wait. Nothing here calls the ledger.

use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;

use super::active::{self, ActiveFence};
use super::brief::BriefUses;
use super::fence_ref::{FenceRef, FenceRefs};
use super::{Ask, Fence, Marks, Refused};
use crate::base::{Token, TokenFormat};
use crate::decide::fence::{Key, Table};
use crate::marks::ledger::{Floor, Floors, Presence};

/// A mark is forgotten only after a floor covers it, so each lookup meets the mark or the floor.
pub(crate) struct Fences {
    pub(super) table: Table<ActiveFence>,
    pub(super) floors: ArcSwap<Floors>,
    /// Held from the moment that fences leave or go away until the ledger has heard of it.
    pub(super) leaving: Mutex<()>,
    pub(super) brief: BriefUses,
    /// Whether the gate has to join each resource.
    begins_away: bool,
    /// Whether other gates are active too. Then the mark of a fence that is away is only a memory.
    pub(crate) is_one_of_several: bool,
}

impl Fences {
    pub(super) fn new(marks: Marks, floors: Floors, presence: Presence<'_>) -> Fences {
        let begins_away = !matches!(presence, Presence::Unrecorded);
        Fences {
            table: match begins_away {
                true => marks.0.build_away(),
                false => marks.0.build(),
            },
            floors: ArcSwap::from_pointee(floors),
            leaving: Mutex::default(),
            brief: BriefUses::default(),
            begins_away,
            is_one_of_several: matches!(presence, Presence::Shared(_)),
        }
    }

    pub(super) fn key(&self, resource: &str) -> Key {
        self.table.key(resource)
    }

    pub(super) fn at(&self, key: Key) -> Option<Fence<'_>> {
        self.table.get(key)
    }

    pub(super) fn get(&self, resource: &str) -> Option<Fence<'_>> {
        self.table.get(self.key(resource))
    }

    /// A reference to the open fence of an ask. `None` if the ask needs the slow path.
    pub(super) fn open_ref(&self, ask: &Ask<'_>) -> Option<FenceRef<'_>> {
        let mut found = FenceRefs::None;
        self.find_into(&mut found, ask);
        match found {
            FenceRefs::One(only) if only.is_open_at_once() => Some(only),
            _ => None,
        }
    }

    /// Puts a reference to the fence of an ask into `found`, which is empty, unless the ask needs the slow path.
    /// The fence may be shut.
    #[inline(always)]
    pub(super) fn find_into<'k>(&'k self, found: &mut FenceRefs<'k>, ask: &Ask<'_>) {
        let key = self.table.key(ask.name);
        if let Some(fence_ref) = FenceRef::at_a_glance(&self.table, key, ask.claim) {
            found.set(fence_ref);
        } else if let Some(fence_ref) = self.pinned_ref(key, ask) {
            found.set(fence_ref);
        }
    }

    /// For a resource without a mark, which admits writes without a token, and for a brief one.
    fn pinned_ref(&self, key: Key, ask: &Ask<'_>) -> Option<FenceRef<'_>> {
        let fence = match ask.is_bare() {
            true => self.table.get_or_bare(key),
            false if self.is_one_of_several => self.table.get(key)?,
            false => return None,
        };
        fence.door.touch();
        self.brief.note_admission(&fence);
        let is_below_floor =
            ask.minds_floors() && fence.door.is_bare() && self.floor_refusal(ask, 0).is_some();
        (!is_below_floor).then(|| FenceRef::new(fence, ask.claim))
    }

    /// Why ask number `index` would be refused at this moment. A stale token counts as a refusal at its fence.
    pub(super) fn look(&self, ask: &Ask<'_>, index: usize) -> Option<Refused> {
        let key = self.table.key(ask.name);
        if FenceRef::at_a_glance(&self.table, key, ask.claim).is_some_and(|fence| fence.is_open()) {
            return None;
        }
        let Some(fence) = self.table.get(key) else {
            return self.floor_refusal(ask, index).filter(|_| !self.is_one_of_several);
        };
        let mut slot = fence.active();
        if self.is_one_of_several && is_away(&fence, slot.as_deref()) {
            return None;
        }
        let Some(highest) = highest(&fence, slot.as_deref()) else {
            return self.floor_refusal(ask, index);
        };
        let refused = ask.refusal(index, highest)?;
        if let Refused::Stale { .. } = refused {
            active::open(&mut slot, &fence).refused += 1;
        }
        Some(refused)
    }

    /// Whether a higher token than that of the ask was seen. Unlike [`Fences::look`], this counts no refusal.
    pub(crate) fn has_overtaken(&self, ask: &Ask<'_>) -> bool {
        matches!(self.refusal_now(ask), Some(Refused::Stale { .. }))
    }

    /// Why the ask would be refused at this moment. This changes and counts nothing.
    pub(super) fn refusal_now(&self, ask: &Ask<'_>) -> Option<Refused> {
        match self.highest_seen(ask.name) {
            Some(highest) => ask.refusal(0, highest),
            None if self.is_one_of_several && self.is_away(ask.name) => None,
            None => self.floor_refusal(ask, 0),
        }
    }

    /// The highest token that a resource has seen. `None` if it has seen none, or its mark was forgotten.
    pub(crate) fn highest_seen(&self, resource: &str) -> Option<Token> {
        let fence = self.get(resource)?;
        highest(&fence, fence.active().as_deref())
    }

    /// The floors at this moment.
    pub(crate) fn floors(&self) -> Arc<Floors> {
        self.floors.load_full()
    }

    /// Why a floor refuses this ask, whose resource has seen no token. The floor stands for the forgotten mark
    /// in all respects, but only a raise admits a token.
    pub(super) fn floor_refusal(&self, ask: &Ask<'_>, index: usize) -> Option<Refused> {
        ask.refusal(index, self.floor_over(ask.name, ask.format)?)
    }

    /// The token of the floor that counts for a resource without a mark.
    pub(super) fn floor_over(&self, resource: &str, format: TokenFormat) -> Option<Token> {
        Some(self.floors.load().over(resource, format)?.mark.token)
    }

    /// The floor that counts for a resource, if that has seen no token. It explains a refusal.
    pub(crate) fn floor_of(&self, resource: &str, format: TokenFormat) -> Option<Floor> {
        let floor = self.floors.load().over(resource, format)?.clone();
        self.highest_seen(resource).is_none().then_some(floor)
    }

    /// Returns when the ledger has got the deletions of all fences that have left.
    pub(super) fn let_deletions_pass(&self) {
        drop(self.leaving.lock());
    }

    /// Whether a request for this resource would have to join it.
    pub(super) fn is_away(&self, resource: &str) -> bool {
        match self.get(resource) {
            Some(fence) => is_away(&fence, fence.active().as_deref()),
            None => self.begins_away,
        }
    }

    pub(crate) fn is_joining(&self, resource: &str) -> bool {
        let fence = self.get(resource);
        fence.is_some_and(|fence| fence.active().iter().any(|active| active.machine.is_joining()))
    }

    /// Whether other gates may have changed the mark of this fence.
    pub(super) fn is_unknown(&self, fence: &Fence<'_>, active: &ActiveFence) -> bool {
        self.is_one_of_several && active.core().is_away(&fence.door)
    }
}

/// Whether the gate has to join before anything else can happen at this fence. The caller holds its lock.
pub(super) fn is_away(fence: &Fence<'_>, active: Option<&ActiveFence>) -> bool {
    active.map_or_else(
        || fence.door.is_away(),
        |active| active.core().is_away(&fence.door),
    )
}

fn highest(fence: &Fence<'_>, active: Option<&ActiveFence>) -> Option<Token> {
    active.map_or_else(|| fence.door.mark(), |active| active.core().highest())
}
