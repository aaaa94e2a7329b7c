//! Simulates a random job with several connections, pipelines and transactions, and with a second route for plain TCP.
//! It reports to the judge what a local port would see, and to the reference model what has really happened.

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
    id: JobConnectionId,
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
        world
            .job
            .judge
            .add_route("$PLAIN".into(), RouteKind::Via, 1, false);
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
            self.job.answer(RequestOutcome::Done);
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

    fn begin_login(&mut self, command: usize) -> JobConnectionId {
        self.job.connection.port.route = 0;
        let id = self.job.connect(1);
        self.job
            .record(ConnectionEvent::Command(WriteFingerprint::of(command)));
        self.job
            .record(ConnectionEvent::Sent(JobRequest::setup_request("the login")));
        if self.has_database {
            self.job.record(ConnectionEvent::LogsIn {
                database: JobRequestTarget::named(b"app"),
                effect: RequestEffect::SetupRequest,
            });
        }
        id
    }

    fn log_in(&mut self, command: usize) -> Client {
        let id = self.begin_login(command);
        self.job.answer(RequestOutcome::Done);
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
            // A refusal by the store itself doesn't count against the job.
            0 => return self.job.answer(RequestOutcome::StoreRefusedLogin),
            1 => self.job.refuse("draining"),
            2 => self.job.refuse("upstream-unreachable"),
            3 => self.job.record(ConnectionEvent::Unsent),
            _ => {
                self.job.record(ConnectionEvent::Delayed(Duration::from_secs(1)));
                self.job.record(ConnectionEvent::ClientEnded);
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
        self.job.record(match is_new_request {
            true => ConnectionEvent::Sent(request),
            false => ConnectionEvent::Extended {
                what: None,
                effect: request.effect,
            },
        });
        self.job
            .record_part(WritePart::Head(WriteFingerprint::of(own.key)));
        let data: Vec<_> = own.data[..own.sent].iter().map(|byte| [*byte; 256]).collect();
        for piece in data.as_flattened().chunks(100 + self.below(500)) {
            self.job.record_part(WritePart::Data(piece));
        }
        if own.is_whole() {
            self.job.record_part(WritePart::End);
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
                self.job
                    .record(ConnectionEvent::Sent(JobRequest::new("COMMIT".into(), false)));
                Step::Commit
            }
            1 => Step::Write(self.send_batch(client.command)),
            _ => {
                self.job.record(ConnectionEvent::Sent(
                    read().with(RequestEffect::Read, Some(JobRequestTarget::named(b"a1"))),
                ));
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
                    .any(|event| matches!(event, ConnectionEvent::PathExists))
                {
                    self.job.record(ConnectionEvent::Exempt);
                }
                self.job.record(ConnectionEvent::IsRead);
                self.job.record(ConnectionEvent::ResponseBegan);
                self.job.record(ConnectionEvent::PathExists);
                self.job.answer(RequestOutcome::Done);
            }
            Some(Step::Write(writes)) => {
                let (outcome, state) = match self.below(6) {
                    0 => (RequestOutcome::Unavailable, State::GivenUp),
                    1 => (RequestOutcome::StoreError, State::Reached),
                    _ => (RequestOutcome::Done, State::Reached),
                };
                let key = self.model.writes[writes[0]].0.key;
                self.job.record(ConnectionEvent::IsWrite(write(key).effect));
                self.job.answer(outcome);
                self.model.set(&writes, state);
            }
            Some(Step::Queue(writes)) => {
                client.queued.extend(writes);
                self.job.answer(RequestOutcome::Uncommitted);
            }
            Some(Step::Commit) => self.end_transaction(&std::mem::take(&mut client.queued)),
        }
    }

    fn end_transaction(&mut self, writes: &[usize]) {
        if self.below(4) == 0 {
            self.job.answer(RequestOutcome::Unavailable);
            self.job.record(ConnectionEvent::RolledBack);
            self.model.set(writes, State::GivenUp);
        } else {
            self.job.answer(RequestOutcome::Done);
            self.model.set(writes, State::Reached);
        }
    }

    /// The oldest request fails, and its whole transaction with it.
    fn fail(&mut self, client: &mut Client) {
        let Some(step) = client.waiting.pop_front() else {
            return;
        };
        let outcome = match self.below(10) {
            0 => RequestOutcome::Intercepted(RequestFailure::login()),
            1 => RequestOutcome::WrongLogin("no such user".into()),
            2 => RequestOutcome::Failed(RequestFailure::timed_out()),
            3 => {
                self.model.was_stale |= matches!(step, Step::Write(_) | Step::Queue(_));
                RequestOutcome::Refused(refused("stale-token"))
            }
            other => RequestOutcome::Refused(refused(REASONS[other % REASONS.len()])),
        };
        self.job.record(ConnectionEvent::Finished(outcome));
        client.queued.clear();
        if let Step::Queue(_) = step {
            while client
                .waiting
                .pop_front_if(|next| matches!(next, Step::Queue(_)))
                .is_some()
            {
                self.job.answer(RequestOutcome::Uncommitted);
            }
            self.job.record(ConnectionEvent::Aborted);
        }
    }

    /// The store gets none of the waiting requests.
    fn end(&mut self, client: &Client) {
        self.job.connection = client.id;
        match self.below(6) {
            0 | 1 if client.waiting.is_empty() => {
                self.job.record(ConnectionEvent::Goodbye);
                self.job.record(ConnectionEvent::ClientEnded);
                self.model.set(&client.queued, State::GivenUp);
            }
            2 if client.waiting.is_empty() => self.job.record(ConnectionEvent::Upgraded),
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
        self.job.connection.port.route = 1;
        self.job.connect(2);
        self.job.pass(Some(FencingStatus::Ok));
        self.job.record(ConnectionEvent::Plain {
            what: "the session".into(),
            has_begun: true,
        });
        self.job.record(ConnectionEvent::BytesSent);
        if self.below(2) == 0 {
            self.job.record(ConnectionEvent::Closed(Some(RelayEnd {
                is_by_client: false,
                is_broken: false,
            })));
            self.job.record(ConnectionEvent::Probed {
                is_store_alive: arrives,
            });
        } else {
            if arrives {
                self.job.record(ConnectionEvent::BytesReceived);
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
