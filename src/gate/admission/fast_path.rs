//! The fast path of *admission*, the step that checks a request's tokens before it is forwarded. Nearly all requests
//! have the current token or need none, so they don't wait, and there is no refusal to report. This module admits them
//! synchronously, without building the large future of the full admission.

use std::sync::Arc;

use super::{access, resource_claim, resource_claims_of, try_fast_path};
use crate::decide::rules::verdict::{RequestClaims, Verdict};
use crate::marks::keeper::{FenceClaim, Flight, Keeper, ResourceAccess};
use crate::observe::DecisionCounters;

/// Admits a request that needs no wait and no report, and returns the [`Flight`] without which it can't be sent.
/// `claims` are its resources and tokens. After `None`, no counter was updated, and the caller must use
/// [`super::enter`].
#[inline]
pub(crate) fn enter_fast_path<'k>(
    keeper: &'k Arc<Keeper>,
    claims: &RequestClaims,
    write: bool,
    decisions: &DecisionCounters,
) -> Option<Flight<'k>> {
    match claims.verdict() {
        Verdict::Compare if let (Some(only), None) = (claims.get(0), claims.get(1)) => {
            let resource_claims = [resource_claim(only)];
            try_fast_path(keeper, &resource_claims, write, |_| access(&only))
                .inspect(|_| FenceClaim::count(&resource_claims, false, decisions))
        }
        Verdict::Compare => {
            let resource_claims = resource_claims_of(claims);
            let access = |index| {
                claims
                    .get(index)
                    .map_or(ResourceAccess::Write, |claim| access(&claim))
            };
            try_fast_path(keeper, &resource_claims, write, access)
                .inspect(|_| FenceClaim::count(&resource_claims, false, decisions))
        }
        Verdict::Pass => {
            decisions.count_unchecked(claims.writes_unmatched());
            Some(Flight::unfenced())
        }
        Verdict::Observe | Verdict::Refuse(_) => None,
    }
}
