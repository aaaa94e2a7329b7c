//! Holds a `MULTI` and the requests behind it back. `relay/transaction.rs` decides when they go.

use std::ops::Range;

use super::Server;
use crate::base::Buf;

/// Requests that have their places, and are not in the outbox yet.
#[derive(Debug, Default)]
pub(super) struct Held {
    pub(super) bytes: Buf,
    /// The length of the `MULTI` at their front. It is 0 once that is in the outbox.
    multi_len: usize,
}

impl Server {
    /// Adds a `MULTI`, and holds it and all later requests back. Returns its place.
    pub fn hold(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> Range<u64> {
        debug_assert!(!self.is_holding(), "only one transaction is held");
        let (begins, mut held) = (self.end(), Held::default());
        held.bytes.take_spare();
        write(held.bytes.end());
        held.multi_len = held.bytes.len();
        self.held = (!self.has_ended).then_some(held);
        begins..self.end()
    }

    #[inline]
    pub fn is_holding(&self) -> bool {
        self.held.is_some()
    }

    /// Whether the held requests follow the `MULTI` that ends at this place.
    pub fn holds_behind(&self, ends: u64) -> bool {
        let follows = |held: &Held| held.multi_len == 0 && ends + held.bytes.len() as u64 == self.end();
        self.held.as_ref().is_some_and(follows)
    }

    /// Lets only the `MULTI` go.
    #[inline]
    pub fn release_multi(&mut self) {
        if let Some(mut held) = self.held.take_if(|held| held.multi_len > 0) {
            let len = std::mem::take(&mut held.multi_len);
            self.outbox_end().extend_from_slice(&held.bytes.filled()[..len]);
            held.bytes.consume(len);
            self.held = Some(held);
        }
    }

    /// Lets all requests go.
    pub fn release(&mut self) {
        if let Some(mut held) = self.held.take() {
            if !held.bytes.is_empty() {
                self.outbox_end().extend_from_slice(held.bytes.filled());
            }
            held.bytes.clear();
            held.bytes.release();
        }
    }
}
