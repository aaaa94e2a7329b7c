//! A client of a Redis gate with random requests: pipelines, transactions, scripts, blocking pops, large
//! values in pieces, half-sent commands, and requests whose replies it doesn't read. It records the result of
//! each write.
//!
//! Each reply is compared with its command. The client panics if the reply is impossible for the command.

use std::io::{self, BufRead, BufReader, Write as _};
use std::net::{Shutdown, TcpStream};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, RwLock};
use std::thread;
use std::time::{Duration, Instant};

use socket2::SockRef;

use super::lists::{History, Outcome, PopResult, SentPop, SentRead, SentWrite};
use crate::harness::gate::TIMEOUT;
use crate::harness::gate::dice::Dice;

pub const RESOURCES: usize = 4;

/// The state that all holders share.
pub struct World {
    /// The highest token that a holder has got, for each resource.
    issued: [AtomicU64; RESOURCES],
    /// The highest token with an answered fenced request, for each resource.
    pub answered: [AtomicU64; RESOURCES],
    numbers: AtomicU64,
    /// The ports of the gates. The lock is held for writing while a gate restarts.
    pub ports: RwLock<Vec<u16>>,
    pub applied: AtomicU64,
    pub refused: AtomicU64,
    pub stop: AtomicBool,
    /// During this time no connections are lost, and holders send much at once.
    pub under_load: AtomicBool,
    /// Timeouts for blocking pops, in seconds. `0` means no timeout.
    pub pop_timeouts: &'static [&'static str],
    /// The pops that got the error of `CLIENT UNBLOCK`, each with the time from its request to its reply.
    pub unblocked: Mutex<Vec<Range<Instant>>>,
}

impl World {
    pub fn new(ports: Vec<u16>, pop_timeouts: &'static [&'static str]) -> World {
        World {
            issued: [const { AtomicU64::new(1) }; RESOURCES],
            answered: Default::default(),
            numbers: AtomicU64::new(1),
            ports: RwLock::new(ports),
            applied: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            stop: AtomicBool::new(false),
            under_load: AtomicBool::new(false),
            pop_timeouts,
            unblocked: Mutex::default(),
        }
    }

    /// A token for all of these resources. Usually it is the highest one, sometimes a new one, and sometimes
    /// an old one. With `anew` it is always a new one.
    fn token(&self, dice: &mut Dice, resources: &[usize], anew: bool) -> u64 {
        let issued = |resource: &usize| self.issued[*resource].load(Ordering::SeqCst);
        let highest = resources.iter().map(issued).max().unwrap();
        let token = match dice.below(12) {
            _ if anew => highest + 1,
            0 => highest + 1,
            1 | 2 => return highest.saturating_sub(dice.below(3)).max(1),
            _ => highest,
        };
        for resource in resources {
            self.issued[*resource].fetch_max(token, Ordering::SeqCst);
        }
        token
    }

    fn number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::SeqCst)
    }

    /// Records that a fenced request with this token was answered. From now on, the mark must be at least as
    /// high.
    pub fn record_answer(&self, resource: usize, token: u64) {
        self.answered[resource].fetch_max(token, Ordering::SeqCst);
    }

    /// A new token above all others.
    pub fn last_token(&self, resource: usize) -> u64 {
        self.issued[resource].fetch_add(1, Ordering::SeqCst) + 1
    }
}

/// The expected reply of a command.
#[derive(Clone, Debug)]
enum Expected {
    /// Always `+OK`.
    Ok,
    /// `+OK`, or a refusal.
    OkOrRefused,
    /// Exactly this text.
    Text(String),
    /// The result of the writes with these indexes in the history.
    Writes(Vec<usize>),
    /// `+QUEUED`, or a refusal. EXEC gives the result.
    Queued,
    Multi,
    /// `+QUEUED`, or `+OK` if `MULTI` was refused.
    Fence,
    /// The result of the queued writes. `watched` says whether the holder has watched a key.
    Exec {
        writes: Vec<usize>,
        watched: bool,
    },
    Discard(Vec<usize>),
    ListLength {
        resource: usize,
        token: u64,
    },
    /// The result of the pop with this index in the history.
    Pop {
        place: usize,
        planned_at: Instant,
    },
    /// No reply.
    NoReply,
}

/// Commands and their expected replies.
#[derive(Default)]
struct Plan {
    bytes: Vec<u8>,
    expected: Vec<Expected>,
}

impl Plan {
    fn add(&mut self, expected: Expected, words: &[&[u8]]) {
        self.bytes.extend(format!("*{}\r\n", words.len()).bytes());
        for word in words {
            self.bytes.extend(format!("${}\r\n", word.len()).bytes());
            self.bytes.extend_from_slice(word);
            self.bytes.extend_from_slice(b"\r\n");
        }
        self.expected.push(expected);
    }

    fn text(&mut self, expected: Expected, words: &[&str]) {
        let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
        self.add(expected, &words);
    }
}

pub struct Holder<'w> {
    world: &'w World,
    dice: Dice,
    conn: Option<BufReader<TcpStream>>,
    history: History,
    /// The resource of the last request.
    last_resource: usize,
    /// Set after the connection broke. The holder then takes the lock of this resource next.
    next_resource: Option<usize>,
}

/// Some pipelines start with this number of padding commands of this size. Together they are larger than the
/// socket buffers on the way to the server (see [`crate::harness::relay`]). So the commands after them reach
/// the gate, but not yet the server.
const PADDING_BYTES: usize = 16 * 1024;
const PADDING_COUNT: usize = 20;

const PUSH_ALL: &str = "for i, key in ipairs(KEYS) do redis.call('rpush', key, ARGV[i]) end return #KEYS";

impl<'w> Holder<'w> {
    pub fn new(world: &'w World, seed: u64) -> Holder<'w> {
        Holder {
            world,
            dice: Dice::new(seed),
            conn: None,
            history: History::default(),
            last_resource: 0,
            next_resource: None,
        }
    }

    /// Sends requests until [`World::stop`] is set.
    pub fn run(mut self) -> History {
        while !self.world.stop.load(Ordering::Relaxed) {
            if self.conn.is_none() && self.connect().is_err() {
                thread::sleep(Duration::from_millis(20));
                continue;
            }
            let plan = self.plan();
            if self.execute(&plan).is_err() {
                self.conn = None;
                // The next request raises the same resource while the lost writes are still unsettled.
                self.next_resource = (!self.dice.one_in(4)).then_some(self.last_resource);
            }
        }
        self.history
    }

    fn connect(&mut self) -> io::Result<()> {
        let port = self.dice.pick(&self.world.ports.read().unwrap());
        let socket = TcpStream::connect(("127.0.0.1", port))?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        self.conn = Some(BufReader::new(socket));
        Ok(())
    }

    // ---- planning

    fn plan(&mut self) -> Plan {
        let mut plan = Plan::default();
        let under_load = self.world.under_load.load(Ordering::Relaxed);
        let what = match self.next_resource {
            Some(_) => 0,
            None if under_load && self.dice.one_in(3) => 3,
            None => self.dice.below(20),
        };
        match what {
            0..=2 => self.push(&mut plan),
            3..=7 => self.pipeline(&mut plan),
            8..=11 => self.transaction(&mut plan),
            12 | 13 => self.script(&mut plan),
            14 => self.large(&mut plan),
            15..=17 => self.pop(&mut plan),
            18 => self.without_replies(&mut plan),
            _ => self.read(&mut plan),
        }
        plan
    }

    fn resource(&mut self) -> usize {
        if let Some(lost) = self.next_resource {
            return lost;
        }
        // The first resource is used most.
        let first = self
            .dice
            .below(RESOURCES as u64)
            .min(self.dice.below(RESOURCES as u64));
        usize::try_from(first).unwrap()
    }

    /// Sets a token for these resources on the connection.
    fn set_token(&mut self, plan: &mut Plan, resources: &[usize]) -> u64 {
        if !self.dice.one_in(8) {
            return self.set_token_by_fence(plan, resources, Expected::Ok);
        }
        let token = self.token(resources);
        // If the server is unreachable, the name isn't set. Then no older token may remain.
        plan.text(Expected::Ok, &["FENCE", "0"]);
        let name = format!("h,fencing-token={token}");
        plan.text(Expected::OkOrRefused, &["CLIENT", "SETNAME", &name]);
        token
    }

    /// Sets a token with `FENCE`, which also works inside a transaction.
    fn set_token_by_fence(&mut self, plan: &mut Plan, resources: &[usize], reply: Expected) -> u64 {
        let token = self.token(resources);
        plan.text(reply, &["FENCE", &token.to_string()]);
        token
    }

    fn token(&mut self, resources: &[usize]) -> u64 {
        self.last_resource = resources[0];
        let anew = self.next_resource.take().is_some();
        self.world.token(&mut self.dice, resources, anew)
    }

    /// Records a write whose result isn't known yet. Returns its index in the history, and its element.
    fn record_write(&mut self, resource: usize, token: u64, transaction: Option<u64>) -> (usize, String) {
        let number = self.world.number();
        self.history.writes.push(SentWrite {
            number,
            resource,
            token,
            outcome: Outcome::Unknown,
            transaction,
        });
        (self.history.writes.len() - 1, format!("{token}-{number}"))
    }

    fn echo(&mut self, plan: &mut Plan) {
        let word = format!("e{}", self.world.number());
        plan.text(Expected::Text(word.clone()), &["ECHO", &word]);
    }

    /// Adds large commands in front of others. While these are blocked, the others wait in the gate.
    fn add_padding(&mut self, plan: &mut Plan) {
        for _ in 0..PADDING_COUNT {
            let word = format!("{:e<PADDING_BYTES$}", self.world.number());
            plan.text(Expected::Text(word.clone()), &["ECHO", &word]);
        }
    }

    fn add_push(&mut self, plan: &mut Plan, resource: usize, token: u64) {
        let (at, element) = self.record_write(resource, token, None);
        plan.text(
            Expected::Writes(vec![at]),
            &["RPUSH", &format!("orders:{resource}"), &element],
        );
    }

    fn push(&mut self, plan: &mut Plan) {
        let resource = self.resource();
        let token = self.set_token(plan, &[resource]);
        self.add_push(plan, resource, token);
    }

    fn pipeline(&mut self, plan: &mut Plan) {
        let count = self.dice.pick(&[2, 5, 20, 100]);
        let mut resource = self.resource();
        let mut token = self.set_token(plan, &[resource]);
        if self.world.under_load.load(Ordering::Relaxed) && self.dice.one_in(2) {
            self.add_padding(plan);
        }
        for _ in 0..count {
            match self.dice.below(12) {
                0 => {
                    resource = self.resource();
                    token = self.set_token(plan, &[resource]);
                }
                1 => self.echo(plan),
                2 => {
                    let (at, element) = self.record_write(resource, token, None);
                    let key = format!("orders:{resource}:v");
                    plan.text(Expected::Writes(vec![at]), &["SET", &key, &element]);
                }
                3 => self.add_read(plan, resource, token),
                // This is rare, so that the queues are often empty and pops must wait.
                4 if self.dice.one_in(24) => {
                    let (at, element) = self.record_write(resource, token, None);
                    plan.text(
                        Expected::Writes(vec![at]),
                        &["RPUSH", &format!("orders:{resource}:q"), &element],
                    );
                }
                _ => self.add_push(plan, resource, token),
            }
        }
        self.echo(plan);
    }

    fn transaction(&mut self, plan: &mut Plan) {
        let mut resources = vec![self.resource()];
        if self.dice.one_in(2) {
            resources.push(self.resource());
        }
        let mut token = self.set_token(plan, &resources);
        let watched = self.dice.one_in(3);
        if watched {
            let key = format!("orders:{}", resources[0]);
            plan.text(Expected::OkOrRefused, &["WATCH", &key]);
        }
        plan.text(Expected::Multi, &["MULTI"]);
        let transaction = Some(self.world.number());
        let mut writes = Vec::new();
        for _ in 0..1 + self.dice.below(5) {
            let resource = self.dice.pick(&resources);
            let (at, element) = self.record_write(resource, token, transaction);
            plan.text(
                Expected::Queued,
                &["RPUSH", &format!("orders:{resource}"), &element],
            );
            writes.push(at);
            if self.dice.one_in(6) {
                plan.text(Expected::Queued, &["LLEN", &format!("orders:{resource}")]);
            }
            if self.dice.one_in(25) {
                token = self.set_token_by_fence(plan, &resources, Expected::Fence);
            }
        }
        match self.dice.one_in(12) {
            true => plan.text(Expected::Discard(writes), &["DISCARD"]),
            false => plan.text(Expected::Exec { writes, watched }, &["EXEC"]),
        }
        self.echo(plan);
    }

    fn script(&mut self, plan: &mut Plan) {
        let resources = [self.resource(), self.resource()];
        let token = self.set_token(plan, &resources);
        let transaction = Some(self.world.number());
        let notes = resources.map(|resource| self.record_write(resource, token, transaction));
        let [first, second] = resources.map(|resource| format!("orders:{resource}"));
        let places = notes.iter().map(|record_write| record_write.0).collect();
        plan.text(
            Expected::Writes(places),
            &["EVAL", PUSH_ALL, "2", &first, &second, &notes[0].1, &notes[1].1],
        );
    }

    /// A large value, or two large values with their keys.
    fn large(&mut self, plan: &mut Plan) {
        let resources = [self.resource(), self.resource()];
        let token = self.set_token(plan, &resources);
        let transaction = Some(self.world.number());
        let len = self.dice.pick(&[1000, 70_000, 300_000]);
        let large = |holder: &mut Self, resource, transaction| {
            let (at, element) = holder.record_write(resource, token, transaction);
            let mut value = format!("{element}-").into_bytes();
            value.resize(len, b'v');
            (at, value)
        };
        if self.dice.one_in(3) {
            let (first, second) = (
                large(self, resources[0], transaction),
                large(self, resources[1], transaction),
            );
            // The two keys differ even if the resource is the same.
            let keys = [
                format!("orders:{}:v", resources[0]),
                format!("orders:{}:w", resources[1]),
            ];
            plan.add(
                Expected::Writes(vec![first.0, second.0]),
                &[
                    b"MSET",
                    keys[0].as_bytes(),
                    &first.1,
                    keys[1].as_bytes(),
                    &second.1,
                ],
            );
        } else {
            let first = large(self, resources[0], None);
            let key = format!("orders:{}:v", resources[0]);
            plan.add(
                Expected::Writes(vec![first.0]),
                &[b"SET", key.as_bytes(), &first.1],
            );
        }
    }

    fn pop(&mut self, plan: &mut Plan) {
        let resource = self.resource();
        let token = self.set_token(plan, &[resource]);
        let key = format!("orders:{resource}:q");
        if self.dice.one_in(4) {
            let (at, element) = self.record_write(resource, token, None);
            plan.text(Expected::Writes(vec![at]), &["RPUSH", &key, &element]);
        }
        self.history.pops.push(SentPop {
            resource,
            token,
            got: PopResult::Unknown,
        });
        let expected = Expected::Pop {
            place: self.history.pops.len() - 1,
            planned_at: Instant::now(),
        };
        let wait = self.dice.pick(self.world.pop_timeouts);
        let moved = format!("orders:{resource}:m");
        match self.dice.below(3) {
            0 => plan.text(expected, &["BLPOP", &key, wait]),
            1 => plan.text(expected, &["BRPOPLPUSH", &key, &moved, wait]),
            _ => plan.text(expected, &["BLMOVE", &key, &moved, "LEFT", "RIGHT", wait]),
        }
        self.echo(plan);
    }

    fn without_replies(&mut self, plan: &mut Plan) {
        let resource = self.resource();
        let token = self.set_token(plan, &[resource]);
        let silent = |holder: &mut Self, plan: &mut Plan| {
            let (_, element) = holder.record_write(resource, token, None);
            plan.text(
                Expected::NoReply,
                &["RPUSH", &format!("orders:{resource}"), &element],
            );
        };
        if self.dice.one_in(2) {
            plan.text(Expected::NoReply, &["CLIENT", "REPLY", "SKIP"]);
            silent(self, plan);
        } else {
            plan.text(Expected::NoReply, &["CLIENT", "REPLY", "OFF"]);
            for _ in 0..3 {
                silent(self, plan);
            }
            plan.text(Expected::Ok, &["CLIENT", "REPLY", "ON"]);
        }
        self.add_push(plan, resource, token);
        self.echo(plan);
    }

    fn add_read(&mut self, plan: &mut Plan, resource: usize, token: u64) {
        plan.text(
            Expected::ListLength { resource, token },
            &["LLEN", &format!("orders:{resource}")],
        );
    }

    fn read(&mut self, plan: &mut Plan) {
        let resource = self.resource();
        let token = self.set_token(plan, &[resource]);
        self.add_read(plan, resource, token);
    }

    // ---- sending and reading

    fn execute(&mut self, plan: &Plan) -> io::Result<()> {
        let leaves = self.dice.one_in(25);
        let mut bytes = &plan.bytes[..];
        if leaves && self.dice.one_in(2) {
            // This often stops in the middle of a command.
            bytes = &bytes[..self.random_below(bytes.len())];
        }
        self.send(bytes)?;
        if leaves {
            self.leave();
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        self.read_all(plan)
    }

    fn random_below(&mut self, len: usize) -> usize {
        usize::try_from(self.dice.below(len as u64)).unwrap()
    }

    /// Sends the bytes in one piece, or in several pieces with pauses.
    fn send(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        let pieces = self.dice.pick(&[1, 1, 1, 2, 2, 4]);
        let pause = self.dice.pick(&[0, 5, 40, 250]);
        for _ in 1..pieces {
            let (piece, rest) = bytes.split_at(self.random_below(bytes.len().max(1)));
            self.socket().write_all(piece)?;
            let time = self.dice.millis(pause + 1);
            thread::sleep(time);
            bytes = rest;
        }
        self.socket().write_all(bytes)
    }

    fn socket(&mut self) -> &mut TcpStream {
        self.conn.as_mut().expect("connected").get_mut()
    }

    fn leave(&mut self) {
        let reset = self.dice.one_in(2);
        let time = self.dice.millis(60);
        let socket = self.socket();
        if reset {
            SockRef::from(&*socket).set_linger(Some(Duration::ZERO)).unwrap();
        } else {
            let _gone_already = socket.shutdown(Shutdown::Write);
            thread::sleep(time);
        }
    }

    fn read_all(&mut self, plan: &Plan) -> io::Result<()> {
        let mut aborts = false;
        for expected in &plan.expected {
            if matches!(expected, Expected::NoReply) {
                continue;
            }
            let reply = self.reply()?;
            self.check_reply(expected, &reply, &mut aborts);
        }
        Ok(())
    }

    /// Checks a reply and records the result. `aborts` is set when a command of the transaction was refused.
    fn check_reply(&mut self, expected: &Expected, reply: &Reply, aborts: &mut bool) {
        let refused = is_refusal(reply);
        let queued = matches!(reply, Reply::Line(line) if line == "+QUEUED");
        let ok = matches!(reply, Reply::Line(line) if line == "+OK");
        let fits = match expected {
            Expected::NoReply => false,
            Expected::Ok => ok,
            Expected::Fence => queued || ok && *aborts,
            Expected::Discard(writes) => {
                self.record_outcomes(writes, Outcome::Refused);
                ok
            }
            Expected::OkOrRefused => ok || refused,
            Expected::Multi => {
                *aborts = !ok;
                ok || refused
            }
            Expected::Text(word) => {
                matches!(reply, Reply::Text(text) if text == word) || is_unreachable(reply)
            }
            Expected::Writes(places) => {
                let outcome = if refused {
                    Outcome::Refused
                } else {
                    Outcome::Applied
                };
                self.record_outcomes(places, outcome);
                refused || ok || matches!(reply, Reply::Line(line) if line.starts_with(':'))
            }
            Expected::Queued => {
                *aborts |= refused;
                refused || queued
            }
            Expected::Exec { writes, watched } => {
                let done = matches!(reply, Reply::List(_));
                let nothing = *watched && matches!(reply, Reply::Nil);
                let outcome = if done { Outcome::Applied } else { Outcome::Refused };
                self.record_outcomes(writes, outcome);
                (done && !*aborts) || nothing || refused
            }
            Expected::ListLength { resource, token } => match reply {
                Reply::Line(line) if line.starts_with(':') => {
                    self.history.reads.push(SentRead {
                        resource: *resource,
                        token: *token,
                        len: line[1..].parse().unwrap(),
                    });
                    self.world.record_answer(*resource, *token);
                    true
                }
                Reply::Line(_) | Reply::Text(_) | Reply::Nil | Reply::List(_) => refused,
            },
            Expected::Pop { place, planned_at } => self.check_pop(*place, *planned_at, reply, refused),
        };
        assert!(fits, "{reply:?} is no possible reply to {expected:?}");
    }

    fn record_outcomes(&mut self, places: &[usize], outcome: Outcome) {
        for place in places {
            let write = &mut self.history.writes[*place];
            write.outcome = outcome;
            match outcome {
                Outcome::Applied => {
                    self.world.applied.fetch_add(1, Ordering::Relaxed);
                    self.world.answered[write.resource].fetch_max(write.token, Ordering::SeqCst);
                }
                Outcome::Refused => {
                    self.world.refused.fetch_add(1, Ordering::Relaxed);
                }
                Outcome::Unknown => {}
            }
        }
    }

    fn check_pop(&mut self, place: usize, planned_at: Instant, reply: &Reply, refused: bool) -> bool {
        let element = match reply {
            Reply::List(both) => match &both[..] {
                [Reply::Text(_), Reply::Text(element)] => element,
                _ => return false,
            },
            Reply::Text(element) => element,
            Reply::Line(line) if line.starts_with("-UNBLOCKED ") => {
                self.history.pops[place].got = PopResult::Nothing;
                self.world
                    .unblocked
                    .lock()
                    .unwrap()
                    .push(planned_at..Instant::now());
                return true;
            }
            Reply::Nil | Reply::Line(_) => {
                self.history.pops[place].got = PopResult::Nothing;
                return refused || matches!(reply, Reply::Nil);
            }
        };
        let (_, number) = super::lists::split(element.as_bytes());
        let pop = &mut self.history.pops[place];
        pop.got = PopResult::Element(number);
        self.world.record_answer(pop.resource, pop.token);
        true
    }

    fn reply(&mut self) -> io::Result<Reply> {
        read(self.conn.as_mut().expect("connected"))
    }
}

/// A reply of the gate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    /// A line that begins with `+`, `-` or `:`.
    Line(String),
    Text(String),
    Nil,
    List(Vec<Reply>),
}

pub fn read(reader: &mut impl BufRead) -> io::Result<Reply> {
    let mut line = String::new();
    match reader.read_line(&mut line) {
        Ok(_) if line.ends_with("\r\n") => {}
        Ok(_) => return Err(io::ErrorKind::UnexpectedEof.into()),
        Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {
            panic!("no reply arrived in time")
        }
        Err(error) => return Err(error),
    }
    let line = line.trim_end();
    let (kind, rest) = line.split_at(1);
    Ok(match kind {
        "$" | "*" if rest == "-1" => Reply::Nil,
        "$" => {
            let mut text = vec![0; rest.parse::<usize>().unwrap() + 2];
            reader.read_exact(&mut text)?;
            text.truncate(text.len() - 2);
            Reply::Text(String::from_utf8(text).unwrap())
        }
        "*" => {
            let count: usize = rest.parse().unwrap();
            Reply::List((0..count).map(|_| read(reader)).collect::<io::Result<_>>()?)
        }
        _ => Reply::Line(line.to_owned()),
    })
}

/// Whether the reply says that the command has no effect and never will have one.
fn is_refusal(reply: &Reply) -> bool {
    let Reply::Line(line) = reply else { return false };
    if let Some(stale) = line.strip_prefix("-FENCED stale token ") {
        let words: Vec<&str> = stale.split(' ').collect();
        let (own, highest): (u64, u64) = (words[0].parse().unwrap(), words[2].parse().unwrap());
        assert!(own < highest, "{line}");
        return true;
    }
    let others = [
        "draining",
        "store unavailable",
        "not owner",
        "upstream unreachable",
    ];
    line.starts_with("-EXECABORT")
        || others
            .iter()
            .any(|other| line.starts_with(&format!("-FENCED {other}")))
}

fn is_unreachable(reply: &Reply) -> bool {
    matches!(reply, Reply::Line(line) if line.starts_with("-FENCED upstream unreachable"))
}
