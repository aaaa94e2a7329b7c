//! Raises for requests whose turn has not come, so that the requests of one pipeline share a commit of the ledger.

use super::{Ask, Keeper};
use crate::decide::fence::Claim;

impl Keeper {
    /// The raises that `start` starts share one commit, unless they have to wait for older writes.
    pub(crate) fn raise_together(&self, mut start: impl FnMut()) {
        self.ledger.together(&mut start);
    }

    /// Whether a request with these asks would start a raise or a join at this moment. This changes and counts nothing. It is
    /// false if a lock service has to be asked first, because only a request that waits gets the answer.
    pub(crate) fn would_raise(&self, asks: &[Ask<'_>]) -> bool {
        let is_higher = |ask: &Ask<'_>| matches!(ask.claim, Claim::Token(token) if Some(token) > self.highest_seen(ask.name));
        let raises = asks.iter().any(|ask| is_higher(ask) || self.is_away(ask.name))
            && asks.iter().all(|ask| self.refusal_now(ask).is_none());
        let must_ask = || {
            let issuers = self.issuers();
            issuers.is_some_and(|issuers| asks.iter().any(|ask| issuers.must_confirm(ask.name)))
        };
        raises && !must_ask()
    }
}
