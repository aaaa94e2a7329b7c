//! What one transaction of the writer carries.

use super::unpublished::Unpublished;
use crate::decide::crew::Act;
use crate::decide::proof::{NameId, Session};
use crate::marks::ledger::etcd::jobs::Caller;

#[derive(Default)]
pub(super) struct Batch {
    pub seats: Vec<(NameId, Vec<Act>)>,
    pub leaves: Vec<NameId>,
    pub sessions: Vec<(u64, (Session, Caller))>,
    pub lost: Unpublished,
    pub erased: Vec<String>,
    /// See [`super::acts::Subject::lost_at`].
    pub lost_at: i64,
}

impl Batch {
    /// How many operations it has side by side. The leaves share one.
    pub(super) fn len(&self) -> usize {
        self.seats.len() + self.sessions.len() + self.lost.len() + self.erased.len()
    }

    pub(super) fn writes(&self) -> bool {
        self.seats.iter().any(|(_, acts)| !acts.is_empty())
            || self.len() + self.leaves.len() > self.seats.len()
    }
}
