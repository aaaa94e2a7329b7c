//! Two instances whose connections to etcd are cut, blocked and opened at random. They must never be owners
//! at the same time, and no acknowledged mark may be lost.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::harness::etcd::{self, Etcd, Forwarder, Instance, Mode, raise, settings};
use fencegate::internals::marks::ledger::Ledger;
use fencegate::internals::marks::ledger::etcd::{EtcdLedger, OwnershipEvent};

/// The highest acknowledged token of each resource, and the time of its acknowledgement. Both instances share
/// it.
type Acknowledged = Arc<Mutex<BTreeMap<String, (u128, Instant)>>>;

#[derive(Default)]
struct Seen {
    elections: AtomicUsize,
    acknowledged: AtomicUsize,
    over: AtomicBool,
}

#[test]
fn two_instances_on_bad_ways_never_own_at_once_and_lose_no_mark() {
    let seed = std::env::var("FENCEGATE_SEED").map_or_else(|_| fresh_seed(), |seed| seed.parse().unwrap());
    let seconds = std::env::var("FENCEGATE_LONG").map_or(15, |_| 300);
    println!("FENCEGATE_SEED={seed}");
    let etcd = Etcd::one();
    let forwarders: Vec<Forwarder> = (0..2)
        .map(|_| Forwarder::before(etcd.members[0].client_port))
        .collect();
    let ledgers: [Mutex<Option<Arc<EtcdLedger>>>; 2] = Default::default();
    let acknowledged = Acknowledged::default();
    let seen = Seen::default();
    std::thread::scope(|scope| {
        for (forwarder, slot) in forwarders.iter().zip(&ledgers) {
            let (acknowledged, seen) = (acknowledged.clone(), &seen);
            scope.spawn(move || run_instance(forwarder.endpoint(), slot, &acknowledged, seen));
        }
        scope.spawn(|| {
            while !seen.over.load(Ordering::Relaxed) {
                assert_one_owner(&ledgers);
            }
        });
        let mut random = seed;
        let until = Instant::now() + Duration::from_secs(seconds);
        while Instant::now() < until {
            let forwarder = &forwarders[(draw(&mut random) % 2) as usize];
            forwarder.set(match draw(&mut random) % 5 {
                0 => Mode::Hold,
                1 => Mode::HoldResponses,
                2 => Mode::Cut,
                _ => Mode::Pass,
            });
            std::thread::sleep(Duration::from_millis(50 + draw(&mut random) % 2500));
        }
        forwarders.iter().for_each(|forwarder| forwarder.set(Mode::Pass));
        etcd::wait_for("an owner after the last fault", || {
            let owned = |slot: &Mutex<Option<Arc<EtcdLedger>>>| {
                slot.lock().unwrap().as_ref().is_some_and(|ledger| ledger.owned())
            };
            ledgers.iter().any(owned).then_some(())
        });
        seen.over.store(true, Ordering::Relaxed);
    });
    let (elections, marks) = (&seen.elections, &seen.acknowledged);
    println!("{elections:?} elections, {marks:?} raises acknowledged");
    assert!(elections.load(Ordering::Relaxed) > 0 && marks.load(Ordering::Relaxed) > 0);
}

/// Runs one instance. While it is the owner, it raises marks as fast as it can.
fn run_instance(
    endpoint: String,
    slot: &Mutex<Option<Arc<EtcdLedger>>>,
    acknowledged: &Acknowledged,
    seen: &Seen,
) {
    let mut settings = settings(vec![endpoint]);
    settings.owner_ttl = Duration::from_secs(2);
    let mut instance = Instance::start(settings);
    let mut token = 0;
    while !seen.over.load(Ordering::Relaxed) {
        if let Some(OwnershipEvent::Elected {
            ledger,
            marks,
            answered_at,
            ..
        }) = instance.now()
        {
            let marks: BTreeMap<_, _> = marks
                .into_iter()
                .map(|(name, mark)| (name, mark.token.0))
                .collect();
            for (name, (token, at)) in acknowledged.lock().unwrap().iter() {
                // A mark that was acknowledged after `answered_at` may belong to a later term.
                assert!(
                    *at > answered_at || marks[name] >= *token,
                    "{name} {token} is lost: {:?}",
                    marks.get(name)
                );
            }
            token = marks.values().max().map_or(0, |max| *max);
            *slot.lock().unwrap() = Some(ledger);
            seen.elections.fetch_add(1, Ordering::Relaxed);
        }
        let ledger = slot.lock().unwrap().clone();
        let Some(ledger) = ledger.filter(|ledger| ledger.owned()) else {
            std::thread::sleep(Duration::from_millis(5));
            continue;
        };
        token += 1;
        let name = format!("r{}", token % 7);
        let (send, response) = std::sync::mpsc::channel();
        ledger.submit(
            raise(&name, token),
            Box::new(move |result| drop(send.send(result))),
        );
        if response.recv().unwrap().is_ok() {
            let mut acknowledged = acknowledged.lock().unwrap();
            let highest = acknowledged.entry(name).or_insert((0, Instant::now()));
            if highest.0 < token {
                *highest = (token, Instant::now());
            }
            seen.acknowledged.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Asserts that the two are not both owners. If the first one is the owner before and after the check of the
/// second one, it was also the owner during this check.
fn assert_one_owner(ledgers: &[Mutex<Option<Arc<EtcdLedger>>>; 2]) {
    let [first, second] = ledgers.each_ref().map(|slot| slot.lock().unwrap().clone());
    let (Some(first), Some(second)) = (first, second) else {
        std::thread::sleep(Duration::from_millis(1));
        return;
    };
    for _ in 0..100 {
        let (before, between, after) = (first.owned(), second.owned(), first.owned());
        assert!(!(before && between && after), "both instances are owners");
    }
    std::thread::sleep(Duration::from_millis(1));
}

fn fresh_seed() -> u64 {
    use std::hash::{BuildHasher, RandomState};
    RandomState::new().hash_one(0)
}

/// splitmix64.
fn draw(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut z = *state;
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
