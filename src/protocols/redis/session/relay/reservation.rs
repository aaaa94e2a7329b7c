//! Keeps a session's [`Reservation`] in step with the memory that it holds.

use super::Relay;
use crate::protocols::redis::session::End;
use crate::protocols::redis::session::client::Intake;
use crate::protocols::redis::session::reservation::{OWN_BYTES, Reservation};

impl Relay<'_> {
    /// Whether the session has to call [`Relay::reserve`] before it reads on.
    #[inline]
    pub fn must_reserve(&self) -> bool {
        let held = self.held();
        held > OWN_BYTES
            && !self
                .client
                .reservation
                .as_ref()
                .is_some_and(|own| own.covers(held))
            && !self.is_ending
            && !self.client.is_evicted()
    }

    /// Waits until the reservation covers what the session holds. The earlier commands go on meanwhile.
    pub async fn reserve(&mut self) -> Result<(), End> {
        // Half of the budget stays free for backlogs, which can't wait.
        let (held, limit) = (self.held(), self.env.gate.listener.added.max_pipeline_bytes / 2);
        let mut own = self.client.reservation.take().unwrap_or_else(Reservation::new);
        if !own.borrow(held, limit) {
            self.meanwhile(own.wait_for_room(held, limit)).await?;
        }
        self.client.reservation = Some(own);
        Ok(())
    }

    /// A large command goes on although earlier replies are unread. Otherwise it would keep its reservation, and its
    /// rest would fill the backlog too.
    #[cold]
    pub(in crate::protocols::redis::session) fn intake(&self) -> Intake {
        let needs_replies = self.pending.is_full()
            || self.pending.ends_with_barrier()
            || self.waits_for_multi()
            || self.waits_for_new_rules();
        match self.client.input.held() > OWN_BYTES && !needs_replies {
            _ if self.is_ending => Intake::Ended,
            true => Intake::LargeCommand,
            false => Intake::Paused,
        }
    }

    /// Gives back what is not needed any more, and notes whether the client has stalled.
    #[cold]
    pub(super) fn tend_reservation(&mut self) {
        let (held, is_deciding) = (self.held(), self.client.input.is_deciding());
        let Some(mut own) = self.client.reservation.take() else {
            return;
        };
        if own.borrower.is_evicted() && !is_deciding {
            return self.client.evict(own.borrower);
        }
        if is_deciding || self.server.room() == 0 {
            // The command waits at its fences or in the outbox.
            own.excuse_client();
        } else if held <= OWN_BYTES {
            self.client.input.shrink();
            return self.server.shrink();
        } else {
            own.await_client(held);
        }
        self.client.reservation = Some(own);
    }

    #[inline]
    fn held(&self) -> usize {
        let transaction = self.profile.transaction.as_ref();
        self.client.input.held() + transaction.map_or(0, |open| open.held)
    }
}
