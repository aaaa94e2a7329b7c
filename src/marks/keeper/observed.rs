//! The marks (each resource's highest token) of rules in observe mode. Such a rule forwards every request, and only
//! reports what it would have refused. Its marks are separate from those that are enforced. They exist only in memory,
//! and no request ever waits for them.
//!
//! Their number is limited, since clients can name any resource: of the latest [`OBSERVED_MAX`] at least half are kept.
//! A resource whose mark was dropped counts as never seen, so the limit causes no false report of a refusal.

use super::recent::RecentMap;
use super::{AdmissionError, FenceClaim};
use crate::base::Token;
use crate::decide::fence::{Claim, ResourceKey};
use crate::observe::RequestDecision;

/// How many observed resources are kept at most.
pub(crate) const OBSERVED_MAX: usize = 500_000;

/// Compares a request with all its resources at once and, unless it would be refused, records its tokens.
/// `keys` are the keys of the claims' resources.
pub(super) fn observe(
    marks: &mut RecentMap<Token>,
    claims: &[FenceClaim<'_>],
    keys: &[ResourceKey],
) -> Result<RequestDecision, AdmissionError> {
    let decision = compare(marks, claims, keys)?;
    for (fence_claim, key) in claims.iter().zip(keys) {
        if let Claim::Token(token) = fence_claim.claim {
            let highest = marks.get(*key).map_or(token, |highest| highest.max(token));
            marks.put(*key, highest);
        }
    }
    Ok(decision)
}

fn compare(
    marks: &RecentMap<Token>,
    claims: &[FenceClaim<'_>],
    keys: &[ResourceKey],
) -> Result<RequestDecision, AdmissionError> {
    let mut decision = RequestDecision::Passed;
    let mut step_too_large = None;
    for (index, (fence_claim, key)) in claims.iter().zip(keys).enumerate() {
        let highest = marks.get(*key);
        match highest.and_then(|highest| fence_claim.refusal(index, highest)) {
            // A stale or missing token of another claim is reported first.
            Some(too_large @ AdmissionError::StepTooLarge { .. }) => {
                step_too_large = step_too_large.or(Some(too_large))
            }
            Some(refused) => return Err(refused),
            None => match fence_claim.claim {
                Claim::Token(token) if highest != Some(token) => decision = RequestDecision::Raised,
                Claim::Token(_) if decision == RequestDecision::Passed => {
                    decision = RequestDecision::Admitted
                }
                Claim::Token(_) | Claim::Without { .. } => {}
            },
        }
    }
    step_too_large.map_or(Ok(decision), Err)
}

#[cfg(test)]
mod tests {
    use super::{OBSERVED_MAX, RecentMap, observe};
    use crate::base::{Token, TokenFormat};
    use crate::decide::fence::{Claim, FenceTable, FenceTableBuilder, ResourceKey};
    use crate::marks::keeper::{AdmissionError, FenceClaim};
    use crate::observe::RequestDecision;

    fn ask(name: &str, token: u128) -> FenceClaim<'_> {
        FenceClaim {
            name,
            claim: Claim::Token(Token(token)),
            format: TokenFormat::Integer,
            max_step: None,
        }
    }

    /// A test fixture that observes with the same keys as the keeper.
    struct Watcher {
        table: FenceTable<()>,
        marks: RecentMap<Token>,
    }

    impl Watcher {
        fn new() -> Watcher {
            Watcher {
                table: FenceTableBuilder::default().build(),
                marks: RecentMap::new(OBSERVED_MAX),
            }
        }

        fn observe(&mut self, claims: &[FenceClaim<'_>]) -> Result<RequestDecision, AdmissionError> {
            let keys: Vec<ResourceKey> = claims
                .iter()
                .map(|fence_claim| self.table.key(fence_claim.name))
                .collect();
            observe(&mut self.marks, claims, &keys)
        }
    }

    #[test]
    fn a_request_with_one_stale_token_changes_no_mark() {
        let mut watcher = Watcher::new();
        assert_eq!(
            watcher.observe(&[ask("a", 1), ask("b", 5)]),
            Ok(RequestDecision::Raised)
        );
        let index = 1;
        let highest = Token(5);
        assert_eq!(
            watcher.observe(&[ask("a", 2), ask("b", 4)]),
            Err(AdmissionError::Stale { index, highest })
        );
        assert_eq!(
            watcher.observe(&[ask("a", 1), ask("b", 5)]),
            Ok(RequestDecision::Admitted),
            "a is still at 1"
        );
    }

    #[test]
    fn a_step_that_is_too_large_is_refused_and_raises_nothing() {
        let mut watcher = Watcher::new();
        let bounded = |token| FenceClaim {
            max_step: Some(5),
            ..ask("a", token)
        };
        assert_eq!(
            watcher.observe(&[bounded(100)]),
            Ok(RequestDecision::Raised),
            "the first"
        );
        let index = 0;
        let highest = Token(100);
        let refused = Err(AdmissionError::StepTooLarge { index, highest });
        assert_eq!(watcher.observe(&[bounded(106), ask("b", 1)]), refused);
        assert_eq!(watcher.observe(&[bounded(105)]), Ok(RequestDecision::Raised));
        assert_eq!(watcher.marks.len(), 1, "b was not noted");
    }

    #[test]
    fn a_write_without_a_token_passes_until_its_resource_is_fenced() {
        let mut watcher = Watcher::new();
        let without = FenceClaim {
            claim: Claim::Without { until_fenced: true },
            ..ask("a", 0)
        };
        assert_eq!(watcher.observe(&[without]), Ok(RequestDecision::Passed));
        assert_eq!(watcher.observe(&[ask("a", 1)]), Ok(RequestDecision::Raised));
        assert_eq!(
            watcher.observe(&[without]),
            Err(AdmissionError::Missing { index: 0 })
        );
    }
}
