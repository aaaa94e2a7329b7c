//! An index of the fences of many rules, by the resource names that each fence can produce. Here a *fence* is the part
//! of a rule that names a resource and says where its token is.
//!
//! Two fences that can produce the same name share that resource's mark (its highest token), so their settings have to
//! agree. The index finds such fences without comparing every pair.

use std::sync::Arc;
use std::time::Duration;

use super::index::{IndexField, IndexValue, RuleConstraints, RuleIndex};
use super::{NameShape, RuleMode};
use crate::base::TokenFormat;

/// What comparisons between rules need to know about one fence, for any protocol.
#[derive(Clone, Debug)]
pub struct FenceSummary {
    /// The rule's name.
    pub(crate) rule: Arc<str>,
    /// The rule's mode.
    pub(crate) mode: RuleMode,
    /// The names that the fence can give to resources.
    pub(crate) shape: NameShape,
    /// How the tokens are written.
    pub(crate) format: TokenFormat,
    /// Whether names that differ only in letter case are the same.
    pub(crate) fold_case: bool,
    /// The largest step by which a token may raise the mark; `None` for no limit.
    pub(crate) max_step: Option<u64>,
    /// How long an unused mark is kept; `None` for ever.
    pub(crate) forget_after: Option<Duration>,
}

/// A list of fences with an index of their names.
#[derive(Clone, Debug, Default)]
pub(crate) struct FenceIndex {
    fences: Vec<FenceSummary>,
    index: RuleIndex,
}

impl FenceIndex {
    pub(crate) fn of(fences: impl IntoIterator<Item = FenceSummary>) -> FenceIndex {
        let fences: Vec<FenceSummary> = fences.into_iter().collect();
        let constraints: Vec<RuleConstraints> =
            fences.iter().map(|fence| constraints(&fence.shape)).collect();
        FenceIndex {
            index: RuleIndex::new(&constraints),
            fences,
        }
    }

    pub(super) fn all(&self) -> &[FenceSummary] {
        &self.fences
    }

    /// The first fence that could produce one of the names of `other`, and its position in the list.
    pub(crate) fn first_overlapping(&self, other: &FenceSummary) -> Option<(usize, &FenceSummary)> {
        self.first_overlapping_with(other, |_| true)
    }

    /// Like [`FenceIndex::first_overlapping`], but skips the fences for which `counts` is false.
    pub(crate) fn first_overlapping_with(
        &self,
        other: &FenceSummary,
        counts: impl Fn(&FenceSummary) -> bool,
    ) -> Option<(usize, &FenceSummary)> {
        if self.fences.is_empty() {
            return None;
        }
        let at = self.index.first_overlapping(&constraints(&other.shape), |at| {
            let fence = &self.fences[at];
            fence
                .shape
                .overlaps(&other.shape, fence.fold_case || other.fold_case)
                && counts(fence)
        })?;
        Some((at, &self.fences[at]))
    }

    /// The first fence that could produce this resource name.
    pub(super) fn first_naming(&self, resource: &str) -> Option<&FenceSummary> {
        let value_of = |field: &IndexField| match field {
            IndexField::Part(index) => resource
                .split('/')
                .nth(*index)
                .map_or(IndexValue::Absent, IndexValue::folded),
            _ => IndexValue::folded(resource),
        };
        let names = |at: usize| {
            self.fences[at]
                .shape
                .could_name(resource, self.fences[at].fold_case)
        };
        self.index.first(value_of, names).map(|at| &self.fences[at])
    }
}

/// What a resource name must look like to have this shape, in the form that the index takes.
fn constraints(shape: &NameShape) -> RuleConstraints {
    RuleConstraints::in_parts(&shape.sketch(), b'/')
}
