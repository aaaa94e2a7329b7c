//! The claims of a request, and the buffers that hold them.

use std::ops::Range;

use smallvec::SmallVec;

use super::http::Segments;
use crate::base::{Reason, Token, TokenFormat};

/// Why a request or a session must not reach the backend, whatever the marks are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unfit {
    /// The reason that the client gets.
    pub reason: Reason,
    /// The reason in words.
    pub detail: &'static str,
    /// The index of the claim that is wrong, if it is about one.
    pub claim: Option<usize>,
}

impl Unfit {
    pub(super) fn claim(index: usize, reason: Reason, detail: &'static str) -> Unfit {
        let claim = Some(index);
        Unfit {
            reason,
            detail,
            claim,
        }
    }
}

/// A resource that a request names, and the token that it presents for that resource.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Claim<'s> {
    /// The resource's name.
    pub resource: &'s str,
    /// The token; `None` for a write without a token, if the rule allows that.
    pub token: Option<Token>,
    /// How the resource's tokens are written.
    pub format: TokenFormat,
    /// The largest step by which the token may raise the mark; `None` for no limit.
    pub max_step: Option<u64>,
    /// The index of the rule's fence.
    pub fence: usize,
}

/// Buffers of one connection, used again for each request. After a request was judged they hold its claims.
#[derive(Debug, Default)]
pub struct Scratch {
    pub(super) segments: Segments,
    pub(super) destination: Segments,
    pub(super) names: String,
    pub(super) claims: SmallVec<[StoredClaim; 2]>,
}

#[derive(Clone, Debug)]
pub(super) struct StoredClaim {
    pub(super) name: Range<usize>,
    pub(super) token: Option<Token>,
    pub(super) format: TokenFormat,
    pub(super) max_step: Option<u64>,
    pub(super) fence: usize,
}

impl Scratch {
    /// The claims of the last request, one for each resource. After a refusal, those that were found before
    /// it.
    pub fn claims(&self) -> impl ExactSizeIterator<Item = Claim<'_>> {
        self.claims.iter().map(|stored| self.show(stored))
    }

    /// One claim of the last request.
    #[must_use]
    pub fn claim(&self, index: usize) -> Option<Claim<'_>> {
        self.claims.get(index).map(|stored| self.show(stored))
    }

    fn show(&self, stored: &StoredClaim) -> Claim<'_> {
        Claim {
            resource: &self.names[stored.name.clone()],
            token: stored.token,
            format: stored.format,
            max_step: stored.max_step,
            fence: stored.fence,
        }
    }

    /// Adds a claim for the resource whose name begins at `start`. Its token is not read yet.
    pub(super) fn hold(&mut self, start: usize, fence: usize, format: TokenFormat, max_step: Option<u64>) {
        self.claims.push(StoredClaim {
            name: start..self.names.len(),
            token: None,
            format,
            max_step,
            fence,
        });
    }

    /// Adds a claim for a name that is not in the scratch yet.
    pub(super) fn add(
        &mut self,
        name: &str,
        token: Option<Token>,
        fence: usize,
        format: TokenFormat,
        max_step: Option<u64>,
    ) {
        let start = self.names.len();
        self.names.push_str(name);
        self.claims.push(StoredClaim {
            name: start..self.names.len(),
            token,
            format,
            max_step,
            fence,
        });
    }

    /// Adds the claims that earlier rules make for this request, if their names are not claimed yet. Where
    /// those rules find no token, the claim gets the token of the claim that has replaced it.
    pub(super) fn add_former(&mut self, earlier: &Scratch) {
        for old in earlier.claims() {
            if self.has_claim_for(old.resource) {
                continue;
            }
            // Only a new name can replace it. The token of a fence that has stayed comes from another lock.
            let successor = self
                .claims()
                .filter(|new| new.format.same_kind(old.format) && !earlier.has_claim_for(new.resource))
                .min_by_key(|new| new.fence != old.fence);
            let (token, Claim { fence, max_step, .. }) = match successor {
                Some(new) => (old.token.or(new.token), new),
                None if old.token.is_some() => (old.token, old),
                None => continue,
            };
            self.add(old.resource, token, fence, old.format, max_step);
        }
    }

    fn has_claim_for(&self, resource: &str) -> bool {
        self.claims().any(|claim| claim.resource == resource)
    }

    pub(super) fn clear(&mut self) {
        self.names.clear();
        self.claims.clear();
    }
}
