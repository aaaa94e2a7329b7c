//! Tests of the file ledger's recovery record: what the next run learns about the resources and sessions that were in
//! use. Dropping a ledger without closing it simulates a crash.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use super::database::MarksDatabase;
use super::disk::{MarksFile, PageMarker};
use super::journal::{JournalEdit, JournalEntry, JournalEntryFields};
use super::journal_state::{JOIN_BURST, JournalEvent, JournalState, USED_MAX};
use super::record::HeadRecord;
use super::{FileLedger, OfflineLedger};
use crate::base::{Token, TokenFormat};
use crate::decide::proof::{ResourceId, StoreSession, UncleanRunRecord, UpstreamReach};
use crate::marks::ledger::{
    CommitCallback, Ledger, LedgerError, Mark, MarkChange, RunMarker, SessionRecorder, UsageRecorder,
};

const SETTLE: Duration = Duration::from_secs(7);

fn open(folder: &Path) -> (FileLedger, Arc<AtomicUsize>) {
    let commits = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&commits);
    let on_commit = Arc::new(move |_| _ = counted.fetch_add(1, Ordering::Relaxed));
    let (ledger, _) = FileLedger::open(folder, SETTLE, on_commit, &mut |_, _| ()).unwrap();
    (ledger, commits)
}

fn left_in(folder: &Path) -> Option<UncleanRunRecord> {
    open(folder).0.leftovers()
}

fn start(call: impl FnOnce(CommitCallback)) -> Receiver<Result<(), LedgerError>> {
    let (tell, response) = channel();
    call(Box::new(move |result| tell.send(result).unwrap()));
    response
}

fn finish(call: impl FnOnce(CommitCallback)) {
    start(call).recv().unwrap().unwrap();
}

fn raise(name: &str) -> MarkChange {
    let mark = Mark {
        token: Token(5),
        format: TokenFormat::Integer,
        raised_at_ms: 0,
    };
    let name = name.into();
    MarkChange::Raise { name, mark }
}

fn reach() -> UpstreamReach {
    UpstreamReach {
        upstream: "db".into(),
        patterns: vec!["**".into()],
        records_sessions: true,
    }
}

fn session(number: u64) -> StoreSession {
    StoreSession {
        upstream: "db".into(),
        identity: Some(format!("\0\"{number}").into()),
    }
}

fn complete(used: &[&str], sessions: &[u64]) -> UncleanRunRecord {
    UncleanRunRecord {
        used: Some(used.iter().copied().map(ResourceId::of).collect()),
        reaches: vec![reach()],
        sessions: sessions.iter().map(|number| session(*number).into()).collect(),
        is_complete: true,
    }
}

/// A run that uses this resource in this session, and crashes.
fn crash(folder: &Path, name: &str, number: u64) {
    let (ledger, _) = open(folder);
    ledger.record_reaches(&[reach()]).unwrap();
    finish(|done| ledger.record(0, session(number), done));
    finish(|done| ledger.join(ResourceId::of(name), done));
}

/// Waits until the ledger has made a commit of its own after `call`.
fn until_commit(ledger: &FileLedger, call: impl FnOnce()) {
    let witness = || {
        ledger
            .shared
            .read(|store| Ok(store.disk().header()?.witness))
            .unwrap()
    };
    let before = witness();
    let end = Instant::now() + Duration::from_secs(60);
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
    assert_eq!(ledger.leftovers(), None);
    ledger.record_reaches(&[reach()]).unwrap();
    finish(|done| ledger.submit(raise("a"), done));
    assert_eq!(commits.swap(0, Ordering::Relaxed), 1);
    let mut responses = Vec::new();
    ledger.together(&mut || {
        responses.push(start(|done| ledger.join(ResourceId::of("b"), done)));
        responses.push(start(|done| ledger.submit(raise("c"), done)));
        responses.extend((1..=20).map(|number| start(|done| ledger.record(number, session(number), done))));
    });
    responses
        .iter()
        .for_each(|response| response.recv().unwrap().unwrap());
    // They share one commit, unless the machine stalls.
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
    ledger.record_reaches(&[reach()]).unwrap();
    for (name, number) in [("a", 2), ("b", 3)] {
        finish(|done| ledger.join(ResourceId::of(name), done));
        finish(|done| ledger.record(number, session(number), done));
    }
    ledger.leave(ResourceId::of("b"));
    finish(|done| ledger.join(ResourceId::of("b"), done));
    ledger.leave(ResourceId::of("a"));
    ledger.erase(2);
    until_commit(&ledger, || ledger.drop_leftovers());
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
    assert_eq!(ledger.leftovers(), Some(complete(&["a", "b"], &[1, 2])));
    ledger.close(true).unwrap();
    let late = start(|done| ledger.join(ResourceId::of("a"), done));
    assert!(matches!(late.recv(), Ok(Err(LedgerError::Closed))));
    drop(ledger);
    assert_eq!(left_in(folder.path()), None);
    assert_eq!(left_in(folder.path()).unwrap().used, Some([].into()));
}

#[test]
fn the_reaches_of_one_run_say_nothing_of_a_run_without_any() {
    let folder = tempfile::tempdir().unwrap();
    let (ledger, _) = open(folder.path());
    finish(|done| ledger.join(ResourceId::of("a"), done));
    drop(ledger);
    crash(folder.path(), "b", 1);
    let leftovers = UncleanRunRecord {
        is_complete: false,
        ..complete(&["a", "b"], &[1])
    };
    assert_eq!(left_in(folder.path()), Some(leftovers));
}

#[test]
fn after_a_run_that_kept_no_record_all_wait_and_the_sessions_still_count() {
    let commit = |folder: &Path, head_of: fn(HeadRecord) -> HeadRecord, edit: &JournalEdit| {
        let (store, head) = MarksDatabase::open(&folder.join("marks"), &mut |_, _| ()).unwrap();
        assert!(store.commit(&head_of(head), [].iter(), None, edit).is_ok());
    };
    type Meddling<'c> = &'c dyn Fn(&Path);
    let others: [(&str, Meddling<'_>); 5] = [
        ("a commit of an older version", &|folder| {
            commit(
                folder,
                |head| HeadRecord {
                    journal: None,
                    ..head
                },
                &JournalEdit::Keep,
            );
        }),
        ("an older version on a full disk", &|folder| {
            let sequence = 1000;
            let settle_ms = 7001;
            let disk = MarksFile::open(&folder.join("marks")).unwrap();
            disk.mark_unclean(PageMarker { sequence, settle_ms }).unwrap();
        }),
        ("an entry that doesn't belong", &|folder| {
            let facts = JournalEntryFields {
                are_all_used: false,
                is_complete: true,
                reaches: Vec::new(),
                sessions: Vec::new(),
            };
            let edit = JournalEdit::Add(JournalEntry::new(&facts, [].iter()));
            commit(
                folder,
                |head| HeadRecord {
                    journal: None,
                    ..head
                },
                &edit,
            );
        }),
        ("an import", &|folder| {
            let (offline, contents) = OfflineLedger::open(folder).unwrap();
            let clean = false;
            let settle_after = SETTLE;
            assert_eq!(contents.found, RunMarker { clean, settle_after });
            offline
                .change(&[raise("b")], &contents.floors, contents.found)
                .unwrap();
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
            let leftovers = left_in(folder.path()).unwrap();
            let found = (leftovers.used, leftovers.is_complete, leftovers.sessions);
            assert_eq!(found, (None, false, vec![session(1).into()]), "{what}");
        }
    }
}

#[test]
fn a_missing_journal_means_that_all_wait() {
    let folder = tempfile::tempdir().unwrap();
    crash(folder.path(), "a", 1);
    let (store, head) = MarksDatabase::open(&folder.path().join("marks"), &mut |_, _| ()).unwrap();
    assert!(store.commit(&head, [].iter(), None, &JournalEdit::Delete).is_ok());
    assert_eq!(store.journal(&head, true), UncleanRunRecord::default());
}

#[test]
fn with_too_many_resources_joins_need_no_commit_and_sessions_are_still_recorded() {
    let folder = tempfile::tempdir().unwrap();
    let (ledger, commits) = open(folder.path());
    ledger.record_reaches(&[reach()]).unwrap();
    let join = |n: usize| start(|done| ledger.join(ResourceId::of(&n.to_string()), done));
    let responses: Vec<_> = (0..=USED_MAX).map(join).collect();
    responses
        .iter()
        .for_each(|response| response.recv().unwrap().unwrap());
    commits.store(0, Ordering::Relaxed);
    assert!(matches!(join(USED_MAX + 1).try_recv(), Ok(Ok(()))));
    finish(|done| ledger.record(1, session(1), done));
    assert_eq!(commits.load(Ordering::Relaxed), 1);
    drop(ledger);
    let leftovers = UncleanRunRecord {
        used: None,
        ..complete(&[], &[1])
    };
    assert_eq!(left_in(folder.path()), Some(leftovers));
}

#[test]
fn the_record_is_exact_below_the_rate_and_again_after_the_load() {
    let mut now = Instant::now();
    let mut journal = JournalState::new(None, now);
    let mut join_each = |pause_ms: u64, count: u32| {
        for n in 0..count {
            now += Duration::from_millis(pause_ms);
            let id = ResourceId::of(&n.to_string());
            journal.apply(JournalEvent::Join(id), now);
            let edit = journal.edit(now);
            assert!(journal.overflows() || !matches!(edit, JournalEdit::Keep));
            journal.apply(JournalEvent::Leave(id), now);
        }
        journal.overflows()
    };
    assert!(!join_each(40, 4 * JOIN_BURST));
    assert!(!join_each(0, JOIN_BURST - 1));
    assert!(join_each(1, 100));
    assert!(join_each(10, 2000));
    assert!(!join_each(1000, 5));
}
