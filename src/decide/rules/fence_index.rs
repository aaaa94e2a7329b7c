//! Finds among many fences those that could give a resource the same name as another fence.

use std::sync::Arc;

use super::index::{Demands, Field, Index, Seen};
use super::{Mode, Shape};
use crate::base::TokenFormat;

/// One fence of a rule of any protocol.
#[derive(Clone, Debug)]
pub struct Fenced {
    /// The rule's name.
    pub rule: Arc<str>,
    /// The rule's mode.
    pub mode: Mode,
    /// The names that the fence can give to resources.
    pub shape: Shape,
    /// How the tokens are written.
    pub format: TokenFormat,
    /// Whether names that differ only in letter case are the same.
    pub fold_case: bool,
}

/// A list of fences with an index of their names.
#[derive(Clone, Debug, Default)]
pub(crate) struct FenceIndex {
    fences: Vec<Fenced>,
    index: Index,
}

impl FenceIndex {
    pub(crate) fn of(fences: impl IntoIterator<Item = Fenced>) -> FenceIndex {
        let fences: Vec<Fenced> = fences.into_iter().collect();
        let demands: Vec<Demands> = fences.iter().map(|fence| demands(&fence.shape)).collect();
        FenceIndex {
            index: Index::new(&demands),
            fences,
        }
    }

    pub(super) fn all(&self) -> &[Fenced] {
        &self.fences
    }

    /// The first fence that could give one of the names of `other`, and its place in the list.
    pub(crate) fn first_like(&self, other: &Fenced) -> Option<(usize, &Fenced)> {
        self.first_like_with(other, |_| true)
    }

    /// The same among the fences for which `counts` is true.
    pub(crate) fn first_like_with(
        &self,
        other: &Fenced,
        counts: impl Fn(&Fenced) -> bool,
    ) -> Option<(usize, &Fenced)> {
        if self.fences.is_empty() {
            return None;
        }
        let at = self.index.first_meeting(&demands(&other.shape), |at| {
            let fence = &self.fences[at];
            fence
                .shape
                .overlaps(&other.shape, fence.fold_case || other.fold_case)
                && counts(fence)
        })?;
        Some((at, &self.fences[at]))
    }

    /// The first fence that could give this name.
    pub(super) fn first_naming(&self, resource: &str) -> Option<&Fenced> {
        let see = |field: &Field| match field {
            Field::Part(index) => resource.split('/').nth(*index).map_or(Seen::Absent, Seen::folded),
            _ => Seen::folded(resource),
        };
        let names = |at: usize| {
            self.fences[at]
                .shape
                .could_name(resource, self.fences[at].fold_case)
        };
        self.index.first(see, names).map(|at| &self.fences[at])
    }
}

fn demands(shape: &Shape) -> Demands {
    Demands::in_parts(&shape.sketch(), b'/')
}
