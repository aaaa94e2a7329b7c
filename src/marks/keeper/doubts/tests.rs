//! Tests of what a change of a mark waits for after a lost response or a crash, and of what ends that wait.

use std::cell::RefCell;

use siphasher::sip128::Hash128;

use super::*;
use crate::decide::proof::StoreSession;
use crate::marks::ledger::memory::MemoryLedger;

const HOUR: Duration = Duration::from_secs(3600);

fn doubts(begun: Instant, recovery_wait: Duration) -> DoubtTracker {
    DoubtTracker::new(
        Arc::new(MemoryLedger::new()),
        Arc::default(),
        begun,
        recovery_wait,
    )
}

fn key(number: u64) -> ResourceKey {
    ResourceKey::from(Hash128 { h1: number, h2: 0 })
}

/// Adds a lost session that has one write in doubt at this fence.
fn lose(doubts: &DoubtTracker, key: ResourceKey, until: Instant) -> Arc<OrphanedSession> {
    let session = StoreSession {
        upstream: "db".into(),
        identity: Some("7".into()),
    };
    let orphan = doubts.orphans.open(session, until, HOUR);
    doubts.add(until);
    doubts.add_lost(LostSession {
        number: doubts.next_session.fetch_add(1, Ordering::Relaxed),
        orphan: Arc::clone(&orphan),
        doubts: vec![(key, until)],
        ends: vec![until],
        is_shared: false,
        has_settled: false,
    });
    orphan
}

fn nothing_is_proven(_: ResourceKey, _: Instant) {
    panic!("no session was seen to be gone");
}

#[test]
fn nothing_waits_without_a_doubt() {
    let doubts = doubts(Instant::now(), Duration::ZERO);
    assert_eq!(
        doubts.wait_of_change(key(1), "a", Instant::now()),
        RaiseWait::Over
    );
    assert_eq!(doubts.blocker_of(key(1), "a"), None);
    assert_eq!(doubts.settles_in(), Duration::ZERO);
    assert!(doubts.close_orphans(nothing_is_proven).is_empty());
}

#[test]
fn a_doubt_counts_until_its_end() {
    let doubts = doubts(Instant::now(), Duration::ZERO);
    doubts.add(Instant::now() + HOUR);
    doubts.add(Instant::now());
    assert_eq!(doubts.count(), 1);
    assert!((HOUR / 2..=HOUR).contains(&doubts.settles_in()));
}

#[test]
fn a_lost_session_blocks_only_the_fences_of_its_writes() {
    let doubts = doubts(Instant::now(), Duration::ZERO);
    let until = Instant::now() + HOUR;
    lose(&doubts, key(1), until);
    assert_eq!(
        doubts.wait_of_change(key(1), "a", Instant::now()),
        RaiseWait::Until(until)
    );
    assert_eq!(doubts.blocker_of(key(1), "a").unwrap().0, RaiseBlocker::Session);
    assert!(doubts.is_blocked(key(1)));
    assert_eq!(
        doubts.wait_of_change(key(2), "b", Instant::now()),
        RaiseWait::Over
    );
    assert!(!doubts.is_blocked(key(2)));
}

#[test]
fn a_session_that_is_seen_alive_outlasts_its_time() {
    let doubts = doubts(Instant::now(), Duration::ZERO);
    let orphan = lose(&doubts, key(1), Instant::now());
    assert_eq!(doubts.count(), 0);
    assert!(!doubts.is_blocked(key(1)));

    orphan.record(ProbeFinding::Alive, Instant::now());
    doubts.close_orphans(nothing_is_proven);
    assert_eq!(
        doubts.wait_of_change(key(1), "a", Instant::now()),
        RaiseWait::Proof
    );
    assert_eq!(doubts.count(), 1);
    assert!(doubts.is_blocked(key(1)));
}

#[test]
fn proof_ends_only_the_doubts_of_its_session() {
    let doubts = doubts(Instant::now(), Duration::ZERO);
    let until = Instant::now() + HOUR;
    let gone = lose(&doubts, key(1), until);
    lose(&doubts, key(1), until);

    gone.record(ProbeFinding::Gone, Instant::now());
    let proven = RefCell::new(Vec::new());
    doubts.close_orphans(|key, end| proven.borrow_mut().push((key, end)));
    assert_eq!(proven.into_inner(), [(key(1), until)]);
    assert_eq!(doubts.count(), 1);
    assert_eq!(
        doubts.wait_of_change(key(1), "a", Instant::now()),
        RaiseWait::Until(until)
    );
}

#[test]
fn proof_returns_the_waiting_fence_and_is_given_without_the_lock() {
    let doubts = doubts(Instant::now(), Duration::ZERO);
    let orphan = lose(&doubts, key(1), Instant::now() + HOUR);
    doubts.wait_of_change(key(1), "a", Instant::now());
    assert!(doubts.has_open_orphans());

    orphan.record(ProbeFinding::Gone, Instant::now());
    let held = doubts.close_orphans(|_, _| assert!(!doubts.lists.is_locked()));
    assert_eq!(held, HashSet::from([key(1)]));
    assert_eq!(
        doubts.wait_of_change(key(1), "a", Instant::now()),
        RaiseWait::Over
    );
    assert!(!doubts.has_open_orphans());
}

#[test]
fn after_a_crash_the_longer_wait_counts() {
    let begun = Instant::now();
    let doubts = doubts(begun, HOUR);
    assert_eq!(
        doubts.blocker_of(key(1), "a").unwrap().0,
        RaiseBlocker::EarlierRun
    );
    assert!((HOUR / 2..=HOUR).contains(&doubts.recovery_wait_left()));

    lose(&doubts, key(1), begun + HOUR / 2);
    lose(&doubts, key(2), begun + HOUR * 2);
    assert_eq!(
        doubts.wait_of_change(key(1), "a", Instant::now()),
        RaiseWait::Until(begun + HOUR)
    );
    assert_eq!(
        doubts.wait_of_change(key(2), "b", Instant::now()),
        RaiseWait::Until(begun + HOUR * 2)
    );
}
