//! Random holders write through a Redis gate with pipelines, transactions, scripts and blocking pops.
//! Meanwhile connections are delayed and cut, the server pauses, and the gate is killed. The effects at the
//! server must match the responses that clients got, and the tokens on each resource must never get lower.
//!
//! `FENCEGATE_SEED` selects the random numbers, and `FENCEGATE_ROUNDS` the number of rounds.
//! `FENCEGATE_LONG=1` makes the run long.

mod holder;
mod lists;

use std::sync::atomic::Ordering;
use std::sync::{Arc, RwLock};
use std::thread;
use std::time::{Duration, Instant};

use self::holder::{Holder, RESOURCES, World};
use self::lists::{Effect, History, Outcome, PopResult, SentPop, SentRead, SentWrite, check, journal, lists};
use crate::harness::gate::dice::{Dice, rounds, seed};
use crate::harness::gate::{Conn, Gate, TIMEOUT};
use crate::harness::redis::{self, Server, setup, until};
use crate::harness::relay::Relay;
use crate::harness::relay::Way;

const RULES: &str = r#"
      - { name: orders, match: { keys: "orders:{id}*" }, resource: "orders/{id}", token: { connection: true }, drain_timeout: 3s }
"#;
/// This is much longer than the largest delay of the server and the relay together.
const SETTLE_AFTER: &str = "2s";
const HELD_MAX: Duration = Duration::from_millis(1000);
const HOLDERS: u64 = 16;
/// Of this number of rounds, the first half has faults, and the second half has high load without lost
/// connections.
const PHASE_ROUNDS: u64 = 20;
/// Under high load, one of this number of rounds kills the gate.
const CRASH_ROUNDS: u64 = 6;

#[test]
fn random_pipelines_and_crashes_never_take_a_resource_backwards() {
    let seed = seed();
    let rounds = rounds(60, 1200);
    let server = Server::with(&[
        "appendonly yes",
        "appendfsync no",
        "auto-aof-rewrite-percentage 0",
    ]);
    let relay = Relay::before(server.port, seed, HELD_MAX);
    let mut gate = setup(RULES)
        .settle_after(SETTLE_AFTER)
        .upstream("response_timeout: 800ms")
        .start(relay.port);
    let world = Arc::new(World::new(vec![gate.port], &["0.05", "0.3", "1", "0"]));
    let mut history = first_writes(&gate, &world);
    let admin = Arc::new(RwLock::new(gate.admin));
    let marks_watcher = {
        let (world, admin) = (Arc::clone(&world), Arc::clone(&admin));
        thread::spawn(move || watch_marks(&world, &admin))
    };
    let holders: Vec<_> = (0..HOLDERS)
        .map(|number| {
            let world = Arc::clone(&world);
            thread::spawn(move || Holder::new(&world, (seed << 8) + number + 1).run())
        })
        .collect();
    let mut dice = Dice::new(seed);
    for round in 0..rounds {
        let under_load = round % PHASE_ROUNDS >= PHASE_ROUNDS / 2;
        world.under_load.store(under_load, Ordering::Relaxed);
        relay.accidents(if under_load { 0 } else { 50 });
        relay.stalls(if under_load { 100 } else { 0 });
        // Under high load no connections are lost, so raises don't wait for doubts. Newer holders overtake
        // older ones whose data is delayed.
        let crashes = under_load && round % CRASH_ROUNDS == CRASH_ROUNDS - 1;
        thread::sleep(Duration::from_millis(100) + dice.millis(500));
        if crashes {
            // The data that the killed gate has sent arrives when the next gate is running.
            relay.hold_open(Way::Up, HELD_MAX * 9 / 10, 1);
            thread::sleep(Duration::from_millis(50) + dice.millis(50));
            restart(&mut gate, &world, &admin, Gate::kill);
        }
        if under_load {
            raise_all(&gate, &world, &mut history);
        } else {
            cause_fault(&mut dice, &server, &relay, &mut gate, &world, &admin);
        }
    }
    relay.calm();
    world.stop.store(true, Ordering::Relaxed);
    // Some holders may be blocked without a timeout. A newer token ends their commands.
    let end = Instant::now() + 2 * TIMEOUT;
    while !holders.iter().all(thread::JoinHandle::is_finished) {
        assert!(Instant::now() < end, "some holder doesn't end");
        raise_all(&gate, &world, &mut history);
    }
    let mut failed = 0;
    for holder in holders {
        holder
            .join()
            .map_or_else(|_panic| failed += 1, |done| history.add(done));
    }
    marks_watcher.join().unwrap();
    assert_eq!(failed, 0, "some holders got impossible replies");
    until(|| gate.metric("fencegate_in_flight_writes", &[]) < 0.5);
    until(|| gate.metric("fencegate_in_doubt_writes", &[]) < 0.5);
    check_server(&server, &history);
    check_unblocked_pops(&world, &relay);
    assert_eq!(gate.stop(), Some(0), "{}", gate.log());
    let (applied, refused) = (
        world.applied.load(Ordering::Relaxed),
        world.refused.load(Ordering::Relaxed),
    );
    let unknown = history.writes.len() as u64 - applied - refused;
    eprintln!("{rounds} rounds: {applied} writes took effect, {refused} were refused, {unknown} are unknown");
    eprintln!("{} reads, {} pops", history.reads.len(), history.pops.len());
    assert!(applied > rounds, "only {applied} writes took effect");
}

/// Causes one random fault.
fn cause_fault(
    dice: &mut Dice,
    server: &Server,
    relay: &Relay,
    gate: &mut Gate,
    world: &World,
    admin: &RwLock<u16>,
) {
    match dice.below(15) {
        0 | 1 => {
            server.pause();
            thread::sleep(dice.millis(300));
            server.go_on();
        }
        2 => relay.hold(Way::Up, dice.millis(350)),
        // Newer holders overtake the delayed writes.
        3..=5 => relay.hold_open(Way::Up, HELD_MAX / 2, 4),
        6 | 7 => relay.hold(Way::Down, dice.millis(1200)),
        8 => relay.cut(1),
        9 | 10 => relay.cut(3),
        11 | 12 => {
            gate.signal(libc::SIGSTOP);
            thread::sleep(dice.millis(700));
            gate.signal(libc::SIGCONT);
        }
        13 => restart(gate, world, admin, Gate::kill),
        _ => restart(gate, world, admin, |gate| {
            assert_eq!(gate.stop(), Some(0), "{}", gate.log());
        }),
    }
}

/// Restarts the gate. Holders learn the new port only when the new gate is running. Until then, their
/// connections fail and they try again.
fn restart(gate: &mut Gate, world: &World, admin: &RwLock<u16>, end: impl FnOnce(&mut Gate)) {
    let mut ports = world.ports.write().unwrap();
    let mut admin = admin.write().unwrap();
    end(gate);
    gate.start();
    (*ports, *admin) = (vec![gate.port], gate.admin);
}

/// Gives each resource a mark, so that all of them have one from the start.
fn first_writes(gate: &Gate, world: &World) -> History {
    let mut history = History::default();
    for resource in 0..RESOURCES {
        while world.answered[resource].load(Ordering::SeqCst) == 0 {
            history.add(raise(gate, world, resource));
        }
    }
    history
}

/// Raises all resources at the same time.
fn raise_all(gate: &Gate, world: &World, history: &mut History) {
    thread::scope(|scope| {
        let raises: Vec<_> = (0..RESOURCES)
            .map(|resource| scope.spawn(move || raise(gate, world, resource)))
            .collect();
        for raise in raises {
            history.add(raise.join().unwrap());
        }
    });
}

/// Writes with a new highest token. This ends everything that is in flight with older tokens.
fn raise(gate: &Gate, world: &World, resource: usize) -> History {
    let token = world.last_token(resource);
    let number = u64::MAX / 2 - token * RESOURCES as u64 - resource as u64;
    let mut history = History::default();
    let mut client = redis::Client::holder(gate, token);
    // Half of these writes go to the queue, where a pop of an older holder may be waiting.
    let queue = if token.is_multiple_of(2) { ":q" } else { "" };
    let reply = client.ask(&format!("RPUSH orders:{resource}{queue} {token}-{number}"));
    let outcome = match &*reply {
        "END" => Outcome::Unknown,
        refused if refused.starts_with("-FENCED") => Outcome::Refused,
        pushed => {
            assert!(pushed.starts_with(':'), "{pushed}");
            world.record_answer(resource, token);
            Outcome::Applied
        }
    };
    history.writes.push(SentWrite {
        number,
        resource,
        token,
        outcome,
        transaction: None,
    });
    history
}

/// Checks again and again that the gate's marks are at least as high as each token with an answered request.
fn watch_marks(world: &World, admin: &RwLock<u16>) {
    while !world.stop.load(Ordering::Relaxed) {
        let answered: Vec<u64> = world
            .answered
            .iter()
            .map(|answered| answered.load(Ordering::SeqCst))
            .collect();
        let shown = {
            let admin = admin.read().unwrap();
            Conn::try_open(*admin).and_then(|mut conn| {
                conn.try_send("GET /api/v1/fences HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")?;
                conn.try_reply(false)
            })
        };
        if let Ok(shown) = shown {
            let fences = shown.json()["fences"].as_array().unwrap().clone();
            for (resource, answered) in answered.iter().enumerate().filter(|(_, answered)| **answered > 0) {
                let fence = fences
                    .iter()
                    .find(|fence| fence["resource"] == format!("orders/{resource}"))
                    .unwrap_or_else(|| {
                        panic!(
                            "orders/{resource} has no mark, but a request with token {answered} was answered"
                        )
                    });
                let highest: u64 = fence["highest"].as_str().unwrap().parse().unwrap();
                assert!(
                    highest >= *answered,
                    "orders/{resource}: the mark is {highest}, but a request with token {answered} was answered"
                );
            }
        }
        thread::sleep(Duration::from_millis(50));
    }
}

/// The gate hides its own `CLIENT UNBLOCK` from a client. It can't if its control connection has broken, and the command
/// arrives later all the same. The command may then hit the next pop of that client.
fn check_unblocked_pops(world: &World, relay: &Relay) {
    let deliveries = relay.late_deliveries_of(b"UNBLOCK");
    let pops = world.unblocked.lock().unwrap();
    eprintln!(
        "{} late CLIENT UNBLOCK have hit {} pops",
        deliveries.len(),
        pops.len()
    );
    for pop in pops.iter() {
        // A paused server may run the pop first, although the other command has come before it.
        let is_cause = |at: &Instant| *at < pop.end && pop.start < *at + HELD_MAX;
        assert!(
            deliveries.iter().any(is_cause),
            "a client got the error of the gate's own CLIENT UNBLOCK"
        );
    }
}

/// Compares the history with the server's log, and the log with the server's lists.
fn check_server(server: &Server, history: &History) {
    let read = |name| std::fs::read(server.folder.path().join(name));
    // The second one is that of Redis 6.
    let log = read("appendonlydir/appendonly.aof.1.incr.aof")
        .or_else(|_| read("appendonly.aof"))
        .unwrap();
    let journal = journal(&log);
    if let Err(wrong) = check(history, &journal) {
        panic!("{wrong}");
    }
    let mut client = server.client();
    for (resource, list) in lists(&journal) {
        let found = client.ask(&format!("LRANGE orders:{resource} 0 -1"));
        let found: Vec<(u64, u64)> = found
            .trim_matches(['[', ']'])
            .split_whitespace()
            .map(|element| lists::split(element.as_bytes()))
            .collect();
        assert!(found == list, "orders:{resource} differs from the log");
    }
}

// ---- tests of the checker

/// A history and its matching journal. Token 1 writes, token 2 writes two elements in a transaction, and
/// token 3 reads, pushes and pops.
fn valid_run() -> (History, Vec<Effect>) {
    let write = |number, token, outcome, transaction| SentWrite {
        number,
        resource: 0,
        token,
        outcome,
        transaction,
    };
    let history = History {
        writes: vec![
            write(10, 1, Outcome::Applied, None),
            write(11, 1, Outcome::Unknown, None),
            write(20, 2, Outcome::Applied, Some(7)),
            write(21, 2, Outcome::Applied, Some(7)),
            write(12, 1, Outcome::Refused, None),
            write(30, 3, Outcome::Applied, None),
        ],
        pops: vec![SentPop {
            resource: 0,
            token: 3,
            got: PopResult::Element(30),
        }],
        reads: vec![SentRead {
            resource: 0,
            token: 3,
            len: 3,
        }],
    };
    let added = |number, token, server_transaction| Effect::Added {
        resource: 0,
        token,
        number,
        in_list: number != 30,
        server_transaction,
    };
    let journal = vec![
        added(10, 1, None),
        added(20, 2, Some(1)),
        added(21, 2, Some(1)),
        added(30, 3, None),
        Effect::Removed {
            resource: 0,
            number: 30,
        },
    ];
    (history, journal)
}

#[track_caller]
fn assert_caught(why: &str, change: impl FnOnce(&mut History, &mut Vec<Effect>)) {
    let (mut history, mut journal) = valid_run();
    change(&mut history, &mut journal);
    let wrong = check(&history, &journal).expect_err("the checker found no fault");
    assert!(wrong.contains(why), "{wrong}");
}

#[test]
fn a_run_in_which_all_is_well_passes() {
    let (history, journal) = valid_run();
    check(&history, &journal).unwrap();
}

#[test]
fn an_older_write_after_a_newer_one_is_caught() {
    assert_caught("took effect after 2", |_, journal| {
        journal.push(Effect::Added {
            resource: 0,
            token: 1,
            number: 11,
            in_list: true,
            server_transaction: None,
        });
        journal.swap(3, 5);
    });
}

#[test]
fn what_was_lost_doubled_refused_or_is_nobodys_is_caught() {
    assert_caught("took effect 0 times", |_, journal| {
        journal.remove(0);
    });
    assert_caught("took effect 2 times", |_, journal| journal.insert(0, journal[0]));
    assert_caught("took effect 1 times", |history, _| {
        history.writes[0].outcome = Outcome::Refused;
    });
    assert_caught("took effect 2 times", |history, journal| {
        history.writes[0].outcome = Outcome::Unknown;
        journal.insert(0, journal[0]);
    });
    assert_caught("no client wrote 10", |history, _| {
        history.writes.remove(0);
    });
}

#[test]
fn a_transaction_that_came_apart_is_caught() {
    assert_caught("was split", |history, journal| {
        for write in &mut history.writes[2..4] {
            write.outcome = Outcome::Unknown;
        }
        journal.remove(1);
    });
    assert_caught("was split", |_, journal| {
        let Effect::Added {
            server_transaction, ..
        } = &mut journal[1]
        else {
            unreachable!("this effect is an addition")
        };
        *server_transaction = Some(2);
    });
    assert_caught("was split", |_, journal| journal.swap(1, 2));
}

#[test]
fn something_older_after_a_read_is_caught() {
    assert_caught("after the read", |history, _| history.reads[0].len = 2);
    assert_caught("saw more elements than", |history, _| history.reads[0].len = 4);
}

#[test]
fn a_pop_of_an_older_holder_is_caught_known_or_not() {
    assert_caught("took effect after 3", |history, _| history.pops[0].token = 2);
    assert_caught("no pop with token 3 or higher", |history, _| {
        history.pops[0] = SentPop {
            token: 2,
            got: PopResult::Unknown,
            ..history.pops[0]
        };
    });
    assert_caught("no pop with token 3 or higher", |history, _| history.pops.clear());
    let (mut history, journal) = valid_run();
    history.pops[0].got = PopResult::Unknown;
    check(&history, &journal).unwrap();
}

#[test]
fn a_servers_log_is_read_as_what_took_effect() {
    let mut log = Vec::new();
    for command in [
        "SELECT 0",
        "RPUSH orders:1 5-100",
        "MULTI",
        "RPUSH orders:1 6-101",
        "SET orders:2:v 7-102-vvvv",
        "EXEC",
        "RPUSH orders:3:q 8-103 8-104",
        "LMOVE orders:3:q orders:3:m LEFT RIGHT",
        "RPOPLPUSH orders:3:q orders:3:m",
    ] {
        log.extend(redis::written(
            &command.split(' ').map(str::as_bytes).collect::<Vec<_>>(),
        ));
    }
    let added = |resource, token, number, in_list, server_transaction| Effect::Added {
        resource,
        token,
        number,
        in_list,
        server_transaction,
    };
    let removed = |number| Effect::Removed { resource: 3, number };
    assert_eq!(
        journal(&log),
        [
            added(1, 5, 100, true, None),
            added(1, 6, 101, true, Some(1)),
            added(2, 7, 102, false, Some(1)),
            added(3, 8, 103, false, None),
            added(3, 8, 104, false, None),
            removed(103),
            removed(104),
        ]
    );
}
