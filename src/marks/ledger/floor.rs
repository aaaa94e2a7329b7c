//! *Floors* take the place of marks that were deleted (forgotten) because no request has used them for their rule's
//! `forget_after`. A *mark* is a resource's highest token.
//!
//! A floor belongs to a pattern of resource names, and is at least as high as every forgotten mark that matches the
//! pattern. So a stale token is still refused after its resource's mark has gone.

use std::sync::Arc;

use super::{Mark, ResetAudit};
use crate::base::{Token, TokenFormat};
use crate::decide::rules::NamePattern;

/// The floor of one pattern and one token format.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Floor {
    pub(crate) pattern: NamePattern,
    pub(crate) mark: Mark,
}

impl Floor {
    /// The key by which floors are identified and sorted.
    pub(crate) fn sort_key(&self) -> (&str, &'static str) {
        (self.pattern.as_str(), self.mark.format.as_str())
    }

    /// The name that the audit trail shows for this floor, in place of a resource's name.
    pub(crate) fn audit_name(&self) -> String {
        format!("floor {}", self.pattern)
    }
}

/// All floors of a ledger.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Floors(Vec<Floor>);

impl Floors {
    pub(crate) fn all(&self) -> &[Floor] {
        &self.0
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The highest floor that applies to this resource. As with marks, the formats `integer` and `hex` are comparable.
    pub(crate) fn floor_for(&self, resource: &str, format: TokenFormat) -> Option<&Floor> {
        let counts = |floor: &&Floor| floor.mark.format.same_kind(format) && floor.pattern.fits(resource);
        self.0.iter().filter(counts).max_by_key(|floor| floor.mark.token)
    }

    /// The floor with the same pattern and format.
    pub(crate) fn with_same_key(&self, floor: &Floor) -> Option<&Floor> {
        self.find(floor).ok().map(|at| &self.0[at])
    }

    /// Adds a floor, or raises the one with the same pattern and format. Returns false if that one is high enough.
    pub(crate) fn raise(&mut self, floor: &Floor) -> bool {
        let rises = self
            .with_same_key(floor)
            .is_none_or(|held| held.mark.token < floor.mark.token);
        if rises {
            self.set(floor);
        }
        rises
    }

    fn set(&mut self, floor: &Floor) {
        match self.find(floor) {
            Ok(at) => self.0[at].mark = floor.mark,
            Err(at) => self.0.insert(at, floor.clone()),
        }
    }

    fn find(&self, floor: &Floor) -> Result<usize, usize> {
        self.0.binary_search_by_key(&floor.sort_key(), Floor::sort_key)
    }

    /// A copy of these floors with the change applied.
    pub(crate) fn with_change(&self, change: &FloorChange) -> Floors {
        let mut next = self.clone();
        for floor in change.floors.all() {
            match change.reset {
                Some(_) => next.set(floor),
                None => drop(next.raise(floor)),
            }
        }
        next
    }
}

/// A change of floors, and the marks that it deletes. The ledger never deletes a mark before its floor is stored.
#[derive(Clone, Debug, Default)]
pub struct FloorChange {
    /// The floors rise to these.
    pub(crate) floors: Floors,
    /// The marks to delete, each only if it still has this token. `floors` covers them all.
    pub(crate) marks: Vec<(Arc<str>, Token)>,
    /// Set if an operator resets the single floor in `floors`, which may lower it. The audit trail records that.
    pub(crate) reset: Option<ResetAudit>,
}

impl FloorChange {
    /// Raises floors, and deletes nothing.
    pub(crate) fn raising(floors: Floors) -> FloorChange {
        FloorChange {
            floors,
            ..FloorChange::default()
        }
    }

    /// The entry that this change adds to the audit trail, if any.
    pub(super) fn audit_record(&self) -> Option<(String, &Mark, &ResetAudit)> {
        let (floor, audit) = self.floors.0.first().zip(self.reset.as_ref())?;
        Some((floor.audit_name(), &floor.mark, audit))
    }
}
