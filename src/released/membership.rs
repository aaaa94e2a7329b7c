//! An older way to ask a [`Membership`] to join.

use crate::decide::membership::{JoinPurpose, Membership, ProposedToken};

impl Membership {
    /// Asks to join. The fence must be unjoined.
    pub fn join(&mut self, offer: Option<ProposedToken>) {
        self.join_for(offer.map_or(JoinPurpose::ANY, JoinPurpose::from));
    }
}
