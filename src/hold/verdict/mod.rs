//! Decides whether a job (the user's command that `fencegate hold` runs under a lock) that has exited with 0 keeps that
//! code, or gets 76 because a write may not have reached the store. [`JobReview::verdict`] has all the reasons. (`hold`
//! also exits with 76 if it loses its lock or the gate finds the token of a `--claim` stale, but then the job has not
//! run to its end.)
//!
//! This module is pure: it has no I/O and no clock. The local ports, which relay the job's traffic to a gate, report
//! their events (`event.rs`) to a [`JobJudge`], with the time. After the job, the judge returns a [`JobReview`]. That
//! may need some queries to a gate, and then gives the [`JobVerdict`].
//!
//! A *route* is one `--via` or `--catch`. Each has its own state (`route.rs`):
//!
//! | file | tracks | needs `--strict` |
//! | --- | --- | --- |
//! | `gate_tracker.rs` | what one gate has refused, and whether it protects the job | no |
//! | `logins.rs` | the logins that a gate has refused, for a warning | no |
//! | `connection.rs` | the requests of one connection that have no response yet | no |
//! | `series.rs` | the requests of a long pipeline, which are parsed only after a failure | no |
//! | `transaction.rs` | which writes of a connection have committed, and which have failed | yes |
//! | `tcp_writes.rs` | the same for plain TCP, whose bytes can't be parsed | yes |
//! | `evidence.rs` | the failed writes of all connections, until the job repeats them | yes |
//! | `search.rs` | whether a write to another path or key was such a repetition | yes |
//! | `content.rs` | the data of a write, as a hash | yes |
//! | `writes.rs` | each single write of one connection, with that hash | yes |
//! | `repetitions.rs` | whether the job has sent exactly the same write again | yes |
//!
//! The last three implement `--exact`, which only adds reasons for 76. With `--strict` alone, they give a warning.

#![deny(clippy::disallowed_methods, clippy::disallowed_macros)]

mod cause;
mod connection;
mod content;
mod event;
mod evidence;
mod failure;
mod gate_tracker;
mod logins;
mod repetitions;
mod request;
mod route;
mod search;
mod series;
mod tcp_writes;
#[cfg(test)]
mod tests;
mod transaction;
mod writes;

use self::cause::{AssumedRepetition, UnrepeatedWrite};
pub(super) use self::cause::{JobWarning, NO_GATE, ProtectionGap, VerdictCause};
pub(super) use self::connection::ConnectionTracker;
pub(super) use self::content::{StreamHasher, WritePart};
pub(super) use self::event::{
    ConnectionEvent, JobConnectionId, NodeEvent, PortEvent, PortId, RefusalWithHint, RelayEnd, RequestOutcome,
};
use self::evidence::StrictEvidence;
pub(super) use self::failure::RequestFailure;
pub(super) use self::gate_tracker::GateTracker;
pub(super) use self::request::{JobRequest, JobRequestTarget, RequestEffect, SentRequest, WriteFingerprint};
pub(super) use self::route::RouteKind;
use self::route::{RouteFindings, RouteTracker};
pub(super) use self::series::{RequestSeries, SeriesParser};
use crate::base::Moment;
use crate::report::RefusalKind;

/// Whether all writes of the job have reached the store, through a gate that checked their token.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum JobVerdict {
    /// The evidence shows that they have.
    Shown,
    /// A write was refused or has failed, and the job has not repeated it.
    Refuted(VerdictCause),
    /// The evidence is not enough to tell.
    Unknown(VerdictCause),
}

/// How much evidence exit code 0 needs: the default, `--strict` or `--exact`. Each level includes those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Strictness {
    Lenient,
    Strict,
    Exact,
}

/// Collects the events of all local ports while the job runs.
pub(super) struct JobJudge {
    strictness: Strictness,
    routes: Vec<RouteTracker>,
}

/// The findings about a job that has ended. The verdict is computed from them.
pub(super) struct JobReview {
    strictness: Strictness,
    /// False under `--follow` if the command never became the leader. It had no reason to write then.
    has_led: bool,
    /// Why `--direct` has refused a connection.
    refused_connection: Option<String>,
    routes: Vec<RouteFindings>,
}

impl JobVerdict {
    /// Why exit code 0 becomes 76. `None` if it stays.
    pub(super) fn objection(self, is_strict: bool) -> Option<VerdictCause> {
        match self {
            JobVerdict::Shown => None,
            JobVerdict::Refuted(cause) => Some(cause),
            JobVerdict::Unknown(cause) => is_strict.then_some(cause),
        }
    }
}

impl JobReview {
    /// Runs the checks in their order. The first one that fails gives the cause.
    pub(super) fn verdict(&self) -> JobVerdict {
        if let Some(cause) =
            VerdictCause::of_rejections(self.routes.iter().flat_map(RouteFindings::rejections))
        {
            return JobVerdict::Refuted(cause);
        }
        if let Some(why) = &self.refused_connection {
            return JobVerdict::Refuted(VerdictCause::Direct(why.clone()));
        }
        if self.strictness == Strictness::Lenient {
            return JobVerdict::Unknown(VerdictCause::NotStrict);
        }
        if let Some(gap) = self.routes.iter().find_map(RouteFindings::gap) {
            return JobVerdict::Unknown(gap);
        }
        if let Some(unconfirmed) = self.unconfirmed_routes(true).next() {
            return JobVerdict::Unknown(VerdictCause::Unconfirmed(unconfirmed));
        }
        let mut lacks = self
            .routes
            .iter()
            .filter_map(|route| self.lack_of_evidence(route));
        lacks.next().unwrap_or_else(|| self.verdict_of_exact())
    }

    fn verdict_of_exact(&self) -> JobVerdict {
        match self
            .unrepeated()
            .next()
            .filter(|_| self.strictness == Strictness::Exact)
            .cloned()
        {
            None => JobVerdict::Shown,
            Some(
                write @ UnrepeatedWrite::Write {
                    is_in_doubt: false, ..
                },
            ) => JobVerdict::Refuted(VerdictCause::Unrepeated(write)),
            Some(other) => JobVerdict::Unknown(VerdictCause::Unrepeated(other)),
        }
    }

    /// The failed writes without an exact repetition, at most one for each route. Only `--exact` fails the job for
    /// them.
    pub(super) fn unrepeated(&self) -> impl Iterator<Item = &UnrepeatedWrite> {
        self.routes.iter().filter_map(|route| route.unrepeated.as_ref())
    }

    /// The writes that `--exact` counts as repeated without being sure, at most one for each route.
    pub(super) fn assumptions(&self) -> impl Iterator<Item = &AssumedRepetition> {
        let routes = self
            .routes
            .iter()
            .filter(|_| self.strictness == Strictness::Exact);
        routes.filter_map(|route| route.assumed.as_ref())
    }

    fn lack_of_evidence(&self, findings: &RouteFindings) -> Option<JobVerdict> {
        let route = findings.label.clone();
        if let Some(missing) = findings.search.first_missing() {
            let cause = VerdictCause::Missing {
                route,
                what: missing.write.what.clone(),
                why: missing.failure.why.clone(),
            };
            return Some(match missing.failure.kind {
                RefusalKind::InDoubt => JobVerdict::Unknown(cause),
                RefusalKind::Token
                | RefusalKind::Temporary
                | RefusalKind::Unreachable
                | RefusalKind::Final => JobVerdict::Refuted(cause),
            });
        }
        if findings.has_overflowed {
            return Some(JobVerdict::Unknown(VerdictCause::TooManyFailures { route }));
        }
        let needs_response = self.has_led && !findings.is_skipped();
        (needs_response && !findings.has_reached_store)
            .then_some(JobVerdict::Unknown(VerdictCause::NoResponse { route }))
    }

    /// The likely cause of a job's failure, if `hold` has seen one.
    pub(super) fn cause_of_failure(&self) -> Option<VerdictCause> {
        match self.verdict() {
            JobVerdict::Refuted(cause)
            | JobVerdict::Unknown(cause @ (VerdictCause::Missing { .. } | VerdictCause::Unrepeated(_))) => {
                Some(cause)
            }
            JobVerdict::Shown | JobVerdict::Unknown(_) => {
                self.routes.iter().find_map(RouteFindings::last_error)
            }
        }
    }

    /// The warnings that are printed after the job, whatever its exit code is.
    pub(super) fn warnings(&self, has_succeeded: bool) -> impl Iterator<Item = String> {
        let routes = self.routes.iter();
        let logins =
            routes.filter_map(|route| Some(format!("{}: {}", route.label, route.refused_login.as_ref()?)));
        logins.chain(
            self.unconfirmed_routes(has_succeeded)
                .map(|unconfirmed| format!("warning: {unconfirmed}")),
        )
    }

    /// The routes on which the job is not known to have reached a gate. It may have written to the store directly.
    fn unconfirmed_routes(&self, has_succeeded: bool) -> impl Iterator<Item = cause::UnconfirmedRoute> {
        let routes = self
            .routes
            .iter()
            .filter(|route| self.has_led && !route.is_skipped());
        routes.filter_map(move |route| route.unconfirmed(has_succeeded))
    }

    /// The next query that the verdict needs: a route's index, and a path or key whose resources the gate should name.
    /// Without the response, a failed write keeps counting as not repeated.
    pub(super) fn query(&self) -> Option<(usize, &JobRequestTarget)> {
        let mut routes = self.routes.iter().enumerate();
        let (route, findings) = routes.find(|(_, route)| route.search.first_missing().is_some())?;
        Some((route, findings.search.query()?))
    }

    /// Records the response to [`JobReview::query`]. `resources` is empty if no gate has answered.
    pub(super) fn record_resources(&mut self, route: usize, resources: Vec<String>) {
        self.routes[route].search.record_resources(resources);
    }

    /// Records that the gate says after the job that it no longer fences the sessions of this route.
    pub(super) fn record_gap(&mut self, route: usize, gap: ProtectionGap) {
        self.routes[route].gap.get_or_insert(gap);
    }

    /// Applies `--may-skip`: the job doesn't fail for having made no connection on this route.
    pub(super) fn allow_unused(&mut self, route: usize) {
        self.routes[route].is_skippable = true;
    }

    pub(super) fn record_refused_connection(&mut self, why: String) {
        self.refused_connection = Some(why);
    }
}

impl JobJudge {
    pub(super) fn new(strictness: Strictness) -> JobJudge {
        JobJudge {
            strictness,
            routes: Vec::new(),
        }
    }

    /// Adds a route, and returns its index for [`PortId::route`]. `label` is its name in messages. `is_readable` says
    /// that `hold` can parse the route's requests. It is false only for plain TCP.
    pub(super) fn add_route(
        &mut self,
        label: String,
        kind: RouteKind,
        gates: usize,
        is_readable: bool,
    ) -> usize {
        let evidence = (self.strictness >= Strictness::Strict).then(|| StrictEvidence::new(is_readable));
        self.routes.push(RouteTracker::new(label, kind, gates, evidence));
        self.routes.len() - 1
    }

    /// Records an event of a port. Returns a warning that the user should see at once.
    pub(super) fn record_at_port(
        &mut self,
        port: PortId,
        event: PortEvent,
        now: Moment,
    ) -> Option<JobWarning> {
        self.routes[port.route].record_at_port(port, event, now)
    }

    /// Records an event of a connection; the first one begins it. Returns a warning that the user should see at once.
    pub(super) fn record(
        &mut self,
        id: JobConnectionId,
        event: ConnectionEvent,
        now: Moment,
    ) -> Option<JobWarning> {
        self.routes[id.port.route].record(id, event, now)
    }

    pub(super) fn record_part(&mut self, id: JobConnectionId, part: WritePart<'_>, now: Moment) {
        self.routes[id.port.route].record_part(id, part, now);
    }

    /// Records many pipelined requests, like one [`ConnectionEvent::Sent`] with its parts for each. The connection must be
    /// known already.
    pub(super) fn record_series(&mut self, id: JobConnectionId, series: RequestSeries, now: Moment) {
        self.routes[id.port.route].record_series(id, series, now);
    }

    /// Records [`RequestOutcome::Done`] for the oldest `count` requests.
    pub(super) fn record_done(&mut self, id: JobConnectionId, count: usize, now: Moment) {
        self.routes[id.port.route].record_done(id, count, now);
    }

    /// Whether the caller should report [`ConnectionEvent::Command`] before the event `next`. Finding a client's command
    /// line is slow, so it is done only on demand. `--exact` always needs it, because a client may exit before its
    /// failure is known.
    pub(super) fn wants_command(&self, id: JobConnectionId, next: &ConnectionEvent) -> bool {
        self.strictness == Strictness::Exact || self.routes[id.port.route].wants_command(id, next)
    }

    pub(super) fn gate(&self, port: PortId) -> &GateTracker {
        self.routes[port.route].gate(port)
    }

    pub(super) fn connection(&self, id: JobConnectionId) -> Option<&ConnectionTracker> {
        self.routes[id.port.route].connection(id)
    }

    /// Sums up after the job has ended. A connection that has not reported its end counts as broken.
    pub(super) fn review(&mut self, has_led: bool, now: Moment) -> JobReview {
        JobReview {
            strictness: self.strictness,
            has_led,
            refused_connection: None,
            routes: self
                .routes
                .iter_mut()
                .map(|route| route.end(has_led, now))
                .collect(),
        }
    }
}
