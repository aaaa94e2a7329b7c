//! The file ledger without disk faults: marks, resets, pages, the lock, the marker and the first start.

use crate::stores::ledger;
use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::stores::ledger::{
    SETTLE, all_marks, change, fast_folder, mark, open, open_with, raise, reset, submit,
};
use fencegate::internals::marks::ledger::file::{FileLedger, FileOpenError};
use fencegate::internals::marks::ledger::memory::MemoryLedger;
use fencegate::internals::marks::ledger::{Ledger, LedgerError};

#[test]
fn a_raised_mark_is_found_after_the_next_start() {
    let folder = tempfile::tempdir().unwrap();
    let first = open(folder.path()).unwrap();
    assert!(first.marks.is_empty());
    change(&first.ledger, raise("bucket/orders", 34)).unwrap();
    drop(first);
    let second = open(folder.path()).unwrap();
    assert_eq!(second.marks, [("bucket/orders".to_owned(), 34)].into());
}

#[test]
fn a_raise_never_lowers_also_within_one_batch() {
    let folder = fast_folder();
    let opened = open(folder.path()).unwrap();
    let responses = [5, 9, 7, 9, 1].map(|token| submit(&opened.ledger, raise("a", token)));
    for response in responses {
        response.recv().unwrap().unwrap();
    }
    change(&opened.ledger, raise("a", 8)).unwrap();
    assert_eq!(all_marks(&opened.ledger), [("a".to_owned(), 9)].into());
    drop(opened);
    assert_eq!(open(folder.path()).unwrap().marks, [("a".to_owned(), 9)].into());
}

#[test]
fn a_reset_lowers_and_is_in_the_trail_newest_first_after_a_restart() {
    let folder = fast_folder();
    let opened = open(folder.path()).unwrap();
    change(&opened.ledger, raise("a", 90)).unwrap();
    change(&opened.ledger, reset("a", 3, "restored")).unwrap();
    change(&opened.ledger, reset("b", 4, "second")).unwrap();
    drop(opened);
    let opened = open(folder.path()).unwrap();
    assert_eq!(opened.marks, [("a".to_owned(), 3), ("b".to_owned(), 4)].into());
    change(&opened.ledger, reset("a", 5, "third")).unwrap();
    let trail = opened.ledger.audit_trail(2).unwrap();
    let entries: Vec<_> = trail
        .iter()
        .map(|entry| {
            (
                entry.sequence,
                entry.name.as_str(),
                entry.mark,
                entry.audit.reason.as_str(),
            )
        })
        .collect();
    assert_eq!(entries, [(2, "a", mark(5), "third"), (1, "b", mark(4), "second")]);
    assert_eq!(trail[0].audit.from, "99");
    assert_eq!(trail[0].audit.by, "127.0.0.1:5");
}

fn scan_pages_in_the_order_of_bytes(ledger: &dyn Ledger) {
    for name in ["b/1", "a/2", "a/10", "a/1", "a", "é"] {
        change(ledger, raise(name, 1)).unwrap();
    }
    let names = |prefix: &str, after: Option<&str>, limit| -> Vec<String> {
        let found = ledger.scan(prefix, after, limit).unwrap();
        found.into_iter().map(|(name, _)| name).collect()
    };
    assert_eq!(names("", None, 99), ["a", "a/1", "a/10", "a/2", "b/1", "é"]);
    assert_eq!(names("a/", None, 2), ["a/1", "a/10"]);
    assert_eq!(names("a/", Some("a/10"), 2), ["a/2"]);
    assert_eq!(names("a/", Some("Z"), 9), ["a/1", "a/10", "a/2"]);
    assert!(names("a/", Some("b"), 9).is_empty());
    assert!(names("", None, 0).is_empty());
}

#[test]
fn the_file_is_scanned_in_pages() {
    let folder = fast_folder();
    scan_pages_in_the_order_of_bytes(&open(folder.path()).unwrap().ledger);
}

#[test]
fn memory_is_scanned_in_the_same_pages() {
    scan_pages_in_the_order_of_bytes(&MemoryLedger::new());
}

#[test]
fn memory_raises_resets_and_closes_like_the_file() {
    let ledger = MemoryLedger::new();
    change(&ledger, raise("a", 9)).unwrap();
    change(&ledger, raise("a", 8)).unwrap();
    assert_eq!(all_marks(&ledger), [("a".to_owned(), 9)].into());
    change(&ledger, reset("a", 2, "why")).unwrap();
    assert_eq!(all_marks(&ledger), [("a".to_owned(), 2)].into());
    assert_eq!(ledger.audit_trail(9).unwrap()[0].audit.reason, "why");
    let last = submit(&ledger, raise("a", 3));
    ledger.close(true).unwrap();
    last.recv().unwrap().unwrap();
    assert!(matches!(change(&ledger, raise("a", 4)), Err(LedgerError::Closed)));
}

fn done_may_take_the_lock_that_submit_is_called_under(ledger: &dyn Ledger) {
    let lock = Arc::new(Mutex::new(0));
    let (entries, response) = std::sync::mpsc::channel();
    let held = lock.lock().unwrap();
    let lock_in_callback = lock.clone();
    ledger.submit(
        raise("a", 1),
        Box::new(move |result| {
            *lock_in_callback.lock().unwrap() += 1;
            entries.send(result).unwrap();
        }),
    );
    drop(held);
    response.recv_timeout(Duration::from_secs(60)).unwrap().unwrap();
    assert_eq!(*lock.lock().unwrap(), 1);
}

#[test]
fn done_never_comes_on_the_submitting_thread() {
    let folder = fast_folder();
    let opened = open(folder.path()).unwrap();
    done_may_take_the_lock_that_submit_is_called_under(&opened.ledger);
    done_may_take_the_lock_that_submit_is_called_under(&MemoryLedger::new());
    opened.ledger.close(true).unwrap();
    // A closed ledger also answers from its own thread.
    let lock = Arc::new(Mutex::new(()));
    let held = lock.lock().unwrap();
    let lock_in_callback = lock.clone();
    let (entries, response) = std::sync::mpsc::channel();
    opened.ledger.submit(
        raise("a", 2),
        Box::new(move |result| {
            let _held = lock_in_callback.lock().unwrap();
            entries.send(result).unwrap();
        }),
    );
    drop(held);
    let result = response.recv_timeout(Duration::from_secs(60)).unwrap();
    assert!(matches!(result, Err(LedgerError::Closed)));
}

#[test]
fn a_panicking_done_harms_no_other() {
    let folder = fast_folder();
    let opened = open(folder.path()).unwrap();
    opened
        .ledger
        .submit(raise("a", 1), Box::new(|_| panic!("on purpose")));
    change(&opened.ledger, raise("a", 2)).unwrap();
    assert_eq!(all_marks(&opened.ledger)["a"], 2);
}

#[test]
fn raises_that_wait_at_the_same_time_share_commits() {
    let folder = tempfile::tempdir().unwrap();
    let commits = Arc::new(AtomicUsize::new(0));
    let counted = commits.clone();
    let on_commit = Arc::new(move |_| {
        counted.fetch_add(1, Ordering::Relaxed);
    });
    let (ledger, _) = FileLedger::open(folder.path(), SETTLE, on_commit, &mut |_, _| ()).unwrap();
    let responses: Vec<_> = (0..2000)
        .map(|n| submit(&ledger, raise(&format!("r/{n}"), 1)))
        .collect();
    for response in responses {
        response.recv().unwrap().unwrap();
    }
    let commits = commits.load(Ordering::Relaxed);
    assert!((1..500).contains(&commits), "{commits} commits for 2000 raises");
    assert_eq!(all_marks(&ledger).len(), 2000);
}

#[test]
fn a_first_start_counts_as_clean_and_a_drop_as_unclean() {
    let folder = fast_folder();
    let first = open(folder.path()).unwrap();
    assert!(first.found.clean);
    assert_eq!(first.found.settle_after, Duration::ZERO);
    drop(first);
    let second = open(folder.path()).unwrap();
    assert!(!second.found.clean);
    assert_eq!(second.found.settle_after, SETTLE);
    second.ledger.close(true).unwrap();
    drop(second);
    assert!(open(folder.path()).unwrap().found.clean);
}

#[test]
fn close_without_clean_is_found_as_unclean() {
    let folder = fast_folder();
    let opened = open(folder.path()).unwrap();
    let last = submit(&opened.ledger, raise("a", 1));
    opened.ledger.close(false).unwrap();
    last.recv().unwrap().unwrap();
    drop(opened);
    let opened = open(folder.path()).unwrap();
    assert!(!opened.found.clean);
    assert_eq!(opened.marks["a"], 1);
}

#[test]
fn what_is_queued_at_a_close_is_committed_and_later_submits_are_refused() {
    let folder = fast_folder();
    let opened = open(folder.path()).unwrap();
    let responses: Vec<_> = (1..100).map(|t| submit(&opened.ledger, raise("a", t))).collect();
    opened.ledger.close(true).unwrap();
    for response in responses {
        response.recv().unwrap().unwrap();
    }
    assert!(matches!(
        change(&opened.ledger, raise("a", 100)),
        Err(LedgerError::Closed)
    ));
    assert!(matches!(
        opened.ledger.scan("", None, 1),
        Err(LedgerError::Closed)
    ));
    assert!(matches!(
        opened.ledger.note_settle_after(SETTLE),
        Err(LedgerError::Closed)
    ));
    drop(opened);
    assert_eq!(open(folder.path()).unwrap().marks["a"], 99);
}

#[test]
fn the_longest_settle_after_is_inherited_until_the_note_settle_after() {
    let folder = fast_folder();
    drop(open_with(folder.path(), Duration::from_secs(60)).unwrap());
    // This run ends uncleanly during its wait, so the next run must still wait 60 s.
    drop(open_with(folder.path(), Duration::from_millis(1)).unwrap());
    let third = open_with(folder.path(), Duration::from_millis(5)).unwrap();
    assert_eq!(third.found.settle_after, Duration::from_secs(60));
    third
        .ledger
        .note_settle_after(Duration::from_micros(4_001))
        .unwrap();
    drop(third);
    let fourth = open_with(folder.path(), Duration::from_millis(1)).unwrap();
    assert!(!fourth.found.clean);
    assert_eq!(
        fourth.found.settle_after,
        Duration::from_millis(5),
        "rounded up, never down"
    );
    fourth.ledger.close(true).unwrap();
    drop(fourth);
    // After a clean stop, the old value has no effect.
    drop(open_with(folder.path(), Duration::from_millis(2)).unwrap());
    let sixth = open_with(folder.path(), Duration::from_millis(1)).unwrap();
    assert_eq!(sixth.found.settle_after, Duration::from_millis(2));
}

#[test]
fn a_second_instance_is_refused_and_told_the_folder() {
    let folder = fast_folder();
    let first = open(folder.path()).unwrap();
    let refusal = open(folder.path()).err().unwrap();
    assert!(matches!(refusal, FileOpenError::InUse { .. }), "{refusal}");
    assert!(
        refusal.to_string().contains(folder.path().to_str().unwrap()),
        "{refusal}"
    );
    change(&first.ledger, raise("a", 1)).unwrap();
    drop(first);
    assert_eq!(open(folder.path()).unwrap().marks["a"], 1);
}

#[test]
fn a_second_instance_is_refused_also_while_the_marks_are_elsewhere() {
    let folder = fast_folder();
    let first = open(folder.path()).unwrap();
    fs::rename(folder.path().join("marks"), folder.path().join("elsewhere")).unwrap();
    let refusal = open(folder.path()).err().unwrap();
    assert!(matches!(refusal, FileOpenError::InUse { .. }), "{refusal}");
    drop(first);
}

#[test]
fn a_lock_file_left_behind_means_nothing() {
    let folder = fast_folder();
    fs::write(folder.path().join("lock"), "").unwrap();
    drop(open(folder.path()).unwrap());
    assert!(open(folder.path()).is_ok());
}

#[test]
fn missing_folders_are_made() {
    let folder = fast_folder();
    let deep = folder.path().join("a/b/c");
    drop(open(&deep).unwrap());
    assert!(deep.join("marks").is_file());
    let file = folder.path().join("file");
    fs::write(&file, "").unwrap();
    let refusal = open(&file).err().unwrap();
    assert!(matches!(refusal, FileOpenError::Io { .. }), "{refusal}");
}

/// Makes a store with one mark, and closes it.
fn make_used_store(folder: &Path) {
    change(&open(folder).unwrap().ledger, raise("a", 1)).unwrap();
}

#[test]
fn a_first_start_that_broke_off_at_any_step_is_made_again() {
    let complete = fast_folder();
    drop(open(complete.path()).unwrap());
    let store = fs::read(complete.path().join("marks")).unwrap();
    // The folder has only the lock file, or also an unfinished new file of any length.
    for len in [
        None,
        Some(0),
        Some(1),
        Some(512),
        Some(4096),
        Some(5000),
        Some(store.len()),
    ] {
        let folder = fast_folder();
        fs::write(folder.path().join("lock"), "").unwrap();
        if let Some(len) = len {
            fs::write(folder.path().join("marks.new"), &store[..len]).unwrap();
        }
        let opened = open(folder.path()).unwrap();
        assert!(opened.found.clean && opened.marks.is_empty(), "{len:?}");
        assert!(!folder.path().join("marks.new").exists(), "{len:?}");
    }
    // The new file was renamed, but the lock file doesn't say yet that the store exists.
    let folder = fast_folder();
    fs::write(folder.path().join("lock"), "").unwrap();
    fs::write(folder.path().join("marks"), &store).unwrap();
    assert!(open(folder.path()).unwrap().marks.is_empty());
    assert!(!fs::read(folder.path().join("lock")).unwrap().is_empty());
}

#[test]
fn marks_that_are_gone_from_a_used_folder_stop_the_start() {
    for half_written in [false, true] {
        let folder = fast_folder();
        make_used_store(folder.path());
        if half_written {
            fs::write(folder.path().join("lock"), "i").unwrap();
        }
        fs::remove_file(folder.path().join("marks")).unwrap();
        // An unfinished new file doesn't change the result.
        fs::write(folder.path().join("marks.new"), "x").unwrap();
        for _ in 0..2 {
            let refusal = open(folder.path()).err().unwrap();
            assert!(matches!(refusal, FileOpenError::Missing { .. }), "{refusal}");
            let text = refusal.to_string();
            assert!(
                text.contains(folder.path().join("marks").to_str().unwrap()),
                "{text}"
            );
            assert!(text.contains("move the folder away"), "{text}");
        }
    }
}

#[test]
fn an_empty_marks_file_stops_the_start() {
    let folder = fast_folder();
    make_used_store(folder.path());
    fs::write(folder.path().join("marks"), "").unwrap();
    assert!(matches!(open(folder.path()), Err(FileOpenError::Missing { .. })));
    fs::write(folder.path().join("lock"), "").unwrap();
    assert!(matches!(open(folder.path()), Err(FileOpenError::Missing { .. })));
}

#[test]
fn an_unfinished_new_file_is_removed() {
    let folder = fast_folder();
    make_used_store(folder.path());
    fs::write(folder.path().join("marks.new"), "half a copy").unwrap();
    assert_eq!(open(folder.path()).unwrap().marks["a"], 1);
    assert!(!folder.path().join("marks.new").exists());
}

#[test]
fn a_file_that_is_no_store_is_refused_with_the_way_out() {
    let folder = fast_folder();
    make_used_store(folder.path());
    let file = folder.path().join("marks");
    let mut bytes = fs::read(&file).unwrap();
    bytes[0] ^= 1;
    fs::write(&file, &bytes).unwrap();
    let refusal = open(folder.path()).err().unwrap();
    assert!(matches!(refusal, FileOpenError::Damaged { .. }), "{refusal}");
    assert!(
        refusal.to_string().contains("never put back an older copy"),
        "{refusal}"
    );
}

#[test]
fn the_file_stays_small_under_many_raises() {
    let folder = fast_folder();
    let opened = open(folder.path()).unwrap();
    let raises: u128 = if ledger::is_long_run() { 1_000_000 } else { 50_000 };
    let mut responses = Vec::new();
    for token in 1..=raises {
        let name = format!("bucket/resource-{:04}", token % 1000);
        responses.push(submit(&opened.ledger, raise(&name, token)));
        if responses.len() == 128 {
            for response in responses.drain(..) {
                response.recv().unwrap().unwrap();
            }
        }
    }
    for response in responses {
        response.recv().unwrap().unwrap();
    }
    let size = fs::metadata(folder.path().join("marks")).unwrap().len();
    println!("{raises} raises on 1000 names: {size} bytes");
    assert!(size < 8 << 20, "{size} bytes");
}
