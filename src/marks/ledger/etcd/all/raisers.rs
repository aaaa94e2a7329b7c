//! Which raiser a gate writes with a mark or a want. The gate that finishes a raise may be another one than the gate
//! that its token came to, so the raiser travels in the want.

use std::sync::Arc;

use crate::decide::crew::{Act, Level};
use crate::marks::ledger::etcd::raisers;
use crate::marks::ledger::{RaiseRecord, RaisedBy};

/// The origins of the tokens that a gate may write for one resource.
#[derive(Clone, Default)]
pub(super) struct Raisers {
    /// Of this gate's offer, or of its own raise.
    pub own: RaisedBy,
    /// Of the want in the latest view.
    pub wanted: RaisedBy,
}

impl Raisers {
    /// The origin of a token that these acts write. A reset has none.
    pub(super) fn of(&self, level: Level, acts: &[Act]) -> Option<&Arc<RaiseRecord>> {
        if acts.contains(&Act::Audit) {
            return None;
        }
        let wanted = self.wanted.as_ref().filter(|_| acts.contains(&Act::Unwant));
        self.own
            .iter()
            .chain(wanted)
            .find(|record| record.token == level.token)
    }

    /// Takes the origin of a further own raise. The seat keeps the highest token, also if a lower one comes later.
    pub(super) fn add_own(&mut self, raised_by: RaisedBy) {
        let known = self.own.as_ref().map(|record| record.token);
        if raised_by.as_ref().map(|record| record.token) >= known {
            self.own = raised_by;
        }
    }

    /// How many bytes they add to a transaction at most. A join has the own one in each of its three branches.
    pub(super) fn bytes(&self) -> usize {
        3 * raisers::bytes(self.own.as_deref()) + raisers::bytes(self.wanted.as_deref())
    }
}
