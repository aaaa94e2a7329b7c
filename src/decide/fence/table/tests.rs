//! Tests of the table of fences: each resource has exactly one fence, and only unmarked or idle fences are removed.

use std::sync::Barrier;

use super::index::EntryIndex;
use super::{FenceHandle, FenceTable, FenceTableBuilder, FenceUsage, SHARDS, TableShard};
use crate::base::Token;
use crate::decide::fence::Claim;

fn empty() -> FenceTable<()> {
    FenceTableBuilder::default().build()
}

fn mark_of(table: &FenceTable<()>, name: &str) -> Option<u128> {
    Some(table.get(table.key(name))?.fast_path.mark()?.0)
}

/// Raises the mark by one, or sets it to one.
fn raise(fence: &FenceHandle<'_, ()>) {
    let _locked = fence.active();
    fence.fast_path.shut();
    fence.fast_path.open(
        Some(Token(fence.fast_path.mark().map_or(1, |mark| mark.0 + 1))),
        true,
    );
}

#[test]
fn of_several_loaded_marks_the_highest_stays() {
    let mut builder = FenceTableBuilder::default();
    for step in [1, 2, 0] {
        (0..1_000).for_each(|n| builder.load(&n.to_string(), Token(n + step)));
    }
    let table = builder.build();
    assert_eq!(table.count(), 1_000);
    // These fences reuse the entries that became free.
    (1_000..5_000).for_each(|n| raise(&table.get_or_insert(table.key(&n.to_string()))));
    (0..1_000).for_each(|n| assert_eq!(mark_of(&table, &n.to_string()), Some(n + 2)));
    (1_000..5_000).for_each(|n| assert_eq!(mark_of(&table, &n.to_string()), Some(1)));
}

#[test]
fn a_unmarked_fence_leaves_with_its_last_user_and_its_entry_is_used_again() {
    let table = empty();
    for key in (0..1_000).map(|n| table.key(&n.to_string())) {
        let second = table.get_or_insert(key).clone();
        assert!(table.get(key).is_some());
        drop(second);
        assert!(table.get(key).is_none());
    }
    assert_eq!(table.count(), 0);
    assert!(table.shards.iter().flat_map(TableShard::entries).count() <= SHARDS);
}

#[test]
fn a_unmarked_fence_stays_while_it_has_an_active_state() {
    let table = empty();
    let key = table.key("a");
    *table.get_or_insert(key).active() = Some(Box::new(()));
    assert!(table.get(key).unwrap().active().take().is_some());
    assert!(table.get(key).is_none());
}

#[test]
fn users_from_before_and_after_the_first_mark_share_one_fence() {
    let table = empty();
    let key = table.key("a");
    let early = table.get_or_insert(key);
    raise(&table.get_or_insert(key));
    assert!(table.unmarked_keys().is_empty());
    raise(&table.get_or_insert(key));
    raise(&early.clone());
    raise(&early);
    drop(early);
    assert_eq!((mark_of(&table, "a"), table.count()), (Some(4), 1));
}

#[test]
fn threads_that_race_for_new_resources_lose_no_raise() {
    const THREADS: usize = 4;
    const RESOURCES: usize = 50_000;
    let table = empty();
    let together = Barrier::new(THREADS);
    let race = || {
        for n in 0..RESOURCES {
            if n % 500 == 0 {
                together.wait();
            }
            let key = table.key(&n.to_string());
            drop(table.get_or_insert(key));
            let fence = table.get_or_insert(key);
            raise(&table.get(key).unwrap());
            assert_eq!(fence.clone().key(), key);
        }
    };
    std::thread::scope(|scope| (0..THREADS).for_each(|_| drop(scope.spawn(race))));
    assert_eq!(table.count(), RESOURCES);
    (0..RESOURCES).for_each(|n| assert_eq!(mark_of(&table, &n.to_string()), Some(THREADS as u128)));
}

#[test]
fn equal_hashes_at_the_end_of_the_index_are_all_found() {
    let index = EntryIndex::with_room_for(0);
    let find = |wanted| index.find(u64::MAX, |number| (number == wanted).then_some(number));
    for number in 0..100 {
        assert_eq!(find(number), None);
        index.add(number, |_| u64::MAX);
        (0..=number).for_each(|number| assert_eq!(find(number), Some(number)));
    }
}

fn forget(table: &FenceTable<()>, name: &str) -> bool {
    let key = table.key(name);
    table.mark_idle(key, |()| false);
    matches!(table.mark_idle(key, |()| false), FenceUsage::Idle(mark) if table.remove(key, mark, |()| false))
}

#[test]
fn a_fence_that_is_pinned_committed_active_or_just_used_stays() {
    let table = empty();
    let key = table.key("a");
    let claim = Claim::Token(Token(1));
    let pinned = table.get_or_insert(key);
    raise(&pinned);
    assert!(!forget(&table, "a"));
    drop(pinned);
    let (fence, _) = table.get_unpinned(key).unwrap();
    assert!(fence.fast_path.commit(claim, None) && !forget(&table, "a") && !fence.fast_path.settle());
    *fence.active() = Some(Box::new(()));
    assert!(!forget(&table, "a"));
    *fence.active() = None;
    assert_eq!(table.mark_idle(key, |()| false), FenceUsage::Used);
    assert_eq!(table.mark_idle(key, |()| false), FenceUsage::Idle(Token(1)));
    assert!(table.get_unpinned(key).is_some() && !table.remove(key, Token(1), |()| false));
    assert!(forget(&table, "a"));
    assert_eq!(
        (table.mark_idle(key, |()| false), table.count()),
        (FenceUsage::Absent, 0)
    );
}

#[test]
fn entries_are_used_again_and_an_old_unpinned_handle_fits_none_of_their_later_fences() {
    let table = empty();
    raise(&table.get_or_insert(table.key("first")));
    let (old, generation) = table.get_unpinned(table.key("first")).unwrap();
    assert!(forget(&table, "first"));
    for n in 0..20_000 {
        raise(&table.get_or_insert(table.key(&n.to_string())));
        assert!(!old.fast_path.commit(Claim::Token(Token(1)), Some(generation)));
        assert!(old.is_removed_from_table(table.key("first").tag()));
        assert!(n < 500 || forget(&table, &(n - 500).to_string()));
    }
    (19_500..20_000).for_each(|n| assert_eq!(mark_of(&table, &n.to_string()), Some(1)));
    assert_eq!(table.count(), 500);
    assert!(table.shards.iter().flat_map(TableShard::entries).count() < 1_500);
}

#[test]
fn a_fence_is_never_made_twice_while_its_neighbours_leave() {
    let table = empty();
    std::thread::scope(|scope| {
        let churn = scope.spawn(|| {
            for name in (0..30_000).map(|n| format!("passing {n}")) {
                raise(&table.get_or_insert(table.key(&name)));
                assert!(forget(&table, &name));
            }
        });
        for round in 1.. {
            for name in (0..100).map(|n| n.to_string()) {
                raise(&table.get_or_insert(table.key(&name)));
                assert_eq!(mark_of(&table, &name), Some(round));
            }
            if churn.is_finished() {
                break;
            }
        }
    });
}
