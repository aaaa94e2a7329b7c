//! Tracks what one gate has done with the requests of the job (the command that `fencegate hold` runs): which writes it
//! has refused or reset, and whether it has checked the token of the others.
//!
//! A command may hide a refusal and even exit with 0, so `hold` tracks this itself, also without `--strict`. The
//! results decide the exit code after the job.

use std::collections::HashMap;

use super::cause::{JobWarning, ProtectionGap, RejectedWrites, RejectionKind};
use super::event::{NodeEvent, RefusalWithHint, RequestOutcome};
use super::logins::RefusedLogins;
use super::repetitions::KEPT_MAX;
use super::request::{JobRequest, SentRequest};
use crate::base::{Moment, Reason};
use crate::hold::printable::printable;
use crate::report::{GateRefusal, RefusalKind};
use crate::wire::report::FencingStatus;

#[derive(Default)]
pub(in crate::hold) struct GateTracker {
    /// A gate has answered, and no connection has failed since.
    is_reached: bool,
    /// The first sign that a stale holder could write.
    pub(super) gap: Option<ProtectionGap>,
    has_refusal: bool,
    /// The latest refusal or failed connection, unless the store has answered since.
    pub(super) last_error: Option<String>,
    /// The first write that was refused for its token or its host, or dropped by `hold`. Its `count` includes later ones.
    refused: Option<RejectedWrites>,
    /// The writes that got a connection reset and no response, and were not repeated with success.
    reset: HashMap<String, Moment>,
    /// A TCP session under `--catch` that could not begin. A later session that does begin clears it.
    unopened_session: Option<RejectedWrites>,
    has_opened: bool,
    pub(super) logins: RefusedLogins,
}

/// The likely cause of a failed TCP session under `--catch`. It decides whether the failure counts against the job.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FailureSource {
    /// One node of the store. Cluster clients also try nodes that are down, so this counts only if no session
    /// begins at all.
    Node,
    /// The gate. The failure counts, unless a later session begins.
    Gate,
}

impl GateTracker {
    /// Whether it is still unknown if there is a gate at the address.
    pub(in crate::hold) fn is_unknown(&self) -> bool {
        !self.is_reached && self.gap.is_none()
    }

    pub(in crate::hold) fn has_gap(&self) -> bool {
        self.gap.is_some()
    }

    pub(super) fn has_resets(&self) -> bool {
        !self.reset.is_empty()
    }

    /// Whether the gate has neither confirmed, refused nor reset a request.
    pub(super) fn is_silent(&self) -> bool {
        self.is_unknown() && !self.has_refusal && self.unopened_session.is_none() && self.reset.is_empty()
    }

    pub(super) fn record_unreachable(&mut self, why: &str) {
        self.last_error = Some(printable(why));
        self.is_reached = false;
    }

    /// Records that the gate has closed a connection without a response. An earlier error is kept, because it says
    /// more.
    pub(super) fn record_disconnected(&mut self) -> Option<JobWarning> {
        if self.last_error.is_some() {
            return None;
        }
        let warning = JobWarning::closed_connection();
        self.last_error = Some(warning.to_string());
        Some(warning)
    }

    /// Records a request that was not refused. Returns a warning if no fence has protected it.
    pub(super) fn record_passed(
        &mut self,
        what: String,
        fencing: Option<FencingStatus>,
        has_token: bool,
    ) -> Option<JobWarning> {
        self.is_reached = fencing.is_some();
        let gap = match fencing {
            // Under `--follow`, a command that doesn't lead yet has no token that a rule could read.
            Some(FencingStatus::Unread) if !has_token => return None,
            Some(fencing) => ProtectionGap::Unfenced {
                what,
                why: fencing.problem_and_fix()?,
            },
            None => ProtectionGap::NoGate,
        };
        let warning = JobWarning::of_gap(&gap);
        self.gap.get_or_insert(gap);
        Some(warning)
    }

    /// Records how a request has ended. `sent` is `None` if the gate has answered although no request was waiting.
    pub(super) fn record_outcome(
        &mut self,
        sent: Option<&SentRequest>,
        outcome: &RequestOutcome,
        now: Moment,
    ) -> Option<JobWarning> {
        match outcome {
            RequestOutcome::Refused(refused) => {
                let counts_for_reads = refused.counts_for_reads && !refused.refusal.is_host_not_allowed();
                let counts = counts_for_reads || sent.is_some_and(|sent| sent.request.is_write);
                // The gate checks the login first, so this refusal shows that the login was right.
                sent.inspect(|sent| self.logins.record_accepted(&sent.request));
                let write = sent.filter(|_| counts).map(|sent| &*sent.request.what);
                return Some(self.record_refusal(write, refused, now));
            }
            RequestOutcome::Failed(_) | RequestOutcome::StoreRefusedLogin => {}
            RequestOutcome::Intercepted(_) => self.record_response(sent?),
            RequestOutcome::WrongLogin(detail) => {
                self.record_response(sent?);
                return self.logins.record_refused(&sent?.request, detail, now);
            }
            RequestOutcome::Done
            | RequestOutcome::Uncommitted
            | RequestOutcome::StoreError
            | RequestOutcome::Unavailable => {
                self.record_response(sent?);
                self.logins.record_accepted(&sent?.request);
                self.last_error = None;
            }
        }
        None
    }

    pub(super) fn record_dropped(&mut self, what: &str, now: Moment) {
        self.count(what, RejectionKind::Dropped, now);
    }

    /// Records that the gate has reset the connection of a write. A stale token is only one possible reason. So
    /// the reset no longer counts if the same write is sent again and gets a response.
    pub(super) fn record_reset(&mut self, write: &JobRequest, now: Moment) {
        if self.reset.len() < KEPT_MAX || self.reset.contains_key(&write.what) {
            self.reset.insert(write.what.clone(), now);
        }
    }

    pub(super) fn record_response(&mut self, sent: &SentRequest) {
        if self.reset.get(&sent.request.what).is_some_and(|at| *at < sent.at) {
            self.reset.remove(&sent.request.what);
        }
    }

    pub(super) fn record_node(&mut self, what: &str, event: NodeEvent, now: Moment) -> Option<JobWarning> {
        match event {
            NodeEvent::Asked => self.record_waiting(what, FailureSource::Node, now),
            NodeEvent::Late => self.record_waiting(what, FailureSource::Gate, now),
            NodeEvent::Opened => {
                self.has_opened = true;
                self.unopened_session = None;
            }
            NodeEvent::Refused(refused) if refused.refusal.is_for_token() => {
                return Some(self.record_refusal(Some(what), &refused, now));
            }
            NodeEvent::Refused(RefusalWithHint { refusal, .. }) => {
                return Some(self.record_failed(what, &refusal.to_string(), failure_source(&refusal), now));
            }
            NodeEvent::Failed(why) => return Some(self.record_failed(what, &why, FailureSource::Gate, now)),
        }
        None
    }

    /// The writes that count against the job.
    pub(super) fn rejections(&self) -> impl Iterator<Item = RejectedWrites> {
        let resets = self.reset.iter();
        let resets = resets.map(|(what, at)| RejectedWrites::new(what, RejectionKind::Reset, *at));
        self.refused
            .iter()
            .chain(&self.unopened_session)
            .cloned()
            .chain(resets)
    }

    /// Records a refusal. `write` describes the request; it is `None` for a read, which doesn't count against the job.
    fn record_refusal(&mut self, write: Option<&str>, refused: &RefusalWithHint, now: Moment) -> JobWarning {
        self.has_refusal = true;
        let refusal = refused.refusal.cause_first();
        let why = printable(&refusal.to_string()) + refused.hint;
        self.last_error = Some(why.clone());
        let warning = JobWarning::of_refusal(&refusal, &why, write);
        // Count the write, because curl and redis-cli exit with 0 after a refusal. A write from a refused host is
        // never a harmless probe.
        if let Some(what) = write.filter(|_| refusal.is_for_token() || refusal.is_host_not_allowed()) {
            self.count(what, RejectionKind::Refused { why }, now);
        }
        warning
    }

    /// Records that a session waits for the gate. That counts as a failure if the command exits before the session
    /// begins.
    fn record_waiting(&mut self, what: &str, failure_source: FailureSource, now: Moment) {
        if self.counts(failure_source) && self.unopened_session.is_none() {
            self.unopened_session = Some(RejectedWrites::new(what, RejectionKind::SessionWaits, now));
        }
    }

    fn record_failed(
        &mut self,
        what: &str,
        why: &str,
        failure_source: FailureSource,
        now: Moment,
    ) -> JobWarning {
        let why = printable(why);
        let warning = JobWarning::failed_session(what, &why);
        if self.counts(failure_source) {
            self.unopened_session = Some(RejectedWrites::new(
                what,
                RejectionKind::SessionFailed { why },
                now,
            ));
        }
        warning
    }

    /// Whether a failed session with this cause counts against the job.
    fn counts(&self, failure_source: FailureSource) -> bool {
        failure_source == FailureSource::Gate || !self.has_opened
    }

    /// Adds a refused or dropped write to `refused`.
    fn count(&mut self, what: &str, kind: RejectionKind, now: Moment) {
        match &mut self.refused {
            Some(first) => first.count += 1,
            None => self.refused = Some(RejectedWrites::new(what, kind, now)),
        }
    }
}

fn failure_source(refusal: &GateRefusal) -> FailureSource {
    match refusal.kind() {
        RefusalKind::Unreachable | RefusalKind::InDoubt => FailureSource::Node,
        RefusalKind::Final if refusal.reason == Some(Reason::NotAllowed) => FailureSource::Node,
        RefusalKind::Token | RefusalKind::Temporary | RefusalKind::Final => FailureSource::Gate,
    }
}
