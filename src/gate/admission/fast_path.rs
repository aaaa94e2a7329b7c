//! Admits the requests that need no wait and leave nothing to report, which are nearly all.

use std::sync::Arc;

use super::{access, resource_claim, resource_claims_of, try_fast_path};
use crate::decide::rules::verdict::{RequestClaims, Verdict};
use crate::marks::keeper::{FenceClaim, Flight, Keeper, ResourceAccess};
use crate::observe::DecisionCounters;

/// As [`super::enter`], without its large future. With `None`, nothing was counted, and the request needs `enter`.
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
            decisions.count_free(claims.writes_unmatched());
            Some(Flight::unfenced())
        }
        Verdict::Observe | Verdict::Refuse(_) => None,
    }
}
