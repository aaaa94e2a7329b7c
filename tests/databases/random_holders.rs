//! Random holders write with transactions, pipelines, prepared statements and uploads. Meanwhile connections are
//! delayed and cut, and the gate is paused and killed. Each holder counts the rows of older holders after its
//! login: this number must be final. Confirmed rows must exist once, and refused rows must not exist.
//!
//! `FENCEGATE_SEED` selects the random numbers, and `FENCEGATE_ROUNDS` the number of rounds.
//! `FENCEGATE_LONG=1` makes the run long.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU16, AtomicU64};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use crate::databases::client::{Client, Response};
use crate::databases::database::{Database, insert};
use crate::harness::gate::dice::{Dice, rounds, seed};
use crate::harness::gate::{Gate, wait_until};
use crate::harness::relay::{Relay, Way};

for_both!(what_a_new_holder_reads_is_final_despite_random_faults,);

fn what_a_new_holder_reads_is_final_despite_random_faults(db: &Database) {
    let (seed, world) = (seed(), &World::default());
    db.direct().run("CREATE INDEX by_n ON writes (n)");
    let relay = Relay::before(db.port, seed, HELD_MAX);
    let mut gate = db
        .setup("")
        .settle_after("2s")
        .upstream("response_timeout: 2s")
        .start(relay.port);
    world.port.store(gate.port, SeqCst);
    thread::scope(|scope| {
        // The holders stop when this is dropped, also after a panic.
        let running = Arc::new(());
        for number in 1..=6 {
            let (running, mut dice) = (Arc::downgrade(&running), Dice::new((seed << 8) + number));
            scope.spawn(move || {
                while running.strong_count() > 0 {
                    let _any_end = world.session(db, &mut dice);
                    thread::sleep(dice.millis(20));
                }
            });
        }
        let mut dice = Dice::new(seed);
        for round in 1..=rounds(30, 1500) {
            world.round(round, &mut dice, &relay, &mut gate);
        }
    });
    let rows = db.final_writes();
    assert!(rows.is_sorted_by(|one, two| one < two), "a row was written twice");
    for &(token, count) in world.reads.lock().unwrap().iter() {
        assert_eq!(
            rows.partition_point(|row| *row < token << 32),
            count,
            "holder {token} missed a late write"
        );
    }
    for (row, response) in world.writes.lock().unwrap().iter() {
        let is_refused = response
            .as_ref()
            .is_err_and(|error| error.contains("fencegate: stale-token"));
        if response.is_ok() || is_refused {
            assert_eq!(
                rows.binary_search(row).is_ok(),
                response.is_ok(),
                "row {row:x}: {response:?}"
            );
        }
    }
}

#[derive(Default)]
struct World {
    port: AtomicU16,
    token: AtomicU64,
    /// The highest token with a confirmed write.
    confirmed: AtomicU64,
    /// A row has the token in its upper half, and a number from this counter in its lower half.
    serial: AtomicU64,
    /// Tokens, and how many rows of older holders they saw.
    reads: Mutex<Vec<(u64, usize)>>,
    writes: Mutex<Vec<(u64, Response)>>,
}

impl World {
    /// Causes a fault, gives out the next token, and waits until its holder has written.
    fn round(&self, round: u64, dice: &mut Dice, relay: &Relay, gate: &mut Gate) {
        relay.hold_open(dice.pick(&[Way::Up, Way::Up, Way::Down]), dice.millis(120), 2);
        thread::sleep(dice.millis(20));
        match round % 30 {
            7 => relay.accidents(20),
            14 => relay.cut(2),
            21 => {
                relay.hold_open(Way::Up, HELD_MAX / 2, 1);
                thread::sleep(dice.millis(50));
                gate.kill();
                gate.start();
                self.port.store(gate.port, SeqCst);
            }
            3 | 28 => gate.signal(libc::SIGSTOP),
            _ => {}
        }
        thread::sleep(dice.millis(30));
        self.token.store(round, SeqCst);
        thread::sleep(dice.millis(30));
        relay.accidents(0);
        gate.signal(libc::SIGCONT);
        wait_until("a write of the new holder", || {
            self.confirmed.load(SeqCst) == round
        });
    }

    fn session(&self, db: &Database, dice: &mut Dice) -> Result<(), String> {
        let token = self.token.load(SeqCst).max(1);
        let mut client = db.login(self.port.load(SeqCst)).token(token).try_open()?;
        let count = client.ask(&format!("SELECT count(*) FROM writes WHERE n < {}", token << 32))?;
        self.reads
            .lock()
            .unwrap()
            .push((token, count[0].parse().unwrap()));
        for _ in 0..=dice.below(12) {
            let row = token << 32 | self.serial.fetch_add(1, SeqCst);
            let response = write(db, &mut client, dice, row);
            self.writes.lock().unwrap().push((row, response.clone()));
            response?;
            self.confirmed.fetch_max(token, SeqCst);
        }
        Ok(())
    }
}

fn write(db: &Database, client: &mut Client, dice: &mut Dice, row: u64) -> Response {
    let (sql, pause) = (insert(row), dice.millis(30));
    let slow = format!("SELECT {}({})", db.pick("pg_sleep", "sleep"), pause.as_secs_f32());
    match dice.below(5) {
        0 => {
            client.ask(&format!("BEGIN; {sql}"))?;
            thread::sleep(pause);
            client.ask("COMMIT")
        }
        1 => {
            let execute = client.prepare(&sql)?;
            let (first, rest) = execute.split_at(dice.below(execute.len() as u64) as usize);
            client.write(first);
            thread::sleep(pause);
            client.write(rest).answer()
        }
        2 => {
            client.begin_upload(&format!("{row}\n"))?;
            thread::sleep(pause);
            client.end_upload()
        }
        3 => {
            let _may_be_cancelled = client.send(&slow).send(&sql).answer();
            client.answer()
        }
        _ => client.ask(&format!("{slow}; {sql}")),
    }
}

/// The relay delivers nothing later than this. It is much shorter than `settle_after`.
const HELD_MAX: Duration = Duration::from_millis(600);
