//! The fences and floors in memory, and the checks of a request against them that need no wait.
//!
//! A *fence* is the state of one resource. It holds the *mark*, the highest token that is stored durably in the ledger.
//! A *floor* is the lowest valid token for resources whose marks were forgotten. Nothing here calls the ledger.
//!
//! A fence is *unjoined* until the gate has recorded in the ledger that it uses the resource. Where several gates are
//! active, the mark of an unjoined fence may be outdated.

use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;

use super::active::{self, ActiveFence};
use super::eager_release::EagerReleases;
use super::fence_ref::{FenceRef, FenceRefs};
use super::{AdmissionError, Fence, FenceClaim, LoadedMarks};
use crate::base::{Token, TokenFormat};
use crate::decide::fence::{FenceTable, ResourceKey};
use crate::marks::ledger::{Floor, Floors, UsageTracking};

/// All fences and floors of one keeper. A mark is forgotten only after a floor covers it, so each lookup finds the mark
/// or the floor.
pub(crate) struct FenceSet {
    pub(super) table: FenceTable<ActiveFence>,
    pub(super) floors: ArcSwap<Floors>,
    /// Held from the moment that fences are removed or become unjoined until the ledger has got the command.
    pub(super) leaving: Mutex<()>,
    pub(super) eager_releases: EagerReleases,
    /// Whether the gate has to join each resource.
    begins_unjoined: bool,
    /// Whether other gates are active too. Then the mark of an unjoined fence may be outdated.
    pub(crate) is_one_of_several: bool,
}

impl FenceSet {
    pub(super) fn new(marks: LoadedMarks, floors: Floors, usage_tracking: UsageTracking<'_>) -> FenceSet {
        let begins_unjoined = !matches!(usage_tracking, UsageTracking::Unrecorded);
        FenceSet {
            table: match begins_unjoined {
                true => marks.0.build_unjoined(),
                false => marks.0.build(),
            },
            floors: ArcSwap::from_pointee(floors),
            leaving: Mutex::default(),
            eager_releases: EagerReleases::default(),
            begins_unjoined,
            is_one_of_several: matches!(usage_tracking, UsageTracking::Shared(_)),
        }
    }

    pub(super) fn key(&self, resource: &str) -> ResourceKey {
        self.table.key(resource)
    }

    pub(super) fn at(&self, key: ResourceKey) -> Option<Fence<'_>> {
        self.table.get(key)
    }

    pub(super) fn get(&self, resource: &str) -> Option<Fence<'_>> {
        self.table.get(self.key(resource))
    }

    /// A reference to the fence of a claim (a resource with its token). `None` unless the fast path admits the claim.
    pub(super) fn open_ref(&self, fence_claim: &FenceClaim<'_>) -> Option<FenceRef<'_>> {
        let mut found = FenceRefs::None;
        self.find_into(&mut found, fence_claim);
        match found {
            FenceRefs::One(only) if only.allows_fast_path() => Some(only),
            _ => None,
        }
    }

    /// Puts a reference to the claim's fence into `found`, which must be empty. It stays empty if the claim needs the
    /// slow path. The caller still has to check that the fence admits the claim.
    #[inline(always)]
    pub(super) fn find_into<'k>(&'k self, found: &mut FenceRefs<'k>, fence_claim: &FenceClaim<'_>) {
        let key = self.table.key(fence_claim.name);
        if let Some(fence_ref) = FenceRef::get_unpinned(&self.table, key, fence_claim.claim) {
            found.set(fence_ref);
        } else if let Some(fence_ref) = self.pinned_ref(key, fence_claim) {
            found.set(fence_ref);
        }
    }

    /// A reference that keeps its fence in the table. It serves two cases: a write without a token to a resource
    /// without a mark, and a resource that this gate plans to leave right after the present holder's requests.
    fn pinned_ref(&self, key: ResourceKey, fence_claim: &FenceClaim<'_>) -> Option<FenceRef<'_>> {
        let fence = match fence_claim.has_no_token() {
            true => self.table.get_or_insert(key),
            false if self.is_one_of_several => self.table.get(key)?,
            false => return None,
        };
        fence.fast_path.touch();
        self.eager_releases.record_admission(&fence);
        let is_below_floor = fence_claim.is_subject_to_floors()
            && fence.fast_path.is_unmarked()
            && self.floor_refusal(fence_claim, 0).is_some();
        (!is_below_floor).then(|| FenceRef::new(fence, fence_claim.claim))
    }

    /// Why the claim at position `index` would be refused at this moment. A stale token counts as a refusal at its fence.
    pub(super) fn check_claim(&self, fence_claim: &FenceClaim<'_>, index: usize) -> Option<AdmissionError> {
        let key = self.table.key(fence_claim.name);
        if FenceRef::get_unpinned(&self.table, key, fence_claim.claim).is_some_and(|fence| fence.is_open()) {
            return None;
        }
        let Some(fence) = self.table.get(key) else {
            return self
                .floor_refusal(fence_claim, index)
                .filter(|_| !self.is_one_of_several);
        };
        let mut slot = fence.active();
        if self.is_one_of_several && is_unjoined(&fence, slot.as_deref()) {
            return None;
        }
        let Some(highest) = highest(&fence, slot.as_deref()) else {
            return self.floor_refusal(fence_claim, index);
        };
        let refused = fence_claim.refusal(index, highest)?;
        if let AdmissionError::Stale { .. } = refused {
            active::get_or_create(&mut slot, &fence).refused += 1;
        }
        Some(refused)
    }

    /// Whether a higher token than the claim's was seen. Unlike [`FenceSet::check_claim`], this counts no refusal.
    pub(crate) fn has_seen_higher_token(&self, fence_claim: &FenceClaim<'_>) -> bool {
        matches!(self.refusal_now(fence_claim), Some(AdmissionError::Stale { .. }))
    }

    /// Why the claim would be refused at this moment. This changes and counts nothing.
    pub(super) fn refusal_now(&self, fence_claim: &FenceClaim<'_>) -> Option<AdmissionError> {
        match self.highest_seen(fence_claim.name) {
            Some(highest) => fence_claim.refusal(0, highest),
            None if self.is_one_of_several && self.is_unjoined(fence_claim.name) => None,
            None => self.floor_refusal(fence_claim, 0),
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

    /// Why a floor refuses this claim, whose resource has seen no token. The floor refuses every claim that the
    /// forgotten mark would have refused. It never admits one: even a token that equals the floor needs a raise.
    pub(super) fn floor_refusal(&self, fence_claim: &FenceClaim<'_>, index: usize) -> Option<AdmissionError> {
        fence_claim.refusal(index, self.floor_token(fence_claim.name, fence_claim.format)?)
    }

    /// The token of the floor that counts for a resource without a mark.
    pub(super) fn floor_token(&self, resource: &str, format: TokenFormat) -> Option<Token> {
        Some(self.floors.load().floor_for(resource, format)?.mark.token)
    }

    /// The floor of a resource that has seen no token. It is used to explain a refusal.
    pub(crate) fn floor_if_unseen(&self, resource: &str, format: TokenFormat) -> Option<Floor> {
        let floor = self.floors.load().floor_for(resource, format)?.clone();
        self.highest_seen(resource).is_none().then_some(floor)
    }

    /// Blocks until the ledger has got the deletions for all removed fences, so that a later command can't overtake them.
    pub(super) fn wait_for_deletions(&self) {
        drop(self.leaving.lock());
    }

    /// Whether a request for this resource would have to join it.
    pub(super) fn is_unjoined(&self, resource: &str) -> bool {
        match self.get(resource) {
            Some(fence) => is_unjoined(&fence, fence.active().as_deref()),
            None => self.begins_unjoined,
        }
    }

    pub(crate) fn is_joining(&self, resource: &str) -> bool {
        let fence = self.get(resource);
        fence.is_some_and(|fence| fence.active().iter().any(|active| active.machine.is_joining()))
    }

    /// Whether other gates may have changed the mark of this fence.
    pub(super) fn may_be_outdated(&self, fence: &Fence<'_>, active: &ActiveFence) -> bool {
        self.is_one_of_several && active.core().is_unjoined(&fence.fast_path)
    }
}

/// Whether the gate has to join before anything else can happen at this fence. The caller holds its lock.
pub(super) fn is_unjoined(fence: &Fence<'_>, active: Option<&ActiveFence>) -> bool {
    active.map_or_else(
        || fence.fast_path.is_unjoined(),
        |active| active.core().is_unjoined(&fence.fast_path),
    )
}

fn highest(fence: &Fence<'_>, active: Option<&ActiveFence>) -> Option<Token> {
    active.map_or_else(|| fence.fast_path.mark(), |active| active.core().highest())
}
