//! A *flight* is an admitted request, until it has *settled*: until it is known that it can have no more effect on the
//! store. Forwarding takes a [`Flight`], so that sending without an admission doesn't compile.
//!
//! Its *commit point* is the moment just before its last byte goes to the store. Before that point a higher token
//! *cuts* (aborts) the flight. After it, the *raise* to that token waits for the flight. A flight may be dropped at any
//! time. It is then cut or, if it has committed, *in doubt*: raises wait for a while, since it may still take effect.
//!
//! A *fence* is the state of one resource. Codes such as S5 and A4 are defined in `contributing/design.md`.

mod watch;

use std::sync::Arc;
use std::time::Duration;

pub(crate) use self::watch::FlightWatch;
use super::Keeper;
use super::active::{self, WaiterKind};
use super::claim::FenceClaim;
use super::fence_ref::{FenceRef, FenceRefs};
use super::ownership::ExpiryWaiter;
use super::sessions::RecordedSession;
use super::work::{WorkKind, WorkTicket};
use crate::base::clock::wall_ms;
use crate::base::{Moment, Token, TokenFormat};
use crate::decide::fence::Claim;
use crate::decide::resource::ResourceEvent;
use crate::observe::events::{BoundedText, GateEventKind, InDoubtEvent};

/// An admitted request that may be sent.
#[derive(Debug)]
pub struct Flight<'k> {
    /// `None` if no fence binds the request.
    keeper: Option<&'k Arc<Keeper>>,
    /// How often this instance's ownership had expired when the request was admitted.
    epoch: u64,
    fence_refs: FenceRefs<'k>,
    kind: FlightKind,
    /// Where the keeper counts the flight, if it is a write.
    ticket: Option<WorkTicket>,
    committed: bool,
    /// How long the flight is in doubt if its response is lost, in nanoseconds. `u64::MAX` means for ever.
    settle_after: u64,
}

/// Decides whether a raise waits for the flight, and whether the flight needs ownership.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FlightKind {
    /// No fence binds the request.
    Unfenced,
    /// The request is admitted like a write, but a raise never waits for it (S11).
    Read,
    Write,
}

/// Why a flight may not commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FlightCut {
    /// A higher token came for the resource of the claim at `index`.
    Stale {
        /// The position of the claim, in the order of the flight's fences.
        index: usize,
        /// The highest token seen.
        highest: Token,
    },
    /// The flight is a write without a token, and a token came for its resource.
    Fenced {
        /// The position of the claim.
        index: usize,
    },
    /// An operator's reset is under way, or the mark was forgotten or the resource renamed since the admission.
    Reset,
    /// This instance does not own the fences any more.
    NotOwner,
}

/// Details about a flight whose response is lost, from the protocol's code. Only the `InDoubt` event uses them.
#[derive(Clone, Copy)]
pub struct LostResponse<'a> {
    /// Why the response is lost.
    pub(crate) reason: &'static str,
    /// The listener's name.
    pub(crate) listener: &'a str,
    /// The rule's name.
    pub(crate) rule: Option<&'a str>,
    /// Maps the position of a claim to the name of its resource and the format of its tokens.
    pub(crate) resource: &'a dyn Fn(usize) -> Option<(&'a str, TokenFormat)>,
}

impl<'k> Flight<'k> {
    pub(super) fn new(keeper: &'k Arc<Keeper>, fence_refs: FenceRefs<'k>, write: bool) -> Flight<'k> {
        let kind = match (fence_refs.is_empty(), write) {
            (true, _) => FlightKind::Unfenced,
            (false, false) => FlightKind::Read,
            (false, true) => FlightKind::Write,
        };
        Flight::of(Some(keeper), kind, fence_refs)
    }

    /// The flight of a read whose tokens are current. It is not registered at any fence.
    pub(super) fn read(keeper: &'k Arc<Keeper>) -> Flight<'k> {
        Flight::of(Some(keeper), FlightKind::Read, FenceRefs::None)
    }

    /// Binds an unfenced flight to the claim's fence, if that is open for the claim. See [`Keeper::try_admit_into`].
    #[inline(always)]
    pub(super) fn bind(
        &mut self,
        keeper: &'k Arc<Keeper>,
        fence_claim: &FenceClaim<'_>,
        write: bool,
        before: Option<&Flight<'k>>,
    ) -> bool {
        debug_assert!(self.keeper.is_none(), "a flight is bound only once");
        match before.and_then(Flight::only_fence_ref) {
            Some(before) if before.allows_fast_path() => self.fence_refs.set(before.clone_unpinned()),
            _ => keeper.fences.find_into(&mut self.fence_refs, fence_claim),
        }
        let is_open = matches!(&self.fence_refs, FenceRefs::One(only) if only.allows_fast_path());
        if !(is_open && write) {
            // A read is not registered at any fence.
            self.fence_refs = FenceRefs::None;
        }
        if is_open {
            self.keeper = Some(keeper);
            self.epoch = keeper.ownership.expiries();
            self.kind = if write {
                FlightKind::Write
            } else {
                FlightKind::Read
            };
            self.ticket = write.then(|| keeper.work.begin(WorkKind::Write));
        }
        is_open
    }

    #[inline(always)]
    fn of(keeper: Option<&'k Arc<Keeper>>, kind: FlightKind, fence_refs: FenceRefs<'k>) -> Flight<'k> {
        let counts = keeper.filter(|_| kind == FlightKind::Write);
        Flight {
            keeper,
            epoch: keeper.map_or(0, |keeper| keeper.ownership.expiries()),
            fence_refs,
            kind,
            ticket: counts.map(|keeper| keeper.work.begin(WorkKind::Write)),
            committed: false,
            settle_after: u64::MAX,
        }
    }

    /// The flight of a request that no rule binds to a fence. It can always commit and leaves no doubt.
    #[inline(always)]
    #[must_use]
    pub fn unfenced() -> Flight<'k> {
        Flight::of(None, FlightKind::Unfenced, FenceRefs::None)
    }

    /// A flight for another request with the same admission. It has to commit by itself, so a raise or an expiry that
    /// has cut this flight cuts the new one too.
    pub(crate) fn duplicate(&self) -> Flight<'k> {
        let fence_refs = self.fence_refs.iter().map(FenceRef::clone_unpinned).collect();
        let mut duplicate = Flight::of(self.keeper, self.kind, fence_refs);
        duplicate.epoch = self.epoch;
        duplicate.settle_after = self.settle_after;
        duplicate
    }

    /// Sets how long a doubt lasts if the response of this flight is lost (A4).
    #[inline(always)]
    #[must_use]
    pub fn settles_after(mut self, settle_after: Duration) -> Flight<'k> {
        self.set_settle_after(settle_after);
        self
    }

    /// Like [`Flight::settles_after`], but in place.
    #[inline(always)]
    pub(crate) fn set_settle_after(&mut self, settle_after: Duration) {
        self.settle_after = u64::try_from(settle_after.as_nanos()).unwrap_or(u64::MAX);
    }

    /// Makes this write count as one that doesn't end by itself, so that a graceful shutdown doesn't serve on for it.
    #[inline]
    pub(crate) fn count_as_session(&mut self) {
        if let (Some(keeper), Some(ticket)) = (self.keeper, &mut self.ticket)
            && ticket.work != WorkKind::SessionWrite
        {
            // Count the new kind before ending the old one, so that a shutdown never misses the write.
            let before = std::mem::replace(ticket, keeper.work.begin(WorkKind::SessionWrite));
            keeper.work.end(before);
        }
    }

    /// Records at each fence that its highest token is used for writing, and not only for reading. This is for a flight
    /// from the fast path. `writes` says for each claim whether the request may change its resource.
    #[inline]
    pub(crate) fn record_writes(&self, writes: impl Fn(usize) -> bool) {
        for (index, fence_ref) in self.fence_refs.iter().enumerate() {
            let has_highest = || matches!(fence_ref.claim, Claim::Token(_)) && fence_ref.is_open();
            if fence_ref.fence.is_only_read() && writes(index) && has_highest() {
                fence_ref.fence.set_only_read(false);
            }
        }
    }

    /// Whether this is a write that is bound to a fence.
    #[inline]
    #[must_use]
    pub fn is_fenced_write(&self) -> bool {
        self.kind == FlightKind::Write
    }

    /// The reference to the fence, if this is a write that is bound to exactly one.
    #[inline]
    fn only_fence_ref(&self) -> Option<&FenceRef<'k>> {
        match (&self.fence_refs[..], self.kind) {
            ([fence_ref], FlightKind::Write) => Some(fence_ref),
            (_, FlightKind::Unfenced | FlightKind::Read | FlightKind::Write) => None,
        }
    }

    /// Whether the flight is past its commit point.
    #[must_use]
    pub fn is_committed(&self) -> bool {
        self.committed
    }

    /// The commit point (S5). Call it right before each system call that could send the last byte, and call
    /// [`Flight::uncommit`] if the system did not take that byte. It compares the token again, and checks the
    /// ownership.
    ///
    /// # Errors
    /// [`FlightCut`]: the last byte must not go out.
    #[inline]
    pub fn commit(&mut self) -> Result<(), FlightCut> {
        if self.kind == FlightKind::Unfenced || self.committed {
            return Ok(());
        }
        if !self.may_send() {
            return Err(FlightCut::NotOwner);
        }
        if self.kind == FlightKind::Read {
            return Ok(());
        }
        if let Some(at) = self.fence_refs.iter().position(|fence_ref| !fence_ref.commit()) {
            self.release(at);
            return Err(self.why_cut(at));
        }
        self.committed = true;
        #[cfg(fence_mistakes)]
        if crate::mistakes::makes("leave-without-draining") {
            self.uncommit();
        }
        Ok(())
    }

    /// The commit point of a session, where every byte can have an effect. Call it before each system call that
    /// sends bytes. The first call commits. From then on a raise waits for the session, and the session may not
    /// send anything more once a raise has begun.
    ///
    /// # Errors
    /// [`FlightCut`]: nothing more may go out.
    pub fn commit_session(&mut self) -> Result<(), FlightCut> {
        self.count_as_session();
        match self.committed {
            true => self.check(),
            false => self.commit(),
        }
    }

    /// Whether a session may go on, before or after its commit point. This changes nothing.
    ///
    /// # Errors
    /// [`FlightCut`]: the session may not go on.
    pub fn check(&self) -> Result<(), FlightCut> {
        match (self.may_send(), self.is_current()) {
            (false, _) => Err(FlightCut::NotOwner),
            (true, false) => Err(self.cut()),
            (true, true) => Ok(()),
        }
    }

    /// Whether this instance owns the fences, and its ownership has not expired since the admission. At the end of a
    /// graceful shutdown, a write may go on only if it is past its commit point.
    pub(crate) fn may_send(&self) -> bool {
        let sure = |keeper: &Keeper| keeper.ownership.expiries() == self.epoch && keeper.is_owner();
        let is_late =
            |keeper: &Keeper| keeper.work.is_sealed() && self.kind == FlightKind::Write && !self.committed;
        self.keeper.is_none_or(|keeper| sure(keeper) && !is_late(keeper))
    }

    /// Whether this is a write under a lease. Another instance can then take over, even while this process is paused.
    #[inline]
    pub(crate) fn is_leased_write(&self) -> bool {
        self.kind == FlightKind::Write && self.keeper.is_some_and(|keeper| keeper.ownership.is_leased())
    }

    /// A waiter that is ready when ownership expires. `None` if that can't happen, or doesn't matter for this flight.
    #[must_use]
    pub fn expiry_waiter(&self) -> Option<ExpiryWaiter> {
        let keeper = self.keeper.filter(|keeper| keeper.ownership.is_leased())?;
        (self.kind != FlightKind::Unfenced).then(|| keeper.ownership.waiter_since(self.epoch))
    }

    /// Undoes [`Flight::commit`]. Call it if the socket did not take the last byte.
    #[inline]
    pub fn uncommit(&mut self) {
        if std::mem::take(&mut self.committed) {
            self.release(self.fence_refs.len());
        }
    }

    /// Ends the flight: the whole response has come, or the flight was cut before its commit point.
    #[inline]
    pub fn settle(mut self) {
        self.uncommit();
    }

    /// Like [`Flight::settle`], for a flight that is dropped later. It then leaves no doubt.
    #[inline]
    pub fn settle_in_place(&mut self) {
        self.uncommit();
    }

    /// Ends a flight whose response is lost. A committed flight is in doubt from now on (S6). Any other is cut.
    /// `lost` has the details for the event. Dropping the flight does the same without them.
    pub fn lose(mut self, lost: &LostResponse<'_>) {
        if let Some(keeper) = self.keeper
            && std::mem::take(&mut self.committed)
        {
            self.record_doubt(keeper, Some(lost));
        }
    }

    /// Like [`Flight::lose`], in a recorded session. Once `session` is dropped, the doubt can end early: when the
    /// store confirms that the session is gone.
    pub(crate) fn lose_in_session(mut self, session: &mut RecordedSession, lost: &LostResponse<'_>) {
        if let Some(keeper) = self.keeper
            && std::mem::take(&mut self.committed)
        {
            let until = self.record_doubt(keeper, Some(lost));
            session.extend_settle_after(Duration::from_nanos(self.settle_after));
            session.add_doubts(
                keeper,
                self.fence_refs.iter().map(|fence_ref| fence_ref.fence.key()),
                until,
            );
        }
    }

    /// Whether the flight could commit at this moment. This changes nothing.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.fence_refs.iter().all(FenceRef::is_open) && self.may_send()
    }

    /// Registers with the fences, so that the task is woken when one of them stops admitting this flight. The
    /// registration records whether the flight has committed at the time of this call.
    #[must_use]
    pub fn watch(&self) -> FlightWatch<'k> {
        let registrations = self
            .fence_refs
            .iter()
            .map(|fence_ref| (fence_ref.clone(), None))
            .collect();
        let kind = match self.committed {
            true => WaiterKind::Committed,
            false => WaiterKind::Uncommitted,
        };
        FlightWatch {
            registrations,
            kind,
            keeper: self.keeper,
        }
    }

    /// Why this flight is cut, for its response. [`FlightCut::Reset`] if there is no other reason.
    #[must_use]
    pub fn cut(&self) -> FlightCut {
        if self.fence_refs.is_empty() || !self.may_send() {
            return FlightCut::NotOwner;
        }
        let at = self
            .fence_refs
            .iter()
            .position(|fence_ref| !fence_ref.is_open())
            .unwrap_or(0);
        self.why_cut(at)
    }

    #[cold]
    fn why_cut(&self, at: usize) -> FlightCut {
        why_cut(&self.fence_refs[at], at)
    }

    /// Takes the flight out of the count of committed flights at its first `n` fences. If it was the last flight that a
    /// raise was waiting for, that raise goes on.
    fn release(&mut self, n: usize) {
        let Some(keeper) = self.keeper else { return };
        for fence_ref in &self.fence_refs[..n] {
            if fence_ref.fence.fast_path.settle() {
                keeper.advance(&fence_ref.fence);
            }
        }
    }

    /// Records at each fence that the flight is in doubt, and returns when that doubt ends.
    #[cold]
    fn record_doubt(&mut self, keeper: &Arc<Keeper>, lost: Option<&LostResponse<'_>>) -> Moment {
        let now = keeper.clock.now();
        let until = now.plus(Duration::from_nanos(self.settle_after));
        #[cfg(fence_mistakes)]
        let until = crate::mistakes::instead("leave-during-doubt", now, until);
        keeper.doubts.add(keeper.clock.instant(until));
        for fence_ref in self.fence_refs.iter() {
            let mut slot = fence_ref.fence.active();
            let active = active::get_or_create(&mut slot, &fence_ref.fence);
            let deferred = keeper.handle(&fence_ref.fence, active, ResourceEvent::ResponseLost { until });
            drop(slot);
            keeper.carry_out(&fence_ref.fence, deferred);
        }
        // The event comes last, since no decision depends on it.
        if keeper.metrics.events.wanted() {
            for (index, fence_ref) in self.fence_refs.iter().enumerate() {
                self.report_doubt(keeper, index, fence_ref, lost);
            }
        }
        until
    }

    /// Emits the event for a doubt. The resource's name comes from `lost`, or else from the fence's active state.
    fn report_doubt(
        &self,
        keeper: &Keeper,
        index: usize,
        fence_ref: &FenceRef,
        lost: Option<&LostResponse<'_>>,
    ) {
        let slot = fence_ref.fence.active();
        let of_fence = slot
            .as_deref()
            .and_then(|active| Some((active.name.clone()?, active.machine.format())));
        drop(slot);
        let named = lost
            .and_then(|lost| (lost.resource)(index))
            .or_else(|| of_fence.as_ref().map(|(name, format)| (&**name, *format)));
        let doubt = InDoubtEvent {
            listener: lost.map(|lost| BoundedText::of(lost.listener)),
            rule: lost.and_then(|lost| lost.rule).map(BoundedText::of),
            resource: named.map(|(name, _)| BoundedText::of(name)),
            token: match (fence_ref.claim, named) {
                (Claim::Token(token), Some((_, format))) => Some(BoundedText::of(format.show(token))),
                (Claim::Token(_), None) | (Claim::Without { .. }, _) => None,
            },
            reason: lost.map_or("given-up", |lost| lost.reason),
            until_ms: wall_ms().saturating_add(self.settle_after / 1_000_000),
        };
        let events = &keeper.metrics.events;
        events.publish(|| GateEventKind::InDoubt(Box::new(doubt)));
    }
}

impl Drop for Flight<'_> {
    #[inline]
    fn drop(&mut self) {
        let Some(keeper) = self.keeper else { return };
        if std::mem::take(&mut self.committed) {
            self.record_doubt(keeper, None);
        }
        if let Some(ticket) = self.ticket {
            keeper.work.end(ticket);
        }
    }
}

/// Why a claim is cut at its fence, which has the position `at` in its flight. This counts a refusal at the fence.
fn why_cut(fence_ref: &FenceRef<'_>, at: usize) -> FlightCut {
    let mut slot = fence_ref.fence.active();
    if fence_ref.has_left() {
        return FlightCut::Reset;
    }
    let active = active::get_or_create(&mut slot, &fence_ref.fence);
    active.refused += 1;
    let highest = active.core().highest();
    match (fence_ref.claim, highest) {
        (Claim::Token(token), Some(highest)) if token < highest => FlightCut::Stale { index: at, highest },
        (Claim::Token(_), _) => FlightCut::Reset,
        (Claim::Without { .. }, _) => FlightCut::Fenced { index: at },
    }
}
