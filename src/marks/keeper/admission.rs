//! How a request gets a [`Flight`] if its tokens are not open: it raises, joins and waits at its fences.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use smallvec::SmallVec;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Sleep, sleep};

use super::active::{self, ActiveFence, WaiterId, WaiterKind};
use super::ask::{Ask, Refused};
use super::confirmation::Confirmation;
use super::fence_ref::FenceRef;
use super::fences::is_away;
use super::flight::Flight;
use super::joining::{Begun, Joins};
use super::ownership::LapseWaiter;
use super::raises::{Access, Source};
use super::{Deferred, Fence, Keeper};
use crate::base::Moment;
use crate::decide::fence::{self, Arrival, Claim, Comparison, Effects, Party, Step};
use crate::observe::Warnings;
use crate::observe::events::Actor;
use crate::observe::statement::{Stated, Statement};

/// An admitted request.
#[derive(Debug)]
pub struct Admitted<'k> {
    /// The right to send the request.
    pub flight: Flight<'k>,
    /// Whether the request was the first with its token.
    pub raised: bool,
}

/// Limits how many requests of one listener wait.
#[derive(Debug)]
pub struct WaitLimit(Semaphore);

impl WaitLimit {
    /// Room for `waiting_max` requests.
    #[must_use]
    pub fn new(waiting_max: usize) -> WaitLimit {
        WaitLimit(Semaphore::new(waiting_max.min(Semaphore::MAX_PERMITS)))
    }

    /// How many more requests may wait at this moment.
    pub(crate) fn free(&self) -> usize {
        self.0.available_permits()
    }
}

impl Keeper {
    /// The slow path: compares, raises, and waits. Drop the admission to give up; the raise goes on. `by` is
    /// the origin of the request.
    #[must_use]
    pub fn admit<'k, 'a>(
        self: &'k Arc<Self>,
        asks: &'a [Ask<'a>],
        wait_limit: &'a WaitLimit,
        write: bool,
        by: Actor,
    ) -> Admission<'k, 'a> {
        let mut waits: SmallVec<[Wait<'k>; 1]> = asks
            .iter()
            .enumerate()
            .map(|(index, ask)| Wait {
                fence: self.fences.table.get_or_bare(self.fences.key(ask.name)),
                index,
                access: Access::of(write || by == Actor::Operator, false),
                waiter: None,
            })
            .collect();
        waits.sort_by_key(|wait| wait.fence.key()); // all requests take the fences' locks in this order
        Admission {
            keeper: self,
            lapse: self.ownership.lapse_waiter(),
            asks,
            waits,
            wait_limit,
            permit: None,
            pause: None,
            confirmation: Confirmation::new(self.issuers.get().filter(|_| by != Actor::Operator), asks),
            joins: Joins::default(),
            came_at: None,
            raised: false,
            write,
            by,
            statement: None,
            warnings: None,
        }
    }

    /// How far the change of this resource's mark is, if requests wait for it.
    pub(crate) fn step_with_waiters(&self, resource: &str) -> Option<Step> {
        let fence = self.fences.get(resource)?;
        let slot = fence.active();
        let active = slot.as_ref()?;
        (active.count(WaiterKind::Waiting) > 0).then(|| active.core.step())
    }

    /// Starts the raise of a request that need not wait any more. False if its token raises nothing.
    pub(super) fn raise_for(self: &Arc<Self>, ask: Ask<'_>, Source { by, raiser }: Source) -> bool {
        let (asks, room) = ([ask], WaitLimit::new(1));
        if self.fences.is_away(asks[0].name) || !self.would_raise(&asks) {
            return false;
        }
        let mut admission = self.admit(&asks, &room, !raiser.read, by);
        admission.statement = raiser.statement.upgrade();
        let _goes_on = admission.poll(&mut Context::from_waker(Waker::noop()));
        admission.raised
    }
}

/// A request that waits for its flight; see [`Keeper::admit`].
#[derive(Debug)]
pub struct Admission<'k, 'a> {
    keeper: &'k Arc<Keeper>,
    /// Wakes the request when ownership lapses, if it can.
    lapse: Option<LapseWaiter>,
    asks: &'a [Ask<'a>],
    waits: SmallVec<[Wait<'k>; 1]>,
    wait_limit: &'a WaitLimit,
    /// This request's place in `wait_limit`.
    permit: Option<SemaphorePermit<'a>>,
    /// See [`pause_after`].
    pause: Option<Pin<Box<Sleep>>>,
    confirmation: Confirmation,
    joins: Joins,
    /// When the request has first found a fence away.
    came_at: Option<Instant>,
    raised: bool,
    write: bool,
    by: Actor,
    statement: Option<Arc<Statement>>,
    warnings: Option<&'a Warnings>,
}

#[derive(Debug)]
struct Wait<'k> {
    fence: Fence<'k>,
    /// The ask of this fence.
    index: usize,
    access: Access,
    waiter: Option<WaiterId>,
}

/// Why a request has not arrived at its fences. Nothing has changed there.
enum Early {
    /// A floor or a [`super::reading::Reading`] refuses the request, or a join has failed.
    Refused(Refused),
    /// The gate has to join some of the resources first.
    Away,
    /// These asks must be confirmed first.
    Unconfirmed(Vec<usize>),
}

impl<'a> Admission<'_, 'a> {
    /// Says where a warning about the request's tokens goes.
    pub(crate) fn warning_to(mut self, warnings: &'a Warnings) -> Self {
        self.warnings = Some(warnings);
        self
    }
}

impl<'k> Admission<'k, '_> {
    /// Adds what a raise remembers of the request: the client's statement, and for each ask what the request
    /// does with its resource.
    pub(crate) fn described(mut self, stated: &Stated, access: impl Fn(usize) -> Access) -> Self {
        self.statement = stated.decoded();
        for wait in &mut self.waits {
            wait.access = access(wait.index);
        }
        self
    }

    /// Arrives at the fences, for the first time or again.
    ///
    /// Pending means that the waker is registered with each of them, or with a pause.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Admitted<'k>, Refused>> {
        if self.is_lapsed(cx) {
            return Poll::Ready(Err(Refused::NotOwner));
        }
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(cx));
        }
        self.permit = self
            .permit
            .take()
            .or_else(|| self.wait_limit.0.try_acquire().ok());
        let (arrival, deferred) = loop {
            ready!(self.confirmation.poll(cx))?;
            match self.arrive(cx.waker()) {
                Ok(arrived) => break arrived,
                Err(Early::Refused(refused)) => {
                    self.joins.start(self.keeper);
                    return Poll::Ready(Err(refused));
                }
                Err(Early::Away) => {
                    self.joins.start(self.keeper);
                    self.pause = pause_after(self.waits.len());
                    return Poll::Pending;
                }
                Err(_) if self.permit.is_none() => return Poll::Ready(Err(Refused::Overloaded)),
                Err(Early::Unconfirmed(unconfirmed)) => self.confirmation.ask(self.asks, &unconfirmed),
            }
        };
        for (wait, mut deferred) in self.waits.iter().zip(deferred) {
            if let Some(source) = deferred.raised.take() {
                self.keeper.raises.remember(wait.fence.key(), source);
                self.keeper.issuers.note_raise(self.asks[wait.index].name);
                self.check_order(&self.asks[wait.index]);
            }
            if let Some((token, source)) = &deferred.occupied {
                self.keeper
                    .raises
                    .tell_occupied(wait.fence.key(), &self.asks[wait.index], *token, source);
            }
            self.keeper.carry_out(&wait.fence, deferred);
        }
        let ask_of = |party: usize| self.waits[party].index;
        Poll::Ready(Err(match arrival {
            Arrival::Waits { raised } => {
                self.raised |= raised;
                self.pause = pause_after(self.waits.len());
                return Poll::Pending;
            }
            Arrival::Admitted => return Poll::Ready(Ok(self.admitted())),
            Arrival::Stale { index, highest } => Refused::Stale {
                index: ask_of(index),
                highest,
            },
            Arrival::Missing { index } => Refused::Missing { index: ask_of(index) },
            Arrival::StepTooLarge { index, highest } => Refused::StepTooLarge {
                index: ask_of(index),
                highest,
            },
            Arrival::Overloaded => Refused::Overloaded,
            Arrival::Unstored => Refused::Unstored,
        }))
    }

    /// The request has raised the mark of this ask.
    fn check_order(&self, ask: &Ask<'_>) {
        if let (Some(warnings), Actor::Client(client), Claim::Token(token)) =
            (self.warnings, self.by, ask.claim)
            && let Some(earlier) = self.keeper.token_order.note_raise(ask)
        {
            let [token, earlier] = [token, earlier].map(|token| ask.format.show(token));
            warnings.unordered_token(
                format!("{} with token {token}, after token {earlier}", ask.name),
                client,
            );
        }
    }

    fn admitted(&mut self) -> Admitted<'k> {
        if let [ask] = self.asks
            && !self.raised
            && self.joins.has_raised()
        {
            self.check_order(ask);
        }
        self.leave();
        self.waits.sort_by_key(|wait| wait.index);
        let fence_refs = self
            .waits
            .drain(..)
            .inspect(|wait| self.keeper.fences.brief.note_admission(&wait.fence))
            .map(|wait| FenceRef::new(wait.fence, self.asks[wait.index].claim))
            .collect();
        Admitted {
            flight: Flight::new(self.keeper, fence_refs, self.write),
            raised: self.has_raised(),
        }
    }

    fn is_lapsed(&mut self, cx: &mut Context<'_>) -> bool {
        !self.keeper.is_owner()
            || self
                .lapse
                .as_mut()
                .is_some_and(|lapse| lapse.poll_lapsed(cx).is_ready())
    }

    /// What the request has started, which goes on without it.
    pub(crate) fn begun(&self) -> Option<Begun> {
        self.joins.begun(self.raised)
    }

    fn has_raised(&self) -> bool {
        self.raised || self.joins.has_raised()
    }

    /// The ask for which the request waits for a lock service, if it does.
    #[must_use]
    pub fn waits_for_confirmation(&self) -> Option<usize> {
        self.confirmation.waits_for()
    }

    /// Whether the request waits for the ledger, and not for older flights.
    #[must_use]
    pub fn waits_for_the_store(&self) -> bool {
        self.waits.iter().any(|wait| {
            let step = wait.fence.active().as_ref().map(|active| active.core.step());
            let name = self.asks[wait.index].name;
            match step {
                Some(Step::Committing(_)) => self.keeper.doubts.waits_for_gates(name).is_none(),
                Some(Step::Unstored { .. }) => true,
                Some(Step::Open) => wait.fence.door.is_away(),
                Some(Step::Draining) | None => false,
            }
        })
    }

    /// Arrives at all fences under their locks. Returns what the caller has to do for each fence afterwards.
    fn arrive(&mut self, waker: &Waker) -> Result<(Arrival, SmallVec<[Deferred; 1]>), Early> {
        let Keeper { fences, raises, .. } = &**self.keeper;
        let now = self.keeper.clock.now();
        let mut locked: SmallVec<[_; 1]> = SmallVec::new();
        for wait in &mut self.waits {
            let ask = &self.asks[wait.index];
            wait.fence.door.touch();
            let mut slot = wait.fence.active();
            active::open(&mut slot, &wait.fence).is_named(ask.name, ask.format);
            locked.push((slot, &wait.fence, wait.index, wait.access, &mut wait.waiter));
        }
        // A gate alone knows all marks, and a raise joins by itself. So it joins only for an admission.
        let is_equal = |slot: &Option<Box<ActiveFence>>, index: usize| {
            let (core, ask) = (&slot.as_deref().expect("opened above").core, &self.asks[index]);
            let is_below = core.highest().is_none() && fences.floor_refusal(ask, index).is_some();
            core.compare(ask.claim) == Comparison::Equal && !is_below
        };
        if locked
            .iter()
            .any(|(slot, fence, ..)| is_away(fence, slot.as_deref()))
            && (fences.is_one_of_several || locked.iter().all(|(slot, _, index, ..)| is_equal(slot, *index)))
        {
            let came_at = *self.came_at.get_or_insert_with(Instant::now);
            let refused = locked.iter_mut().find_map(|(slot, _, index, ..)| {
                let active = slot.as_deref_mut().expect("opened above");
                let refused = active.reading?.refusal(&self.asks[*index], *index, came_at)?;
                active.refused += 1;
                Some(refused)
            });
            if let Some(refused) = refused {
                locked.iter_mut().for_each(|(slot, ..)| active::rest(slot));
                return Err(Early::Refused(refused));
            }
            let may_offer = self.asks.len() == 1 && self.permit.is_some() && !self.confirmation.is_needed();
            let mut early = Early::Away;
            for (slot, fence, index, access, waiter) in &mut locked {
                let active = slot.as_deref_mut().expect("opened above");
                let source = may_offer.then(|| raises.source(self.statement.as_ref(), self.by, *access));
                let is_operator = self.by == Actor::Operator;
                if !self
                    .joins
                    .note(fence, active, &self.asks[*index], source, is_operator)
                {
                    early = Early::Refused(Refused::Unstored);
                }
                active.register(waiter, WaiterKind::Waiting, waker);
            }
            return Err(early);
        }
        let holds = locked
            .iter()
            .map(|(_, fence, index, ..)| self.keeper.hold_of_change(fence, self.asks[*index].name));
        let holds: SmallVec<[Moment; 2]> = holds.collect();
        let indexes: SmallVec<[usize; 2]> = locked.iter().map(|(_, _, index, ..)| *index).collect();
        let mut parties: SmallVec<[Party<'_>; 1]> = locked
            .iter_mut()
            .map(|(slot, fence, index, ..)| Party {
                core: &mut slot.as_deref_mut().expect("opened above").core,
                door: &fence.door,
                claim: self.asks[*index].claim,
                max_step: self.asks[*index].max_step,
                effects: Effects::default(),
            })
            .collect();
        let mut unmarked = parties
            .iter()
            .zip(&indexes)
            .filter(|(party, _)| party.core.highest().is_none());
        let below = unmarked.find_map(|(_, index)| fences.floor_refusal(&self.asks[*index], *index));
        let early = below.map(Early::Refused).or_else(|| {
            let unconfirmed = self.confirmation.needed(&parties, |at| indexes[at]);
            (!unconfirmed.is_empty()).then_some(Early::Unconfirmed(unconfirmed))
        });
        if let Some(early) = early {
            drop(parties);
            locked.iter_mut().for_each(|(slot, ..)| active::rest(slot));
            return Err(early);
        }
        let mut arrival = fence::arrive_held(&mut parties, self.permit.is_some(), now, |at| holds[at]);
        let renames = &self.keeper.renames;
        let is_held = |at: usize| renames.holds_request(parties[at].door, &self.asks[indexes[at]]);
        if arrival == Arrival::Admitted && (0..parties.len()).any(is_held) {
            arrival = match self.permit {
                Some(_) => Arrival::Waits { raised: false },
                None => Arrival::Overloaded,
            };
        }
        let is_accepted = matches!(
            arrival,
            Arrival::Admitted | Arrival::Waits { .. } | Arrival::Unstored
        );
        let effects: SmallVec<[Effects; 1]> = parties.into_iter().map(|party| party.effects).collect();
        let mut deferred = SmallVec::new();
        for (at, (slot, fence, index, access, waiter)) in locked.iter_mut().enumerate() {
            let active = slot.as_deref_mut().expect("opened above");
            let source = || raises.source(self.statement.as_ref(), self.by, *access);
            // An arrival wakes others only by a raise.
            let raised = effects[at].wake.then(source);
            if raised.is_some() {
                active.since.get_or_insert(now);
                active.raised_by.clone_from(&raised);
            }
            let has_highest = is_accepted && !self.asks[*index].is_bare();
            let occupant = (has_highest && fence.door.is_vacant()).then(source);
            if raised.is_some() || occupant.is_some() || has_highest && *access != Access::Read {
                fence.set_only_read(*access == Access::Read);
            }
            let occupied = occupant.and_then(|source| Some((active.occupy(&fence.door, &source)?, source)));
            // Before this request registers itself, since it need not wake itself.
            let mut own = active.defer(effects[at]);
            (own.raised, own.occupied) = (raised, occupied);
            deferred.push(own);
            match arrival {
                Arrival::Waits { .. } => active.register(waiter, WaiterKind::Waiting, waker),
                Arrival::Stale { index, .. }
                | Arrival::Missing { index }
                | Arrival::StepTooLarge { index, .. } => active.refused += u64::from(index == at),
                Arrival::Admitted | Arrival::Overloaded | Arrival::Unstored => {}
            }
            active::rest(slot);
        }
        Ok((arrival, deferred))
    }

    /// Frees the place in `wait_limit` and the places in the fences' lists of waiters.
    fn leave(&mut self) {
        self.permit = None;
        for wait in &mut self.waits {
            if let Some(id) = wait.waiter.take() {
                active::forget(&wait.fence, id);
            }
        }
    }
}

impl Drop for Admission<'_, '_> {
    fn drop(&mut self) {
        self.leave();
    }
}

/// The least time until a request with many fences arrives again. Each fence wakes the request, and each
/// arrival locks all fences. Without a pause, that would keep the core and the ledger's thread busy for
/// seconds (`.ci/bad-days 60 many_fences`).
fn pause_after(fences: usize) -> Option<Pin<Box<Sleep>>> {
    const FEW: usize = 64;
    const MICROS_PER_FENCE: u64 = 3;
    (fences > FEW).then(|| Box::pin(sleep(Duration::from_micros(MICROS_PER_FENCE * fences as u64))))
}
