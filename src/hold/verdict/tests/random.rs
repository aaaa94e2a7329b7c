//! Random jobs with several connections, pipelines and transactions. Each key is its own resource, and the job writes it
//! again or not, as it likes. The model knows what the store has, which the judge can't see.

use std::collections::{BTreeSet, VecDeque};

use super::*;

#[test]
fn success_is_shown_only_if_the_store_has_each_write() {
    let mut counts = [0; 3];
    for seed in 0..SEEDS {
        let mut world = World::run(seed);
        let verdict = world.job.end(true).verdict();
        counts[match verdict {
            Verdict::Shown => 0,
            Verdict::Refuted(_) => 1,
            Verdict::Unknown(_) => 2,
        }] += 1;
        if verdict == Verdict::Shown {
            assert!(world.wanted.is_subset(&world.stored), "seed {seed}");
            assert!(!world.was_stale, "seed {seed}");
        }
    }
    assert!(counts.iter().all(|count| *count > SEEDS / 20), "{counts:?}");
}

#[test]
fn a_job_that_repeats_all_its_writes_succeeds_unless_its_token_was_refused() {
    for seed in 0..SEEDS {
        let mut world = World::run(seed);
        for index in 0..world.clients.len() {
            world.cut(index, false);
        }
        world.job.connect(1);
        for key in KEYS {
            world.job.note(Event::Sent(write(key)));
            world.job.answer(Outcome::Done);
        }
        let verdict = world.job.end(true).verdict();
        assert_eq!(
            verdict == Verdict::Shown,
            !world.was_stale,
            "seed {seed}: {verdict:?}"
        );
    }
}

#[test]
fn a_gate_that_answers_no_question_makes_no_success() {
    for seed in 0..SEEDS {
        let [answered, unanswered] = [true, false].map(|answers| World::run(seed).job.end(answers).verdict());
        assert!(
            unanswered != Verdict::Shown || answered == Verdict::Shown,
            "seed {seed}"
        );
    }
}

struct World {
    job: Job,
    dice: u64,
    clients: Vec<Client>,
    /// The keys that the job has sent, and has not rolled back.
    wanted: BTreeSet<&'static str>,
    stored: BTreeSet<&'static str>,
    was_stale: bool,
}

struct Client {
    id: ConnectionId,
    waiting: VecDeque<Step>,
    /// The writes that the store has queued.
    queued: Vec<&'static str>,
}

#[derive(Clone, Copy)]
enum Step {
    Read,
    Write(&'static str),
    Queue(&'static str),
    Commit,
}

impl World {
    fn run(seed: u64) -> World {
        let mut world = World {
            job: Job::new(true),
            dice: seed,
            clients: Vec::new(),
            wanted: BTreeSet::new(),
            stored: BTreeSet::new(),
            was_stale: false,
        };
        for _ in 0..=world.below(3) {
            let client = world.connect();
            world.clients.push(client);
        }
        for _ in 0..world.below(60) {
            let index = world.below(world.clients.len());
            world.job.connection = world.clients[index].id;
            match world.below(20) {
                0 => {
                    let is_reset = world.below(2) == 0;
                    world.cut(index, is_reset);
                }
                1..6 => world.send(index),
                _ => world.answer(index),
            }
        }
        world
    }

    fn below(&mut self, end: usize) -> usize {
        self.dice = self.dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.dice >> 33) as usize % end
    }

    fn connect(&mut self) -> Client {
        Client {
            id: self.job.connect(1),
            waiting: VecDeque::new(),
            queued: Vec::new(),
        }
    }

    fn send(&mut self, index: usize) {
        let [one, other] = [(); 2].map(|()| KEYS[self.below(KEYS.len())]);
        let steps = match self.below(4) {
            0 => vec![Step::Read],
            1 => vec![Step::Queue(one), Step::Queue(other), Step::Commit],
            _ => vec![Step::Write(one)],
        };
        for step in steps {
            self.clients[index].waiting.push_back(step);
            self.job.note(Event::Sent(match step {
                Step::Read => read(),
                Step::Commit => Request::new("COMMIT".into(), false),
                Step::Write(key) | Step::Queue(key) => {
                    self.wanted.insert(key);
                    write(key)
                }
            }));
        }
    }

    fn answer(&mut self, index: usize) {
        let Some(step) = self.clients[index].waiting.pop_front() else {
            return;
        };
        let reasons = [
            "draining",
            "upstream-unreachable",
            "upstream-failed",
            "unmatched-write",
            "stale-token",
        ];
        if let Some(reason) = reasons.get(self.below(40)) {
            self.was_stale |= *reason == "stale-token" && matches!(step, Step::Write(_) | Step::Queue(_));
            self.clients[index].queued.clear();
            return self.job.refuse(reason);
        }
        let queued = &mut self.clients[index].queued;
        match step {
            Step::Read => {}
            Step::Write(key) => _ = self.stored.insert(key),
            Step::Commit => self.stored.extend(queued.drain(..)),
            Step::Queue(key) => {
                queued.push(key);
                return self.job.answer(Outcome::Uncommitted);
            }
        }
        self.job.answer(Outcome::Done);
    }

    /// The store gets none of the waiting requests, and the client connects again.
    fn cut(&mut self, index: usize, is_reset: bool) {
        self.job.connection = self.clients[index].id;
        self.job.cut(is_reset);
        self.clients[index] = self.connect();
    }
}

const KEYS: [&str; 4] = ["a", "b", "c", "d"];
const SEEDS: u64 = 3000;
