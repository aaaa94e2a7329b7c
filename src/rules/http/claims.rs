//! The claims of a request: the resource of each fence of its rule, and the token that the request presents
//! for it. If a header field has a second path, `destination.rs` adds claims for that.

use super::Rule;
use super::judge::{Denial, deny};
use super::request::{Asked, Request};
use crate::base::{Reason, Token, TokenFormat};
use crate::rules::scratch::StoredClaim;
use crate::rules::{Missing, Reads, Scratch, Sent, Unfit, allow};

impl Rule {
    /// Whether this rule compares nothing for this read: it ignores reads, or the read carries no token.
    /// Fences of second paths don't count, because a read has none.
    pub(super) fn ignores_read(&self, request: &Request<'_>) -> bool {
        let mut fences = self.fences.iter();
        self.reads == Reads::Ignore
            || fences.all(|fence| fence.path_from.is_some() || fence.token.look(request) == Sent::Nothing)
    }

    /// Claims the resource of each fence that names it by the request's target.
    pub(super) fn name_resources(&self, asked: &Asked<'_>, scratch: &mut Scratch) -> Result<(), Denial<'_>> {
        for (index, fence) in self.fences.iter().enumerate() {
            if fence.path_from.is_some() {
                continue;
            }
            let start = scratch.names.len();
            fence
                .resource
                .fill(asked, &scratch.segments, self.fold_case, &mut scratch.names)
                .map_err(|(reason, detail)| deny(reason, detail, Some(self)))?;
            scratch.hold(start, index, fence.format, fence.max_step);
        }
        Ok(())
    }

    /// Reads the token of each claim, and leaves one claim for each resource.
    pub(super) fn read_tokens(&self, asked: &Asked<'_>, scratch: &mut Scratch) -> Result<(), Unfit> {
        for (index, claim) in scratch.claims.iter_mut().enumerate() {
            let unfit = |detail| Unfit::claim(index, Reason::MalformedToken, detail);
            claim.token = match self.fences[claim.fence].token.look(&asked.request) {
                Sent::Nothing if asked.write && self.missing == Missing::Deny => {
                    return Err(Unfit::claim(index, Reason::MissingToken, MISSING));
                }
                Sent::Nothing => None,
                Sent::Odd(detail) => return Err(unfit(detail)),
                Sent::One(text) => Some(parse(claim.format, &text).map_err(unfit)?),
            };
        }
        if !asked.write {
            scratch.claims.retain(|claim| claim.token.is_some());
        }
        merge(self.missing, scratch)?;
        allow::check(self.allow.as_ref(), &asked.request.from, scratch)
    }
}

/// Makes one claim of those that name the same resource.
pub(in crate::rules) fn merge(missing: Missing, scratch: &mut Scratch) -> Result<(), Unfit> {
    let mut index = 1;
    while index < scratch.claims.len() {
        let (before, from_here) = scratch.claims.split_at(index);
        let second = &from_here[0];
        let name = |claim: &StoredClaim| &scratch.names[claim.name.clone()];
        let Some(twin) = before.iter().position(|first| name(first) == name(second)) else {
            index += 1;
            continue;
        };
        let first = &before[twin];
        match (first.token, second.token) {
            (Some(a), Some(b)) if a != b || first.format != second.format => {
                return Err(Unfit::claim(index, Reason::BadRequest, TWO_TOKENS));
            }
            // The token that came fences the resource, and then the other claim needs a token too.
            (Some(_), None) | (None, Some(_)) if missing == Missing::PassUntilFenced => {
                return Err(Unfit::claim(index, Reason::MissingToken, MISSING));
            }
            (_, _) => {}
        }
        let second = scratch.claims.remove(index);
        let first = &mut scratch.claims[twin];
        first.max_step = first.max_step.into_iter().chain(second.max_step).min();
        if first.token.is_none() {
            (first.token, first.format, first.fence) = (second.token, second.format, second.fence);
        }
    }
    Ok(())
}

/// Reads a token.
///
/// # Errors
/// See [`malformed`].
pub(in crate::rules) fn parse(format: TokenFormat, text: &[u8]) -> Result<Token, &'static str> {
    format.parse(text).map_err(|_| malformed(format))
}

/// The error for a text that is not a token of this format.
pub(in crate::rules) fn malformed(format: TokenFormat) -> &'static str {
    match format {
        TokenFormat::Integer => {
            "the token must be one integer from 0 to 18446744073709551615, without leading zeros"
        }
        TokenFormat::Hex => "the token must be one number of 1 to 16 hex digits",
        TokenFormat::Pair => "the token must be one pair EPOCH.COUNTER of integers",
    }
}

pub(in crate::rules) const MISSING: &str = "the rule needs a token, and there is none";
pub(in crate::rules) const TWO_TOKENS: &str = "one resource is named twice, with two different tokens";
