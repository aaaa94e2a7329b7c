//! Admits the requests that need no wait and leave nothing to report, which are nearly all.

use std::sync::Arc;

use super::{access, ask, asks_of};
use crate::decide::rules::verdict::{Claims, Verdict};
use crate::marks::keeper::{Access, Ask, Flight, Keeper};
use crate::observe::Decisions;

/// As [`super::enter`], without its large future. With `None`, nothing was counted, and the request needs `enter`.
#[inline]
pub(crate) fn enter_open<'k>(
    keeper: &'k Arc<Keeper>,
    claims: &Claims,
    write: bool,
    decisions: &Decisions,
) -> Option<Flight<'k>> {
    let count = |flight: &Flight<'k>, asks: &[Ask<'_>]| {
        flight.note_writes(|index| {
            claims
                .get(index)
                .is_none_or(|claim| access(&claim) == Access::Write)
        });
        Ask::count(asks, false, decisions);
    };
    match claims.verdict() {
        Verdict::Compare if let (Some(only), None) = (claims.get(0), claims.get(1)) => {
            let asks = [ask(only)];
            keeper
                .quick_one(&asks[0], write, None)
                .inspect(|flight| count(flight, &asks))
        }
        Verdict::Compare => {
            let asks = asks_of(claims);
            keeper.quick(&asks, write).inspect(|flight| count(flight, &asks))
        }
        Verdict::Pass => {
            decisions.count_free(claims.writes_unmatched());
            Some(Flight::unfenced())
        }
        Verdict::Observe | Verdict::Refuse(_) => None,
    }
}
