//! The marks of rules in observe mode. They are separate from the fences' marks, only in memory, and no
//! request ever waits for them.
//!
//! Their number is limited, since clients can name any resource: of the latest [`OBSERVED_MAX`] at least half
//! are kept. A resource whose mark was forgotten counts as never seen, so nothing is reported as refused
//! because of it.

use super::recent::Recent;
use super::{Ask, Refused};
use crate::base::Token;
use crate::decide::fence::{Claim, Key};
use crate::observe::Decision;

/// How many observed resources are kept at most.
pub const OBSERVED_MAX: usize = 500_000;

/// Compares a request with all its resources at once and, unless it would be refused, notes its tokens.
/// `keys` are the keys of the asks' resources.
pub(super) fn see(marks: &mut Recent<Token>, asks: &[Ask<'_>], keys: &[Key]) -> Result<Decision, Refused> {
    let decision = compare(marks, asks, keys)?;
    for (ask, key) in asks.iter().zip(keys) {
        if let Claim::Token(token) = ask.claim {
            let highest = marks.get(*key).map_or(token, |highest| highest.max(token));
            marks.put(*key, highest);
        }
    }
    Ok(decision)
}

fn compare(marks: &Recent<Token>, asks: &[Ask<'_>], keys: &[Key]) -> Result<Decision, Refused> {
    let mut decision = Decision::Passed;
    let mut leap = None;
    for (index, (ask, key)) in asks.iter().zip(keys).enumerate() {
        let highest = marks.get(*key);
        match highest.and_then(|highest| ask.refusal(index, highest)) {
            // A stale or missing token of another ask is reported first.
            Some(too_large @ Refused::StepTooLarge { .. }) => leap = leap.or(Some(too_large)),
            Some(refused) => return Err(refused),
            None => match ask.claim {
                Claim::Token(token) if highest != Some(token) => decision = Decision::Raised,
                Claim::Token(_) if decision == Decision::Passed => decision = Decision::Admitted,
                Claim::Token(_) | Claim::Without { .. } => {}
            },
        }
    }
    leap.map_or(Ok(decision), Err)
}

#[cfg(test)]
mod tests {
    use super::{OBSERVED_MAX, Recent, see};
    use crate::base::{Token, TokenFormat};
    use crate::decide::fence::{Claim, Key, Table, TableBuilder};
    use crate::marks::keeper::{Ask, Refused};
    use crate::observe::Decision;

    fn ask(name: &str, token: u128) -> Ask<'_> {
        Ask {
            name,
            claim: Claim::Token(Token(token)),
            format: TokenFormat::Integer,
            max_step: None,
        }
    }

    /// Observes with keys as the keeper makes them.
    struct Watcher {
        table: Table<()>,
        marks: Recent<Token>,
    }

    impl Watcher {
        fn new() -> Watcher {
            Watcher {
                table: TableBuilder::default().build(),
                marks: Recent::new(OBSERVED_MAX),
            }
        }

        fn see(&mut self, asks: &[Ask<'_>]) -> Result<Decision, Refused> {
            let keys: Vec<Key> = asks.iter().map(|ask| self.table.key(ask.name)).collect();
            see(&mut self.marks, asks, &keys)
        }
    }

    #[test]
    fn a_request_with_one_stale_token_changes_no_mark() {
        let mut watcher = Watcher::new();
        assert_eq!(watcher.see(&[ask("a", 1), ask("b", 5)]), Ok(Decision::Raised));
        let (index, highest) = (1, Token(5));
        assert_eq!(
            watcher.see(&[ask("a", 2), ask("b", 4)]),
            Err(Refused::Stale { index, highest })
        );
        assert_eq!(
            watcher.see(&[ask("a", 1), ask("b", 5)]),
            Ok(Decision::Admitted),
            "a is still at 1"
        );
    }

    #[test]
    fn a_step_that_is_too_large_is_refused_and_raises_nothing() {
        let mut watcher = Watcher::new();
        let bounded = |token| Ask {
            max_step: Some(5),
            ..ask("a", token)
        };
        assert_eq!(watcher.see(&[bounded(100)]), Ok(Decision::Raised), "the first");
        let (index, highest) = (0, Token(100));
        let refused = Err(Refused::StepTooLarge { index, highest });
        assert_eq!(watcher.see(&[bounded(106), ask("b", 1)]), refused);
        assert_eq!(watcher.see(&[bounded(105)]), Ok(Decision::Raised));
        assert_eq!(watcher.marks.len(), 1, "b was not noted");
    }

    #[test]
    fn a_write_without_a_token_passes_until_its_resource_is_fenced() {
        let mut watcher = Watcher::new();
        let without = Ask {
            claim: Claim::Without { until_fenced: true },
            ..ask("a", 0)
        };
        assert_eq!(watcher.see(&[without]), Ok(Decision::Passed));
        assert_eq!(watcher.see(&[ask("a", 1)]), Ok(Decision::Raised));
        assert_eq!(watcher.see(&[without]), Err(Refused::Missing { index: 0 }));
    }
}
