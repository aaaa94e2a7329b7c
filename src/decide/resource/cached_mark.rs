//! A short-lived cache of a resource's *mark* (its highest token). Where several gates are active and share the marks
//! in etcd, the cache refuses stale tokens without a call to etcd.
//!
//! A gate reads the mark when it tries to *join* the resource, that is, to register as one of its users. If the mark
//! refuses the request, the gate doesn't register, so it won't be told when the mark changes. The cached mark still
//! refuses further requests for a moment. Otherwise each attempt of a stale holder would cost a transaction.

use std::time::Duration;

use crate::base::{Moment, Token, TokenFormat};
use crate::decide::fence::ArrivalDecision;
use crate::decide::membership::JoinPurpose;

#[derive(Clone, Copy, Hash, Debug)]
pub(crate) struct CachedMark {
    /// The mark. For a resource without one, it is the floor: the lowest token that is valid there.
    pub(super) highest: Token,
    /// The token format of the request that the mark was read for.
    pub(super) format: TokenFormat,
    pub(super) asked_at: Moment,
}

impl CachedMark {
    /// How long the cached mark is used. Only an operator's reset can lower a mark, and so make these refusals wrong.
    /// Therefore the operator gets the response to a reset only after this time.
    pub(crate) const TTL: Duration = Duration::from_millis(250);

    /// Why the mark refuses a request that first arrived at `came_at`, if it does. `index` is the resource's position in
    /// the request.
    pub(super) fn refusal(
        &self,
        purpose: &JoinPurpose,
        index: usize,
        came_at: Moment,
    ) -> Option<ArrivalDecision> {
        let refusal = purpose.refusal(index, self.highest)?;
        let ttl = match refusal {
            // A raise at another gate can make the step small enough at any time.
            ArrivalDecision::StepTooLarge { .. } => Duration::ZERO,
            _ => CachedMark::TTL,
        };
        let is_fresh = came_at <= self.asked_at.plus(ttl);
        (is_fresh && self.format.same_kind(purpose.format)).then_some(refusal)
    }
}
