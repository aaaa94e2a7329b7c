//! What the next run learns of the resources in use and of the sessions. Dropping a ledger is like a crash.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use super::disk::{Disk, Marker};
use super::journal::{Edit, Entry, Facts};
use super::journal_state::{JOIN_BURST, JournalState, Note, USED_MAX};
use super::record::Head;
use super::store::Store;
use super::{FileLedger, Offline};
use crate::base::{Token, TokenFormat};
use crate::decide::proof::{Leftovers, NameId, Reach, Session};
use crate::marks::ledger::{Change, Done, Found, Ledger, Mark, Sessions, StoreError, Uses};

const SETTLE: Duration = Duration::from_secs(7);

fn open(folder: &Path) -> (FileLedger, Arc<AtomicUsize>) {
    let commits = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&commits);
    let on_commit = Arc::new(move |_| _ = counted.fetch_add(1, Ordering::Relaxed));
    let (ledger, _) = FileLedger::open_as(true, folder, SETTLE, on_commit, &mut |_, _| ()).unwrap();
    (ledger, commits)
}

fn left_in(folder: &Path) -> Option<Leftovers> {
    open(folder).0.left()
}

fn start(call: impl FnOnce(Done)) -> Receiver<Result<(), StoreError>> {
    let (tell, answer) = channel();
    call(Box::new(move |result| tell.send(result).unwrap()));
    answer
}

fn finish(call: impl FnOnce(Done)) {
    start(call).recv().unwrap().unwrap();
}

fn raise(name: &str) -> Change {
    let mark = Mark {
        token: Token(5),
        format: TokenFormat::Integer,
        raised_at_ms: 0,
    };
    let name = name.into();
    Change::Raise { name, mark }
}

fn reach() -> Reach {
    Reach {
        upstream: "db".into(),
        patterns: vec!["**".into()],
        records_sessions: true,
    }
}

fn session(number: u64) -> Session {
    Session {
        upstream: "db".into(),
        identity: Some(format!("\0\"{number}").into()),
    }
}

fn complete(used: &[&str], sessions: &[u64]) -> Leftovers {
    Leftovers {
        used: Some(used.iter().copied().map(NameId::of).collect()),
        reaches: vec![reach()],
        sessions: sessions.iter().map(|number| session(*number).into()).collect(),
        is_complete: true,
    }
}

/// A run that uses this resource in this session, and crashes.
fn crash(folder: &Path, name: &str, number: u64) {
    let (ledger, _) = open(folder);
    ledger.describe(&[reach()]).unwrap();
    finish(|done| ledger.record(0, session(number), done));
    finish(|done| ledger.join(NameId::of(name), done));
}

/// Waits until the ledger has made a commit of its own after `call`.
fn until_commit(ledger: &FileLedger, call: impl FnOnce()) {
    let witness = || {
        ledger
            .shared
            .read(|store| Ok(store.disk().header()?.witness))
            .unwrap()
    };
    let (before, end) = (witness(), Instant::now() + Duration::from_secs(60));
    call();
    while witness() == before {
        assert!(Instant::now() < end, "the journal was not rewritten");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn joins_sessions_and_raises_share_a_commit_and_are_found_after_a_crash() {
    let folder = tempfile::tempdir().unwrap();
    let (ledger, commits) = open(folder.path());
    assert_eq!(ledger.left(), None);
    ledger.describe(&[reach()]).unwrap();
    finish(|done| ledger.submit(raise("a"), done));
    assert_eq!(commits.swap(0, Ordering::Relaxed), 1);
    let mut answers = Vec::new();
    ledger.together(&mut || {
        answers.push(start(|done| ledger.join(NameId::of("b"), done)));
        answers.push(start(|done| ledger.submit(raise("c"), done)));
        answers.extend((1..=20).map(|number| start(|done| ledger.record(number, session(number), done))));
    });
    answers.iter().for_each(|answer| answer.recv().unwrap().unwrap());
    // It is one, unless the machine stalls.
    assert!(commits.load(Ordering::Relaxed) <= 3);
    drop(ledger);
    let sessions: Vec<u64> = (1..=20).collect();
    assert_eq!(
        left_in(folder.path()),
        Some(complete(&["a", "b", "c"], &sessions))
    );
}

#[test]
fn an_idle_ledger_removes_what_has_left_unless_it_has_joined_again() {
    let folder = tempfile::tempdir().unwrap();
    crash(folder.path(), "earlier", 1);
    let (ledger, _) = open(folder.path());
    ledger.describe(&[reach()]).unwrap();
    for (name, number) in [("a", 2), ("b", 3)] {
        finish(|done| ledger.join(NameId::of(name), done));
        finish(|done| ledger.record(number, session(number), done));
    }
    ledger.leave(NameId::of("b"));
    finish(|done| ledger.join(NameId::of("b"), done));
    ledger.leave(NameId::of("a"));
    ledger.erase(2);
    until_commit(&ledger, || ledger.drop_left());
    drop(ledger);
    assert_eq!(left_in(folder.path()), Some(complete(&["b"], &[3])));
}

#[test]
fn crashes_in_a_row_add_up_until_a_clean_stop() {
    let folder = tempfile::tempdir().unwrap();
    crash(folder.path(), "a", 1);
    drop(open(folder.path()));
    open(folder.path()).0.close(false).unwrap();
    crash(folder.path(), "b", 2);
    let (ledger, _) = open(folder.path());
    assert_eq!(ledger.left(), Some(complete(&["a", "b"], &[1, 2])));
    ledger.close(true).unwrap();
    let late = start(|done| ledger.join(NameId::of("a"), done));
    assert!(matches!(late.recv(), Ok(Err(StoreError::Closed))));
    drop(ledger);
    assert_eq!(left_in(folder.path()), None);
    assert_eq!(left_in(folder.path()).unwrap().used, Some([].into()));
}

#[test]
fn the_reaches_of_one_run_say_nothing_of_a_run_without_any() {
    let folder = tempfile::tempdir().unwrap();
    let (ledger, _) = open(folder.path());
    finish(|done| ledger.join(NameId::of("a"), done));
    drop(ledger);
    crash(folder.path(), "b", 1);
    let left = Leftovers {
        is_complete: false,
        ..complete(&["a", "b"], &[1])
    };
    assert_eq!(left_in(folder.path()), Some(left));
}

#[test]
fn after_a_run_that_kept_no_record_all_wait_and_the_sessions_still_count() {
    let commit = |folder: &Path, head_of: fn(Head) -> Head, edit: &Edit| {
        let (store, head) = Store::open(&folder.join("marks"), &mut |_, _| ()).unwrap();
        assert!(store.commit(&head_of(head), [].iter(), None, edit).is_ok());
    };
    type Meddling<'c> = &'c dyn Fn(&Path);
    let others: [(&str, Meddling<'_>); 6] = [
        ("a commit of an older version", &|folder| {
            commit(
                folder,
                |head| Head {
                    journal: None,
                    ..head
                },
                &Edit::Keep,
            );
        }),
        ("an older version on a full disk", &|folder| {
            let (sequence, settle_ms) = (1000, 7001);
            let disk = Disk::open(&folder.join("marks")).unwrap();
            disk.mark_unclean(Marker { sequence, settle_ms }).unwrap();
        }),
        ("an entry that doesn't belong", &|folder| {
            let facts = Facts {
                are_all_used: false,
                is_complete: true,
                reaches: Vec::new(),
                sessions: Vec::new(),
            };
            let edit = Edit::Add(Entry::new(&facts, [].iter()));
            commit(
                folder,
                |head| Head {
                    journal: None,
                    ..head
                },
                &edit,
            );
        }),
        ("a program without a keeper", &|folder| {
            FileLedger::open(folder, SETTLE, Arc::new(|_| ()), &mut |_, _| ()).unwrap();
        }),
        ("an import", &|folder| {
            let (offline, contents) = Offline::open(folder).unwrap();
            let (clean, settle_after) = (false, SETTLE);
            assert_eq!(contents.found, Found { clean, settle_after });
            offline.change(&[raise("b")], contents.found).unwrap();
        }),
        ("a lost lock file", &|folder| {
            std::fs::remove_file(folder.join("lock")).unwrap()
        }),
    ];
    for (what, other) in others {
        let folder = tempfile::tempdir().unwrap();
        crash(folder.path(), "a", 1);
        other(folder.path());
        for _ in 0..2 {
            let left = left_in(folder.path()).unwrap();
            let found = (left.used, left.is_complete, left.sessions);
            assert_eq!(found, (None, false, vec![session(1).into()]), "{what}");
        }
    }
}

#[test]
fn a_missing_journal_means_that_all_wait() {
    let folder = tempfile::tempdir().unwrap();
    crash(folder.path(), "a", 1);
    let (store, head) = Store::open(&folder.path().join("marks"), &mut |_, _| ()).unwrap();
    assert!(store.commit(&head, [].iter(), None, &Edit::Delete).is_ok());
    assert_eq!(store.journal(&head, true), Leftovers::default());
}

#[test]
fn with_too_many_resources_joins_need_no_commit_and_sessions_are_still_recorded() {
    let folder = tempfile::tempdir().unwrap();
    let (ledger, commits) = open(folder.path());
    ledger.describe(&[reach()]).unwrap();
    let join = |n: usize| start(|done| ledger.join(NameId::of(&n.to_string()), done));
    let answers: Vec<_> = (0..=USED_MAX).map(join).collect();
    answers.iter().for_each(|answer| answer.recv().unwrap().unwrap());
    commits.store(0, Ordering::Relaxed);
    assert!(matches!(join(USED_MAX + 1).try_recv(), Ok(Ok(()))));
    finish(|done| ledger.record(1, session(1), done));
    assert_eq!(commits.load(Ordering::Relaxed), 1);
    drop(ledger);
    let left = Leftovers {
        used: None,
        ..complete(&[], &[1])
    };
    assert_eq!(left_in(folder.path()), Some(left));
}

#[test]
fn the_record_is_exact_below_the_rate_and_again_after_the_load() {
    let mut now = Instant::now();
    let mut journal = JournalState::new(None, now);
    let mut join_each = |pause_ms: u64, count: u32| {
        for n in 0..count {
            now += Duration::from_millis(pause_ms);
            let id = NameId::of(&n.to_string());
            journal.take(Note::Join(id), now);
            let edit = journal.edit(now);
            assert!(journal.overflows() || !matches!(edit, Edit::Keep));
            journal.take(Note::Leave(id), now);
        }
        journal.overflows()
    };
    assert!(!join_each(40, 4 * JOIN_BURST));
    assert!(!join_each(0, JOIN_BURST - 1));
    assert!(join_each(1, 100));
    assert!(join_each(10, 2000));
    assert!(!join_each(1000, 5));
}
