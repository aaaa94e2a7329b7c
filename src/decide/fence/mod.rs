//! The fence of one resource: which requests it lets through, which it refuses, and which have to wait. It compares
//! each request's *claim* (its token, or its lack of one) with the highest token seen. A higher token starts a *raise*,
//! which waits for older writes. Then the *ledger* (a file or etcd) stores the token as the resource's new *mark*.
//!
//! This is a pure state machine: time comes in as `now`, and what the caller has to do goes out as
//! [`FenceEffects`]. It does no I/O. The models in `tests/` explore these very functions.
//!
//! A *flight* is an admitted request until it has *settled*: it has taken effect, or no longer can. It *commits* just
//! before its last byte goes to the store, and is *in doubt* if the response is then lost.
//!
//! A fence has two parts. The fast path, [`FastPath`], holds the open token and the number of committed flights in three
//! atomics. Nearly every request needs only that. The [`FenceCore`] holds the state of a raise, of a reset and of flights
//! in doubt. A core that has none of these can be dropped, and rebuilt from the fast path.
//!
//! `contributing/design.md` lists the rules S1 to S16. The model, the tests and the debug checks name these invariants:
//! - **F1** no write below the mark is forwarded;
//! - **F2** a mark never falls, except by an audited reset. It is forgotten only if a *floor*, a lowest token for the
//!   resources without marks, takes its place (`marks/keeper/floors.rs`);
//! - **F3** no request is admitted while an older flight has not settled;
//! - **F4** when the ledger holds a mark, all flights with lower tokens have settled;
//! - **F5** only the instance that owns the fences forwards writes (`marks/keeper/` checks this when a flight commits).

#![deny(clippy::disallowed_methods, clippy::disallowed_macros)]

mod core;
mod fast_path;
mod table;

pub use self::core::{ClaimComparison, FenceCore, FenceEffects, FenceStep, PersistRequest};
pub(crate) use self::fast_path::Generation;
pub use self::fast_path::{Claim, FastPath};
pub(crate) use self::table::{FenceHandle, FenceUsage};
pub use self::table::{FenceTable, FenceTableBuilder, ResourceKey};

use crate::base::{Moment, Token};

/// One fence that a request needs, with the request's claim.
#[derive(Debug)]
pub struct LockedFence<'a> {
    /// The fence's core.
    pub core: &'a mut FenceCore,
    /// The fence's fast path.
    pub fast_path: &'a FastPath,
    /// What the request presents.
    pub claim: Claim,
    /// The largest step by which the request may raise the fence; `None` for no limit.
    pub max_step: Option<u64>,
    /// What the caller has to do after [`arrive`].
    pub effects: FenceEffects,
}

/// The result of [`arrive`]. `index` says which of the request's fences it is about.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ArrivalDecision {
    /// The request may be sent to the store. It must still commit before its last byte.
    Admitted,
    /// The fence has seen a higher token. Nothing was raised.
    Stale {
        /// The position of the fence that refuses.
        index: usize,
        /// The highest token seen.
        highest: Token,
    },
    /// The fence has seen a token, so it lets no request without one through. Nothing was raised.
    Missing {
        /// The position of the fence that refuses.
        index: usize,
    },
    /// The token is higher than `highest` by more than `max_step`. Nothing was raised.
    StepTooLarge {
        /// The position of the fence that refuses.
        index: usize,
        /// The highest token seen.
        highest: Token,
    },
    /// The request would have to wait, and `may_wait` was false. Nothing was raised.
    Overloaded,
    /// The ledger has failed to store a mark that the request needs. The fence retries by itself. This call
    /// may have raised the request's other fences.
    Unstored,
    /// The request has to wait, and to arrive again when one of its fences has changed.
    Waits {
        /// Whether this call raised a fence.
        raised: bool,
    },
}

/// Compares a request with all its fences at once. If none of them refuses it, raises those that have only
/// seen lower tokens (S1, S3, S12).
///
/// The caller must hold the locks of all these fences, taken in one fixed order. A request that waits arrives
/// again, with the same claims, each time one of its fences has changed.
///
/// No mark goes to the ledger before its fence's `not_before`. That is the end of the wait after a crash (S10), or [`Moment`]
/// zero. If `may_wait` is false, a request that would have to wait is refused before it raises anything (S7).
pub fn arrive(
    fences: &mut [LockedFence<'_>],
    may_wait: bool,
    now: Moment,
    not_before: impl Fn(usize) -> Moment,
) -> ArrivalDecision {
    let mut waits = false;
    let mut raises = false;
    let mut unstored = false;
    let mut step_too_large = None;
    for (index, party) in fences.iter().enumerate() {
        match party.core.compare(party.claim) {
            ClaimComparison::Stale { highest } => return ArrivalDecision::Stale { index, highest },
            ClaimComparison::Missing => return ArrivalDecision::Missing { index },
            ClaimComparison::Equal => {}
            ClaimComparison::Pending => {
                waits = true;
                unstored |= matches!(party.core.step(), FenceStep::Unstored { .. });
            }
            ClaimComparison::Raise => raises = true,
        }
        let highest = party.core.exceeds_max_step(party.claim, party.max_step);
        step_too_large =
            step_too_large.or(highest.map(|highest| ArrivalDecision::StepTooLarge { index, highest }));
    }
    // This comes after the loop, because a stale token at any fence is reported first.
    if let Some(refused) = step_too_large {
        return refused;
    }
    if !waits && !raises {
        return ArrivalDecision::Admitted;
    }
    if !may_wait {
        return ArrivalDecision::Overloaded;
    }
    for (index, party) in fences.iter_mut().enumerate() {
        if let (ClaimComparison::Raise, Claim::Token(token)) = (party.core.compare(party.claim), party.claim)
        {
            party.effects = party.core.raise(party.fast_path, token, now, not_before(index));
        }
    }
    if unstored {
        ArrivalDecision::Unstored
    } else {
        ArrivalDecision::Waits { raised: raises }
    }
}

// These tests use the atomics outside a model, which loom forbids.
#[cfg(not(fence_loom))]
#[cfg(test)]
mod tests {
    use super::{ArrivalDecision, Claim, FastPath, FenceCore, FenceEffects, LockedFence, arrive};
    use crate::base::{Moment, Token};

    /// A fence at rest.
    struct Fence {
        fast_path: FastPath,
        core: FenceCore,
    }

    impl Fence {
        fn at(mark: Option<u128>) -> Fence {
            let fast_path = FastPath::new(mark.map(Token));
            let core = FenceCore::at_rest(&fast_path);
            Fence { fast_path, core }
        }

        fn party(&mut self, token: u128, max_step: Option<u64>) -> LockedFence<'_> {
            LockedFence {
                core: &mut self.core,
                fast_path: &self.fast_path,
                claim: Claim::Token(Token(token)),
                max_step,
                effects: FenceEffects::default(),
            }
        }

        fn arrive(&mut self, token: u128, max_step: Option<u64>) -> ArrivalDecision {
            arrive(&mut [self.party(token, max_step)], true, Moment(1), |_| Moment(0))
        }

        fn reset(&mut self, token: u128) {
            let _effects = self
                .core
                .reset(&self.fast_path, Token(token), Moment(1), Moment(0));
        }
    }

    fn too_large(index: usize, highest: u128) -> ArrivalDecision {
        let highest = Token(highest);
        ArrivalDecision::StepTooLarge { index, highest }
    }

    const RAISED: ArrivalDecision = ArrivalDecision::Waits { raised: true };

    #[test]
    fn a_leap_is_refused_and_raises_nothing() {
        let mut fence = Fence::at(Some(10));
        assert_eq!(fence.arrive(16, Some(5)), too_large(0, 10));
        assert_eq!(fence.core.highest(), Some(Token(10)));
        assert!(!fence.fast_path.is_shut());
        assert_eq!(fence.arrive(15, Some(5)), RAISED);
        let far = u128::from(u64::MAX);
        assert_eq!(Fence::at(Some(0)).arrive(far, Some(u64::MAX)), RAISED);
        assert_eq!(Fence::at(Some(10)).arrive(far, None), RAISED);
    }

    #[test]
    fn the_first_token_of_a_resource_is_no_leap() {
        assert_eq!(Fence::at(None).arrive(u128::from(u64::MAX), Some(1)), RAISED);
    }

    #[test]
    fn a_step_is_counted_from_the_highest_seen_also_while_that_is_not_durable() {
        let mut fence = Fence::at(Some(10));
        assert_eq!(fence.arrive(15, Some(5)), RAISED);
        assert_eq!(
            fence.core.mark(),
            Some(Token(10)),
            "15 is on its way to the ledger"
        );
        assert_eq!(fence.arrive(20, Some(5)), RAISED);
        assert_eq!(fence.arrive(26, Some(5)), too_large(0, 20));
        assert_eq!(
            fence.arrive(20, Some(5)),
            ArrivalDecision::Waits { raised: false }
        );
    }

    #[test]
    fn a_step_is_counted_from_the_mark_that_a_reset_is_about_to_set() {
        let mut fence = Fence::at(Some(100));
        fence.reset(10);
        assert_eq!(fence.arrive(100, Some(5)), too_large(0, 10));
        assert_eq!(
            fence.arrive(12, Some(5)),
            ArrivalDecision::Waits { raised: false }
        );
    }

    #[test]
    fn one_leap_of_two_fences_raises_neither_and_a_stale_token_is_told_first() {
        let mut one = Fence::at(Some(10));
        let mut two = Fence::at(Some(10));
        let mut ask = |first, second, may_wait| {
            let mut fences = [one.party(first, None), two.party(second, Some(5))];
            let arrival = arrive(&mut fences, may_wait, Moment(1), |_| Moment(0));
            let highest = fences.map(|party| party.core.highest());
            (arrival, highest)
        };
        let unmoved = [Some(Token(10)); 2];
        assert_eq!(ask(11, 16, true), (too_large(1, 10), unmoved));
        assert_eq!(ask(11, 16, false), (too_large(1, 10), unmoved));
        let stale = ArrivalDecision::Stale {
            index: 0,
            highest: Token(10),
        };
        assert_eq!(ask(9, 16, true), (stale, unmoved));
        let index = 1;
        let highest = Token(10);
        assert_eq!(
            ask(11, 9, true),
            (ArrivalDecision::Stale { index, highest }, unmoved)
        );
    }
}
