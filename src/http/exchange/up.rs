//! The request's way from the client through the outbox to the backend. The bytes leave only by
//! [`Conn::send`], which asks the flight.

use std::io;
use std::time::Instant;

use super::super::side::{ClientSide, Pulled};
use super::{Exchange, Failure, Step};
use crate::upstream::{Conn, Sent};

impl<'k, S: ClientSide> Exchange<'_, 'k, S> {
    pub(super) fn wants_request(&self) -> bool {
        !self.stop_sending && !self.side.is_whole() && self.outbox.len() < self.side.outbox_max()
    }

    pub(super) fn pull_request(&mut self) -> Step<'k> {
        if !self.wants_request() {
            return Ok(false);
        }
        match self.side.pull(self.outbox, self.gate) {
            Ok(Pulled::Moved) => {
                self.request_moved_at = Instant::now();
                self.owes_continue = false;
                Ok(true)
            }
            Ok(Pulled::Blocked) => Ok(false),
            // Before its commit point, a write ends with its client.
            Ok(Pulled::Gone) => Err(Failure::Reset),
            Err(answer) => Err(self.lose(answer)),
        }
    }

    pub(super) fn push_request(&mut self) -> Step<'k> {
        let (Some(conn), Some(flight)) = (&mut self.conn, &mut self.flight) else {
            return Ok(false);
        };
        if self.stop_sending || self.outbox.is_empty() {
            return Ok(false);
        }
        let is_last = self.side.is_whole();
        let was_full = self.outbox.len() == self.outbox.capacity();
        match conn.send(flight, self.outbox, is_last, self.commits_at_first_byte) {
            Sent::All if is_last => {
                self.is_sent = true;
                self.watch = None;
                self.return_outbox();
            }
            Sent::All if was_full => self.outbox.grow_for_a_stream(self.side.outbox_max()),
            Sent::All | Sent::Part => {}
            Sent::Blocked => return Ok(false),
            Sent::Cut(cut) => return Err(self.cut(cut)),
            Sent::Broken(error) => return self.stop_request(&error),
        }
        self.request_moved_at = Instant::now();
        Ok(true)
    }

    /// The backend takes no more of the request. It may have answered before that, and then its answer
    /// counts.
    fn stop_request(&mut self, error: &io::Error) -> Step<'k> {
        let is_unsent = |conn: &mut Conn| conn.sent() == 0 && conn.is_reused();
        if self.conn.take_if(is_unsent).is_some()
            && let Some(flight) = self.flight.take()
        {
            return Err(Failure::Unsent(flight));
        }
        tracing::debug!(%error, "the rest of the request can't be sent to the backend");
        self.stop_sending = true;
        Ok(true)
    }

    /// Gives the outbox's memory back, because the answer needs a buffer too, and a client should not hold
    /// two for long.
    pub(super) fn return_outbox(&mut self) {
        self.outbox.clear();
        self.core.spare.take_back(self.outbox);
    }
}
