//! The state that `fencegate hold` keeps for one *route*: a `--via` or `--catch` through which the job (the user's
//! command) reaches a gate.
//!
//! While the job runs, a [`RouteTracker`] passes each event to the tracker of its connection or its gate. After the
//! job, the tracker is summed up as [`RouteFindings`], from which the exit code is decided.

use std::collections::BTreeMap;

use super::cause::{
    AssumedRepetition, JobWarning, ProtectionGap, RejectedWrites, UnconfirmedRoute, UnrepeatedWrite,
    VerdictCause,
};
use super::connection::{ConnectionTracker, EventContext};
use super::content::WritePart;
use super::event::{ConnectionEvent, JobConnectionId, PortEvent, PortId, RequestOutcome};
use super::evidence::StrictEvidence;
use super::gate_tracker::GateTracker;
use super::repetitions::RepetitionTracker;
use super::search::ResourceSearch;
use super::series::{RequestSeries, UnparsedSuccess, UnparsedSuccesses};
use crate::base::Moment;
use crate::report::RefusalKind;

pub(super) struct RouteTracker {
    label: String,
    kind: RouteKind,
    /// The job has connected to a local port of this route.
    is_used: bool,
    /// One tracker for each gate of the route.
    gates: Vec<GateTracker>,
    connections: BTreeMap<JobConnectionId, ConnectionTracker>,
    /// Set only under `--strict`.
    evidence: Option<StrictEvidence>,
    /// Successful requests that are not parsed yet. This is empty while a failed request waits for its repetition.
    succeeded: UnparsedSuccesses,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::hold) enum RouteKind {
    Via,
    Catch,
}

/// The summary of a route after the job.
pub(super) struct RouteFindings {
    /// `$NAME`, or `--catch ADDRESS`.
    pub(super) label: String,
    kind: RouteKind,
    is_used: bool,
    pub(super) is_skippable: bool,
    /// No gate has confirmed, refused or reset a request.
    is_silent: bool,
    rejections: Vec<RejectedWrites>,
    pub(super) gap: Option<ProtectionGap>,
    pub(super) has_reached_store: bool,
    /// More writes have failed than can be kept.
    pub(super) has_overflowed: bool,
    pub(super) search: ResourceSearch,
    pub(super) unrepeated: Option<UnrepeatedWrite>,
    pub(super) assumed: Option<AssumedRepetition>,
    pub(super) refused_login: Option<JobWarning>,
    last_error: Option<String>,
}

impl RouteTracker {
    pub(super) fn new(
        label: String,
        kind: RouteKind,
        gates: usize,
        evidence: Option<StrictEvidence>,
    ) -> RouteTracker {
        RouteTracker {
            label,
            kind,
            is_used: false,
            gates: (0..gates).map(|_| GateTracker::default()).collect(),
            connections: BTreeMap::new(),
            evidence,
            succeeded: UnparsedSuccesses::default(),
        }
    }

    pub(super) fn record_at_port(
        &mut self,
        port: PortId,
        event: PortEvent,
        now: Moment,
    ) -> Option<JobWarning> {
        let gate = &mut self.gates[port.gate];
        match event {
            PortEvent::Used => self.is_used = true,
            PortEvent::Unreachable { why } => gate.record_unreachable(&why),
            PortEvent::Disconnected => return gate.record_disconnected(),
            PortEvent::Passed {
                what,
                fencing,
                has_token,
            } => return gate.record_passed(what, fencing, has_token),
            PortEvent::Dropped { what } => gate.record_dropped(&what, now),
            PortEvent::Node { what, event } => return gate.record_node(&what, event, now),
        }
        None
    }

    pub(super) fn record(
        &mut self,
        id: JobConnectionId,
        event: ConnectionEvent,
        now: Moment,
    ) -> Option<JobWarning> {
        let mut context = EventContext {
            gate: &mut self.gates[id.port.gate],
            evidence: self.evidence.as_mut(),
            now,
        };
        let connection = self
            .connections
            .entry(id)
            .or_insert_with(|| ConnectionTracker::new(id.port.number));
        let warning = connection.record(event, &mut context);
        if connection.is_over() {
            self.connections.remove(&id);
        }
        if !self.succeeded.is_empty() && self.has_failures() {
            self.succeeded.replay(&mut self.gates, self.evidence.as_mut());
        }
        warning
    }

    pub(super) fn record_series(&mut self, id: JobConnectionId, series: RequestSeries, now: Moment) {
        if let Some((connection, mut context)) = self.with_context(id, now) {
            connection.record_series(series, &mut context);
        }
    }

    pub(super) fn record_done(&mut self, id: JobConnectionId, mut count: usize, now: Moment) {
        while count > 0 {
            // The requests behind the oldest one are taken in bulk, without parsing. The oldest is finished last, with
            // the usual effects on its connection.
            let skipped = self
                .connections
                .get_mut(&id)
                .and_then(|own| own.skip_behind_oldest(count - 1));
            let Some((requests, command)) = skipped else {
                self.record(id, ConnectionEvent::Finished(RequestOutcome::Done), now);
                count -= 1;
                continue;
            };
            count -= requests.len();
            let success = UnparsedSuccess {
                requests,
                gate: id.port.gate,
                command,
            };
            match self.has_failures() {
                true => success.replay(&mut self.gates[id.port.gate], self.evidence.as_mut()),
                false => self.succeeded.push(success),
            }
        }
    }

    fn has_failures(&self) -> bool {
        self.gates.iter().any(GateTracker::has_resets)
            || self.evidence.as_ref().is_some_and(StrictEvidence::has_failures)
    }

    fn with_context(
        &mut self,
        id: JobConnectionId,
        now: Moment,
    ) -> Option<(&mut ConnectionTracker, EventContext<'_>)> {
        let context = EventContext {
            gate: &mut self.gates[id.port.gate],
            evidence: self.evidence.as_mut(),
            now,
        };
        Some((self.connections.get_mut(&id)?, context))
    }

    pub(super) fn record_part(&mut self, id: JobConnectionId, part: WritePart<'_>, now: Moment) {
        if let Some((connection, mut context)) = self.with_context(id, now) {
            connection.record_part(part, &mut context);
        }
    }

    /// Whether the client's command line is needed before this event: it is a failure, or may belong to a repetition.
    pub(super) fn wants_command(&self, id: JobConnectionId, next: &ConnectionEvent) -> bool {
        let Some(evidence) = &self.evidence else {
            return false;
        };
        match next {
            ConnectionEvent::Finished(outcome) if outcome.failure_kind().is_some() => true,
            ConnectionEvent::Opened | ConnectionEvent::Finished(_) => {
                !evidence.waiting_commands.is_empty()
                    || evidence
                        .repetitions
                        .as_ref()
                        .is_some_and(RepetitionTracker::has_losses)
            }
            ConnectionEvent::GateEnded { .. } => self
                .connection(id)
                .is_some_and(|own| !own.has_client_ended() && own.oldest().is_some()),
            _ => false,
        }
    }

    pub(super) fn gate(&self, port: PortId) -> &GateTracker {
        &self.gates[port.gate]
    }

    pub(super) fn connection(&self, id: JobConnectionId) -> Option<&ConnectionTracker> {
        self.connections.get(&id)
    }

    pub(super) fn end(&mut self, has_led: bool, now: Moment) -> RouteFindings {
        let open: Vec<JobConnectionId> = self.connections.keys().copied().collect();
        for id in open {
            self.record(id, ConnectionEvent::Closed(None), now);
        }
        let mut evidence = self.evidence.take().unwrap_or_default();
        let mut repetitions = evidence.take_repetitions().unwrap_or_default();
        RouteFindings {
            unrepeated: self.unrepeated(&mut repetitions, has_led),
            assumed: repetitions.assumed.map(|what| AssumedRepetition {
                route: self.label.clone(),
                what,
            }),
            label: self.label.clone(),
            kind: self.kind,
            is_used: self.is_used,
            is_skippable: false,
            is_silent: self.gates.iter().all(GateTracker::is_silent),
            rejections: self.gates.iter().flat_map(GateTracker::rejections).collect(),
            gap: self.gates.iter().find_map(|gate| gate.gap.clone()),
            has_reached_store: evidence.has_reached_store,
            has_overflowed: evidence.has_overflowed,
            search: ResourceSearch::new(evidence, has_led),
            last_error: self.gates.iter().find_map(|gate| gate.last_error.clone()),
            refused_login: self.gates.iter_mut().find_map(|gate| gate.logins.take_warning()),
        }
    }

    fn unrepeated(&self, repetitions: &mut RepetitionTracker, has_led: bool) -> Option<UnrepeatedWrite> {
        let route = self.label.clone();
        match repetitions.first_missing(has_led) {
            Some(loss) => Some(UnrepeatedWrite::Write {
                route,
                what: loss.what,
                is_in_doubt: loss.failure.kind == RefusalKind::InDoubt,
                why: loss.failure.why,
            }),
            None => repetitions
                .has_overflowed
                .then_some(UnrepeatedWrite::TooMany { route }),
        }
    }
}

impl RouteFindings {
    /// Whether `--may-skip` excuses this route. It doesn't if the job has connected, because the job then wanted
    /// the store.
    pub(super) fn is_skipped(&self) -> bool {
        self.is_skippable && !self.is_used
    }

    /// The rejected writes, each with the route's label.
    pub(super) fn rejections(&self) -> impl Iterator<Item = (&str, &RejectedWrites)> {
        self.rejections.iter().map(|rejection| (&*self.label, rejection))
    }

    pub(super) fn gap(&self) -> Option<VerdictCause> {
        Some(VerdictCause::Unprotected {
            gap: self.gap.clone()?,
            route: self.label.clone(),
        })
    }

    pub(super) fn last_error(&self) -> Option<VerdictCause> {
        Some(VerdictCause::LastRequest {
            why: self.last_error.clone()?,
            route: self.label.clone(),
        })
    }

    pub(super) fn unconfirmed(&self, has_succeeded: bool) -> Option<UnconfirmedRoute> {
        let route = self.label.clone();
        match self.kind {
            _ if self.is_used => (has_succeeded && self.is_silent && !self.has_reached_store)
                .then_some(UnconfirmedRoute::Unconfirmed { route }),
            RouteKind::Via => Some(UnconfirmedRoute::NothingSent { route }),
            RouteKind::Catch => Some(UnconfirmedRoute::NothingCaught { route }),
        }
    }
}
