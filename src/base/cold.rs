//! Sorting off the path of a request. The standard library compiles its whole sort again for each type and each
//! comparison, also to collect a `BTreeMap`. These functions share one copy, and are a little slower.

use std::cmp::Ordering;

/// Stable sorts, like those of a slice.
pub(crate) trait SortCold<T> {
    fn sort_cold_by(&mut self, compare: impl Fn(&T, &T) -> Ordering);

    fn sort_cold_by_key<K: Ord>(&mut self, key: impl Fn(&T) -> K) {
        self.sort_cold_by(|one, other| key(one).cmp(&key(other)));
    }

    fn sort_cold(&mut self)
    where
        T: Ord,
    {
        self.sort_cold_by(T::cmp);
    }
}

impl<T> SortCold<T> for [T] {
    fn sort_cold_by(&mut self, compare: impl Fn(&T, &T) -> Ordering) {
        let sources = sorted_indices(self.len(), &|one, other| compare(&self[one], &self[other]));
        permute(sources, &mut |one, other| self.swap(one, other));
    }
}

pub(crate) trait CollectCold: Iterator + Sized {
    /// Like `collect`, for an ordered map or set. It inserts the items one by one.
    fn collect_cold<C: Default + Extend<Self::Item>>(self) -> C {
        let mut collection = C::default();
        collection.extend(self);
        collection
    }
}

impl<I: Iterator> CollectCold for I {}

fn sorted_indices(len: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut indices: Vec<usize> = (0..len).collect();
    indices.sort_by(|one, other| compare(*one, *other));
    indices
}

/// Brings the item at `sources[at]` to `at`. A place that is done names itself.
fn permute(mut sources: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..sources.len() {
        let mut at = start;
        loop {
            let source = std::mem::replace(&mut sources[at], at);
            if source == start {
                break;
            }
            swap(at, source);
            at = source;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Keys with many repeats, each with its first place.
    fn pairs(len: usize, seed: usize) -> Vec<(usize, usize)> {
        (0..len).map(|at| ((at * at * 31 + at * seed) % 17, at)).collect()
    }

    #[test]
    fn the_order_is_that_of_the_standard_stable_sort() {
        for len in (0..40).chain([1000]) {
            for seed in 0..17 {
                let (mut cold, mut standard) = (pairs(len, seed), pairs(len, seed));
                cold.sort_cold_by_key(|pair| pair.0);
                standard.sort_by_key(|pair| pair.0);
                assert_eq!(cold, standard);
            }
        }
    }

    #[test]
    fn the_last_value_of_a_key_wins_as_in_collect() {
        let cold: BTreeMap<_, _> = pairs(100, 3).into_iter().collect_cold();
        assert_eq!(cold, BTreeMap::from_iter(pairs(100, 3)));
    }
}
