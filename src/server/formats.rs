//! Keeps a start or a reload from changing a resource's token format between `integer` and `hex`.
//!
//! Both formats give numbers that can be compared, but the same text has two values. Suppose that a resource's highest
//! token (its *mark*) is 34. After a change to `hex`, an old holder's token `33` would count as 51, and would pass.

use crate::base::TokenFormat;
use crate::decide::rules::{FenceIndex, FenceSummary, RuleMode};

/// A resource that has had tokens of the other format.
#[derive(Debug, thiserror::Error)]
#[error(
    "the resource {resource:?} has had {} tokens, and now would have {} ones. A text such as 33 is valid in both, so an old \
     holder could pass the mark. Run the gate with the earlier format. When no holder with such a token can come back, \
     change the format with `fencegate reload --forget-old-names` at each gate",
    before.as_str(),
    after.as_str()
)]
pub(super) struct FormatChangeError {
    resource: String,
    before: TokenFormat,
    after: TokenFormat,
}

/// Compares each fence (a rule's resource template with its token format) in `present` with those in `earlier`.
/// `earlier` is ordered from newest to oldest. The search stops at an earlier fence with the same template and format,
/// so changes from before that fence don't count.
pub(super) fn check_formats(
    earlier: impl Iterator<Item = FenceSummary>,
    present: impl Iterator<Item = FenceSummary>,
) -> Result<(), FormatChangeError> {
    let counts = |fence: &FenceSummary| fence.mode == RuleMode::Enforce && fence.format != TokenFormat::Pair;
    let earlier = FenceIndex::of(earlier.filter(counts));
    for new in present.filter(counts) {
        let decides =
            |old: &FenceSummary| old.format != new.format || old.shape.as_str() == new.shape.as_str();
        if let Some((_, old)) = earlier.first_overlapping_with(&new, decides)
            && old.format != new.format
        {
            return Err(FormatChangeError {
                resource: new.shape.as_str().to_owned(),
                before: old.format,
                after: new.format,
            });
        }
    }
    Ok(())
}
