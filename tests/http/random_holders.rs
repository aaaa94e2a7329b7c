//! Many holders write at random while writes are slow, cut or lost, and while the gate crashes. On each
//! resource, the tokens that take effect must never go down.
//!
//! `FENCEGATE_SEED` selects the run, and is printed. `FENCEGATE_LONG=1` makes it long.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, RwLock};
use std::time::{Duration, Instant};

use crate::harness::gate::dice::Dice;
use crate::harness::gate::{self, Ask, Conn, Front, Setup, Stub, ask};
use crate::harness::poll::{PAUSE_MAX, becomes_true};

/// Most requests have one fence, some have two. `open` accepts writes without a token.
const RULES: &str = r#"
      - name: open
        match: { path: "/open/{*key}" }
        resource: "bucket/open"
        token: { header: Fencing-Token }
        missing: pass
        drain_timeout: 5s
      - name: both
        match: { path: "/{bucket}/with/{other}" }
        fences:
          - { resource: "bucket/{bucket}", token: { header: Fencing-Token } }
          - { resource: "bucket/{other}", token: { header: Other-Token } }
        drain_timeout: 5s
      - name: bucket
        match: { path: "/{bucket}/{*key}" }
        resource: "bucket/{bucket}"
        token: { header: Fencing-Token }
        drain_timeout: 5s
"#;

const BUCKETS: [&str; 5] = ["open", "r1", "r2", "r3", "r4"];

/// The state that all holders share.
struct Shared {
    /// The highest issued token of each bucket.
    issued: [AtomicU64; BUCKETS.len()],
    /// The gate's port. It is locked for writing while the gate restarts.
    port: RwLock<u16>,
    accepted: AtomicU64,
    stop: AtomicBool,
}

impl Shared {
    fn token(&self, dice: &mut Dice, bucket: usize) -> u64 {
        if dice.one_in(4) {
            self.issued[bucket].fetch_add(1, Ordering::SeqCst);
        }
        let behind = dice.pick(&[0, 0, 0, 0, 1, 2]);
        self.issued[bucket]
            .load(Ordering::SeqCst)
            .saturating_sub(behind)
            .max(1)
    }

    fn request(&self, dice: &mut Dice) -> Ask {
        let bucket = dice.below(BUCKETS.len() as u64) as usize;
        let name = BUCKETS[bucket];
        let token = self.token(dice, bucket);
        let method = dice.pick(&["PUT", "PUT", "PUT", "DELETE", "POST", "GET"]);
        let mut request = if name != "open" && dice.one_in(5) {
            let other = 1 + dice.below(BUCKETS.len() as u64 - 1) as usize;
            let other_token = if other == bucket {
                token
            } else {
                self.token(dice, other)
            };
            let target = format!("/{name}/with/{}", BUCKETS[other]);
            ask(method, &target)
                .token(token)
                .field("Other-Token", other_token)
        } else if name == "open" && dice.one_in(3) {
            ask(method, "/open/k")
        } else {
            ask(method, &format!("/{name}/k")).token(token)
        };
        if !matches!(method, "DELETE" | "GET") {
            request = request.body(vec![b'v'; dice.pick(&[0, 1, 10, 5000, 8192, 70_000])]);
            if dice.one_in(3) {
                request = request.chunked(dice.pick(&[1000, 8192, 100_000]));
            }
        }
        request = request.field("x-stub-delay", dice.pick(&["0", "0", "0.005", "0.05", "0.2"]));
        if dice.one_in(60) {
            request = request.field("x-stub-drop", dice.pick(&["late", "never"]));
        }
        request
    }

    /// Sends a request, sometimes in two pieces with a pause between them. Sometimes disconnects before the
    /// answer.
    fn send(&self, dice: &mut Dice, request: &Ask) -> std::io::Result<()> {
        let port = *self.port.read().unwrap();
        let mut conn = Conn::try_open(port)?;
        let bytes = request.bytes();
        if dice.one_in(4) {
            let (first, second) = bytes.split_at(bytes.len() - dice.below(bytes.len() as u64 / 2) as usize);
            conn.try_send(first)?;
            std::thread::sleep(Duration::from_millis(dice.below(100)));
            conn.try_send(second)?;
        } else {
            conn.try_send(bytes)?;
        }
        if dice.one_in(20) {
            return Ok(());
        }
        let reply = conn.try_reply(false)?;
        if reply.status == 200 {
            self.accepted.fetch_add(1, Ordering::Relaxed);
        }
        assert!(
            matches!(reply.status, 200 | 412 | 428 | 502 | 503),
            "{request:?} got {reply:?}"
        );
        Ok(())
    }
}

#[test]
fn random_holders_and_crashes_never_take_a_resource_backwards() {
    run(Front::chosen(), 4);
}

#[test]
fn random_holders_and_crashes_over_http_2_never_take_a_resource_backwards() {
    run(Front::Http2, 2);
}

/// Runs this number of rounds, or 40 in a long run.
fn run(front: Front, rounds: usize) {
    let seed = gate::dice::seed();
    let (rounds, pause) = if gate::is_long_run() { (40, 5) } else { (rounds, 3) };
    let stub = Stub::start();
    let mut gate = Setup::rules(RULES)
        .settle_after("2s")
        .front(front)
        .start(stub.port);
    let shared = Arc::new(Shared {
        issued: Default::default(),
        port: RwLock::new(gate.port),
        accepted: AtomicU64::new(0),
        stop: AtomicBool::new(false),
    });
    let holders: Vec<_> = (0..24)
        .map(|number| {
            let shared = Arc::clone(&shared);
            std::thread::spawn(move || {
                let mut dice = Dice::new((seed << 8) + number + 1);
                while !shared.stop.load(Ordering::Relaxed) {
                    let request = shared.request(&mut dice);
                    if shared.send(&mut dice, &request).is_err() {
                        std::thread::sleep(Duration::from_millis(20));
                    }
                }
            })
        })
        .collect();
    for round in 0..rounds {
        gate::sleep_until(Instant::now() + Duration::from_secs(pause));
        let mut port = shared.port.write().unwrap();
        // Every third time, the gate stops cleanly. The holders only see a broken connection.
        if round % 3 == 2 {
            assert_eq!(gate.stop(), Some(0), "{}", gate.log());
        } else {
            gate.kill();
        }
        gate.start();
        *port = gate.port;
    }
    gate::sleep_until(Instant::now() + Duration::from_secs(pause));
    // A slow machine needs longer for a run that means something.
    let is_enough = || shared.accepted.load(Ordering::Relaxed) > 100;
    let _checked_below = becomes_true(6 * gate::TIMEOUT, PAUSE_MAX, is_enough);
    shared.stop.store(true, Ordering::Relaxed);
    let failed = holders
        .into_iter()
        .filter_map(|holder| holder.join().err())
        .count();
    assert_eq!(failed, 0, "some holders got an unexpected answer");
    // By now, the late writes of dropped connections have taken effect.
    gate::sleep_until(Instant::now() + Duration::from_secs(1));
    let journal = stub.journal();
    gate::assert_never_backwards(&journal);
    let accepted = shared.accepted.load(Ordering::Relaxed);
    eprintln!(
        "{accepted} requests were accepted, {} writes took effect",
        journal.len()
    );
    assert!(accepted > 100, "only {accepted} requests were accepted");
}
