//! The slow path of a *fence*, the state of one resource. It handles a *raise* (a change to a higher token), an
//! operator's reset, and writes whose response was lost. The caller holds the fence's lock. Most requests never get
//! here, and only use the atomics of [`FastPath`].
//!
//! The *mark* is the highest token that the *ledger* (a file or etcd) has stored durably. A *flight* is an admitted
//! request. It *commits* just before its last byte goes to the store, and has *settled* once it has taken effect or no
//! longer can. If its response is lost, it is *in doubt* for a time. A raise has four steps:
//!
//! 1. It shuts the fast path, so that lower tokens are refused (S3).
//! 2. It waits until the older flights have settled (S4). An uncommitted flight can't commit now, and is not awaited.
//! 3. It has the ledger make the new mark durable (S2). That must not begin before the parameter `not_before`.
//! 4. It opens the fast path for the new token.
//!
//! `contributing/design.md` defines the codes S1 to S16, and `decide/fence/mod.rs` defines F1 to F4.

use smallvec::SmallVec;

use super::{Claim, FastPath};
use crate::base::{Moment, Token};

/// The result of comparing a claim (a request's token, or its lack of one) with the highest token seen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClaimComparison {
    /// Lower than the highest token seen.
    Stale {
        /// The highest token seen.
        highest: Token,
    },
    /// The request has no token, and the resource has seen one.
    Missing,
    /// The claim fits the open fast path, so the request may go on.
    Equal,
    /// The request has to wait for a raise or a reset that is under way.
    Pending,
    /// Higher than every token seen.
    Raise,
}

/// What a fence is doing.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum FenceStep {
    /// The highest token seen is durable and open, or none was seen yet.
    Open,
    /// A raise or a reset waits until older flights have settled, including those in doubt, or until the wait after a
    /// crash is over.
    Draining,
    /// The ledger was asked to make this mark durable. This commit is the ledger's, and not that of a flight.
    Committing(PersistRequest),
    /// The ledger has failed to make the mark durable.
    Unstored {
        /// When the ledger is asked again.
        retry_at: Moment,
    },
}

/// A mark for the ledger to make durable. [`FenceCore::durable`] takes the ledger's response.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct PersistRequest {
    /// The new mark.
    pub token: Token,
    /// Whether an operator set it. Only then the mark may become lower.
    pub reset: bool,
}

/// What the caller has to do after a transition.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[must_use]
pub struct FenceEffects {
    /// Give this to the ledger.
    pub persist: Option<PersistRequest>,
    /// Wake all requests that are registered with this fence: its state has changed.
    pub wake: bool,
    /// Call [`FenceCore::advance`] again at this moment.
    pub timer: Option<Moment>,
}

impl FenceEffects {
    fn timer(at: Moment) -> FenceEffects {
        FenceEffects {
            timer: Some(at),
            ..FenceEffects::default()
        }
    }
}

/// The part of a fence's state that is not in its fast path, [`FastPath`].
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct FenceCore {
    /// The highest token that is known to be durable.
    mark: Option<Token>,
    /// The highest token seen. Never lower than the mark.
    highest: Option<Token>,
    step: FenceStep,
    /// An operator's reset that is not durable yet.
    reset: Option<Token>,
    /// The *doubts*: for each flight in doubt, the moment at which it counts as settled. The earliest comes first.
    doubt_deadlines: SmallVec<Moment, 2>,
}

/// How long the fence waits after the ledger has failed, before it asks the ledger again.
const LEDGER_RETRY_NS: u64 = 500_000_000;

impl FenceCore {
    /// The core of a fence that has an open fast path and no flight in doubt.
    #[must_use]
    pub fn at_rest(fast_path: &FastPath) -> FenceCore {
        let mark = fast_path.mark();
        FenceCore {
            mark,
            highest: mark,
            step: FenceStep::Open,
            reset: None,
            doubt_deadlines: SmallVec::new(),
        }
    }

    /// Whether [`FenceCore::at_rest`] would rebuild the same core, so that this one can be dropped.
    #[must_use]
    pub fn is_at_rest(&self) -> bool {
        self.step == FenceStep::Open && self.doubt_deadlines.is_empty()
    }

    /// The highest token seen.
    #[must_use]
    pub fn highest(&self) -> Option<Token> {
        self.highest
    }

    /// The highest token that is known to be durable.
    #[must_use]
    pub fn mark(&self) -> Option<Token> {
        self.mark
    }

    /// What the fence is doing.
    #[must_use]
    pub fn step(&self) -> FenceStep {
        self.step
    }

    /// How many flights are in doubt at `now`.
    #[must_use]
    pub fn in_doubt(&self, now: Moment) -> usize {
        self.doubt_deadlines.len() - self.doubt_deadlines.partition_point(|until| *until <= now)
    }

    /// Compares a claim with the highest token seen. Changes nothing (S1, S3, S15).
    #[must_use]
    pub fn compare(&self, claim: Claim) -> ClaimComparison {
        let fits = match self.step {
            FenceStep::Open => ClaimComparison::Equal,
            FenceStep::Draining | FenceStep::Committing(_) | FenceStep::Unstored { .. } => {
                ClaimComparison::Pending
            }
        };
        match (claim, self.base()) {
            (Claim::Token(token), Some(highest)) if token < highest => ClaimComparison::Stale { highest },
            // Higher tokens are compared again when the reset is durable.
            (Claim::Token(_), _) if self.reset.is_some() => ClaimComparison::Pending,
            (Claim::Token(token), Some(highest)) if token == highest => fits,
            (Claim::Token(_), _) => ClaimComparison::Raise,
            (Claim::Without { until_fenced: true }, Some(_)) => ClaimComparison::Missing,
            (Claim::Without { .. }, _) => fits,
        }
    }

    /// Checks `max_step`. If `claim` would raise the fence by more than that, returns the token that it would raise
    /// from. The first token of a resource may have any size. Changes nothing.
    #[must_use]
    pub(crate) fn exceeds_max_step(&self, claim: Claim, max_step: Option<u64>) -> Option<Token> {
        let (Claim::Token(token), Some(max_step)) = (claim, max_step) else {
            return None;
        };
        let base = self.base()?;
        let step = token.0.checked_sub(base.0)?;
        (step > u128::from(max_step)).then_some(base)
    }

    /// The token that others are compared with: the highest one seen, or the mark that a reset is about to
    /// set.
    fn base(&self) -> Option<Token> {
        self.reset.or(self.highest)
    }

    /// Starts a raise to a token that compares as [`ClaimComparison::Raise`], or adds it to the raise that is
    /// under way. From here on lower tokens are refused.
    pub fn raise(
        &mut self,
        fast_path: &FastPath,
        token: Token,
        now: Moment,
        not_before: Moment,
    ) -> FenceEffects {
        assert!(
            self.highest.is_none_or(|highest| token > highest),
            "F2: a raise goes up"
        );
        self.highest = Some(token);
        self.shut(fast_path, now, not_before)
    }

    /// Starts a reset: an operator sets the mark to `token`, which may be lower. It waits for all flights,
    /// whatever their tokens are.
    pub fn reset(
        &mut self,
        fast_path: &FastPath,
        token: Token,
        now: Moment,
        not_before: Moment,
    ) -> FenceEffects {
        self.reset = Some(token);
        self.shut(fast_path, now, not_before)
    }

    fn shut(&mut self, fast_path: &FastPath, now: Moment, not_before: Moment) -> FenceEffects {
        fast_path.shut();
        if self.step == FenceStep::Open {
            self.step = FenceStep::Draining;
        }
        // Flights that have not committed can't go on now. They must wake to notice that.
        FenceEffects {
            wake: true,
            ..self.advance(fast_path, now, not_before)
        }
    }

    /// Continues a raise or a reset as far as possible. Call this when a flight has settled or a timer has
    /// expired.
    pub fn advance(&mut self, fast_path: &FastPath, now: Moment, not_before: Moment) -> FenceEffects {
        // The doubts are sorted by their end, so this stays cheap when a lost connection leaves thousands of them.
        let ended = self.doubt_deadlines.partition_point(|until| *until <= now);
        self.doubt_deadlines.drain(..ended);
        let effects = match self.step {
            FenceStep::Open | FenceStep::Committing(_) => FenceEffects::default(),
            FenceStep::Unstored { retry_at } if now < retry_at => FenceEffects::timer(retry_at),
            FenceStep::Draining | FenceStep::Unstored { .. } => {
                self.commit_if_drained(fast_path, now, not_before)
            }
        };
        self.check(fast_path, now);
        effects
    }

    fn commit_if_drained(&mut self, fast_path: &FastPath, now: Moment, not_before: Moment) -> FenceEffects {
        if fast_path.committed() > 0 {
            return FenceEffects::default(); // the last of them calls `advance` again
        }
        let wait_until = self
            .doubt_deadlines
            .last()
            .copied()
            .unwrap_or_default()
            .max(not_before);
        if now < wait_until {
            return FenceEffects::timer(wait_until);
        }
        let persist = PersistRequest {
            token: self.base().expect("a fence drains only for a raise or a reset"),
            reset: self.reset.is_some(),
        };
        self.step = FenceStep::Committing(persist);
        FenceEffects {
            persist: Some(persist),
            ..FenceEffects::default()
        }
    }

    /// Takes the ledger's response. `stored` is false if the mark may not be durable; then the ledger is asked
    /// again.
    pub fn durable(
        &mut self,
        fast_path: &FastPath,
        stored: bool,
        now: Moment,
        not_before: Moment,
    ) -> FenceEffects {
        let FenceStep::Committing(PersistRequest { token, .. }) = self.step else {
            unreachable!("the ledger answers once for each time it was asked")
        };
        if !stored {
            let retry_at = Moment(now.0.saturating_add(LEDGER_RETRY_NS));
            self.step = FenceStep::Unstored { retry_at };
            self.check(fast_path, now);
            return FenceEffects {
                wake: true,
                timer: Some(retry_at),
                persist: None,
            };
        }
        self.conclude(fast_path, Some(token), true, now, not_before)
    }

    /// Takes the response of a ledger that has finished the change. If other gates share the ledger, `mark` can differ
    /// from the requested one. `is_joined` says whether the ledger still records that this gate uses the resource (the
    /// gate has *joined* it). Without that record, the fast path admits nothing.
    pub(crate) fn conclude(
        &mut self,
        fast_path: &FastPath,
        mark: Option<Token>,
        is_joined: bool,
        now: Moment,
        not_before: Moment,
    ) -> FenceEffects {
        let FenceStep::Committing(PersistRequest { token, reset }) = self.step else {
            unreachable!("the ledger answers once for each time it was asked")
        };
        self.mark = mark;
        if reset && self.reset == Some(token) {
            self.reset = None;
            self.highest = mark;
        } else {
            self.highest = self.highest.filter(|highest| *highest > token).max(mark);
        }
        if self.reset.is_none() && self.highest == self.mark {
            self.step = FenceStep::Open;
            fast_path.open(mark, is_joined);
        } else {
            // A higher token or a reset came while the ledger stored this mark. That change starts at once, and
            // requests that waited for this mark are refused.
            self.step = FenceStep::Draining;
        }
        FenceEffects {
            wake: true,
            ..self.advance(fast_path, now, not_before)
        }
    }

    /// Whether the gate has to join the resource (record in the ledger that it uses it) before anything else happens.
    #[must_use]
    pub(crate) fn is_unjoined(&self, fast_path: &FastPath) -> bool {
        self.step == FenceStep::Open && fast_path.is_unjoined()
    }

    /// Whether a reset is under way.
    #[must_use]
    pub(crate) fn is_resetting(&self) -> bool {
        self.reset.is_some()
    }

    /// Takes the mark that a join has read from the ledger. The fence must be unjoined.
    pub(crate) fn load_mark(&mut self, fast_path: &FastPath, mark: Option<Token>, is_joined: bool) {
        assert!(self.is_unjoined(fast_path), "only an unjoined fence joins");
        self.mark = mark;
        self.highest = mark;
        fast_path.shut();
        fast_path.open(mark, is_joined);
    }

    /// Ends the doubt that would last until `until`, because the store has confirmed that the flight's session is gone.
    pub(crate) fn prove(
        &mut self,
        fast_path: &FastPath,
        until: Moment,
        now: Moment,
        not_before: Moment,
    ) -> FenceEffects {
        if let Some(at) = self.doubt_deadlines.iter().rposition(|other| *other == until) {
            self.doubt_deadlines.remove(at);
        }
        self.advance(fast_path, now, not_before)
    }

    /// Turns a committed flight whose response is lost into a doubt that lasts until `until` (S6). The fast path no
    /// longer counts the flight.
    pub fn doubt(
        &mut self,
        fast_path: &FastPath,
        until: Moment,
        now: Moment,
        not_before: Moment,
    ) -> FenceEffects {
        let at = self.doubt_deadlines.partition_point(|other| *other <= until);
        self.doubt_deadlines.insert(at, until);
        let _last = fast_path.settle(); // `advance` below looks at the count itself
        let effects = self.advance(fast_path, now, not_before);
        // Set a timer even if no raise is waiting, so that the doubt is removed when it ends.
        FenceEffects {
            timer: Some(effects.timer.map_or(until, |timer| timer.min(until))),
            ..effects
        }
    }

    /// Checks the invariants after each transition, in debug builds.
    fn check(&self, fast_path: &FastPath, now: Moment) {
        if !cfg!(debug_assertions) {
            return;
        }
        match self.step {
            FenceStep::Open => {
                assert!(
                    self.reset.is_none() && self.highest == self.mark,
                    "open at the durable mark: {self:?}"
                );
                assert!(
                    !fast_path.is_shut() && fast_path.mark() == self.mark,
                    "F1: the fast path shows the mark: {self:?} {fast_path:?}"
                );
            }
            FenceStep::Draining | FenceStep::Unstored { .. } => {
                assert!(fast_path.is_shut(), "F3: {self:?} {fast_path:?}")
            }
            FenceStep::Committing(_) => assert!(
                fast_path.is_shut()
                    && fast_path.committed() == 0
                    && self.doubt_deadlines.iter().all(|until| *until <= now),
                "F4: all older flights have settled before the mark is stored: {self:?} {fast_path:?}"
            ),
        }
        if self.reset.is_none() {
            assert!(self.highest >= self.mark, "F2: {self:?}");
        }
    }
}
