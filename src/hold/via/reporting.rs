//! Passes the events of all local ports to the one [`Judge`], with the time.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::{Mutex, MutexGuard};

use super::Port;
use super::http::WritingReads;
use crate::base::{Clock, Moment};
use crate::hold::verdict::{ConnectionId, Event, Judge, Outcome, PortEvent, Refused, Request, Warning};
use crate::report::Refusal;
use crate::wire::report::Fencing;

pub(super) struct Reporter {
    judge: Mutex<Judge>,
    clock: Clock,
    connections: AtomicU64,
    pub(super) writing_reads: WritingReads,
}

impl Reporter {
    pub(super) fn new(judge: Judge) -> Reporter {
        Reporter {
            judge: Mutex::new(judge),
            clock: Clock::new(),
            connections: AtomicU64::new(0),
            writing_reads: WritingReads::default(),
        }
    }

    pub(super) fn judge(&self) -> MutexGuard<'_, Judge> {
        self.judge.lock()
    }

    pub(super) fn now(&self) -> Moment {
        self.clock.now()
    }
}

impl Port {
    pub(super) fn new_connection(&self) -> ConnectionId {
        ConnectionId {
            port: self.id,
            serial: self.reporter.connections.fetch_add(1, Relaxed),
        }
    }

    pub(super) fn report(&self, event: PortEvent) {
        let warning = self
            .reporter
            .judge()
            .note_at_port(self.id, event, self.reporter.now());
        self.show(warning);
    }

    pub(super) fn report_on(&self, connection: ConnectionId, event: Event) {
        let warning = self.reporter.judge().note(connection, event, self.reporter.now());
        self.show(warning);
    }

    /// Reports a connection that has no session, and its only request.
    pub(super) fn report_ended(&self, request: Request, outcome: Outcome) {
        let connection = self.new_connection();
        self.report_on(connection, Event::Sent(request));
        self.report_on(connection, Event::Finished(outcome));
        self.report_on(connection, Event::Closed(None));
    }

    /// A request has passed. `fencing` is what its answer says, if that is a gate's.
    pub(super) fn report_fencing(&self, what: impl Into<String>, fencing: Option<Fencing>) {
        self.report(PortEvent::Passed {
            what: what.into(),
            fencing,
            has_token: self.term.presented().is_some(),
        });
    }

    /// Adds the cure to a refusal.
    pub(super) fn refused(&self, refusal: Refusal, counts_for_reads: bool) -> Refused {
        Refused {
            cure: self.term.cure(&refusal.cause_first()),
            refusal,
            counts_for_reads,
        }
    }

    /// Whether no answer has shown what is at the gate's address.
    pub(super) fn is_gate_unknown(&self) -> bool {
        self.reporter.judge().contact(self.id).is_unknown()
    }

    fn show(&self, warning: Option<Warning>) {
        if let Some(Warning { start, rest }) = warning {
            self.warnings.once(&start, &rest);
        }
    }
}
