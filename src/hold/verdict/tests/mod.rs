//! Tests of the verdict on a job's writes, without sockets. They feed events to the judge, from tables of examples and
//! from random jobs that are checked against a model of the store.

mod random;
mod series;
mod steps;
mod tables;

use std::time::Duration;

use super::*;
use crate::report::GateRefusal;
use crate::wire::report::FencingStatus;

/// A job with one `--via`. Each event takes a millisecond.
struct Job {
    judge: JobJudge,
    now: Moment,
    connection: JobConnectionId,
    has_led: bool,
    warnings: Vec<String>,
    events: Vec<ConnectionEvent>,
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
        let mut judge = JobJudge::new(strictness);
        let route = judge.add_route("$STORE".into(), RouteKind::Via, 1, true);
        let port = PortId {
            route,
            gate: 0,
            number: 1,
        };
        Job {
            judge,
            now: Moment(0),
            connection: JobConnectionId { port, serial: 0 },
            has_led: true,
            warnings: Vec::new(),
            events: Vec::new(),
        }
    }

    fn wait(&mut self, ms: u64) -> Moment {
        self.now = self.now.plus(Duration::from_millis(ms));
        self.now
    }

    fn record(&mut self, event: ConnectionEvent) {
        let now = self.wait(1);
        self.events.push(event.clone());
        let warning = self.judge.record(self.connection, event, now);
        self.warnings.extend(warning.map(|warning| warning.to_string()));
    }

    fn record_part(&mut self, part: WritePart<'_>) {
        let now = self.wait(1);
        self.judge.record_part(self.connection, part, now);
    }

    fn record_at_port(&mut self, event: PortEvent) {
        let now = self.wait(1);
        let warning = self.judge.record_at_port(self.connection.port, event, now);
        self.warnings.extend(warning.map(|warning| warning.to_string()));
    }

    /// Later events belong to the new connection.
    fn connect(&mut self, port: u16) -> JobConnectionId {
        self.connection.serial = self.wait(1).0;
        self.connection.port.number = port;
        self.record_at_port(PortEvent::Used);
        self.record(ConnectionEvent::Opened);
        self.connection
    }

    fn pass(&mut self, fencing: Option<FencingStatus>) {
        self.record_at_port(PortEvent::Passed {
            what: "a request".into(),
            fencing,
            has_token: self.has_led,
        });
    }

    /// The store answers through a gate.
    fn answer(&mut self, outcome: RequestOutcome) {
        self.pass(Some(FencingStatus::Ok));
        self.record(ConnectionEvent::Finished(outcome));
    }

    fn refuse(&mut self, reason: &str) {
        self.record(ConnectionEvent::Finished(RequestOutcome::Refused(refused(
            reason,
        ))));
    }

    fn cut(&mut self, is_reset: bool) {
        self.record(ConnectionEvent::GateEnded {
            is_broken: true,
            is_reset,
        });
        self.record(ConnectionEvent::Closed(Some(RelayEnd {
            is_by_client: false,
            is_broken: true,
        })));
    }

    /// Ends the job. If `responses` is true, the gate answers each query with the key's first letter as its resource.
    fn end(&mut self, responses: bool) -> JobReview {
        let now = self.wait(1);
        let mut review = self.judge.review(self.has_led, now);
        while let Some((route, target)) = review.query() {
            let resources = responses.then(|| target.name[..1].to_owned());
            review.record_resources(route, resources.into_iter().collect());
        }
        review
    }
}

fn write(key: &str) -> JobRequest {
    let target = JobRequestTarget::named(key.as_bytes());
    JobRequest::new(format!("SET {key}"), true)
        .with(RequestEffect::Write(WriteFingerprint::of(key)), Some(target))
}

fn read() -> JobRequest {
    JobRequest::new("GET".into(), false).with(RequestEffect::Read, None)
}

fn refused(reason: &str) -> RefusalWithHint {
    RefusalWithHint {
        refusal: GateRefusal::read(reason),
        hint: "",
        counts_for_reads: false,
    }
}
