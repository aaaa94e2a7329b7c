//! An older way to ask a seat to join.

use crate::decide::crew::{Offer, Purpose, Seat};

impl Seat {
    /// Asks to join. The fence must be away.
    pub fn join(&mut self, offer: Option<Offer>) {
        self.join_for(offer.map_or(Purpose::ANY, Purpose::from));
    }
}
