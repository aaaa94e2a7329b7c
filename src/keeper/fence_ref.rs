//! The references from a flight to its fences.

use std::ops::Deref;
use std::slice;

use smallvec::SmallVec;

use super::Fence;
use crate::fence::{Claim, Generation};

/// One fence that a request is bound to.
#[derive(Clone, Debug)]
pub(super) struct FenceRef<'k> {
    pub fence: Fence<'k>,
    /// What the request has presented for the fence.
    pub claim: Claim,
    /// For a write without a token, the door's generation at its admission. Any later raise cuts the write.
    generation: Option<Generation>,
}

impl<'k> FenceRef<'k> {
    /// For a request that is admitted now.
    #[inline]
    pub fn new(fence: Fence<'k>, claim: Claim) -> FenceRef<'k> {
        let generation = matches!(claim, Claim::Without { .. }).then(|| fence.door.generation());
        FenceRef {
            fence,
            claim,
            generation,
        }
    }

    /// The commit point at this fence. If this returns false, the request must not go on.
    #[inline]
    pub fn commit(&self) -> bool {
        self.fence.door.commit_in(self.claim, self.generation)
    }

    /// Whether the request could commit at this moment.
    #[inline]
    pub fn is_open(&self) -> bool {
        self.fence.door.admits_in(self.claim, self.generation)
    }

    /// Whether the request may take the fast path.
    #[inline]
    pub fn is_open_at_once(&self) -> bool {
        self.is_open() && !self.fence.door.is_vacant()
    }
}

/// The fences of a flight, in the order of its asks.
#[derive(Debug)]
pub(super) enum FenceRefs<'k> {
    None,
    /// The usual case. A variant of its own, so that the compiler builds a flight in its final place and
    /// doesn't move it.
    One(FenceRef<'k>),
    Several(Vec<FenceRef<'k>>),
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
        let mut fence_refs: SmallVec<[FenceRef<'k>; 1]> = fence_refs.into_iter().collect();
        match fence_refs.len() {
            0 | 1 => fence_refs.pop().map_or(FenceRefs::None, FenceRefs::One),
            _ => FenceRefs::Several(fence_refs.into_vec()),
        }
    }
}
