//! Data that is computed once for a long list of rules, so that a request need not look at every rule: an index, a few
//! representative rules (*samples*), and cached comparisons with earlier lists. The results are the same without them.

use std::collections::HashSet;
use std::hash::Hash;
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;

use super::index::{IndexField, IndexValue, LINEAR_SEARCH_MAX, RuleIndex};
use super::overlap::{self, RulesComparison};
use super::{AnyRule, UnmatchedPolicy};

/// The precomputed data of one list of rules. Each method must be called with that same list.
#[derive(Debug, Default)]
pub(crate) struct RuleShortcuts {
    precomputed: OnceLock<Arc<PrecomputedRules>>,
}

#[derive(Debug)]
struct PrecomputedRules {
    index: RuleIndex,
    samples: Vec<usize>,
    /// Cached comparisons with earlier lists. After a reload, every open session compares its old rules with these.
    comparisons: Mutex<Vec<(Weak<PrecomputedRules>, RulesComparison)>>,
}

impl RuleShortcuts {
    /// Computes the shortcuts. Of all rules with an equal `kind`, the first becomes a sample.
    pub(super) fn make<'r, R: AnyRule, K: Hash + Eq>(&self, rules: &'r [R], kind: impl Fn(&'r R) -> K) {
        if rules.len() <= LINEAR_SEARCH_MAX {
            return;
        }
        self.precomputed.get_or_init(|| {
            let constraints: Vec<_> = rules.iter().map(AnyRule::constraints).collect();
            let mut kinds = HashSet::new();
            Arc::new(PrecomputedRules {
                index: RuleIndex::new(&constraints),
                samples: (0..rules.len())
                    .filter(|at| kinds.insert(kind(&rules[*at])))
                    .collect(),
                comparisons: Mutex::default(),
            })
        });
    }

    /// Finds the first rule for which `try_on` returns `Some`, and returns that result. The last call of `try_on` is
    /// always for that rule. `value_of` gives the request's value for a field.
    #[inline]
    pub(super) fn first<'r, 'a, R, T>(
        &self,
        rules: &'r [R],
        value_of: impl Fn(&IndexField) -> IndexValue<'a>,
        mut try_on: impl FnMut(&'r R) -> Option<T>,
    ) -> Option<T> {
        let Some(precomputed) = self.precomputed.get() else {
            return rules.iter().find_map(try_on);
        };
        let mut last = None;
        let first = precomputed.index.first(value_of, |at| {
            last = try_on(&rules[at]);
            last.is_some()
        })?;
        last.or_else(|| try_on(&rules[first]))
    }

    /// At least one rule of each kind, in order.
    pub(super) fn samples<'r, R>(&'r self, rules: &'r [R]) -> impl Iterator<Item = &'r R> + Clone {
        let (samples, all) = match self.precomputed.get() {
            Some(precomputed) => (&precomputed.samples[..], &[][..]),
            None => (&[][..], rules),
        };
        samples.iter().map(|at| &rules[*at]).chain(all)
    }

    /// Compares two lists, each with its policy for unmatched writes. The result is cached for the list `old`, whose
    /// shortcuts are `before`.
    pub(super) fn compare<R: AnyRule>(
        &self,
        before: &Self,
        [new, old]: [(&[R], UnmatchedPolicy); 2],
    ) -> RulesComparison {
        let (Some(precomputed), Some(before)) = (self.precomputed.get(), before.precomputed.get()) else {
            return overlap::compare(new, old);
        };
        let before = Arc::downgrade(before);
        if let Some((_, comparison)) = precomputed
            .comparisons
            .lock()
            .iter()
            .find(|(one, _)| one.ptr_eq(&before))
        {
            return *comparison;
        }
        // The mutex is not held here, because other sessions need other comparisons in the meantime.
        let comparison = overlap::compare(new, old);
        let mut comparisons = precomputed.comparisons.lock();
        comparisons.retain(|(earlier, _)| earlier.strong_count() > 0);
        comparisons.push((before, comparison));
        comparison
    }
}
