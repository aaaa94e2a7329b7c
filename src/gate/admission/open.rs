//! Admits the requests that need no wait and leave nothing to report, which are nearly all.

use std::sync::Arc;

use super::{access, ask, asks_of, at_once};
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
    match claims.verdict() {
        Verdict::Compare if let (Some(only), None) = (claims.get(0), claims.get(1)) => {
            let asks = [ask(only)];
            at_once(keeper, &asks, write, |_| access(&only)).inspect(|_| Ask::count(&asks, false, decisions))
        }
        Verdict::Compare => {
            let asks = asks_of(claims);
            let access = |index| claims.get(index).map_or(Access::Write, |claim| access(&claim));
            at_once(keeper, &asks, write, access).inspect(|_| Ask::count(&asks, false, decisions))
        }
        Verdict::Pass => {
            decisions.count_free(claims.writes_unmatched());
            Some(Flight::unfenced())
        }
        Verdict::Observe | Verdict::Refuse(_) => None,
    }
}
