//! A mark that one of several gates has read without recording a use, because the mark refuses the request.
//! For a moment it refuses further requests too, so that a stale holder's attempts don't each cost a transaction.

use std::time::Duration;

use crate::base::{Moment, Token, TokenFormat};
use crate::decide::fence::ArrivalDecision;
use crate::decide::membership::JoinPurpose;

#[derive(Clone, Copy, Hash, Debug)]
pub(crate) struct CachedMark {
    /// The mark, or the floor of a resource without one.
    pub(super) highest: Token,
    /// The format of the request that it was read for.
    pub(super) format: TokenFormat,
    pub(super) asked_at: Moment,
}

impl CachedMark {
    /// Only a reset can make a refusal wrong. So the operator gets the answer to a reset only after this time.
    pub(crate) const TTL: Duration = Duration::from_millis(250);

    /// Why it refuses part number `index` of a request that first came at `came_at`.
    pub(super) fn refusal(
        &self,
        purpose: &JoinPurpose,
        index: usize,
        came_at: Moment,
    ) -> Option<ArrivalDecision> {
        let refusal = purpose.refusal(index, self.highest)?;
        let ttl = match refusal {
            // Any raise at another gate can bring the token within reach.
            ArrivalDecision::StepTooLarge { .. } => Duration::ZERO,
            _ => CachedMark::TTL,
        };
        let is_fresh = came_at <= self.asked_at.plus(ttl);
        (is_fresh && self.format.same_kind(purpose.format)).then_some(refusal)
    }
}
