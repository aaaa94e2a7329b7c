//! Checks the table's index with loom: a reader searches while a writer adds or removes numbers. And
//! checks the fast path of an entry that leaves the table.

#[allow(dead_code)]
#[path = "../../src/decide/fence/fast_path.rs"]
mod fast_path;
#[path = "../../src/decide/fence/table/index.rs"]
mod index;

use loom::sync::Arc;
use loom::sync::atomic::{AtomicBool, Ordering};

use self::fast_path::{Claim, FastPath};
use self::index::EntryIndex;
use crate::base::Token;

#[test]
fn a_reader_finds_every_older_number_and_sees_the_entry_of_a_new_one() {
    // The fourth number makes the index grow.
    for new in [1, 3] {
        loom::model(move || {
            let shared = Arc::new((EntryIndex::with_room_for(0), AtomicBool::new(false)));
            let (index, has_entry) = &*shared;
            (0..new).for_each(|number| index.add(number, |_| 0));
            let reader = loom::thread::spawn({
                let shared = Arc::clone(&shared);
                move || {
                    let (index, has_entry) = &*shared;
                    let finds = |wanted| index.find(0, |number| (number == wanted).then_some(())).is_some();
                    assert!(finds(new - 1));
                    assert!(!finds(new) || has_entry.load(Ordering::Relaxed));
                }
            });
            has_entry.store(true, Ordering::Relaxed);
            index.add(new, |_| 0);
            reader.join().unwrap();
        });
    }
}

fn explore(scenario: impl Fn() + Sync + Send + 'static) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = builder.preemption_bound.or(Some(2));
    builder.check(scenario);
}

/// Whether a reader has missed a number that a removal moves.
fn misses(find: fn(&EntryIndex) -> Option<()>) -> bool {
    let missed = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
    let noted = missed.clone();
    explore(move || {
        let index = Arc::new(EntryIndex::with_room_for(0));
        (0..2).for_each(|number| index.add(number, |_| 0));
        let reader = loom::thread::spawn({
            let index = Arc::clone(&index);
            move || find(&index)
        });
        index.remove(0, |_| 0);
        noted.fetch_or(reader.join().unwrap().is_none(), Ordering::Relaxed);
    });
    missed.load(Ordering::Relaxed)
}

#[test]
fn only_the_sure_search_finds_a_number_that_moves() {
    assert!(misses(|index| index.find(0, |number| (number == 1).then_some(()))));
    assert!(!misses(
        |index| index.find_surely(0, |number| (number == 1).then_some(()))
    ));
}

/// A write that has found its fence without a pin, while the fence leaves and its fast path opens for another
/// resource with the same token.
#[test]
fn a_write_never_commits_at_a_fast_path_that_has_retired() {
    const TOKEN: Token = Token(7);
    explore(|| {
        let fast_path = Arc::new(FastPath::new(Some(TOKEN)));
        let generation = fast_path.touch();
        let write = loom::thread::spawn({
            let fast_path = Arc::clone(&fast_path);
            move || fast_path.commit(Claim::Token(TOKEN), generation)
        });
        fast_path.mark_idle();
        let has_left = fast_path.retire();
        if has_left {
            fast_path.renew();
            fast_path.shut();
            fast_path.open(Some(TOKEN), true);
        }
        assert_ne!(write.join().unwrap(), has_left);
    });
}

#[test]
fn a_fast_path_that_was_touched_in_time_does_not_retire() {
    loom::model(|| {
        let fast_path = Arc::new(FastPath::new(Some(Token(7))));
        fast_path.mark_idle();
        let sweeper = loom::thread::spawn({
            let fast_path = Arc::clone(&fast_path);
            move || fast_path.retire()
        });
        assert_ne!(fast_path.touch().is_some(), sweeper.join().unwrap());
    });
}
