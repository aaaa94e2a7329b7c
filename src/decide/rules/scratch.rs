//! The reusable buffers in which the rules collect the *claims* of a request: its resources, each with its token. A
//! connection keeps them, so that a request needs no allocation. This file also has the public form of the result.

use super::NearMiss;
use super::url::path::PathSegments;
use super::verdict::{MergedClaim, RequestClaims, RuleObjection};
use crate::base::{Reason, Token, TokenFormat};

/// Buffers of one connection, used again for each request. After a request was judged they hold its claims.
#[derive(Debug, Default)]
pub struct RuleScratch {
    /// The path of an HTTP request.
    pub(super) segments: PathSegments,
    /// The request's second path, such as the target of a copy.
    pub(super) destination: PathSegments,
    pub(crate) claims: RequestClaims,
    /// Asks the rules to describe in `near_miss` the next write that no rule matches.
    pub(super) wants_near_miss: bool,
    pub(super) near_miss: Option<Box<NearMiss>>,
}

/// A resource that a request names, and the token that it presents for that resource.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TokenClaim<'s> {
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
pub struct InvalidClaims {
    /// The reason that the client gets.
    pub reason: Reason,
    /// The reason in words.
    pub detail: &'static str,
    /// The index of the offending claim, if the refusal is about a single claim.
    pub claim: Option<usize>,
}

impl RuleScratch {
    /// The claims of the last request, one for each resource. After a refusal, those that could be read.
    pub fn claims(&self) -> impl ExactSizeIterator<Item = TokenClaim<'_>> {
        self.claims.all().map(TokenClaim::of)
    }

    /// One claim of the last request.
    #[must_use]
    pub fn claim(&self, index: usize) -> Option<TokenClaim<'_>> {
        self.claims.get(index).map(TokenClaim::of)
    }

    /// Fails if the last request is refused, or would be refused if its rule didn't only observe.
    pub(super) fn check(&self) -> Result<(), InvalidClaims> {
        self.claims.objection().map(InvalidClaims::of).map_or(Ok(()), Err)
    }
}

impl<'s> TokenClaim<'s> {
    fn of(merged: MergedClaim<'s>) -> TokenClaim<'s> {
        TokenClaim {
            resource: merged.resource,
            token: merged.token,
            format: merged.format,
            max_step: merged.max_step,
            fence: merged.fence,
        }
    }
}

impl InvalidClaims {
    pub(crate) fn of(objection: RuleObjection) -> InvalidClaims {
        InvalidClaims {
            reason: objection.reason(),
            detail: objection.detail(),
            claim: objection.claim,
        }
    }
}
