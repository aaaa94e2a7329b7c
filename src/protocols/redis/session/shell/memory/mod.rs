//! The memory that a session borrows from `max_pipeline_bytes`: for the pending replies of a long pipeline, for the commands
//! of a client that reads no replies, and for a large command or transaction.

mod backlog;
mod budget;
mod eviction;
mod reservation;

pub(super) use self::backlog::Backlog;
use self::backlog::Intake;
pub(super) use self::budget::Loan;
pub(super) use self::reservation::Reservation;
use super::Shell;
use crate::protocols::redis::session::machine::{End, OWN_BYTES, Presence};

impl Shell<'_> {
    fn budget(&self) -> usize {
        self.env.gate.listener.added.max_pipeline_bytes
    }

    /// Most of the budget stays free for backlogs, which can't do without it.
    #[inline]
    pub(super) fn widen_window(&mut self) {
        let limit = self.budget() / 4;
        let borrow = |bytes| {
            Loan::take(bytes, limit)
                .map(|loan| self.loans.push(loan))
                .is_some()
        };
        self.machine.pending.widen(borrow);
    }

    /// No reply may be pending.
    pub(super) fn narrow_window(&mut self) {
        if !std::mem::take(&mut self.loans).is_empty() {
            self.machine.pending.narrow();
        }
    }

    /// Whether the session has to call [`Shell::reserve`] before it reads on.
    #[inline]
    pub(super) fn must_reserve(&self) -> bool {
        let held = self.machine.held_bytes();
        held > OWN_BYTES
            && !self
                .client
                .reservation
                .as_ref()
                .is_some_and(|own| own.covers(held))
            && !self.machine.is_ending()
            && !self.client.is_evicted()
    }

    /// Waits until the reservation covers what the session holds. The earlier commands go on meanwhile.
    pub(super) async fn reserve(&mut self) -> Result<(), End> {
        let held = self.machine.held_bytes();
        // Half of the budget stays free for backlogs, which can't wait.
        let limit = self.budget() / 2;
        let mut own = self.client.reservation.take().unwrap_or_else(Reservation::new);
        if !own.borrow(held, limit) {
            self.meanwhile(own.wait_for_room(held, limit)).await?;
        }
        self.client.reservation = Some(own);
        Ok(())
    }

    /// Updates the reservation and the backlog. Returns true if the client counts as gone from now on.
    #[inline]
    pub(super) fn tend_memory(&mut self) -> bool {
        if let Some(own) = self.client.reservation.take() {
            self.tend_reservation(own);
        }
        (!self.client.takes_replies() || self.client.has_backlog()) && self.tend_backlog()
    }

    /// Gives back what is not needed any more, and notes whether the client has stalled.
    #[cold]
    fn tend_reservation(&mut self, mut own: Box<Reservation>) {
        let held = self.machine.held_bytes();
        let is_deciding = self.machine.input.is_deciding();
        if own.borrower.is_evicted() && !is_deciding {
            // The session ends as after the eviction of a backlog.
            self.client.backlog.get_or_insert_with(Backlog::new).borrower = Some(own.borrower);
            return;
        }
        if is_deciding || self.machine.outbox.room() == 0 {
            // The command waits at its fences or in the outbox.
            own.excuse_client();
        } else if held <= OWN_BYTES {
            self.machine.input.shrink();
            return self.machine.outbox.bytes.shrink();
        } else {
            own.await_client(held);
        }
        self.client.reservation = Some(own);
    }

    /// Fills the backlog, if the client has stopped reading.
    #[cold]
    fn tend_backlog(&mut self) -> bool {
        let limit = self.budget();
        let Shell { machine, client, .. } = self;
        let is_stalled = !client.takes_replies();
        let backlog = client.backlog.get_or_insert_with(Backlog::new);
        if machine.is_ending() {
            backlog.clear();
        }
        let intake = match machine.is_ending() {
            _ if !is_stalled || machine.input.has_ended() => Intake::Nothing,
            true => Intake::Discard,
            false if machine.takes_large_command() => Intake::Nothing,
            false => Intake::Keep { limit },
        };
        if intake == Intake::Nothing && backlog.is_empty() && !backlog.is_evicted() {
            client.backlog = None;
            return false;
        }
        let is_broken = backlog.tend(&mut client.stream, intake, is_stalled).is_err();
        if is_broken {
            machine.input.presence = Presence::Gone;
        }
        is_broken
    }
}
