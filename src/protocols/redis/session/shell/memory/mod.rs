//! Manages the memory that a Redis session borrows from the shared budget `max_pipeline_bytes`. It has three uses:
//!
//! - a wider *window* of pending replies, for a long pipeline;
//! - a *backlog* for the commands of a client that reads no replies (`backlog.rs`);
//! - a *reservation* for a large command or transaction (`reservation.rs`).

mod backlog;
mod budget;
mod eviction;
mod reservation;

use self::backlog::BacklogIntake;
pub(super) use self::backlog::CommandBacklog;
pub(super) use self::budget::MemoryLoan;
pub(super) use self::reservation::MemoryReservation;
use super::RedisShell;
use crate::protocols::redis::session::machine::{ClientPresence, InputMode, OWN_BYTES, RedisSessionEnd};

impl RedisShell<'_> {
    fn budget(&self) -> usize {
        self.env.gate.listener.memory.max_pipeline_bytes
    }

    /// Borrows memory for more pending replies. Most of the budget stays free for backlogs, which can't do without it.
    #[inline]
    pub(super) fn widen_window(&mut self) {
        let limit = self.budget() / 4;
        let borrow = |bytes| {
            MemoryLoan::take(bytes, limit)
                .map(|loan| self.loans.push(loan))
                .is_some()
        };
        self.machine.pending.widen(borrow);
    }

    /// Returns the memory that was borrowed for pending replies. No reply may be pending.
    pub(super) fn narrow_window(&mut self) {
        if !std::mem::take(&mut self.loans).is_empty() {
            self.machine.pending.narrow();
        }
    }

    /// Whether the session has to call [`RedisShell::reserve`] before it reads on.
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
    pub(super) async fn reserve(&mut self) -> Result<(), RedisSessionEnd> {
        let held = self.machine.held_bytes();
        // Half of the budget stays free for backlogs, which can't wait.
        let limit = self.budget() / 2;
        let mut own = self
            .client
            .reservation
            .take()
            .unwrap_or_else(|| MemoryReservation::new(self.machine.input.received));
        if !own.borrow(held, limit) {
            self.while_relaying(own.wait_for_room(held, limit)).await?;
        }
        self.client.reservation = Some(own);
        Ok(())
    }

    /// Call this before the session sleeps. Unless the server is what it waits for, the client stalls its reservation.
    #[inline]
    pub(super) fn note_stall(&mut self) {
        let is_stalled = self.client.reservation.is_some() && !self.waits_for_server();
        if is_stalled && let Some(own) = &mut self.client.reservation {
            own.begin_wait_for_client(self.machine.input.received);
        }
    }

    /// Whether the server has yet to read commands, or to give replies that the client may be waiting for.
    #[cold]
    fn waits_for_server(&self) -> bool {
        let machine = &self.machine;
        machine.outbox.room() == 0
            || machine.pending.awaits_server()
                && machine.input.progress == InputMode::Commands
                && self.client.takes_replies()
    }

    /// Updates the reservation and the backlog. Returns true if the client counts as gone from now on.
    #[inline]
    pub(super) fn update_memory(&mut self) -> bool {
        if let Some(own) = self.client.reservation.take() {
            self.update_reservation(own);
        }
        (!self.client.takes_replies() || self.client.has_backlog()) && self.update_backlog()
    }

    /// Gives back what is not needed any more.
    #[cold]
    fn update_reservation(&mut self, mut own: Box<MemoryReservation>) {
        let held = self.machine.held_bytes();
        let is_deciding = self.machine.input.is_deciding();
        own.end_wait_for_client();
        if own.borrower.is_evicted() && !is_deciding {
            // The session ends as after the eviction of a backlog.
            self.client
                .backlog
                .get_or_insert_with(CommandBacklog::new)
                .borrower = Some(own.borrower);
            return;
        }
        // `held` doesn't count a command that waits for admission or in the outbox.
        if !is_deciding && self.machine.outbox.room() > 0 {
            if held <= OWN_BYTES {
                self.machine.input.shrink();
                return self.machine.outbox.bytes.shrink();
            }
            own.shrink_to(held);
        }
        self.client.reservation = Some(own);
    }

    /// Fills the backlog, if the client has stopped reading.
    #[cold]
    fn update_backlog(&mut self) -> bool {
        let limit = self.budget();
        let RedisShell { machine, client, .. } = self;
        let is_stalled = !client.takes_replies();
        let backlog = client.backlog.get_or_insert_with(CommandBacklog::new);
        if machine.is_ending() {
            backlog.clear();
        }
        let intake = match machine.is_ending() {
            _ if !is_stalled || machine.input.has_ended() => BacklogIntake::Nothing,
            true => BacklogIntake::Discard,
            false if machine.takes_large_command() => BacklogIntake::Nothing,
            false => BacklogIntake::Keep { limit },
        };
        if intake == BacklogIntake::Nothing && backlog.is_empty() && !backlog.is_evicted() {
            client.backlog = None;
            return false;
        }
        let is_broken = backlog.service(&mut client.stream, intake, is_stalled).is_err();
        if is_broken {
            machine.input.presence = ClientPresence::Gone;
        }
        is_broken
    }
}
