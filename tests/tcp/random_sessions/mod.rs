//! Random TCP sessions of many holders run through the gate to a slow and unreliable backend. Meanwhile the
//! gate is killed and stopped, and connections are delayed and cut. The backend writes a journal of the order
//! in which bytes took effect, and `streams.rs` checks it.
//!
//! `FENCEGATE_SEED` selects the random numbers, and `FENCEGATE_ROUNDS` the number of rounds.
//! `FENCEGATE_LONG=1` makes the run long.

mod streams;

use std::collections::HashMap;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, RwLock};
use std::thread;
use std::time::{Duration, Instant};

use socket2::SockRef;

use self::streams::{Backend, Event, Holder, Journal, Trigger, faults};
use crate::harness::gate::dice::{Dice, rounds, seed};
use crate::harness::gate::sessions::{BY_PREFACE, BY_TLV, holder as header, tcp};
use crate::harness::gate::{Conn, Gate, sleep_until};
use crate::harness::relay::Relay;
use crate::harness::relay::Way;

const RESOURCES: [&str; 4] = ["r0", "r1", "r2", "r3"];
const CLIENTS: u64 = 12;
/// This is longer than the largest delay of the relay and the backend together (A4).
const SETTLE_AFTER: Duration = Duration::from_millis(1800);
const HELD_MAX: Duration = Duration::from_millis(400);
const LATE_MAX: Duration = Duration::from_millis(400);

/// The state that all clients share.
struct World {
    /// The gate's port. The lock is held for writing while the gate restarts.
    port: RwLock<u16>,
    uses_preface: bool,
    /// All tokens come from one counter, like the revisions of a lock service.
    counter: AtomicU64,
    holders: [AtomicU64; RESOURCES.len()],
    /// The highest admitted token of each resource, as far as clients know.
    admitted: [AtomicU64; RESOURCES.len()],
    sessions: AtomicU64,
    reported: AtomicU64,
    /// The number of graceful stops of the gate.
    stops: AtomicU64,
    stop: AtomicBool,
    journal: Journal,
}

impl World {
    fn opening(&self, holder: &Holder) -> Vec<u8> {
        let resource = RESOURCES[holder.resource];
        match self.uses_preface {
            true => format!("FENCE {resource} {}\n", holder.token).into_bytes(),
            false => header(resource, holder.token),
        }
    }

    /// Asserts that the gate's marks are at least as high as the admitted tokens.
    fn assert_known(&self, gate: &Gate) {
        let known = self.admitted.each_ref().map(|token| token.load(Ordering::SeqCst));
        for (name, known) in RESOURCES.iter().zip(known) {
            let reply = Conn::open(gate.admin)
                .send(format!(
                    "GET /api/v1/fences?resource={name} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n"
                ))
                .reply();
            let highest = reply.json()["fences"][0]["highest"]
                .as_str()
                .map_or(0, |text| text.parse().unwrap());
            assert!(highest >= known, "{name}: {known} was admitted: {reply:?}");
        }
    }
}

/// A client that runs one session after the other.
struct Client<'w> {
    world: &'w World,
    dice: Dice,
    last_tokens: [u64; RESOURCES.len()],
    /// The resource of the last session, if its connection was lost.
    lost: Option<usize>,
    /// The number of bytes that each session wanted to send.
    sent: HashMap<u64, usize>,
}

impl Client<'_> {
    fn run(mut self) -> HashMap<u64, usize> {
        while !self.world.stop.load(Ordering::Relaxed) {
            let holder = self.holder();
            let port = *self.world.port.read().unwrap();
            let Ok(stream) = TcpStream::connect(("127.0.0.1", port)) else {
                thread::sleep(Duration::from_millis(20));
                continue;
            };
            let mut session = Session::new(self.world, stream, holder);
            session.run(&mut self.dice);
            self.sent.insert(holder.session, session.sent_len);
            // The next session may raise the same resource while the lost bytes are still unsettled.
            self.lost = session.lost.then_some(holder.resource);
        }
        self.sent
    }

    fn holder(&mut self) -> Holder {
        let any = usize::try_from(self.dice.below(RESOURCES.len() as u64)).unwrap();
        let lost = self.lost.take().filter(|_| self.dice.one_in(2));
        let resource = lost.unwrap_or(any);
        let holders = &self.world.holders[resource];
        let choice = self.dice.below(8);
        let token = match if lost.is_some() { 0 } else { choice } {
            0 => {
                let token = self.world.counter.fetch_add(1, Ordering::SeqCst) + 1;
                holders.fetch_max(token, Ordering::SeqCst);
                token
            }
            1..=4 => holders.load(Ordering::SeqCst),
            _ => self.last_tokens[resource],
        };
        self.last_tokens[resource] = token;
        Holder {
            resource,
            token,
            session: self.world.sessions.fetch_add(1, Ordering::SeqCst) + 1,
        }
    }
}

/// The client's side of a session.
struct Session<'w> {
    world: &'w World,
    stream: TcpStream,
    holder: Holder,
    received: Vec<u8>,
    sent_len: usize,
    stops: u64,
    /// The connection was lost, or the backend has ended the session.
    lost: bool,
}

/// The result of a short read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadResult {
    Something,
    Nothing,
    /// A normal end.
    End,
    Broken,
}

impl<'w> Session<'w> {
    fn new(world: &'w World, stream: TcpStream, holder: Holder) -> Session<'w> {
        stream.set_nodelay(true).unwrap();
        // The backend may read nothing for a while, but not for ever.
        stream.set_write_timeout(Some(Duration::from_secs(4))).unwrap();
        Session {
            world,
            stream,
            holder,
            received: Vec::new(),
            sent_len: 0,
            stops: world.stops.load(Ordering::SeqCst),
            lost: false,
        }
    }

    /// Runs the session with random behaviour.
    fn run(&mut self, dice: &mut Dice) {
        let opening = self.world.opening(&self.holder);
        let (pieces, piece, pause) = match dice.below(10) {
            0..=3 => (1, 200, 0),
            4 | 5 => (3 + dice.below(20), 2000, 40),
            6 | 7 => (2 + dice.below(2), 3000, 700),
            8 => (10 + dice.below(20), 65_536, 5),
            _ => (0, 0, 500),
        };
        let cut = usize::try_from(dice.below(opening.len() as u64)).unwrap();
        match dice.below(12) {
            // The header or first line is never completed.
            0 => {
                let _refused_already = self.stream.write_all(&opening[..cut]);
                return;
            }
            1 => {
                if self.stream.write_all(&opening[..cut]).is_err() {
                    return;
                }
                thread::sleep(dice.millis(100));
                if self.stream.write_all(&opening[cut..]).is_err() {
                    return;
                }
            }
            _ => {
                if self.stream.write_all(&opening).is_err() {
                    return;
                }
            }
        }
        for n in 0..pieces {
            let before = self.sent_len;
            self.sent_len += 60 + usize::try_from(dice.below(piece)).unwrap();
            let bytes = self.holder.bytes(self.sent_len);
            if self.stream.write_all(&bytes[before..]).is_err()
                || matches!(
                    self.listen(Duration::from_millis(1)),
                    ReadResult::End | ReadResult::Broken
                )
            {
                self.lost = true;
                return;
            }
            if n + 1 < pieces {
                thread::sleep(dice.millis(pause + 1));
            }
        }
        if pieces == 0 {
            self.listen(dice.millis(pause) + Duration::from_millis(1));
        }
        match dice.below(12) {
            0 => {
                let _gone_already = SockRef::from(&self.stream).set_linger(Some(Duration::ZERO));
            }
            1 => {}
            _ => self.finish(dice),
        }
    }

    /// Reads from the backend for this time.
    fn listen(&mut self, time: Duration) -> ReadResult {
        let _gone_already = self.stream.set_read_timeout(Some(time));
        let mut room = [0; 256];
        match self.stream.read(&mut room) {
            Ok(0) => ReadResult::End,
            Ok(len) => {
                if self.received.is_empty() {
                    self.world.journal.note(Event::Admitted { holder: self.holder });
                    self.world.admitted[self.holder.resource].fetch_max(self.holder.token, Ordering::SeqCst);
                }
                self.received.extend_from_slice(&room[..len]);
                ReadResult::Something
            }
            Err(error) => match error.kind() {
                ErrorKind::WouldBlock | ErrorKind::TimedOut => ReadResult::Nothing,
                _ => ReadResult::Broken,
            },
        }
    }

    /// Ends the client's side, and reads the last response of the backend.
    fn finish(&mut self, dice: &mut Dice) {
        if self.stream.shutdown(Shutdown::Write).is_err() {
            return;
        }
        let end = Instant::now() + Duration::from_millis(500) + dice.millis(3500);
        loop {
            match self.listen(Duration::from_millis(200)) {
                ReadResult::End => break,
                ReadResult::Something | ReadResult::Nothing if Instant::now() < end => {}
                ReadResult::Something | ReadResult::Nothing | ReadResult::Broken => {
                    self.lost = true;
                    return;
                }
            }
        }
        let text = String::from_utf8_lossy(&self.received).into_owned();
        self.lost = !text.contains("took ");
        let received_len = text.lines().find_map(|line| line.strip_prefix("took "));
        if let Some(received_len) = received_len {
            let received_len = received_len.parse().unwrap();
            let complete = self.world.stops.load(Ordering::SeqCst) == self.stops;
            self.world.journal.note(Event::Reported {
                holder: self.holder,
                received_len,
                complete,
            });
            self.world.reported.fetch_add(1, Ordering::Relaxed);
        }
    }
}

fn restart_gate(world: &World, gate: &mut Gate, gracefully: bool) {
    let mut port = world.port.write().unwrap();
    if gracefully {
        world.stops.fetch_add(1, Ordering::SeqCst);
        // The code is 1 if something was in doubt.
        let code = gate.stop();
        assert!(matches!(code, Some(0 | 1)), "{code:?}: {}", gate.log());
    } else {
        gate.kill();
    }
    gate.start();
    *port = gate.port;
    drop(port);
    world.assert_known(gate);
}

fn cause_fault(what: u64, dice: &mut Dice, world: &World, gate: &mut Gate, relay: &Relay) {
    let way = dice.pick(&[Way::Up, Way::Down]);
    let time = Duration::from_millis(20) + dice.millis(200);
    match what {
        0 => restart_gate(world, gate, false),
        1 => restart_gate(world, gate, true),
        2 => {
            gate.signal(libc::SIGSTOP);
            thread::sleep(time * 2);
            gate.signal(libc::SIGCONT);
        }
        3 => relay.cut(1),
        4 => relay.cut(3),
        // The data arrives after the gate was killed, or its responses never arrive.
        5 => {
            match dice.one_in(3) {
                true => relay.hold(Way::Down, time),
                false => relay.hold_open(Way::Up, HELD_MAX * 6 / 7, 1),
            }
            thread::sleep(dice.millis(100));
            restart_gate(world, gate, false);
        }
        // Newer holders overtake the data that was sent before.
        6 => relay.hold_open(Way::Up, HELD_MAX * 2 / 3, 2),
        _ => relay.hold(way, time),
    }
}

fn run(uses_preface: bool, short: u64, long: u64) {
    let (seed, rounds) = (seed(), rounds(short, long));
    let journal = Journal::default();
    let backend = Backend::start(seed, LATE_MAX, &journal);
    let relay = Relay::before(backend.port, seed, HELD_MAX);
    let rules = if uses_preface { BY_PREFACE } else { BY_TLV };
    let rules = rules.replace("token: {", "drain_timeout: 6s\n        token: {");
    let mut gate = tcp(&rules)
        .settle_after(&format!("{}ms", SETTLE_AFTER.as_millis()))
        .top("shutdown_timeout: 2s")
        .start(relay.port);
    let initial_token = |_| AtomicU64::new(1);
    let world = Arc::new(World {
        port: RwLock::new(gate.port),
        uses_preface,
        counter: AtomicU64::new(1),
        holders: std::array::from_fn(initial_token),
        admitted: Default::default(),
        sessions: AtomicU64::new(0),
        reported: AtomicU64::new(0),
        stops: AtomicU64::new(0),
        stop: AtomicBool::new(false),
        journal: journal.clone(),
    });
    let clients: Vec<_> = (0..CLIENTS)
        .map(|number| {
            let world = Arc::clone(&world);
            thread::spawn(move || {
                let client = Client {
                    world: &world,
                    dice: Dice::new((seed << 8) + number + 1),
                    last_tokens: [1; RESOURCES.len()],
                    lost: None,
                    sent: HashMap::new(),
                };
                client.run()
            })
        })
        .collect();
    relay.accidents(80);
    let mut dice = Dice::new(seed << 8);
    for round in 0..rounds {
        sleep_until(Instant::now() + Duration::from_millis(300) + dice.millis(900));
        cause_fault((seed + round * 3) % 8, &mut dice, &world, &mut gate, &relay);
    }
    relay.calm();
    sleep_until(Instant::now() + Duration::from_secs(2));
    // A busy machine needs longer for a run that means something.
    crate::harness::etcd::wait_for("sessions that end normally", || {
        (world.reported.load(Ordering::Relaxed) > 10).then_some(())
    });
    world.stop.store(true, Ordering::Relaxed);
    let mut sent = HashMap::new();
    for client in clients {
        sent.extend(client.join().unwrap());
    }
    world.assert_known(&gate);
    // After this time, the bytes of lost connections have taken effect or never will.
    sleep_until(Instant::now() + HELD_MAX + LATE_MAX);
    let (events, reported) = (journal.events(), world.reported.load(Ordering::Relaxed));
    let raises = world.counter.load(Ordering::Relaxed);
    eprintln!(
        "seed {seed}: {} sessions, {reported} with a reported end, {raises} tokens, {} events",
        sent.len(),
        events.len()
    );
    let faults = faults(&events, &sent);
    let shown: Vec<&String> = faults.iter().take(20).collect();
    assert!(
        faults.is_empty(),
        "seed {seed}: {} faults: {shown:#?}",
        faults.len()
    );
    assert!(reported > 10, "only {reported} sessions ended normally");
}

#[test]
fn random_sessions_and_crashes_never_take_a_resource_backwards() {
    run(false, 20, 500);
}

#[test]
fn random_sessions_with_a_first_line_and_crashes_never_take_a_resource_backwards() {
    run(true, 20, 500);
}

// ---- tests of the checker

/// A journal without faults: an older session ends, and then a newer one is admitted.
fn valid_journal() -> (Vec<Event>, HashMap<u64, usize>) {
    let (old, new) = (session(1, 5), session(2, 6));
    let events = vec![
        Event::Admitted { holder: old },
        effect(old, 0, 10),
        effect(old, 0, 20),
        reported(old, 20),
        Event::Admitted { holder: new },
        effect(new, 1, 5),
    ];
    (events, HashMap::from([(1, 20), (2, 30)]))
}

fn reported(holder: Holder, received_len: usize) -> Event {
    let complete = true;
    Event::Reported {
        holder,
        received_len,
        complete,
    }
}

fn effect(holder: Holder, conn: usize, up_to: usize) -> Event {
    let trigger = Trigger::Read;
    Event::Effect {
        holder,
        conn,
        up_to,
        trigger,
    }
}

fn session(session: u64, token: u64) -> Holder {
    Holder {
        resource: 0,
        token,
        session,
    }
}

#[test]
fn the_checker_finds_nothing_in_what_is_right() {
    let (events, sent) = valid_journal();
    assert_eq!(faults(&events, &sent), [""; 0]);
}

#[test]
fn the_checker_finds_each_thing_that_is_wrong() {
    let (old, new) = (session(1, 5), session(2, 6));
    let (right, sent) = valid_journal();
    let with = |at: usize, event: Event| {
        let mut events = right.clone();
        events.insert(at, event);
        faults(&events, &sent)
    };
    let other = session(3, 5);
    for (what, found) in [
        ("backwards", with(6, effect(other, 2, 1))),
        ("backwards", with(5, effect(other, 2, 1))),
        ("twice", with(3, effect(old, 2, 20))),
        ("again", with(3, effect(old, 0, 20))),
        ("unsent", with(6, effect(new, 1, 31))),
        ("unsent", with(1, effect(session(4, 9), 1, 1))),
        ("reported", with(6, reported(new, 30))),
        ("reported", with(6, reported(new, 5))),
        (
            "wrong bytes",
            with(
                0,
                Event::WrongBytes {
                    conn: 0,
                    description: "the first line is empty".into(),
                },
            ),
        ),
    ] {
        assert!(
            found.iter().any(|fault| fault.starts_with(what)),
            "{what}: {found:?}"
        );
    }
}
