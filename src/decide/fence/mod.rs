//! The fence of one resource: which requests it lets through, which it refuses, and which have to wait for a
//! raise.
//!
//! This is a pure state machine: time comes in as `now`, and what the caller has to do goes out as
//! [`Effects`]. It does no I/O. The models in `tests/` explore these very functions.
//!
//! The [`Door`] holds the open token and the number of committed flights, in three atomics. Nearly every
//! request needs only the door. The [`Core`] holds the state of a raise, of a reset and of flights in doubt.
//! A core that has none of these can be dropped and made again from its door.
//!
//! The model, the tests and the debug checks use these names for the invariants:
//! - **F1** no write below the mark is forwarded;
//! - **F2** a mark never falls, except by an audited reset, and leaves only below a floor (`keeper/floors.rs`);
//! - **F3** no request is admitted while an older flight has not settled;
//! - **F4** when the ledger holds a mark, all flights with lower tokens have settled;
//! - **F5** only the owner of the fences forwards writes (`keeper/` checks this at the commit point).

#![deny(clippy::disallowed_methods, clippy::disallowed_macros)]

mod core;
mod door;
mod table;

pub use self::core::{Comparison, Core, Effects, Persist, Step};
pub use self::door::{Claim, Door, Generation};
pub use self::table::{Entry, Held, Key, Table, TableBuilder, Usage};

use crate::base::{Moment, Token};

/// One fence that a request needs, with the request's claim.
#[derive(Debug)]
pub struct Party<'a> {
    /// The fence's core.
    pub core: &'a mut Core,
    /// The fence's door.
    pub door: &'a Door,
    /// What the request presents.
    pub claim: Claim,
    /// The largest step by which the request may raise the fence; `None` for no limit.
    pub max_step: Option<u64>,
    /// What the caller has to do after [`arrive`].
    pub effects: Effects,
}

/// The result of [`arrive`]. `index` says which party it is about.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Arrival {
    /// The request may go on to its commit point.
    Admitted,
    /// The fence has seen a higher token. Nothing was raised.
    Stale {
        /// Which of the parties.
        index: usize,
        /// The highest token seen.
        highest: Token,
    },
    /// The fence has seen a token, so it lets no request without one through. Nothing was raised.
    Missing {
        /// Which of the parties.
        index: usize,
    },
    /// The token is higher than `highest` by more than `max_step`. Nothing was raised.
    StepTooLarge {
        /// Which of the parties.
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
/// `hold` is the end of the wait after a crash (S10), or [`Moment`] zero. If `may_wait` is false, a request
/// that would have to wait is refused before it raises anything (S7).
pub fn arrive(parties: &mut [Party<'_>], may_wait: bool, now: Moment, hold: Moment) -> Arrival {
    arrive_held(parties, may_wait, now, |_| hold)
}

/// [`arrive`] with a `hold` for each party.
pub(crate) fn arrive_held(
    parties: &mut [Party<'_>],
    may_wait: bool,
    now: Moment,
    hold: impl Fn(usize) -> Moment,
) -> Arrival {
    let mut waits = false;
    let mut raises = false;
    let mut unstored = false;
    let mut leap = None;
    for (index, party) in parties.iter().enumerate() {
        match party.core.compare(party.claim) {
            Comparison::Stale { highest } => return Arrival::Stale { index, highest },
            Comparison::Missing => return Arrival::Missing { index },
            Comparison::Equal => {}
            Comparison::Pending => {
                waits = true;
                unstored |= matches!(party.core.step(), Step::Unstored { .. });
            }
            Comparison::Raise => raises = true,
        }
        let highest = party.core.leaps(party.claim, party.max_step);
        leap = leap.or(highest.map(|highest| Arrival::StepTooLarge { index, highest }));
    }
    // Only now, because a stale token at any fence is reported first.
    if let Some(refused) = leap {
        return refused;
    }
    if !waits && !raises {
        return Arrival::Admitted;
    }
    if !may_wait {
        return Arrival::Overloaded;
    }
    for (index, party) in parties.iter_mut().enumerate() {
        if let (Comparison::Raise, Claim::Token(token)) = (party.core.compare(party.claim), party.claim) {
            party.effects = party.core.raise(party.door, token, now, hold(index));
        }
    }
    if unstored {
        Arrival::Unstored
    } else {
        Arrival::Waits { raised: raises }
    }
}

#[cfg(test)]
mod tests {
    use super::{Arrival, Claim, Core, Door, Effects, Party, arrive};
    use crate::base::{Moment, Token};

    /// A fence at rest.
    struct Fence {
        door: Door,
        core: Core,
    }

    impl Fence {
        fn at(mark: Option<u128>) -> Fence {
            let door = Door::new(mark.map(Token));
            let core = Core::at_rest(&door);
            Fence { door, core }
        }

        fn party(&mut self, token: u128, max_step: Option<u64>) -> Party<'_> {
            Party {
                core: &mut self.core,
                door: &self.door,
                claim: Claim::Token(Token(token)),
                max_step,
                effects: Effects::default(),
            }
        }

        fn arrive(&mut self, token: u128, max_step: Option<u64>) -> Arrival {
            arrive(&mut [self.party(token, max_step)], true, Moment(1), Moment(0))
        }

        fn reset(&mut self, token: u128) {
            let _effects = self.core.reset(&self.door, Token(token), Moment(1), Moment(0));
        }
    }

    fn too_large(index: usize, highest: u128) -> Arrival {
        let highest = Token(highest);
        Arrival::StepTooLarge { index, highest }
    }

    const RAISED: Arrival = Arrival::Waits { raised: true };

    #[test]
    fn a_leap_is_refused_and_raises_nothing() {
        let mut fence = Fence::at(Some(10));
        assert_eq!(fence.arrive(16, Some(5)), too_large(0, 10));
        assert_eq!(fence.core.highest(), Some(Token(10)));
        assert!(!fence.door.is_shut());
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
        assert_eq!(fence.arrive(20, Some(5)), Arrival::Waits { raised: false });
    }

    #[test]
    fn a_step_is_counted_from_the_mark_that_a_reset_is_about_to_set() {
        let mut fence = Fence::at(Some(100));
        fence.reset(10);
        assert_eq!(fence.arrive(100, Some(5)), too_large(0, 10));
        assert_eq!(fence.arrive(12, Some(5)), Arrival::Waits { raised: false });
    }

    #[test]
    fn one_leap_of_two_fences_raises_neither_and_a_stale_token_is_told_first() {
        let (mut one, mut two) = (Fence::at(Some(10)), Fence::at(Some(10)));
        let mut ask = |first, second, may_wait| {
            let mut parties = [one.party(first, None), two.party(second, Some(5))];
            let arrival = arrive(&mut parties, may_wait, Moment(1), Moment(0));
            let highest = parties.map(|party| party.core.highest());
            (arrival, highest)
        };
        let unmoved = [Some(Token(10)); 2];
        assert_eq!(ask(11, 16, true), (too_large(1, 10), unmoved));
        assert_eq!(ask(11, 16, false), (too_large(1, 10), unmoved));
        let stale = Arrival::Stale {
            index: 0,
            highest: Token(10),
        };
        assert_eq!(ask(9, 16, true), (stale, unmoved));
        let (index, highest) = (1, Token(10));
        assert_eq!(ask(11, 9, true), (Arrival::Stale { index, highest }, unmoved));
    }
}
