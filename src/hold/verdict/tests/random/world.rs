//! Plays a random job with several connections, pipelines and transactions, and with a second way for plain TCP.
//! It tells the judge what a local port would see, and the model what has really happened.

use std::collections::VecDeque;

use super::super::*;
use super::model::{Model, State, Write};

pub(super) struct World {
    pub(super) job: Job,
    pub(super) model: Model,
    dice: u64,
    has_database: bool,
}

/// Writes are named by their index in the model.
struct Client {
    id: ConnectionId,
    command: usize,
    waiting: VecDeque<Step>,
    queued: Vec<usize>,
}

enum Step {
    Read,
    Write(Vec<usize>),
    Queue(Vec<usize>),
    Commit,
}

impl World {
    pub(super) fn run(seed: u64, strictness: Strictness) -> World {
        let mut world = World {
            job: Job::with(strictness),
            model: Model::default(),
            dice: seed,
            has_database: seed.is_multiple_of(2),
        };
        world.job.judge.add_way("$PLAIN".into(), WayKind::Via, 1, false);
        world.play_plain(true);
        let mut clients: Vec<Client> = (0..=world.below(3))
            .map(|index| world.log_in(index % COMMANDS))
            .collect();
        for _ in 0..world.below(50) {
            let index = world.below(clients.len());
            world.take_step(&mut clients[index]);
        }
        for client in &clients {
            world.end(client);
        }
        if world.below(4) > 0 {
            world.repeat_all(true);
        }
        world
    }

    /// A careless job changes some writes, or lets another command send them.
    pub(super) fn repeat_all(&mut self, is_careless: bool) {
        let mut writes: Vec<Write> = self.model.lost().map(|(_, write)| write).collect();
        for command in self.model.locked_out.clone().into_iter().chain([0]) {
            writes.push(self.new_write(command));
        }
        for mut write in writes {
            match self.below(8) {
                _ if !is_careless => {}
                at @ (0 | 1) => write.data[at] ^= 1,
                2 => write.command ^= 1,
                _ => {}
            }
            self.log_in(write.command);
            let index = self.send_write(Write { sent: 2, ..write }, true);
            self.job.answer(Outcome::Done);
            self.model.set(&[index], State::Reached);
        }
        if !is_careless {
            self.play_plain(true);
        }
    }

    fn take_step(&mut self, client: &mut Client) {
        self.job.connection = client.id;
        match self.below(40) {
            0 => self.fail_login(),
            1 => {
                let arrives = self.below(3) > 0;
                self.play_plain(arrives);
            }
            2 | 3 => {
                self.end(client);
                *client = self.log_in(client.command);
            }
            4..14 => self.send(client),
            14..17 => self.fail(client),
            _ => self.answer(client),
        }
    }

    fn below(&mut self, end: usize) -> usize {
        self.dice = self.dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.dice >> 33) as usize % end
    }

    fn begin_login(&mut self, command: usize) -> ConnectionId {
        self.job.connection.port.way = 0;
        let id = self.job.connect(1);
        self.job.note(Event::Command(Fingerprint::of(command)));
        self.job.note(Event::Sent(Request::prelude("the login")));
        if self.has_database {
            self.job.note(Event::LogsIn {
                database: Target::named(b"app"),
                effect: Effect::Prelude,
            });
        }
        id
    }

    fn log_in(&mut self, command: usize) -> Client {
        let id = self.begin_login(command);
        self.job.answer(Outcome::Done);
        self.model.locked_out.retain(|other| *other != command);
        Client {
            id,
            command,
            waiting: VecDeque::new(),
            queued: Vec::new(),
        }
    }

    fn fail_login(&mut self) {
        let command = self.below(COMMANDS);
        self.begin_login(command);
        match self.below(5) {
            // The store's own refusal is the job's business.
            0 => return self.job.answer(Outcome::NoSession),
            1 => self.job.refuse("draining"),
            2 => self.job.refuse("upstream-unreachable"),
            3 => self.job.note(Event::Unsent),
            _ => {
                self.job.note(Event::Delayed(Duration::from_secs(1)));
                self.job.note(Event::ClientEnded);
            }
        }
        self.job.cut(false);
        self.model.locked_out.push(command);
    }

    fn new_write(&mut self, command: usize) -> Write {
        Write {
            command,
            key: ["a1", "a2", "b1"][self.below(3)],
            data: [(); 2].map(|()| u8::from(self.below(2) == 0)),
            sent: 2,
        }
    }

    fn send_write(&mut self, own: Write, is_new_request: bool) -> usize {
        let request = write(own.key);
        self.job.note(match is_new_request {
            true => Event::Sent(request),
            false => Event::Extended {
                what: None,
                effect: request.effect,
            },
        });
        self.job.note_part(Part::Head(Fingerprint::of(own.key)));
        let data: Vec<_> = own.data[..own.sent].iter().map(|byte| [*byte; 256]).collect();
        for piece in data.as_flattened().chunks(100 + self.below(500)) {
            self.job.note_part(Part::Data(piece));
        }
        if own.is_whole() {
            self.job.note_part(Part::End);
        }
        self.model.writes.push((own, State::Lost));
        self.model.writes.len() - 1
    }

    fn send_batch(&mut self, command: usize) -> Vec<usize> {
        let mut batch = Vec::new();
        for _ in 0..=self.below(2) {
            let write = self.new_write(command);
            batch.push(self.send_write(write, batch.is_empty()));
        }
        batch
    }

    fn send(&mut self, client: &mut Client) {
        let is_in_transaction = client
            .waiting
            .back()
            .map_or(!client.queued.is_empty(), |last| matches!(last, Step::Queue(_)));
        let step = match self.below(3) {
            0 => Step::Queue(self.send_batch(client.command)),
            _ if is_in_transaction => {
                self.job.note(Event::Sent(Request::new("COMMIT".into(), false)));
                Step::Commit
            }
            1 => Step::Write(self.send_batch(client.command)),
            _ => {
                self.job
                    .note(Event::Sent(read().with(Effect::Read, Some(Target::named(b"a1")))));
                Step::Read
            }
        };
        client.waiting.push_back(step);
    }

    fn answer(&mut self, client: &mut Client) {
        match client.waiting.pop_front() {
            None => {}
            Some(Step::Read) => {
                // The first read stays the job's evidence.
                if self
                    .job
                    .events
                    .iter()
                    .any(|event| matches!(event, Event::PathExists))
                {
                    self.job.note(Event::Exempt);
                }
                self.job.note(Event::IsRead);
                self.job.note(Event::AnswerBegan);
                self.job.note(Event::PathExists);
                self.job.answer(Outcome::Done);
            }
            Some(Step::Write(writes)) => {
                let (outcome, state) = match self.below(6) {
                    0 => (Outcome::Unavailable, State::GivenUp),
                    1 => (Outcome::Declined, State::Reached),
                    _ => (Outcome::Done, State::Reached),
                };
                let key = self.model.writes[writes[0]].0.key;
                self.job.note(Event::IsWrite(write(key).effect));
                self.job.answer(outcome);
                self.model.set(&writes, state);
            }
            Some(Step::Queue(writes)) => {
                client.queued.extend(writes);
                self.job.answer(Outcome::Uncommitted);
            }
            Some(Step::Commit) => self.end_transaction(&std::mem::take(&mut client.queued)),
        }
    }

    fn end_transaction(&mut self, writes: &[usize]) {
        if self.below(4) == 0 {
            self.job.answer(Outcome::Unavailable);
            self.job.note(Event::RolledBack);
            self.model.set(writes, State::GivenUp);
        } else {
            self.job.answer(Outcome::Done);
            self.model.set(writes, State::Reached);
        }
    }

    /// The oldest request fails, and its whole transaction with it.
    fn fail(&mut self, client: &mut Client) {
        let Some(step) = client.waiting.pop_front() else {
            return;
        };
        let outcome = match self.below(10) {
            0 => Outcome::Intercepted(Failure::login()),
            1 => Outcome::WrongLogin("no such user".into()),
            2 => Outcome::Failed(Failure::timed_out()),
            3 => {
                self.model.was_stale |= matches!(step, Step::Write(_) | Step::Queue(_));
                Outcome::Refused(refused("stale-token"))
            }
            other => Outcome::Refused(refused(REASONS[other % REASONS.len()])),
        };
        self.job.note(Event::Finished(outcome));
        client.queued.clear();
        if let Step::Queue(_) = step {
            while client
                .waiting
                .pop_front_if(|next| matches!(next, Step::Queue(_)))
                .is_some()
            {
                self.job.answer(Outcome::Uncommitted);
            }
            self.job.note(Event::Aborted);
        }
    }

    /// The store gets none of the waiting requests.
    fn end(&mut self, client: &Client) {
        self.job.connection = client.id;
        match self.below(6) {
            0 | 1 if client.waiting.is_empty() => {
                self.job.note(Event::Goodbye);
                self.job.note(Event::ClientEnded);
                self.model.set(&client.queued, State::GivenUp);
            }
            2 if client.waiting.is_empty() => self.job.note(Event::Upgraded),
            3 => {
                let write = self.new_write(client.command);
                let sent = self.below(2);
                self.send_write(Write { sent, ..write }, true);
            }
            _ => {}
        }
        let is_reset = self.below(2) == 0;
        self.job.cut(is_reset);
    }

    fn play_plain(&mut self, arrives: bool) {
        self.job.connection.port.way = 1;
        self.job.connect(2);
        self.job.pass(Some(Fencing::Ok));
        self.job.note(Event::Plain {
            what: "the session".into(),
            has_begun: true,
        });
        self.job.note(Event::BytesSent);
        if self.below(2) == 0 {
            self.job.note(Event::Closed(Some(End {
                is_by_client: false,
                is_broken: false,
            })));
            self.job.note(Event::Probed {
                is_store_alive: arrives,
            });
        } else {
            if arrives {
                self.job.note(Event::BytesReceived);
            }
            self.job.cut(false);
        }
        self.model.lacks_bytes = !arrives;
    }
}

const COMMANDS: usize = 2;
const REASONS: [&str; 4] = [
    "draining",
    "upstream-unreachable",
    "upstream-failed",
    "unmatched-write",
];
