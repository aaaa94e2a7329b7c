//! Which raiser a gate writes with a mark or a want. The gate that finishes a raise may be another one than the gate
//! that its token came to, so the raiser travels in the want.

use std::sync::Arc;

use crate::decide::membership::{MarkLevel, PlannedOp};
use crate::marks::ledger::etcd::raisers;
use crate::marks::ledger::{RaiseRecord, RaisedBy};

/// The origins of the tokens that a gate may write for one resource.
#[derive(Clone, Default)]
pub(super) struct ResourceRaisers {
    /// Of this gate's offer, or of its own raise.
    pub own: RaisedBy,
    /// Of the want in the latest view.
    pub pending: RaisedBy,
}

impl ResourceRaisers {
    /// The origin of a token that these acts write. A reset has none.
    pub(super) fn of(&self, level: MarkLevel, acts: &[PlannedOp]) -> Option<&Arc<RaiseRecord>> {
        if acts.contains(&PlannedOp::Audit) {
            return None;
        }
        let pending = self
            .pending
            .as_ref()
            .filter(|_| acts.contains(&PlannedOp::Unwant));
        self.own
            .iter()
            .chain(pending)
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
        3 * raisers::bytes(self.own.as_deref()) + raisers::bytes(self.pending.as_deref())
    }
}
