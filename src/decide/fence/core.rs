//! The state of one fence while a raise or a reset is under way, or while flights are in doubt.
//!
//! A raise has four steps: it shuts the door, so that lower tokens are refused (S3); it waits until the older
//! flights have settled (S4); it makes the new mark durable (S2); it opens the door. A request that has not
//! passed its commit point never delays a raise, because it finds the door shut.

use smallvec::SmallVec;

use super::{Claim, Door};
use crate::base::{Moment, Token};

/// The result of comparing a claim with the highest token seen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Comparison {
    /// Lower than the highest token seen.
    Stale {
        /// The highest token seen.
        highest: Token,
    },
    /// The request has no token, and the resource has seen one.
    Missing,
    /// The claim fits the open door: the request may go on.
    Equal,
    /// The request has to wait for a raise or a reset that is under way.
    Pending,
    /// Higher than every token seen.
    Raise,
}

/// What a fence is doing.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Step {
    /// The highest token seen is durable and open, or none was seen yet.
    Open,
    /// A raise or a reset waits for older flights, for the end of doubts, or for the end of the wait after a
    /// crash.
    Draining,
    /// The ledger was asked to make this mark durable.
    Committing(Persist),
    /// The ledger has failed to make the mark durable.
    Unstored {
        /// When the ledger is asked again.
        retry_at: Moment,
    },
}

/// A mark for the ledger to make durable. [`Core::durable`] takes the ledger's answer.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Persist {
    /// The new mark.
    pub token: Token,
    /// Whether an operator set it. Only then the mark may become lower.
    pub reset: bool,
}

/// What the caller has to do after a transition.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[must_use]
pub struct Effects {
    /// Give this to the ledger.
    pub persist: Option<Persist>,
    /// Wake all requests that are registered with this fence: its state has changed.
    pub wake: bool,
    /// Call [`Core::advance`] again at this moment.
    pub timer: Option<Moment>,
}

impl Effects {
    fn timer(at: Moment) -> Effects {
        Effects {
            timer: Some(at),
            ..Effects::default()
        }
    }
}

/// The state of one fence that its [`Door`] does not hold.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Core {
    /// The highest token that is known to be durable.
    mark: Option<Token>,
    /// The highest token seen. Never lower than the mark.
    highest: Option<Token>,
    step: Step,
    /// An operator's reset that is not durable yet.
    reset: Option<Token>,
    /// When each flight in doubt counts as settled, the earliest first.
    doubts: SmallVec<[Moment; 2]>,
}

/// How long the fence waits after the ledger has failed, before it asks the ledger again.
const STORE_RETRY_NS: u64 = 500_000_000;

impl Core {
    /// The core of a fence that has an open door and no flight in doubt.
    #[must_use]
    pub fn at_rest(door: &Door) -> Core {
        let mark = door.mark();
        Core {
            mark,
            highest: mark,
            step: Step::Open,
            reset: None,
            doubts: SmallVec::new(),
        }
    }

    /// Whether [`Core::at_rest`] would give the same core, so that this one can be dropped.
    #[must_use]
    pub fn is_at_rest(&self) -> bool {
        self.step == Step::Open && self.doubts.is_empty()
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
    pub fn step(&self) -> Step {
        self.step
    }

    /// How many flights are in doubt at `now`.
    #[must_use]
    pub fn in_doubt(&self, now: Moment) -> usize {
        self.doubts.len() - self.doubts.partition_point(|until| *until <= now)
    }

    /// Compares a claim with the highest token seen. Changes nothing (S1, S3, S15).
    #[must_use]
    pub fn compare(&self, claim: Claim) -> Comparison {
        let fits = match self.step {
            Step::Open => Comparison::Equal,
            Step::Draining | Step::Committing(_) | Step::Unstored { .. } => Comparison::Pending,
        };
        match (claim, self.base()) {
            (Claim::Token(token), Some(highest)) if token < highest => Comparison::Stale { highest },
            // Higher tokens are compared again when the reset is durable.
            (Claim::Token(_), _) if self.reset.is_some() => Comparison::Pending,
            (Claim::Token(token), Some(highest)) if token == highest => fits,
            (Claim::Token(_), _) => Comparison::Raise,
            (Claim::Without { until_fenced: true }, Some(_)) => Comparison::Missing,
            (Claim::Without { .. }, _) => fits,
        }
    }

    /// The token that `claim` would raise the fence from, if the raise is larger than `max_step`. The first
    /// token of a resource may have any size. Changes nothing.
    #[must_use]
    pub fn leaps(&self, claim: Claim, max_step: Option<u64>) -> Option<Token> {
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

    /// Starts a raise to a token that compares as [`Comparison::Raise`], or adds it to the raise that is
    /// under way. From here on lower tokens are refused.
    pub fn raise(&mut self, door: &Door, token: Token, now: Moment, hold: Moment) -> Effects {
        assert!(
            self.highest.is_none_or(|highest| token > highest),
            "F2: a raise goes up"
        );
        self.highest = Some(token);
        self.shut(door, now, hold)
    }

    /// Starts a reset: an operator sets the mark to `token`, which may be lower. It waits for all flights,
    /// whatever their tokens are.
    pub fn reset(&mut self, door: &Door, token: Token, now: Moment, hold: Moment) -> Effects {
        self.reset = Some(token);
        self.shut(door, now, hold)
    }

    fn shut(&mut self, door: &Door, now: Moment, hold: Moment) -> Effects {
        door.shut();
        if self.step == Step::Open {
            self.step = Step::Draining;
        }
        // Flights that have not committed are cut now, so they must wake.
        Effects {
            wake: true,
            ..self.advance(door, now, hold)
        }
    }

    /// Continues a raise or a reset as far as possible. To be called when a flight has settled or a timer has
    /// run out.
    pub fn advance(&mut self, door: &Door, now: Moment, hold: Moment) -> Effects {
        // The earliest doubts stand first, so this stays cheap when a lost connection leaves thousands of
        // them.
        let ended = self.doubts.partition_point(|until| *until <= now);
        self.doubts.drain(..ended);
        let effects = match self.step {
            Step::Open | Step::Committing(_) => Effects::default(),
            Step::Unstored { retry_at } if now < retry_at => Effects::timer(retry_at),
            Step::Draining | Step::Unstored { .. } => self.commit_if_drained(door, now, hold),
        };
        self.check(door, now);
        effects
    }

    fn commit_if_drained(&mut self, door: &Door, now: Moment, hold: Moment) -> Effects {
        if door.committed() > 0 {
            return Effects::default(); // the last of them calls `advance` again
        }
        let wait_until = self.doubts.last().copied().unwrap_or_default().max(hold);
        if now < wait_until {
            return Effects::timer(wait_until);
        }
        let persist = Persist {
            token: self.base().expect("a fence drains only for a raise or a reset"),
            reset: self.reset.is_some(),
        };
        self.step = Step::Committing(persist);
        Effects {
            persist: Some(persist),
            ..Effects::default()
        }
    }

    /// Takes the ledger's answer. `stored` is false if the mark may not be durable; then the ledger is asked
    /// again.
    pub fn durable(&mut self, door: &Door, stored: bool, now: Moment, hold: Moment) -> Effects {
        let Step::Committing(Persist { token, .. }) = self.step else {
            unreachable!("the ledger answers once for each time it was asked")
        };
        if !stored {
            let retry_at = Moment(now.0.saturating_add(STORE_RETRY_NS));
            self.step = Step::Unstored { retry_at };
            self.check(door, now);
            return Effects {
                wake: true,
                timer: Some(retry_at),
                persist: None,
            };
        }
        self.conclude(door, Some(token), true, now, hold)
    }

    /// Takes the answer of a ledger that has ended the change. If other gates share the ledger, its mark can be
    /// another one, and this gate may have left the resource.
    pub fn conclude(
        &mut self,
        door: &Door,
        mark: Option<Token>,
        is_joined: bool,
        now: Moment,
        hold: Moment,
    ) -> Effects {
        let Step::Committing(Persist { token, reset }) = self.step else {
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
            self.step = Step::Open;
            door.open(mark, is_joined);
        } else {
            // A higher token or a reset came while the ledger stored this mark. It follows at once, and
            // requests that waited for this mark are refused.
            self.step = Step::Draining;
        }
        Effects {
            wake: true,
            ..self.advance(door, now, hold)
        }
    }

    /// Whether the gate has to join the resource before anything else can happen here.
    #[must_use]
    pub fn is_away(&self, door: &Door) -> bool {
        self.step == Step::Open && door.is_away()
    }

    /// Whether a reset is under way.
    #[must_use]
    pub fn is_resetting(&self) -> bool {
        self.reset.is_some()
    }

    /// Takes the mark that a join has found, for a fence that is away.
    pub fn learn(&mut self, door: &Door, mark: Option<Token>, is_joined: bool) {
        assert!(self.is_away(door), "only a fence that is away joins");
        (self.mark, self.highest) = (mark, mark);
        door.shut();
        door.open(mark, is_joined);
    }

    /// There is proof that a flight has settled which was in doubt until `until`.
    pub fn prove(&mut self, door: &Door, until: Moment, now: Moment, hold: Moment) -> Effects {
        if let Some(at) = self.doubts.iter().rposition(|other| *other == until) {
            self.doubts.remove(at);
        }
        self.advance(door, now, hold)
    }

    /// Takes a committed flight whose answer is lost out of the door's count. It is in doubt until `until`
    /// (S6).
    pub fn doubt(&mut self, door: &Door, until: Moment, now: Moment, hold: Moment) -> Effects {
        let at = self.doubts.partition_point(|other| *other <= until);
        self.doubts.insert(at, until);
        let _last = door.settle(); // `advance` below looks at the count itself
        let effects = self.advance(door, now, hold);
        // The doubt must be removed also if no raise waits for it.
        Effects {
            timer: Some(effects.timer.map_or(until, |timer| timer.min(until))),
            ..effects
        }
    }

    /// Checks the invariants after each transition, in debug builds.
    fn check(&self, door: &Door, now: Moment) {
        if !cfg!(debug_assertions) {
            return;
        }
        match self.step {
            Step::Open => {
                assert!(
                    self.reset.is_none() && self.highest == self.mark,
                    "open at the durable mark: {self:?}"
                );
                assert!(
                    !door.is_shut() && door.mark() == self.mark,
                    "F1: the door shows the mark: {self:?} {door:?}"
                );
            }
            Step::Draining | Step::Unstored { .. } => assert!(door.is_shut(), "F3: {self:?} {door:?}"),
            Step::Committing(_) => assert!(
                door.is_shut() && door.committed() == 0 && self.doubts.iter().all(|until| *until <= now),
                "F4: all older flights have settled before the mark is stored: {self:?} {door:?}"
            ),
        }
        if self.reset.is_none() {
            assert!(self.highest >= self.mark, "F2: {self:?}");
        }
    }
}
