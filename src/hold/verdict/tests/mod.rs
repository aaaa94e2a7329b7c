//! Plays jobs without sockets: tables of cases, and random jobs against a model of the store.

mod random;
mod series;
mod steps;
mod tables;

use std::time::Duration;

use super::*;
use crate::report::Refusal;
use crate::wire::report::Fencing;

/// A job with one `--via`. Each event takes a millisecond.
struct Job {
    judge: Judge,
    now: Moment,
    connection: ConnectionId,
    has_led: bool,
    warnings: Vec<String>,
    events: Vec<Event>,
}

impl Job {
    fn new(is_strict: bool) -> Job {
        Job::with(if is_strict {
            Strictness::Strict
        } else {
            Strictness::Lenient
        })
    }

    fn with(strictness: Strictness) -> Job {
        let mut judge = Judge::new(strictness);
        let way = judge.add_way("$STORE".into(), WayKind::Via, 1, true);
        let port = PortId {
            way,
            gate: 0,
            number: 1,
        };
        Job {
            judge,
            now: Moment(0),
            connection: ConnectionId { port, serial: 0 },
            has_led: true,
            warnings: Vec::new(),
            events: Vec::new(),
        }
    }

    fn wait(&mut self, ms: u64) -> Moment {
        self.now = self.now.plus(Duration::from_millis(ms));
        self.now
    }

    fn note(&mut self, event: Event) {
        let now = self.wait(1);
        self.events.push(event.clone());
        let warning = self.judge.note(self.connection, event, now);
        self.warnings.extend(warning.map(|warning| warning.to_string()));
    }

    fn note_part(&mut self, part: Part<'_>) {
        let now = self.wait(1);
        self.judge.note_part(self.connection, part, now);
    }

    fn note_at_port(&mut self, event: PortEvent) {
        let now = self.wait(1);
        let warning = self.judge.note_at_port(self.connection.port, event, now);
        self.warnings.extend(warning.map(|warning| warning.to_string()));
    }

    /// Later events belong to the new connection.
    fn connect(&mut self, port: u16) -> ConnectionId {
        self.connection.serial = self.wait(1).0;
        self.connection.port.number = port;
        self.note_at_port(PortEvent::Used);
        self.note(Event::Opened);
        self.connection
    }

    fn pass(&mut self, fencing: Option<Fencing>) {
        self.note_at_port(PortEvent::Passed {
            what: "a request".into(),
            fencing,
            has_token: self.has_led,
        });
    }

    /// The store answers through a gate.
    fn answer(&mut self, outcome: Outcome) {
        self.pass(Some(Fencing::Ok));
        self.note(Event::Finished(outcome));
    }

    fn refuse(&mut self, reason: &str) {
        self.note(Event::Finished(Outcome::Refused(refused(reason))));
    }

    fn cut(&mut self, is_reset: bool) {
        self.note(Event::GateEnded {
            is_broken: true,
            is_reset,
        });
        self.note(Event::Closed(Some(End {
            is_by_client: false,
            is_broken: true,
        })));
    }

    /// The gate names the first letter of a key as its resource, if it `answers`.
    fn end(&mut self, answers: bool) -> Review {
        let now = self.wait(1);
        let mut review = self.judge.review(self.has_led, now);
        while let Some((way, target)) = review.question() {
            let resources = answers.then(|| target.name[..1].to_owned());
            review.note_resources(way, resources.into_iter().collect());
        }
        review
    }
}

fn write(key: &str) -> Request {
    let target = Target::named(key.as_bytes());
    Request::new(format!("SET {key}"), true).with(Effect::Write(Fingerprint::of(key)), Some(target))
}

fn read() -> Request {
    Request::new("GET".into(), false).with(Effect::Read, None)
}

fn refused(reason: &str) -> Refused {
    Refused {
        refusal: Refusal::read(reason),
        cure: "",
        counts_for_reads: false,
    }
}
