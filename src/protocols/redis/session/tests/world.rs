//! One run of the seeded simulation of Redis sessions. It takes random steps with injected faults. Then a calm period
//! without faults follows, in which all work has to finish.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use super::checker::{Checker, RareEvent, Rule};
use super::fences::{Fences, Gate, RESOURCES};
use super::redis::{self, Redis};
use super::session::{Session, Step, StepEnv};
use crate::base::seeded_rng::SeededRng;
use crate::config;
use crate::decide::rules::redis::{CommandTable, RedisRules};
use crate::gate::entry;
use crate::protocols::redis::RedisSettings;
use crate::protocols::redis::session::machine::{
    ClientPresence, CommandNeed, RedisSessionEnd, ShutdownStage,
};

pub(crate) struct World {
    /// A client whose connection has ended comes again.
    sessions: [Option<Session>; 3],
    redis: Redis,
    fences: Rc<RefCell<Fences>>,
    rules: &'static Arc<RedisRules>,
    last_token: u64,
    checker: Checker,
    rng: SeededRng,
    now: Instant,
    is_calm: bool,
}

static TABLE: LazyLock<Arc<CommandTable>> = LazyLock::new(|| Arc::new(redis::table()));

/// The rules at the start, the same once more, and stricter ones.
static RULES: LazyLock<[Arc<RedisRules>; 3]> = LazyLock::new(|| [rules(2), rules(2), rules(3)]);

fn rules(count: usize) -> Arc<RedisRules> {
    let rule = |(name, missing)| {
        format!(
            "{{ name: {name}, match: {{ keys: '{name}:{{n}}:*' }}, resource: '{name}:{{n}}', \
             token: {{ connection: true }}, missing: {missing} }},"
        )
    };
    let rules = [("lock", "deny"), ("free", "pass"), ("new", "deny")].map(rule);
    let text = format!(
        "{{ store: {{ kind: memory }}, listeners: [{{ name: cache, bind: '127.0.0.1:1', protocol: redis, \
         upstream: {{ url: 'tcp://127.0.0.1:2', settle_after: 5s }}, unmatched: {{ writes: pass }}, rules: [{}] }}] }}",
        rules[..count].concat()
    );
    let protocols = [&entry::<crate::protocols::redis::Redis>()];
    let (config, _warnings) = config::parse("test", &text, &|_| None, &protocols).unwrap();
    let settings: &RedisSettings = config.listeners[0].settings.as_any().downcast_ref().unwrap();
    Arc::clone(&settings.rules)
}

impl World {
    fn new(seed: u64) -> World {
        World {
            sessions: [None, None, None],
            redis: Redis::default(),
            fences: Rc::default(),
            rules: &RULES[0],
            last_token: 1,
            checker: Checker::default(),
            rng: SeededRng(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15)),
            now: Instant::now(),
            is_calm: false,
        }
    }

    pub(crate) fn run(seed: u64) -> Checker {
        let mut world = World::new(seed);
        for _ in 0..STEPS {
            world.now += Duration::from_millis(1);
            world.random_step();
            if world.checker.violation.is_some() {
                return world.checker;
            }
        }
        world.calm_down();
        world.checker
    }

    fn random_step(&mut self) {
        let index = self.rng.below(self.sessions.len());
        let connection = self.sessions[index]
            .as_ref()
            .map(|session| session.machine.context.connection);
        let marks = self.fences.borrow().marks;
        match (self.rng.below(100), connection) {
            (_, None) => self.connect(index),
            (0..6, _) => self.work(index),
            (6..62, _) => {
                let step = self.rng.pick(&Step::ALL);
                self.step(index, step);
            }
            // The first steps of the real shell, one after the other.
            (62..72, _) => Step::ALL[..4].iter().for_each(|step| self.step(index, *step)),
            (72..86, Some(connection)) => {
                for _ in 0..self.rng.pick(&[1, 1, 3, 200]) {
                    self.redis.step(connection, &marks, &mut self.checker);
                }
            }
            (86..87, Some(connection)) => self.redis.push(connection, &marks, &mut self.checker),
            (87..95, _) => (0..RESOURCES.len()).for_each(|resource| self.fences.borrow_mut().open(resource)),
            (95..97, _) => self.tend_abandoned(),
            _ => self.fault(index),
        }
    }

    fn work(&mut self, index: usize) {
        let session = self.sessions[index].as_mut().unwrap();
        // The last client is a worker without a lock.
        if index < 2 && self.rng.one_in(5) {
            self.last_token += u64::from(self.rng.one_in(2));
            session.client.present(self.last_token, &mut self.rng);
        }
        session.client.work(&mut self.rng, &mut self.checker);
    }

    fn fault(&mut self, index: usize) {
        let session = self.sessions[index].as_mut().unwrap();
        let kind = self.rng.below(40);
        self.checker
            .history
            .push(format!("fault {kind} for client {index}"));
        match kind {
            // A holder at another gate takes over.
            0..16 => {
                self.last_token += 1;
                self.fences.borrow_mut().marks[self.rng.pick(&[0, 0, 1, 2, 2, 3])].highest = self.last_token;
            }
            16..25 => self.redis.is_paused = !self.redis.is_paused,
            25..32 => self.redis.refuses_multi = !self.redis.refuses_multi,
            32..35 if !Arc::ptr_eq(self.rules, &RULES[2]) => {
                self.rules = &RULES[self.rng.below(3)];
                if Arc::ptr_eq(self.rules, &RULES[2]) {
                    self.checker.reload_begins();
                }
            }
            35 => self.redis.connections[session.machine.context.connection].close(),
            // The gate's packets are lost, or its time for the server is over.
            36 => self.end(index),
            37 => session.machine.input.presence = ClientPresence::Gone,
            38 if session.machine.input.presence == ClientPresence::Sending => {
                session.machine.input.presence = ClientPresence::HalfClosed;
            }
            39 => session.machine.stop = self.rng.pick(&[ShutdownStage::Begun, ShutdownStage::GraceIsOver]),
            _ => {}
        }
    }

    /// The server goes on with the commands of connections that the gate has closed, or notices their end.
    fn tend_abandoned(&mut self) {
        let marks = self.fences.borrow().marks;
        for id in 0..self.redis.connections.len() {
            if self.redis.connections[id].is_abandoned {
                self.redis.step(id, &marks, &mut self.checker);
                self.redis.push(id, &marks, &mut self.checker);
                if self.is_calm || self.rng.one_in(2) {
                    self.redis.connections[id].close();
                    self.fences.borrow_mut().doubts.retain(|doubt| doubt.1 != id);
                }
            }
        }
    }

    fn step_env(&mut self, connection: usize) -> StepEnv<'_> {
        StepEnv {
            server: &mut self.redis.connections[connection],
            table: &TABLE,
            latest_rules: self.rules,
            checker: &mut self.checker,
            rng: &mut self.rng,
            now: self.now,
            is_calm: self.is_calm,
        }
    }

    fn connect(&mut self, index: usize) {
        let connection = self.redis.connections.len();
        self.redis.connections.push(redis::Connection::default());
        let fences = Rc::clone(&self.fences);
        let mut session = Session::new(Gate { fences, connection }, &mut self.step_env(connection));
        if index < 2 {
            session.client.present(self.last_token, &mut self.rng);
        }
        self.checker
            .history
            .push(format!("client {index} has server {connection}"));
        self.sessions[index] = Some(session);
    }

    fn step(&mut self, index: usize, step: Step) {
        let Some(mut session) = self.sessions[index].take() else {
            return;
        };
        let connection = session.machine.context.connection;
        self.checker.marks = self.fences.borrow().marks;
        let mut env = self.step_env(connection);
        let end = match session.step(step, &mut env) {
            Ok(()) => None,
            Err(RedisSessionEnd::Replaced) => {
                env.checker.record(RareEvent::NewRules);
                session = session.renew(&env);
                None
            }
            Err(end) => Some(end),
        };
        let has_fault = env.server.is_closed() || session.machine.input.presence == ClientPresence::Gone;
        match end {
            None => {}
            Some(_) if has_fault => {}
            // A shutdown doesn't wait for a blocked command without a fence.
            Some(RedisSessionEnd::Graceful) if session.machine.pending.is_blocked() => {}
            Some(RedisSessionEnd::Graceful) => session.client.on_orderly_end(&mut self.checker),
            Some(end) => self.checker.require(false, Rule::OneReplyInOrder, || {
                format!("{end:?} without a fault")
            }),
        }
        self.sessions[index] = Some(session);
        if let Some(end) = end {
            self.checker
                .history
                .push(format!("client {index} ends with {end:?} in {step:?}"));
            self.end(index);
        }
    }

    fn end(&mut self, index: usize) {
        let session = self.sessions[index].take().unwrap();
        self.redis.connections[session.machine.context.connection].is_abandoned = true;
    }

    /// Each part takes all its steps once. With `has_elements`, the pops get something.
    fn calm_round(&mut self, has_elements: bool) {
        for index in 0..self.sessions.len() {
            Step::ALL.into_iter().for_each(|step| self.step(index, step));
            let Some(session) = &self.sessions[index] else {
                continue;
            };
            let marks = self.fences.borrow().marks;
            for _ in 0..100 {
                self.redis
                    .step(session.machine.context.connection, &marks, &mut self.checker);
            }
            if has_elements {
                self.redis
                    .push(session.machine.context.connection, &marks, &mut self.checker);
            }
        }
        self.tend_abandoned();
        (0..RESOURCES.len()).for_each(|resource| self.fences.borrow_mut().open(resource));
    }

    fn calm_down(&mut self) {
        self.is_calm = true;
        self.redis.is_paused = false;
        self.checker.history.push("calm".into());
        // A raise and a reload must not need an element for a pop that blocks.
        let mut quiet_rounds = 0;
        for _ in 0..CALM_ROUNDS_MAX {
            let before = self.checker.history.len();
            self.calm_round(false);
            quiet_rounds = if self.checker.history.len() == before {
                quiet_rounds + 1
            } else {
                0
            };
            if quiet_rounds == QUIET_ROUNDS {
                break;
            }
        }
        let marks = self.fences.borrow().marks;
        let are_open = marks.iter().all(|mark| mark.open == mark.highest);
        self.checker
            .require(are_open, Rule::RaisesEnd, || format!("{marks:?}"));
        self.checker.reload_ends();
        for session in self.sessions.iter_mut().flatten() {
            session.client.end_transaction(&mut self.rng);
        }

        let is_done =
            |session: &Session| session.client.has_all_replies() && session.machine.pending.is_empty();
        let ends = (0..CALM_ROUNDS_MAX).any(|_| {
            self.calm_round(true);
            self.sessions.iter().flatten().all(is_done)
        });
        self.checker
            .require(ends, Rule::OneReplyInOrder, || "a client waits for ever".into());
    }
}

const STEPS: usize = 600;
const CALM_ROUNDS_MAX: usize = 1000;
/// A large command needs this many rounds to pass in records of TLS.
const QUIET_ROUNDS: usize = 30;

/// The machine notices the raise when it takes the next piece of the command, and not while it waits.
#[test]
fn the_rest_of_a_command_that_was_cut_in_the_middle_goes_nowhere() {
    let mut world = World::new(0);
    world.is_calm = true;
    world.connect(0);
    let client = &mut world.sessions[0].as_mut().unwrap().client;
    client.set(0, &"v".repeat(100_000), &mut world.checker);
    let mut rest = client.unsent.split_off(client.unsent.len() - 100);
    (0..QUIET_ROUNDS).for_each(|_| world.calm_round(false));

    world.fences.borrow_mut().marks[0].highest = 2;
    let session = world.sessions[0].as_mut().unwrap();
    assert!(session.machine.outbox.sent() > 99_000);
    session.client.unsent.append(&mut rest);
    for step in [
        Step::ReadCommands,
        Step::TakeCommands,
        Step::Send,
        Step::TakeReplies,
    ] {
        world.step(0, step);
    }
    world.tend_abandoned();
    assert!(world.sessions[0].is_none(), "the connection has ended");
    assert!(
        world
            .checker
            .history
            .iter()
            .any(|line| line.contains("-FENCED stale"))
    );
    assert!(!world.checker.has_run(0));
    assert_eq!(world.checker.violation, None);
}

#[test]
fn a_session_that_becomes_outdated_still_gives_the_gates_own_answers() {
    let mut world = World::new(0);
    world.is_calm = true;
    world.connect(0);
    (0..QUIET_ROUNDS).for_each(|_| world.calm_round(false));
    let session = world.sessions[0].as_mut().unwrap();
    session.machine.answer(b"+OK\r\n".to_vec());
    assert_eq!(session.machine.on_outdated(), Ok(()));
}

#[test]
fn a_pop_with_a_tiny_timeout_has_time_for_the_connections_record() {
    let mut world = World::new(0);
    world.is_calm = true;
    world.connect(2);
    let client = &mut world.sessions[2].as_mut().unwrap().client;
    client.send(None, "BLPOP free:0:0 0.001");
    for step in [Step::ReadCommands, Step::TakeCommands, Step::MeetNeed] {
        world.step(2, step);
    }
    let waiting = world.sessions[2].as_ref().unwrap().waiting.as_ref().unwrap();
    assert_eq!(waiting.need, CommandNeed::Record);
    assert_eq!(waiting.request().timeout, Duration::from_millis(100));
}
