//! Checks the table's index with loom: a reader searches while a writer adds or removes numbers.

#[path = "../../src/fence/table/index.rs"]
mod index;

use fencegate_loom::base;
use loom::sync::Arc;
use loom::sync::atomic::{AtomicBool, Ordering};

use self::index::Index;

#[test]
fn a_reader_finds_every_older_number_and_sees_the_entry_of_a_new_one() {
    // The fourth number makes the index grow.
    for new in [1, 3] {
        loom::model(move || {
            let shared = Arc::new((Index::with_room_for(0), AtomicBool::new(false)));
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

/// Whether a reader has missed a number that a removal moves.
fn misses(find: fn(&Index) -> Option<()>) -> bool {
    let missed = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
    let noted = missed.clone();
    loom::model(move || {
        let index = Arc::new(Index::with_room_for(0));
        (0..2).for_each(|number| index.add(number, |_| 0));
        let writer = loom::thread::spawn({
            let index = Arc::clone(&index);
            move || index.remove(0, |_| 0)
        });
        noted.fetch_or(find(&index).is_none(), Ordering::Relaxed);
        writer.join().unwrap();
    });
    missed.load(Ordering::Relaxed)
}

#[test]
fn only_the_sure_search_finds_a_number_that_moves() {
    assert!(misses(|index| index.find(0, |number| (number == 1).then_some(()))));
    assert!(!misses(|index| index.find_surely(0, |number| (number == 1).then_some(()))));
}
