//! Floors: what is left of forgotten marks. A floor is at least as high as each forgotten mark of the names
//! that its pattern has.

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
    /// Floors are told apart and sorted by this.
    pub(crate) fn sort_key(&self) -> (&str, &'static str) {
        (self.pattern.as_str(), self.mark.format.as_str())
    }

    /// What the audit trail has in place of a resource.
    pub(crate) fn audit_name(&self) -> String {
        format!("floor {}", self.pattern)
    }
}

/// The floors of a store.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Floors(Vec<Floor>);

impl Floors {
    pub(crate) fn all(&self) -> &[Floor] {
        &self.0
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The highest floor that counts for this resource. As with marks, `integer` and `hex` are one kind.
    pub(crate) fn floor_for(&self, resource: &str, format: TokenFormat) -> Option<&Floor> {
        let counts = |floor: &&Floor| floor.mark.format.same_kind(format) && floor.pattern.fits(resource);
        self.0.iter().filter(counts).max_by_key(|floor| floor.mark.token)
    }

    /// The floor with the same pattern and format.
    pub(crate) fn with_same_key(&self, floor: &Floor) -> Option<&Floor> {
        self.find(floor).ok().map(|at| &self.0[at])
    }

    /// Adds a floor, or raises the one in its place. False if that one is high enough.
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

    /// These floors after a change.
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

/// A change of floors. No mark is ever gone from the store while its floor is not there.
#[derive(Clone, Debug, Default)]
pub struct FloorChange {
    /// The floors rise to these.
    pub(crate) floors: Floors,
    /// The marks to delete, each only if it still has this token. `floors` covers them all.
    pub(crate) marks: Vec<(Arc<str>, Token)>,
    /// An operator sets the one floor, also to a lower token. The audit trail records that.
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

    /// What the audit trail gets, if anything.
    pub(super) fn audit_record(&self) -> Option<(String, &Mark, &ResetAudit)> {
        let (floor, audit) = self.floors.0.first().zip(self.reset.as_ref())?;
        Some((floor.audit_name(), &floor.mark, audit))
    }
}
