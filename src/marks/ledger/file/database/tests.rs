//! Tests that the database of the marks detects records which were changed from outside.

use std::path::Path;

use redb::ReadableTable as _;

use super::{HEAD, HeadRecord, JournalEdit, MARKS, MarksDatabase, MarksFileError, put_head, seal_mark};
use crate::base::{Token, TokenFormat};
use crate::marks::ledger::{Mark, MarkChange};

fn mark(token: u128) -> Mark {
    Mark {
        token: Token(token),
        format: TokenFormat::Integer,
        raised_at_ms: 0,
    }
}

/// A database with the marks a=1 and b=2, and its head.
fn two_marks(path: &Path) -> (MarksDatabase, HeadRecord) {
    let store = MarksDatabase::create(path, &HeadRecord::default()).unwrap();
    let raises = [("a", 1), ("b", 2)].map(|(name, token)| MarkChange::Raise {
        name: name.into(),
        mark: mark(token),
    });
    let head = store
        .commit(&HeadRecord::default(), raises.iter(), None, &JournalEdit::Keep)
        .ok()
        .unwrap();
    (store, head)
}

/// Changes the tables directly, in a valid transaction of redb. Returns whether the database is refused afterwards.
fn refused_after(change: impl FnOnce(&redb::WriteTransaction, HeadRecord)) -> bool {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("store");
    let (store, head) = two_marks(&path);
    let txn = store.database.begin_write().unwrap();
    change(&txn, head);
    txn.commit().unwrap();
    store.close().unwrap();
    match MarksDatabase::open(&path, &mut |_, _| ()) {
        Ok((_, found)) => {
            assert_eq!(found, head);
            false
        }
        Err(MarksFileError::Damaged(_)) => true,
        Err(other) => panic!("{other}"),
    }
}

#[test]
fn records_that_vanished_or_were_replaced_are_found() {
    assert!(!refused_after(|_, _| ()));
    assert!(refused_after(|txn, _| {
        txn.open_table(MARKS).unwrap().remove(b"a".as_slice()).unwrap();
    }));
    assert!(refused_after(|txn, _| {
        let older = seal_mark(b"b", &mark(1));
        txn.open_table(MARKS)
            .unwrap()
            .insert(b"b".as_slice(), older.bytes.as_slice())
            .unwrap();
    }));
    assert!(refused_after(|txn, _| {
        let more = seal_mark(b"c", &mark(1));
        txn.open_table(MARKS)
            .unwrap()
            .insert(b"c".as_slice(), more.bytes.as_slice())
            .unwrap();
    }));
    // A valid record under another name.
    assert!(refused_after(|txn, _| {
        let mut table = txn.open_table(MARKS).unwrap();
        let a = table.get(b"a".as_slice()).unwrap().unwrap().value().to_vec();
        table.insert(b"b".as_slice(), a.as_slice()).unwrap();
    }));
    assert!(refused_after(|txn, _| {
        txn.open_table(HEAD).unwrap().remove(()).unwrap();
    }));
    assert!(refused_after(|txn, _| {
        txn.delete_table(MARKS).unwrap();
    }));
}

#[test]
fn a_commit_older_than_the_witness_is_found() {
    assert!(refused_after(|txn, head| {
        let older = HeadRecord {
            sequence: head.sequence - 1,
            ..head
        };
        put_head(txn, &older).unwrap();
    }));
}

/// `contributing/marks.md` says what each page is for.
#[test]
fn a_raise_in_a_small_store_writes_seven_pages() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("store");
    let (store, mut head) = two_marks(&path);
    let mut changed_pages = |token| {
        let name = "a".into();
        let mark = mark(token);
        let raise = MarkChange::Raise { name, mark };
        let before = std::fs::read(&path).unwrap();
        head = store
            .commit(&head, [&raise].into_iter(), None, &JournalEdit::Keep)
            .ok()
            .unwrap();
        let after = std::fs::read(&path).unwrap();
        let pages = before.chunks(4096).zip(after.chunks(4096));
        pages.filter(|(before, after)| before != after).count()
    };
    let counts: Vec<_> = (10..40).map(&mut changed_pages).collect();
    assert_eq!(counts[20..], [7; 10]);
}
