//! Sorting and collecting off the path of a request. The standard library compiles its sort again for each comparison,
//! and its `collect` for each iterator. These functions share their copies, and are a little slower.

use std::cmp::Ordering;
use std::iter;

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
    /// Like `collect`, but it doesn't know the length in advance.
    fn collect_cold<C: FromIterator<Self::Item>>(mut self) -> C {
        collect_from(&mut self)
    }

    /// The same for an ordered map or set, whose own `collect` sorts. It inserts the items one by one.
    fn collect_ordered<C: Default + Extend<Self::Item>>(mut self) -> C {
        insert_from(&mut self)
    }

    /// The items in their order, each of them once.
    fn collect_distinct(self) -> Vec<Self::Item>
    where
        Self::Item: Ord,
    {
        let mut items: Vec<_> = self.collect_cold();
        items.sort_cold();
        items.dedup();
        items
    }
}

impl<I: Iterator> CollectCold for I {}

/// Only the `next` of an iterator. A `dyn Iterator` would compile its other methods too.
trait Next<T> {
    fn next_item(&mut self) -> Option<T>;
}

impl<I: Iterator> Next<I::Item> for I {
    fn next_item(&mut self) -> Option<I::Item> {
        self.next()
    }
}

#[inline(never)]
fn collect_from<T, C: FromIterator<T>>(items: &mut dyn Next<T>) -> C {
    iter::from_fn(|| items.next_item()).collect()
}

#[inline(never)]
fn insert_from<T, C: Default + Extend<T>>(items: &mut dyn Next<T>) -> C {
    let mut collection = C::default();
    collection.extend(iter::from_fn(|| items.next_item()));
    collection
}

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
    use std::collections::{BTreeMap, BTreeSet};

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
    fn collecting_keeps_the_order_and_ends_at_the_first_error() {
        let cold: Vec<_> = pairs(100, 3).into_iter().collect_cold();
        assert_eq!(cold, pairs(100, 3));

        let mut texts = ["1", "x", "3"].into_iter();
        let numbers: Result<Vec<u8>, _> = texts.by_ref().map(str::parse::<u8>).collect_cold();
        assert!(numbers.is_err());
        assert_eq!(texts.next(), Some("3"));
    }

    #[test]
    fn distinct_items_are_those_of_an_ordered_set() {
        let keys = || pairs(100, 3).into_iter().map(|pair| pair.0);
        assert_eq!(
            keys().collect_distinct(),
            Vec::from_iter(BTreeSet::from_iter(keys()))
        );
    }

    #[test]
    fn the_last_value_of_a_key_wins_as_in_collect() {
        let cold: BTreeMap<_, _> = pairs(100, 3).into_iter().collect_ordered();
        assert_eq!(cold, BTreeMap::from_iter(pairs(100, 3)));
    }
}
