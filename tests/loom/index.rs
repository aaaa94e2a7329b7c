//! Checks the table's index with loom: a reader searches while a writer adds numbers and the index grows.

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
