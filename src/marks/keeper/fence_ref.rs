//! The references from a *flight* (an admitted request) to its *fences*, the state in memory of each of its resources.
//!
//! Each reference remembers the fence's *generation* at the admission. Every raise to a higher token changes the
//! generation. So at its *commit point*, just before the last byte goes to the store, the flight can check without a
//! lock that it is still current. A *pinned* fence stays in the table. An unpinned one can be removed at any time.

use std::ops::Deref;
use std::slice;

use smallvec::SmallVec;

use super::Fence;
use super::active::ActiveFence;
use crate::decide::fence::{Claim, FenceTable, Generation, ResourceKey};

/// One fence that a request is bound to.
#[derive(Clone, Debug)]
pub(super) struct FenceRef<'k> {
    pub(crate) fence: Fence<'k>,
    /// What the request has presented for the fence.
    pub(crate) claim: Claim,
    /// The fence's generation at the admission. Any later raise changes it and so aborts the request, even a request
    /// without a token. The removal of an unpinned fence has the same effect.
    generation: Generation,
    /// A few bits of the fence's key. They show whether the table's entry was reused for another resource.
    tag: u32,
}

impl<'k> FenceRef<'k> {
    /// A reference for a request that is admitted now, and has pinned its fence.
    #[inline]
    pub(crate) fn new(fence: Fence<'k>, claim: Claim) -> FenceRef<'k> {
        FenceRef {
            generation: fence.fast_path.generation(),
            tag: fence.key().tag(),
            fence,
            claim,
        }
    }

    /// Looks up a fence that has a stored token, without a lock or a pin. `None` doesn't prove that there is none.
    #[inline(always)]
    pub(crate) fn get_unpinned(
        table: &'k FenceTable<ActiveFence>,
        key: ResourceKey,
        claim: Claim,
    ) -> Option<FenceRef<'k>> {
        let (fence, generation) = table.get_unpinned(key)?;
        Some(FenceRef {
            fence,
            claim,
            generation,
            tag: key.tag(),
        })
    }

    /// A reference for another request with the same claim.
    #[inline]
    pub(crate) fn clone_unpinned(&self) -> FenceRef<'k> {
        FenceRef {
            fence: self.fence.clone_unpinned(),
            ..*self
        }
    }

    /// Whether the fence has been removed from the table. The result is exact only under the fence's lock.
    pub(crate) fn has_left(&self) -> bool {
        self.fence.is_removed_from_table(self.tag)
    }

    /// The commit point at this fence. If this returns false, the request must not go on.
    #[inline]
    pub(crate) fn commit(&self) -> bool {
        self.fence.fast_path.commit(self.claim, Some(self.generation))
    }

    /// Whether the request could commit at this moment.
    #[inline(always)]
    pub(crate) fn is_open(&self) -> bool {
        self.fence.fast_path.admits(self.claim, Some(self.generation))
    }

    /// Whether the request may take the fast path: it could commit, and the highest token has a known holder.
    #[inline(always)] // a call would need the reference in memory
    pub(crate) fn allows_fast_path(&self) -> bool {
        self.is_open() && !self.fence.fast_path.is_vacant()
    }
}

/// The fences of a flight, in the order of its claims.
#[derive(Debug)]
pub(super) enum FenceRefs<'k> {
    None,
    /// The usual case. It has a variant of its own, so that the compiler builds a flight in place and doesn't
    /// move it.
    One(FenceRef<'k>),
    Several(Vec<FenceRef<'k>>),
}

impl<'k> FenceRefs<'k> {
    /// Makes this the only fence. There must be none yet.
    #[inline(always)]
    pub(super) fn set(&mut self, only: FenceRef<'k>) {
        debug_assert!(matches!(self, FenceRefs::None));
        // An assignment would call a destructor, and keep `only` on the stack meanwhile.
        std::mem::forget(std::mem::replace(self, FenceRefs::One(only)));
    }
}

impl<'k> Deref for FenceRefs<'k> {
    type Target = [FenceRef<'k>];

    #[inline]
    fn deref(&self) -> &[FenceRef<'k>] {
        match self {
            FenceRefs::None => &[],
            FenceRefs::One(fence_ref) => slice::from_ref(fence_ref),
            FenceRefs::Several(fence_refs) => fence_refs,
        }
    }
}

impl<'k> FromIterator<FenceRef<'k>> for FenceRefs<'k> {
    fn from_iter<I: IntoIterator<Item = FenceRef<'k>>>(fence_refs: I) -> FenceRefs<'k> {
        let mut fence_refs: SmallVec<FenceRef<'k>, 1> = fence_refs.into_iter().collect();
        match fence_refs.len() {
            0 | 1 => fence_refs.pop().map_or(FenceRefs::None, FenceRefs::One),
            _ => FenceRefs::Several(fence_refs.into_vec()),
        }
    }
}
