//! The references from a flight to its fences.

use std::ops::Deref;
use std::slice;

use smallvec::SmallVec;

use super::{Fence, Keeper};
use crate::base::Token;
use crate::fence::{Claim, Key};

/// One fence that a request is bound to.
#[derive(Clone, Debug)]
pub(super) struct FenceRef {
    pub fence: Fence,
    bond: Bond,
}

/// What the request has presented for the fence.
#[derive(Clone, Copy, Debug)]
enum Bond {
    Token(Token),
    /// No token. The fence may be bare, that is without a mark so far. The key is needed to remove a bare
    /// fence from the table.
    Without {
        until_fenced: bool,
        key: Key,
    },
}

impl FenceRef {
    #[inline(always)]
    pub fn new(fence: Fence, claim: Claim, key: Key) -> FenceRef {
        let bond = match claim {
            Claim::Token(token) => Bond::Token(token),
            Claim::Without { until_fenced } => Bond::Without { until_fenced, key },
        };
        FenceRef { fence, bond }
    }

    /// Whether the request could commit at this moment.
    #[inline]
    pub fn is_open(&self) -> bool {
        self.fence.door.admits(self.claim())
    }

    /// Whether the request may take the fast path.
    #[inline]
    pub fn is_open_at_once(&self) -> bool {
        self.fence.door.admits_at_once(self.claim())
    }

    /// What the request has presented.
    #[inline]
    pub fn claim(&self) -> Claim {
        match self.bond {
            Bond::Token(token) => Claim::Token(token),
            Bond::Without { until_fenced, .. } => Claim::Without { until_fenced },
        }
    }

    /// Whether the fence may be bare. If so, the reference must end with [`FenceRef::leave`].
    #[inline]
    pub fn may_be_bare(&self) -> bool {
        matches!(self.bond, Bond::Without { .. })
    }

    /// Releases the fence. A fence with a token was open to it, so it has a mark and stays in the table.
    pub fn leave(self, keeper: &Keeper) {
        if let Bond::Without { key, .. } = self.bond {
            leave(self.fence, key, keeper);
        }
    }
}

/// Releases a fence. A bare fence leaves the table with its last reference.
pub(super) fn leave(fence: Fence, key: Key, keeper: &Keeper) {
    let bare = fence.door.is_bare();
    drop(fence);
    if bare {
        keeper.table.forget_bare(key);
    }
}

/// The fences of a flight, in the order of its asks.
#[derive(Debug)]
pub(super) enum FenceRefs {
    None,
    /// The usual case. A variant of its own, so that the compiler builds a flight in its final place and
    /// doesn't move it.
    One(FenceRef),
    Several(Vec<FenceRef>),
}

impl Deref for FenceRefs {
    type Target = [FenceRef];

    #[inline]
    fn deref(&self) -> &[FenceRef] {
        match self {
            FenceRefs::None => &[],
            FenceRefs::One(fence_ref) => slice::from_ref(fence_ref),
            FenceRefs::Several(fence_refs) => fence_refs,
        }
    }
}

impl FromIterator<FenceRef> for FenceRefs {
    fn from_iter<I: IntoIterator<Item = FenceRef>>(fence_refs: I) -> FenceRefs {
        let mut fence_refs: SmallVec<[FenceRef; 1]> = fence_refs.into_iter().collect();
        match fence_refs.len() {
            0 | 1 => fence_refs.pop().map_or(FenceRefs::None, FenceRefs::One),
            _ => FenceRefs::Several(fence_refs.into_vec()),
        }
    }
}
