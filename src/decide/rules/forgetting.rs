//! Which marks the rules let go, after which time, and below which floor.
//!
//! A mark doesn't say which rule has made it. So it only goes if every rule that could name its resource has
//! `forget_after`, and after the longest of their times.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use super::{FenceIndex, Fenced, Mode, NamePattern};
use crate::base::TokenFormat;

/// A part of the name of each resource that `fencegate verify` makes for a rule with `scope: transaction`.
pub(crate) const OF_VERIFY: &str = "fencegate-verify-";

/// What the rules of one configuration say about forgetting.
#[derive(Debug, Default)]
pub(crate) struct Forgetting {
    /// The narrowest pattern comes first.
    passing: Vec<Passing>,
    /// The fences whose marks stay, as far as they could name a passing resource.
    lasting: FenceIndex,
}

impl PartialEq for Forgetting {
    fn eq(&self, other: &Forgetting) -> bool {
        let patterns = |rules: &Forgetting| {
            rules
                .lasting
                .all()
                .iter()
                .map(NamePattern::of_fence)
                .collect::<Vec<_>>()
        };
        self.passing == other.passing && patterns(self) == patterns(other)
    }
}

/// A fence whose marks go.
#[derive(PartialEq, Debug)]
struct Passing {
    pattern: NamePattern,
    format: TokenFormat,
    after: Duration,
    max_step: Option<u64>,
}

/// How one mark goes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Expiry<'f> {
    /// The pattern of the floor that rises.
    pub(crate) pattern: &'f NamePattern,
    pub(crate) format: TokenFormat,
    pub(crate) after: Duration,
    /// The largest step of its rules, if each has one.
    pub(crate) max_step: Option<u64>,
}

impl Forgetting {
    /// Rules that only observe have no durable marks, so they don't count.
    pub(crate) fn of(fences: impl IntoIterator<Item = Fenced>) -> Forgetting {
        let enforced = fences.into_iter().filter(|fence| fence.mode == Mode::Enforce);
        let (going, mut lasting): (Vec<_>, Vec<_>) =
            enforced.partition(|fence| fence.shape.forget_after.is_some());
        let mut passing: Vec<Passing> = going.iter().filter_map(Passing::of).collect();
        passing.sort_by_key(|passing| Reverse(passing.pattern.fixed_bytes()));
        let going = FenceIndex::of(going);
        lasting.retain(|fence| going.first_like(fence).is_some());
        Forgetting {
            passing,
            lasting: FenceIndex::of(lasting),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.passing.is_empty()
    }

    /// Each `forget_after` once.
    pub(crate) fn durations(&self) -> BTreeSet<Duration> {
        self.passing.iter().map(|one| one.after).collect()
    }

    /// Each passing resource starts with exactly one of these. With `after`, each one that goes after this time.
    pub(crate) fn prefixes(&self, after: Option<Duration>) -> Vec<&str> {
        let chosen = self
            .passing
            .iter()
            .filter(|one| after.is_none_or(|after| after == one.after));
        let mut prefixes: Vec<&str> = chosen.map(|one| one.pattern.prefix()).collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|later, earlier| later.starts_with(*earlier));
        prefixes
    }

    /// `None` if the mark of this resource stays. `format` is that of the mark.
    pub(crate) fn fate(&self, resource: &str, format: TokenFormat) -> Option<Expiry<'_>> {
        // `verify` may have got another lock service than the real holders, so its tokens must not lift a floor.
        if resource.contains(OF_VERIFY) {
            return None;
        }
        let fits = |one: &&Passing| one.format.same_kind(format) && one.pattern.fits(resource);
        let mut fitting = self.passing.iter().filter(fits);
        let first = fitting.next()?;
        let of_first = Expiry {
            pattern: &first.pattern,
            format: first.format,
            after: first.after,
            max_step: first.max_step,
        };
        let is_lasting = self.lasting.first_naming(resource).is_some();
        (!is_lasting).then(|| fitting.fold(of_first, Expiry::with))
    }
}

impl<'f> Expiry<'f> {
    /// If this fence can name the resource too.
    fn with(self, other: &Passing) -> Expiry<'f> {
        Expiry {
            after: self.after.max(other.after),
            max_step: self
                .max_step
                .zip(other.max_step)
                .map(|(own, other)| own.max(other)),
            ..self
        }
    }
}

impl Passing {
    fn of(fence: &Fenced) -> Option<Passing> {
        Some(Passing {
            after: fence.shape.forget_after?,
            pattern: NamePattern::of_fence(fence),
            format: fence.format,
            max_step: fence.shape.max_step,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Fenced, Forgetting, Mode, TokenFormat};
    use crate::decide::rules::{Shape, ShapePart};

    fn fence(prefix: &str, seconds: Option<u64>) -> Fenced {
        let mut shape = Shape::new(prefix, [ShapePart::Text(prefix.into()), ShapePart::Any]);
        shape.forget_after = seconds.map(Duration::from_secs);
        Fenced {
            rule: "r".into(),
            mode: Mode::Enforce,
            shape,
            format: TokenFormat::Integer,
            fold_case: true,
        }
    }

    #[test]
    fn the_narrowest_pattern_and_the_longest_time_count_and_one_rule_can_keep_a_mark() {
        let rules = Forgetting::of([fence("A", Some(9)), fence("Ab", Some(5)), fence("ac", None)]);
        let fate = |name, format| {
            let fate = rules.fate(name, format)?;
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
