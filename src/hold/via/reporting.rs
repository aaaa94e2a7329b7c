//! `hold` relays the requests of the job (the user's command) through local ports. This file passes the events of all
//! ports to the one [`JobJudge`], which later decides the job's exit code. The judge has no clock and no I/O, so this
//! file adds the current time, and prints the warnings that the judge returns.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::{Mutex, MutexGuard};

use super::LocalPort;
use super::http::KnownWritingReads;
use crate::base::{Clock, Moment};
use crate::hold::verdict::{
    ConnectionEvent, JobConnectionId, JobJudge, JobRequest, JobWarning, PortEvent, RefusalWithHint,
    RequestOutcome,
};
use crate::report::GateRefusal;
use crate::wire::report::FencingStatus;

pub(super) struct EventReporter {
    judge: Mutex<JobJudge>,
    clock: Clock,
    /// The serial number of the next connection.
    connections: AtomicU64,
    pub(super) writing_reads: KnownWritingReads,
}

impl EventReporter {
    pub(super) fn new(judge: JobJudge) -> EventReporter {
        EventReporter {
            judge: Mutex::new(judge),
            clock: Clock::new(),
            connections: AtomicU64::new(0),
            writing_reads: KnownWritingReads::default(),
        }
    }

    pub(super) fn judge(&self) -> MutexGuard<'_, JobJudge> {
        self.judge.lock()
    }

    pub(super) fn now(&self) -> Moment {
        self.clock.now()
    }
}

impl LocalPort {
    pub(super) fn new_connection(&self) -> JobConnectionId {
        JobConnectionId {
            port: self.id,
            serial: self.reporter.connections.fetch_add(1, Relaxed),
        }
    }

    pub(super) fn report(&self, event: PortEvent) {
        let warning = self
            .reporter
            .judge()
            .record_at_port(self.id, event, self.reporter.now());
        self.show(warning);
    }

    pub(super) fn report_on(&self, connection: JobConnectionId, event: ConnectionEvent) {
        let warning = self
            .reporter
            .judge()
            .record(connection, event, self.reporter.now());
        self.show(warning);
    }

    /// Reports a connection that has no session, and its only request.
    pub(super) fn report_ended(&self, request: JobRequest, outcome: RequestOutcome) {
        let connection = self.new_connection();
        self.report_on(connection, ConnectionEvent::Sent(request));
        self.report_on(connection, ConnectionEvent::Finished(outcome));
        self.report_on(connection, ConnectionEvent::Closed(None));
    }

    /// Reports a request that was not refused. `fencing` is the gate's statement whether it was fenced, if the
    /// response has one.
    pub(super) fn report_fencing(&self, what: impl Into<String>, fencing: Option<FencingStatus>) {
        self.report(PortEvent::Passed {
            what: what.into(),
            fencing,
            has_token: self.term.presented().is_some(),
        });
    }

    /// Adds the hint for the user to a refusal.
    pub(super) fn refused(&self, refusal: GateRefusal, counts_for_reads: bool) -> RefusalWithHint {
        RefusalWithHint {
            hint: self.term.hint(&refusal.cause_first()),
            refusal,
            counts_for_reads,
        }
    }

    /// Whether no response has shown yet if there is a gate at the address.
    pub(super) fn is_gate_unknown(&self) -> bool {
        self.reporter.judge().gate(self.id).is_unknown()
    }

    fn show(&self, warning: Option<JobWarning>) {
        if let Some(JobWarning { start, rest }) = warning {
            self.warnings.once(&start, &rest);
        }
    }
}
