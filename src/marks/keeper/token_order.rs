//! Warns if the tokens of different locks don't come from one growing sequence. The setting `forget_after` needs such a
//! sequence: it replaces the highest tokens of many unused resources by one *floor*, the lowest token that they accept.
//! Without the sequence, the floor would refuse valid tokens. This check notices that earlier, and it only warns.
//!
//! The holders of different locks come in any order, so a lower token alone shows nothing. It is suspicious if it
//! looks like the start of a counter, or if a higher token came at least a quarter of `forget_after` ago.

use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::Mutex;

use super::claim::FenceClaim;
use crate::base::{Token, TokenFormat};
use crate::decide::fence::Claim;
use crate::decide::rules::{ForgetPolicy, NamePattern};

/// For each floor that the present rules can create, the history of the tokens that new holders have brought.
#[derive(Debug, Default)]
pub(super) struct TokenOrder {
    rules: ArcSwap<ForgetPolicy>,
    floors: Mutex<Vec<(NamePattern, TokenFormat, TokenHistory)>>,
}

#[derive(Clone, Copy, Debug)]
struct TokenHistory {
    highest: SeenToken,
    /// An earlier `highest`, which becomes `old` after a quarter of `forget_after`.
    ageing: SeenToken,
    /// No holder should still have a token below this one.
    old: Token,
}

#[derive(Clone, Copy, Debug)]
struct SeenToken {
    token: Token,
    at: Instant,
}

impl TokenOrder {
    pub(super) fn set_rules(&self, rules: &Arc<ForgetPolicy>) {
        self.rules.store(Arc::clone(rules));
        self.floors.lock().clear();
    }

    /// Records a new holder's token. If it is suspiciously low, returns an earlier token that it should have exceeded.
    pub(super) fn record_raise(&self, fence_claim: &FenceClaim<'_>) -> Option<Token> {
        let Claim::Token(token) = fence_claim.claim else {
            return None;
        };
        let rules = self.rules.load();
        let expiry = rules.expiry_of(fence_claim.name, fence_claim.format)?;
        let seen = SeenToken {
            token,
            at: Instant::now(),
        };
        let mut floors = self.floors.lock();
        let mut all = floors.iter_mut();
        let Some((.., history)) =
            all.find(|(pattern, format, _)| pattern == expiry.pattern && *format == expiry.format)
        else {
            floors.push((expiry.pattern.clone(), expiry.format, TokenHistory::new(seen)));
            return None;
        };
        history.record(seen, expiry.after / 4)
    }
}

impl TokenHistory {
    fn new(first: SeenToken) -> TokenHistory {
        TokenHistory {
            highest: first,
            ageing: first,
            old: Token(0),
        }
    }

    fn record(&mut self, seen: SeenToken, old_after: Duration) -> Option<Token> {
        let is_old = |earlier: SeenToken| seen.at.duration_since(earlier.at) >= old_after;
        if let Some(earlier) = [self.highest, self.ageing]
            .into_iter()
            .find(|earlier| is_old(*earlier))
        {
            self.old = earlier.token;
            self.ageing = self.highest;
        }
        let highest = self.highest.token;
        if seen.token > highest {
            self.highest = seen;
            return None;
        }
        if seen.token >= self.old && seen.token > FIRST_OF_A_COUNTER {
            return None;
        }
        // Start a new history, so that a single drop of the tokens, as after a restore, causes only one warning.
        *self = TokenHistory::new(seen);
        Some(highest)
    }
}

const FIRST_OF_A_COUNTER: Token = Token(1);

#[cfg(test)]
mod tests {
    use super::{Duration, Instant, SeenToken, Token, TokenHistory};

    /// The tokens that get a warning. Each raise is a pair of its time in minutes and its token.
    fn warned(raises: &[(u64, u128)]) -> Vec<u128> {
        let start = Instant::now();
        let mut all = raises.iter().map(|&(minute, token)| SeenToken {
            token: Token(token),
            at: start + Duration::from_mins(minute),
        });
        let mut history = TokenHistory::new(all.next().unwrap());
        let warned = all.filter(|seen| history.record(*seen, Duration::from_mins(15)).is_some());
        warned.map(|seen| seen.token.0).collect()
    }

    #[test]
    fn holders_may_overtake_each_other() {
        assert!(warned(&[(0, 1), (0, 9), (0, 7), (14, 8), (20, 30), (21, 20), (99, 30)]).is_empty());
    }

    #[test]
    fn counters_of_single_locks_are_noticed() {
        assert_eq!(warned(&[(0, 1), (0, 1)]), [1]);
        assert_eq!(warned(&[(0, 5), (1, 40), (16, 6), (17, 7)]), [6]);
        // A busy lock renews the highest token so often that it never becomes old.
        assert_eq!(warned(&[(0, 5), (10, 40), (20, 41), (30, 42), (31, 6)]), [6]);
    }
}
