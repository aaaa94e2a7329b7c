//! The keeper with many threads, real atomics, real locks, and a ledger that is slow and sometimes fails.
//! Each thread is a holder that raises, commits, settles and loses answers. A witness for each resource
//! checks the rules at every step.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use fencegate::internals::base::{Token, TokenFormat};
use fencegate::internals::decide::fence::Claim;
use fencegate::internals::marks::keeper::{
    AdmissionError, AdmittedFlight, CurrentKeeper, FenceClaim, Flight, FlightCut, Keeper, LoadedMarks,
    SessionWatch, WaitLimit,
};
use fencegate::internals::marks::ledger::MetadataStore;
use fencegate::internals::marks::ledger::{
    AuditEntry, CommitCallback, Ledger, LedgerError, Mark, MarkChange,
};
use fencegate::internals::observe::Metrics;
use fencegate::internals::observe::events::RaiseSource;

const RESOURCES: [&str; 2] = ["orders", "users"];
const SETTLE_AFTER: Duration = Duration::from_millis(3);
const CLIENT: RaiseSource = RaiseSource::Client(IpAddr::V4(Ipv4Addr::LOCALHOST));

/// A ledger that is slow, answers from its own thread, and fails in one of `fails_one_in` cases.
struct SlowLedger {
    queue: Mutex<mpsc::Sender<(MarkChange, CommitCallback)>>,
    marks: Arc<Mutex<HashMap<String, u128>>>,
}

impl SlowLedger {
    fn new(fails_one_in: u64) -> SlowLedger {
        let (queue, submitted) = mpsc::channel::<(MarkChange, CommitCallback)>();
        let marks = Arc::new(Mutex::new(HashMap::new()));
        let marks_of_thread = Arc::clone(&marks);
        thread::spawn(move || {
            let mut random = Random(7);
            for (change, done) in submitted {
                if random.below(4) == 0 {
                    thread::yield_now();
                }
                if random.below(fails_one_in) == 0 {
                    done(Err(LedgerError::Failed("as scripted".into())));
                    continue;
                }
                let (name, mark) = match change {
                    MarkChange::Raise { name, mark } | MarkChange::Reset { name, mark, .. } => (name, mark),
                    MarkChange::Note { .. } => unreachable!("a keeper never submits a note"),
                };
                marks_of_thread
                    .lock()
                    .unwrap()
                    .insert(name.to_string(), mark.token.0);
                done(Ok(()));
            }
        });
        SlowLedger {
            queue: Mutex::new(queue),
            marks,
        }
    }
}

impl Ledger for SlowLedger {
    fn submit(&self, change: MarkChange, done: CommitCallback) {
        self.queue.lock().unwrap().send((change, done)).unwrap();
    }

    fn scan(&self, prefix: &str, _: Option<&str>, _: usize) -> Result<Vec<(String, Mark)>, LedgerError> {
        let mark = |token| Mark {
            token: Token(token),
            format: TokenFormat::Integer,
            raised_at_ms: 0,
        };
        let marks = self.marks.lock().unwrap();
        Ok(marks
            .get(prefix)
            .map(|token| (prefix.to_owned(), mark(*token)))
            .into_iter()
            .collect())
    }

    fn audit_trail(&self, _: usize) -> Result<Vec<AuditEntry>, LedgerError> {
        Ok(Vec::new())
    }

    fn note_settle_after(&self, _: Duration) -> Result<(), LedgerError> {
        Ok(())
    }

    fn close(&self, _: bool) -> Result<(), LedgerError> {
        Ok(())
    }
}

/// A random generator with a seed. The same seed gives the same decisions, but the threads may run in another
/// order.
struct Random(u64);

impl Random {
    fn below(&mut self, n: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % n
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Polls an admission on this thread. Returns `None` after `timeout`.
fn admit_blocking<'k>(
    keeper: &'k Arc<Keeper>,
    asks: &[FenceClaim<'_>],
    wait_limit: &WaitLimit,
    timeout: Duration,
) -> Option<Result<AdmittedFlight<'k>, AdmissionError>> {
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut context = Context::from_waker(&waker);
    let mut admission = keeper.admit(asks, wait_limit, true, CLIENT);
    let end = Instant::now() + timeout;
    loop {
        if let Poll::Ready(outcome) = admission.poll(&mut context) {
            return Some(outcome);
        }
        let left = end.checked_duration_since(Instant::now())?;
        thread::park_timeout(left);
    }
}

/// Checks the rules for one resource, independent of the keeper.
#[derive(Default)]
struct Witness {
    /// The highest committed token.
    highest_committed: AtomicU64,
    /// The token of the last lost write, and the time until which it may still take effect.
    doubt: Mutex<Option<(u64, Instant)>>,
}

impl Witness {
    fn check_commit(&self, token: u64, resource: &str, marks: &Mutex<HashMap<String, u128>>) {
        let before = self.highest_committed.fetch_max(token, Ordering::SeqCst);
        assert!(
            before <= token,
            "F1: {resource}: {token} committed after {before}"
        );
        let durable = marks.lock().unwrap().get(resource).copied().unwrap_or(0);
        assert!(
            durable >= u128::from(token),
            "S2: {resource}: {token} committed, but only {durable} is durable"
        );
        if let Some((lost, until)) = *self.doubt.lock().unwrap() {
            assert!(
                lost >= token || Instant::now() >= until,
                "S6: {resource}: {token} committed while {lost} is in doubt"
            );
        }
    }

    fn check_nothing_newer(&self, token: u64, resource: &str) {
        let now = self.highest_committed.load(Ordering::SeqCst);
        assert_eq!(
            now, token,
            "F3: {resource}: {now} committed while {token} was in flight"
        );
    }
}

struct World {
    keeper: Arc<Keeper>,
    marks: Arc<Mutex<HashMap<String, u128>>>,
    witnesses: [Witness; 2],
    issued: [AtomicU64; 2],
    done: AtomicU64,
    stop: AtomicBool,
}

/// One request of a holder, for one resource or for both. Its token may be old.
fn step(world: &World, wait_limit: &WaitLimit, random: &mut Random) {
    let both = random.below(5) == 0;
    let first = random.below(2) as usize;
    let touched: Vec<usize> = if both { vec![first, 1 - first] } else { vec![first] };
    let tokens: Vec<u64> = touched
        .iter()
        .map(|at| match random.below(10) {
            0 | 1 => world.issued[*at].fetch_add(1, Ordering::SeqCst) + 1,
            2 => world.issued[*at].load(Ordering::SeqCst).saturating_sub(1).max(1),
            _ => world.issued[*at].load(Ordering::SeqCst).max(1),
        })
        .collect();
    let asks: Vec<FenceClaim<'_>> = touched
        .iter()
        .zip(&tokens)
        .map(|(at, token)| FenceClaim {
            name: RESOURCES[*at],
            claim: Claim::Token(Token(u128::from(*token))),
            format: TokenFormat::Integer,
            max_step: None,
        })
        .collect();
    let flight = match world.keeper.try_admit(&asks, true) {
        Some(flight) => flight,
        None => match admit_blocking(&world.keeper, &asks, wait_limit, Duration::from_millis(20)) {
            Some(Ok(admitted)) => admitted.flight,
            Some(Err(_)) | None => return,
        },
    };
    if random.below(3) == 0
        && let [ask] = &asks[..]
        && let Some(another) = world.keeper.try_admit_one(ask, true, Some(&flight))
    {
        finish_flight(
            world,
            another.settles_after(SETTLE_AFTER),
            &touched,
            &tokens,
            random,
        );
    }
    finish_flight(
        world,
        flight.settles_after(SETTLE_AFTER),
        &touched,
        &tokens,
        random,
    );
}

fn finish_flight(
    world: &World,
    mut flight: Flight<'_>,
    touched: &[usize],
    tokens: &[u64],
    random: &mut Random,
) {
    if random.below(3) == 0 {
        thread::yield_now();
    }
    if flight.commit().is_err() {
        return;
    }
    if random.below(8) == 0 {
        // The socket didn't accept the last byte.
        flight.uncommit();
        if flight.commit().is_err() {
            return;
        }
    }
    for (at, token) in touched.iter().zip(tokens) {
        world.witnesses[*at].check_commit(*token, RESOURCES[*at], &world.marks);
    }
    if random.below(3) == 0 {
        thread::yield_now();
    }
    for (at, token) in touched.iter().zip(tokens) {
        world.witnesses[*at].check_nothing_newer(*token, RESOURCES[*at]);
    }
    world.done.fetch_add(1, Ordering::Relaxed);
    if random.below(40) == 0 {
        for (at, token) in touched.iter().zip(tokens) {
            *world.witnesses[*at].doubt.lock().unwrap() = Some((*token, Instant::now() + SETTLE_AFTER));
        }
        drop(flight);
    } else {
        flight.settle();
    }
}

fn run(fails_one_in: u64, steps: u64) -> World {
    let ledger = SlowLedger::new(fails_one_in);
    let marks = Arc::clone(&ledger.marks);
    let keeper = Keeper::new(
        LoadedMarks::default(),
        Arc::new(ledger),
        Arc::new(Metrics::new()),
        Duration::ZERO,
    );
    let world = World {
        keeper,
        marks,
        witnesses: Default::default(),
        issued: Default::default(),
        done: AtomicU64::new(0),
        stop: AtomicBool::new(false),
    };
    let wait_limit = WaitLimit::new(64);
    thread::scope(|scope| {
        for seed in 1..=6 {
            let (world, wait_limit) = (&world, &wait_limit);
            scope.spawn(move || {
                let mut random = Random(seed * 0x9E37_79B9);
                let mut step_at = 0;
                while step_at < steps && !world.stop.load(Ordering::Relaxed) {
                    step(world, wait_limit, &mut random);
                    step_at += 1;
                }
            });
        }
    });
    world
}

fn steps() -> u64 {
    if std::env::var_os("FENCEGATE_LONG").is_some() {
        200_000
    } else {
        4_000
    }
}

#[test]
fn holders_on_many_threads_never_break_a_rule() {
    let world = run(1_000_000, steps());
    assert!(
        world.done.load(Ordering::Relaxed) > steps() / 4,
        "many requests get through"
    );
    assert_eq!(world.keeper.in_flight(), 0);
}

#[test]
fn a_ledger_that_fails_now_and_then_breaks_no_rule_and_is_asked_again() {
    let world = run(20, steps() / 10);
    // The last raise of each resource continues even if no request waits for it.
    let wait_limit = WaitLimit::new(1);
    for (name, issued) in RESOURCES.iter().zip(&world.issued) {
        let token = issued.load(Ordering::SeqCst);
        let ask = [FenceClaim {
            name,
            claim: Claim::Token(Token(u128::from(token + 1))),
            format: TokenFormat::Integer,
            max_step: None,
        }];
        let until = Instant::now() + Duration::from_secs(20);
        loop {
            match admit_blocking(&world.keeper, &ask, &wait_limit, Duration::from_secs(5)) {
                Some(Ok(_)) => break,
                Some(Err(AdmissionError::Unstored)) | None if Instant::now() < until => thread::yield_now(),
                other => panic!("{name}: {other:?}"),
            }
        }
    }
    assert!(!world.keeper.ledger_is_failing());
}

#[test]
fn what_is_refused_as_overloaded_raises_nothing() {
    let ledger = SlowLedger::new(1_000_000);
    let keeper = Keeper::new(
        LoadedMarks::default(),
        Arc::new(ledger),
        Arc::new(Metrics::new()),
        Duration::ZERO,
    );
    let ask = |token| FenceClaim {
        name: "orders",
        claim: Claim::Token(Token(token)),
        format: TokenFormat::Integer,
        max_step: None,
    };
    let wait_limit = WaitLimit::new(1);
    let first = admit_blocking(&keeper, &[ask(1)], &wait_limit, Duration::from_secs(5));
    assert!(matches!(first, Some(Ok(AdmittedFlight { raised: true, .. }))));
    let full = WaitLimit::new(0);
    let refused = admit_blocking(&keeper, &[ask(2)], &full, Duration::from_secs(5));
    assert!(
        matches!(refused, Some(Err(AdmissionError::Overloaded))),
        "{refused:?}"
    );
    assert!(
        keeper.try_admit(&[ask(1)], true).is_some(),
        "1 is still the highest"
    );
}

#[test]
fn writes_without_a_token_leave_no_trace_of_a_resource() {
    let ledger = SlowLedger::new(1_000_000);
    let keeper = Keeper::new(
        LoadedMarks::default(),
        Arc::new(ledger),
        Arc::new(Metrics::new()),
        Duration::ZERO,
    );
    let wait_limit = WaitLimit::new(1);
    for n in 0..1_000 {
        let name = format!("object/{n}");
        let claim = Claim::Without { until_fenced: false };
        let ask = [FenceClaim {
            name: &name,
            claim,
            format: TokenFormat::Integer,
            max_step: None,
        }];
        let mut flight = match n % 2 {
            0 => keeper.try_admit(&ask, true).expect("the resource has no mark"),
            _ => match admit_blocking(&keeper, &ask, &wait_limit, Duration::from_secs(5)) {
                Some(Ok(admitted)) => admitted.flight,
                refused => panic!("it passes: {refused:?}"),
            },
        };
        flight.commit().unwrap();
        flight.settle();
    }
    assert_eq!(keeper.fences(), 0);
}

#[test]
fn a_raise_waits_for_a_write_without_a_token_that_nothing_held_up() {
    let keeper = new_keeper();
    let without = [FenceClaim {
        claim: Claim::Without { until_fenced: true },
        ..ask_for_orders(1)[0]
    }];
    let mut committed = keeper
        .try_admit(&without, true)
        .expect("the resource has no mark");
    let mut late = keeper
        .try_admit(&without, true)
        .expect("the resource has no mark");
    committed.commit().unwrap();
    let (wait_limit, asks) = (WaitLimit::new(8), ask_for_orders(1));
    let waker = Waker::from(Arc::new(WakeCounter::default()));
    let mut raising = keeper.admit(&asks, &wait_limit, true, CLIENT);
    assert!(raising.poll(&mut Context::from_waker(&waker)).is_pending());
    assert!(
        keeper.try_admit(&without, true).is_none(),
        "writes without a token are refused as soon as a token was seen"
    );
    assert!(late.commit().is_err(), "it had not committed");
    drop(raising);
    committed.settle();
    let raised = admit_blocking(&keeper, &asks, &wait_limit, Duration::from_secs(5));
    assert!(matches!(raised, Some(Ok(_))), "{raised:?}");
    // The fence enters the index when one of its users leaves. The ledger's thread may not have left yet.
    drop(raised);
    assert!(keeper.try_admit(&asks, true).is_some());
}

#[test]
fn a_write_without_a_token_is_cut_by_a_raise_that_it_has_slept_through() {
    let keeper = new_keeper();
    let wait_limit = WaitLimit::new(8);
    let admit =
        |asks: &[FenceClaim<'_>]| match admit_blocking(&keeper, asks, &wait_limit, Duration::from_secs(5)) {
            Some(Ok(admitted)) => admitted.flight,
            refused => panic!("it passes: {refused:?}"),
        };
    let without = [FenceClaim {
        claim: Claim::Without { until_fenced: false },
        ..ask_for_orders(1)[0]
    }];
    let cx = &mut Context::from_waker(Waker::noop());
    for token in 1..=2 {
        let flights = [keeper.try_admit(&without, true).unwrap(), admit(&without)];
        let mut session = SessionWatch::of(&flights[0]);
        drop(admit(&ask_for_orders(token)));
        assert_eq!(session.poll_cut(cx), Poll::Ready(FlightCut::Fenced { index: 0 }));
        for mut flight in flights {
            assert!(!flight.is_current() && flight.watch().poll_shut(cx).is_ready());
            assert_eq!(flight.commit(), Err(FlightCut::Fenced { index: 0 }));
            let mut next = keeper.try_admit_one(&without[0], true, Some(&flight)).unwrap();
            next.commit().unwrap();
            next.settle();
        }
    }
}

#[test]
fn another_flight_of_a_fence_is_what_a_new_request_would_get() {
    let keeper = new_keeper();
    let wait_limit = WaitLimit::new(8);
    let raise =
        |asks: &[FenceClaim<'_>]| match admit_blocking(&keeper, asks, &wait_limit, Duration::from_secs(5)) {
            Some(Ok(admitted)) => admitted.flight,
            refused => panic!("there is no higher token: {refused:?}"),
        };
    let first = raise(&ask_for_orders(1));
    let mut second = keeper
        .try_admit_one(&ask_for_orders(1)[0], true, Some(&first))
        .expect("1 is the mark");
    second.commit().unwrap();
    assert_eq!(keeper.in_flight(), 2);
    let waker = Waker::from(Arc::new(WakeCounter::default()));
    let higher = ask_for_orders(2);
    let mut raising = keeper.admit(&higher, &wait_limit, true, CLIENT);
    assert!(
        raising.poll(&mut Context::from_waker(&waker)).is_pending(),
        "the raise waits for the second flight"
    );
    let again = || keeper.try_admit_one(&ask_for_orders(1)[0], true, Some(&first));
    assert!(again().is_none(), "a raise is under way");
    drop(raising);
    second.settle();
    drop(raise(&ask_for_orders(2)));
    assert!(again().is_none(), "2 is the mark");
    drop(first);
    assert_eq!(keeper.in_flight(), 0);
    // A flight without a fence, or with several fences, can't provide the fence. Then the keeper looks it up.
    let both = [
        ask_for_orders(2)[0],
        FenceClaim {
            name: "another",
            ..ask_for_orders(2)[0]
        },
    ];
    let several = raise(&both);
    let read = keeper
        .try_admit_one(&ask_for_orders(2)[0], false, None)
        .expect("2 is the mark");
    for before in [&several, &read, &Flight::unfenced()] {
        let mut found = keeper
            .try_admit_one(&ask_for_orders(2)[0], true, Some(before))
            .expect("2 is the mark");
        found.commit().unwrap();
        assert!(found.is_fenced_write());
        found.settle();
    }
}

#[test]
fn a_read_holds_up_nobody_and_leaves_nothing() {
    let keeper = new_keeper();
    let wait_limit = WaitLimit::new(8);
    assert!(
        keeper.try_admit(&ask_for_orders(1), false).is_none(),
        "a read raises too"
    );
    assert_eq!(keeper.fences(), 0);
    let Some(Ok(admitted)) = admit_blocking(&keeper, &ask_for_orders(1), &wait_limit, Duration::from_secs(5))
    else {
        panic!("there is no higher token");
    };
    drop(admitted);
    let mut read = keeper
        .try_admit(&ask_for_orders(1), false)
        .expect("1 is the mark");
    assert!(keeper.try_admit(&ask_for_orders(0), false).is_none());
    read.commit().unwrap();
    assert!(!read.is_fenced_write() && !read.is_committed());
    assert_eq!(keeper.in_flight(), 0);
    let Some(Ok(admitted)) = admit_blocking(&keeper, &ask_for_orders(2), &wait_limit, Duration::from_secs(5))
    else {
        panic!("a raise doesn't wait for a read");
    };
    drop(admitted);
    assert!(keeper.try_admit(&ask_for_orders(1), false).is_none());
    drop(read);
    assert_eq!(keeper.in_doubt(), 0);
}

/// A keeper without marks. Its ledger almost never fails.
fn new_keeper() -> Arc<Keeper> {
    Keeper::new(
        LoadedMarks::default(),
        Arc::new(SlowLedger::new(1_000_000)),
        Arc::new(Metrics::new()),
        Duration::ZERO,
    )
}

/// A waker that counts its calls.
#[derive(Default)]
struct WakeCounter(AtomicU64);

impl Wake for WakeCounter {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

#[test]
fn a_request_that_leaves_late_takes_nobody_elses_place() {
    let keeper = new_keeper();
    let ask = |token| {
        [FenceClaim {
            name: "orders",
            claim: Claim::Token(Token(token)),
            format: TokenFormat::Integer,
            max_step: None,
        }]
    };
    let wait_limit = WaitLimit::new(8);
    let (first, asks) = (Arc::new(WakeCounter::default()), ask(1));
    let waker = Waker::from(Arc::clone(&first));
    let mut admission = keeper.admit(&asks, &wait_limit, true, CLIENT);
    assert!(admission.poll(&mut Context::from_waker(&waker)).is_pending());
    // The mark is durable and the fence is at rest before the first request is polled again.
    while first.0.load(Ordering::SeqCst) == 0 || keeper.try_admit(&ask(1), true).is_none() {
        thread::yield_now();
    }
    let upload = keeper.try_admit(&ask(1), true).expect("1 is the mark");
    let (wakes, mut watch) = (Arc::new(WakeCounter::default()), upload.watch());
    let waker = Waker::from(Arc::clone(&wakes));
    assert!(watch.poll_shut(&mut Context::from_waker(&waker)).is_pending());
    drop(admission);

    let raised = admit_blocking(&keeper, &ask(2), &wait_limit, Duration::from_secs(5));
    assert!(matches!(raised, Some(Ok(_))));
    assert_eq!(
        wakes.0.load(Ordering::SeqCst),
        1,
        "the upload with token 1 is woken at once"
    );
}

/// A ledger with a lease. The test decides whether it is owned.
struct LeasedLedger {
    inner: SlowLedger,
    owned: Arc<AtomicBool>,
}

impl Ledger for LeasedLedger {
    fn submit(&self, change: MarkChange, done: CommitCallback) {
        self.inner.submit(change, done);
    }

    fn scan(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<(String, Mark)>, LedgerError> {
        self.inner.scan(prefix, after, limit)
    }

    fn audit_trail(&self, limit: usize) -> Result<Vec<AuditEntry>, LedgerError> {
        self.inner.audit_trail(limit)
    }

    fn is_leased(&self) -> bool {
        true
    }

    fn owned(&self) -> bool {
        self.owned.load(Ordering::SeqCst)
    }

    fn note_settle_after(&self, settle_after: Duration) -> Result<(), LedgerError> {
        self.inner.note_settle_after(settle_after)
    }

    fn close(&self, clean: bool) -> Result<(), LedgerError> {
        self.inner.close(clean)
    }
}

fn new_leased_keeper() -> (Arc<Keeper>, Arc<AtomicBool>) {
    let owned = Arc::new(AtomicBool::new(true));
    let ledger = LeasedLedger {
        inner: SlowLedger::new(1_000_000),
        owned: Arc::clone(&owned),
    };
    let metrics = Arc::new(Metrics::new());
    let keeper = Keeper::new(LoadedMarks::default(), Arc::new(ledger), metrics, Duration::ZERO);
    (keeper, owned)
}

fn ask_for_orders(token: u128) -> [FenceClaim<'static>; 1] {
    [FenceClaim {
        name: "orders",
        claim: Claim::Token(Token(token)),
        format: TokenFormat::Integer,
        max_step: None,
    }]
}

#[test]
fn without_ownership_nothing_is_admitted_and_nothing_raised() {
    let (keeper, owned) = new_leased_keeper();
    let wait_limit = WaitLimit::new(8);
    assert!(matches!(
        admit_blocking(&keeper, &ask_for_orders(1), &wait_limit, TIMEOUT),
        Some(Ok(_))
    ));
    owned.store(false, Ordering::SeqCst);
    assert!(keeper.try_admit(&ask_for_orders(1), true).is_none());
    let refused = admit_blocking(&keeper, &ask_for_orders(2), &wait_limit, TIMEOUT);
    assert!(
        matches!(refused, Some(Err(AdmissionError::NotOwner))),
        "{refused:?}"
    );
    owned.store(true, Ordering::SeqCst);
    assert!(
        keeper.try_admit(&ask_for_orders(1), true).is_some(),
        "the refused request didn't raise the mark to 2"
    );
}

#[test]
fn what_began_before_an_expiry_is_over_with_it_although_the_ownership_is_regained() {
    let (keeper, owned) = new_leased_keeper();
    let wait_limit = WaitLimit::new(8);
    assert!(matches!(
        admit_blocking(&keeper, &ask_for_orders(1), &wait_limit, TIMEOUT),
        Some(Ok(_))
    ));
    let mut upload = keeper.try_admit(&ask_for_orders(1), true).unwrap();
    let mut sent = keeper
        .try_admit(&ask_for_orders(1), true)
        .unwrap()
        .settles_after(Duration::from_secs(2));
    sent.commit().unwrap();
    let wakes = Arc::new(WakeCounter::default());
    let waker = Waker::from(Arc::clone(&wakes));
    let mut place = upload.expiry_waiter().expect("the store is leased");
    assert!(place.poll_expired(&mut Context::from_waker(&waker)).is_pending());
    let asks = ask_for_orders(2);
    let mut raise = keeper.admit(&asks, &wait_limit, true, CLIENT);
    assert!(
        raise.poll(&mut Context::from_waker(&waker)).is_pending(),
        "a write is in flight"
    );

    owned.store(false, Ordering::SeqCst);
    keeper.expire();
    assert!(wakes.0.load(Ordering::SeqCst) >= 2, "both are woken");
    owned.store(true, Ordering::SeqCst);
    assert!(place.poll_expired(&mut Context::from_waker(&waker)).is_ready());
    assert_eq!(upload.commit(), Err(FlightCut::NotOwner));
    assert_eq!(upload.cut(), FlightCut::NotOwner);
    assert!(!upload.is_current());
    let over = raise.poll(&mut Context::from_waker(&waker));
    assert!(
        matches!(over, Poll::Ready(Err(AdmissionError::NotOwner))),
        "{over:?}"
    );
    drop((upload, raise));
    drop(sent); // its connection is reset
    assert_eq!(keeper.in_doubt(), 1);
    let raised = admit_blocking(&keeper, &ask_for_orders(3), &wait_limit, TIMEOUT);
    let Some(Ok(AdmittedFlight { mut flight, .. })) = raised else {
        panic!("{raised:?}")
    };
    flight
        .commit()
        .expect("a request that starts after the lapse is not affected");
    flight.settle();
}

#[test]
fn a_keeper_that_has_left_its_membership_lets_nothing_through() {
    let (keeper, _owned) = new_leased_keeper();
    let current_keeper = CurrentKeeper::new(
        Arc::clone(&keeper),
        Arc::new(MetadataStore::in_memory()),
        Default::default(),
    );
    let wait_limit = WaitLimit::new(8);
    assert!(matches!(
        admit_blocking(&keeper, &ask_for_orders(1), &wait_limit, TIMEOUT),
        Some(Ok(_))
    ));
    let mut upload = keeper.try_admit(&ask_for_orders(1), true).unwrap();
    current_keeper.replace(Keeper::vacant(Arc::new(Metrics::new())));
    assert_eq!(upload.commit(), Err(FlightCut::NotOwner));
    let vacant = current_keeper.get();
    assert!(!vacant.is_owner() && vacant.try_admit(&ask_for_orders(1), true).is_none());
    assert!(matches!(
        admit_blocking(&vacant, &ask_for_orders(1), &wait_limit, TIMEOUT),
        Some(Err(AdmissionError::NotOwner))
    ));
}

const TIMEOUT: Duration = Duration::from_secs(5);
