//! The buffers in which a request is judged, and the verdict in the form that other crates read.

use super::Miss;
use super::url::path::Segments;
use super::verdict::{Claims, Merged, Objection};
use crate::base::{Reason, Token, TokenFormat};

/// Buffers of one connection, used again for each request. After a request was judged they hold its claims.
#[derive(Debug, Default)]
pub struct Scratch {
    pub(super) segments: Segments,
    pub(super) destination: Segments,
    pub(crate) claims: Claims,
    /// The next write that no rule takes is to be described in `miss`.
    pub(super) wants_miss: bool,
    pub(super) miss: Option<Box<Miss>>,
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

impl Scratch {
    /// The claims of the last request, one for each resource. After a refusal, those that could be read.
    pub fn claims(&self) -> impl ExactSizeIterator<Item = Claim<'_>> {
        self.claims.all().map(Claim::of)
    }

    /// One claim of the last request.
    #[must_use]
    pub fn claim(&self, index: usize) -> Option<Claim<'_>> {
        self.claims.get(index).map(Claim::of)
    }

    /// Fails if the last request is refused, or would be if its rule enforced.
    pub(super) fn fit(&self) -> Result<(), Unfit> {
        self.claims.objection().map(Unfit::of).map_or(Ok(()), Err)
    }
}

impl<'s> Claim<'s> {
    fn of(merged: Merged<'s>) -> Claim<'s> {
        Claim {
            resource: merged.resource,
            token: merged.token,
            format: merged.format,
            max_step: merged.max_step,
            fence: merged.fence,
        }
    }
}

impl Unfit {
    pub(crate) fn of(objection: Objection) -> Unfit {
        Unfit {
            reason: objection.reason(),
            detail: objection.detail(),
            claim: objection.claim,
        }
    }
}
