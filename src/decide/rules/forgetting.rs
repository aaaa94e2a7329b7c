//! Decides which marks may be deleted under the rules' `forget_after`, and when. A *mark* is the stored highest token
//! of a resource. A deleted mark is replaced by a *floor*: the lowest accepted token for all resources whose names
//! match a pattern.
//!
//! A mark doesn't record which rule has created it. So it is deleted only if every rule that could name its resource
//! has `forget_after`, and only after the longest of their durations.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use super::{FenceIndex, FenceSummary, NamePattern, RuleMode};
use crate::base::TokenFormat;

/// Occurs in the name of each test resource that `fencegate verify` makes for a rule with `scope: transaction`.
pub(crate) const VERIFY_INFIX: &str = "fencegate-verify-";

/// What the rules of one configuration say about forgetting.
#[derive(Debug, Default)]
pub(crate) struct ForgetPolicy {
    /// The fences with `forget_after`. The narrowest pattern comes first.
    expiring: Vec<ExpiringFence>,
    /// The fences without `forget_after` that could name the same resource as a fence with it.
    permanent: FenceIndex,
}

impl PartialEq for ForgetPolicy {
    fn eq(&self, other: &ForgetPolicy) -> bool {
        let patterns = |rules: &ForgetPolicy| {
            rules
                .permanent
                .all()
                .iter()
                .map(NamePattern::of_fence)
                .collect::<Vec<_>>()
        };
        self.expiring == other.expiring && patterns(self) == patterns(other)
    }
}

/// A fence with `forget_after`, whose unused marks are deleted.
#[derive(PartialEq, Debug)]
struct ExpiringFence {
    pattern: NamePattern,
    format: TokenFormat,
    after: Duration,
    max_step: Option<u64>,
}

/// When one mark is deleted, and which floor replaces it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MarkExpiry<'f> {
    /// The pattern of the floor that rises when the mark is deleted.
    pub(crate) pattern: &'f NamePattern,
    pub(crate) format: TokenFormat,
    /// How long the mark must be unused before it is deleted.
    pub(crate) after: Duration,
    /// The largest `max_step` of the rules that could name the resource; `None` if one of them has no limit.
    pub(crate) max_step: Option<u64>,
}

impl ForgetPolicy {
    /// Builds the policy. Rules that only observe have no durable marks, so they don't count.
    pub(crate) fn of(fences: impl IntoIterator<Item = FenceSummary>) -> ForgetPolicy {
        let enforced = fences.into_iter().filter(|fence| fence.mode == RuleMode::Enforce);
        let (expiring_fences, mut permanent): (Vec<_>, Vec<_>) =
            enforced.partition(|fence| fence.forget_after.is_some());
        let mut expiring: Vec<ExpiringFence> = expiring_fences.iter().filter_map(ExpiringFence::of).collect();
        expiring.sort_by_key(|expiring| Reverse(expiring.pattern.fixed_bytes()));
        let expiring_fences = FenceIndex::of(expiring_fences);
        permanent.retain(|fence| expiring_fences.first_overlapping(fence).is_some());
        ForgetPolicy {
            expiring,
            permanent: FenceIndex::of(permanent),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.expiring.is_empty()
    }

    /// The distinct values of `forget_after`.
    pub(crate) fn durations(&self) -> BTreeSet<Duration> {
        self.expiring.iter().map(|one| one.after).collect()
    }

    /// Name prefixes that cover the resources with `forget_after`: each such name starts with exactly one of them.
    /// `after` limits the result to the fences with this duration.
    pub(crate) fn prefixes(&self, after: Option<Duration>) -> Vec<&str> {
        let chosen = self
            .expiring
            .iter()
            .filter(|one| after.is_none_or(|after| after == one.after));
        let mut prefixes: Vec<&str> = chosen.map(|one| one.pattern.prefix()).collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|later, earlier| later.starts_with(*earlier));
        prefixes
    }

    /// When the mark of this resource is deleted; `None` if it stays. `format` is the format of the mark's token.
    pub(crate) fn expiry_of(&self, resource: &str, format: TokenFormat) -> Option<MarkExpiry<'_>> {
        // `fencegate verify` may use another lock service than the real clients, so its tokens must not raise a floor.
        if resource.contains(VERIFY_INFIX) {
            return None;
        }
        let fits = |one: &&ExpiringFence| one.format.same_kind(format) && one.pattern.fits(resource);
        let mut fitting = self.expiring.iter().filter(fits);
        let first = fitting.next()?;
        let of_first = MarkExpiry {
            pattern: &first.pattern,
            format: first.format,
            after: first.after,
            max_step: first.max_step,
        };
        let is_permanent = self.permanent.first_naming(resource).is_some();
        (!is_permanent).then(|| fitting.fold(of_first, MarkExpiry::merged_with))
    }
}

impl<'f> MarkExpiry<'f> {
    /// Includes a further fence that can name the same resource. The longer duration and the larger step win.
    fn merged_with(self, other: &ExpiringFence) -> MarkExpiry<'f> {
        MarkExpiry {
            after: self.after.max(other.after),
            max_step: self
                .max_step
                .zip(other.max_step)
                .map(|(own, other)| own.max(other)),
            ..self
        }
    }
}

impl ExpiringFence {
    fn of(fence: &FenceSummary) -> Option<ExpiringFence> {
        Some(ExpiringFence {
            after: fence.forget_after?,
            pattern: NamePattern::of_fence(fence),
            format: fence.format,
            max_step: fence.max_step,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{FenceSummary, ForgetPolicy, RuleMode, TokenFormat};
    use crate::decide::rules::{NameShape, ShapePart};

    fn fence(prefix: &str, seconds: Option<u64>) -> FenceSummary {
        let shape = NameShape::new(prefix, [ShapePart::Text(prefix.into()), ShapePart::Any]);
        FenceSummary {
            max_step: None,
            forget_after: seconds.map(Duration::from_secs),
            rule: "r".into(),
            mode: RuleMode::Enforce,
            shape,
            format: TokenFormat::Integer,
            fold_case: true,
        }
    }

    #[test]
    fn the_narrowest_pattern_and_the_longest_time_count_and_one_rule_can_keep_a_mark() {
        let rules = ForgetPolicy::of([fence("A", Some(9)), fence("Ab", Some(5)), fence("ac", None)]);
        let fate = |name, format| {
            let fate = rules.expiry_of(name, format)?;
            Some((fate.pattern.as_str(), fate.after.as_secs()))
        };
        assert_eq!(fate("ab1", TokenFormat::Hex), Some(("ab**", 9)));
        assert_eq!(fate("ax", TokenFormat::Integer), Some(("a**", 9)));
        assert_eq!(fate("ac1", TokenFormat::Integer), None);
        assert_eq!(fate("ax", TokenFormat::Pair), None);
        assert_eq!(fate("b", TokenFormat::Integer), None);
        assert_eq!(rules.prefixes(None), ["a"]);
        assert_eq!(rules.prefixes(Some(Duration::from_secs(5))), ["ab"]);
    }
}
