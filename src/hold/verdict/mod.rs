//! Decides whether a job that has exited with 0 keeps that code, or gets 76. [`Review::verdict`] has all the reasons.
//! `hold` also exits with 76 if it loses its lock or a claim is stale, but then the job has not run to its end.
//!
//! This module is pure. The local ports tell a [`Judge`] what happens (`event.rs`), and pass the time. After the job, the
//! judge gives a [`Review`]. That may have questions for a gate, and then has the [`Verdict`].
//!
//! A *way* is one `--via` or `--catch`. Each has its own state (`way.rs`):
//!
//! | file | follows | needs `--strict` |
//! | --- | --- | --- |
//! | `contact.rs` | what one gate has refused, and whether it protects the job | no |
//! | `logins.rs` | the logins that it has refused, for a warning | no |
//! | `connection.rs` | the requests of one connection that have no answer yet | no |
//! | `series.rs` | the requests of a long pipeline, which are read only after a failure | no |
//! | `transaction.rs` | which of them have arrived, and which have failed | yes |
//! | `turns.rs` | the same for plain TCP, whose bytes can't be read | yes |
//! | `evidence.rs` | the failed writes of all connections, until the job repeats them | yes |
//! | `search.rs` | whether a write to another path or key was such a repetition | yes |
//! | `content.rs` | the data of a write, as a hash | yes |
//! | `writes.rs` | each single write of one connection, with that hash | yes |
//! | `repetitions.rs` | whether the job has sent the same write again | yes |
//!
//! The last three are the rule of `--exact`, which only adds reasons for 76. With `--strict` alone, they give a warning.

#![deny(clippy::disallowed_methods, clippy::disallowed_macros)]

mod cause;
mod connection;
mod contact;
mod content;
mod event;
mod evidence;
mod failure;
mod logins;
mod repetitions;
mod request;
mod search;
mod series;
#[cfg(test)]
mod tests;
mod transaction;
mod turns;
mod way;
mod writes;

use self::cause::{Assumed, Unrepeated};
pub(super) use self::cause::{Cause, Gap, NO_GATE, Warning};
pub(super) use self::connection::Connection;
pub(super) use self::contact::Contact;
pub(super) use self::content::{Digest, Part};
pub(super) use self::event::{ConnectionId, End, Event, NodeEvent, Outcome, PortEvent, PortId, Refused};
use self::evidence::Evidence;
pub(super) use self::failure::Failure;
pub(super) use self::request::{Effect, Fingerprint, Request, Sent, Target};
pub(super) use self::series::{ReadRequest, Series};
pub(super) use self::way::WayKind;
use self::way::{Findings, Way};
use crate::base::Moment;
use crate::report::RefusalKind;

/// Whether all writes of the job have reached the store, behind a fence.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    Shown,
    /// A write was turned away, and the job has not repeated it.
    Refuted(Cause),
    Unknown(Cause),
}

/// What exit code 0 needs. Each level includes those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Strictness {
    Lenient,
    Strict,
    Exact,
}

/// Follows a job while it runs.
pub(super) struct Judge {
    strictness: Strictness,
    ways: Vec<Way>,
}

/// What is known of a job that has ended.
pub(super) struct Review {
    strictness: Strictness,
    /// False for a command of `--follow` that never led. It had no reason to write.
    has_led: bool,
    /// Why `--direct` has refused a connection.
    refused_connection: Option<String>,
    ways: Vec<Findings>,
}

impl Verdict {
    /// Why exit code 0 becomes 76. `None` if it stays.
    pub(super) fn objection(self, is_strict: bool) -> Option<Cause> {
        match self {
            Verdict::Shown => None,
            Verdict::Refuted(cause) => Some(cause),
            Verdict::Unknown(cause) => is_strict.then_some(cause),
        }
    }
}

impl Review {
    /// The first check that fails gives the cause.
    pub(super) fn verdict(&self) -> Verdict {
        if let Some(cause) = Cause::of_rejections(self.ways.iter().flat_map(Findings::rejections)) {
            return Verdict::Refuted(cause);
        }
        if let Some(why) = &self.refused_connection {
            return Verdict::Refuted(Cause::Direct(why.clone()));
        }
        if self.strictness == Strictness::Lenient {
            return Verdict::Unknown(Cause::NotStrict);
        }
        if let Some(gap) = self.ways.iter().find_map(Findings::gap) {
            return Verdict::Unknown(gap);
        }
        if let Some(doubt) = self.doubts(true).next() {
            return Verdict::Unknown(Cause::Doubt(doubt));
        }
        let mut lacks = self.ways.iter().filter_map(|way| self.lack_of_evidence(way));
        lacks.next().unwrap_or_else(|| self.verdict_of_exact())
    }

    fn verdict_of_exact(&self) -> Verdict {
        match self
            .unrepeated()
            .next()
            .filter(|_| self.strictness == Strictness::Exact)
            .cloned()
        {
            None => Verdict::Shown,
            Some(
                write @ Unrepeated::Write {
                    is_in_doubt: false, ..
                },
            ) => Verdict::Refuted(Cause::Unrepeated(write)),
            Some(other) => Verdict::Unknown(Cause::Unrepeated(other)),
        }
    }

    /// What `--exact` objects to, or would object to: at most one for each way.
    pub(super) fn unrepeated(&self) -> impl Iterator<Item = &Unrepeated> {
        self.ways.iter().filter_map(|way| way.unrepeated.as_ref())
    }

    /// What `--exact` can't know: at most one for each way.
    pub(super) fn assumptions(&self) -> impl Iterator<Item = &Assumed> {
        let ways = self.ways.iter().filter(|_| self.strictness == Strictness::Exact);
        ways.filter_map(|way| way.assumed.as_ref())
    }

    fn lack_of_evidence(&self, findings: &Findings) -> Option<Verdict> {
        let way = findings.label.clone();
        if let Some(missing) = findings.search.first_missing() {
            let cause = Cause::Missing {
                way,
                what: missing.write.what.clone(),
                why: missing.failure.why.clone(),
            };
            return Some(match missing.failure.kind {
                RefusalKind::InDoubt => Verdict::Unknown(cause),
                RefusalKind::Token
                | RefusalKind::Temporary
                | RefusalKind::Unreachable
                | RefusalKind::Final => Verdict::Refuted(cause),
            });
        }
        if findings.has_overflowed {
            return Some(Verdict::Unknown(Cause::TooManyFailures { way }));
        }
        let needs_answer = self.has_led && !findings.is_skipped();
        (needs_answer && !findings.has_reached_store).then_some(Verdict::Unknown(Cause::NoAnswer { way }))
    }

    /// What may have made a job fail, if `hold` has seen it.
    pub(super) fn cause_of_failure(&self) -> Option<Cause> {
        match self.verdict() {
            Verdict::Refuted(cause)
            | Verdict::Unknown(cause @ (Cause::Missing { .. } | Cause::Unrepeated(_))) => Some(cause),
            Verdict::Shown | Verdict::Unknown(_) => self.ways.iter().find_map(Findings::last_trouble),
        }
    }

    /// What the user should know after the job, whatever its exit code is.
    pub(super) fn warnings(&self, has_succeeded: bool) -> impl Iterator<Item = String> {
        let ways = self.ways.iter();
        let logins = ways.filter_map(|way| Some(format!("{}: {}", way.label, way.refused_login.as_ref()?)));
        logins.chain(
            self.doubts(has_succeeded)
                .map(|doubt| format!("warning: {doubt}")),
        )
    }

    /// The ways that have not led the job to a gate. The job may have written to the store directly.
    fn doubts(&self, has_succeeded: bool) -> impl Iterator<Item = cause::Doubt> {
        let ways = self.ways.iter().filter(|way| self.has_led && !way.is_skipped());
        ways.filter_map(move |way| way.doubt(has_succeeded))
    }

    /// A way, and a path or key whose resources its gate has to name. Without the answer, a write stays missing.
    pub(super) fn question(&self) -> Option<(usize, &Target)> {
        let mut ways = self.ways.iter().enumerate();
        let (way, findings) = ways.find(|(_, way)| way.search.first_missing().is_some())?;
        Some((way, findings.search.question()?))
    }

    /// Takes the answer to [`Review::question`]. It is empty if no gate can tell.
    pub(super) fn note_resources(&mut self, way: usize, resources: Vec<String>) {
        self.ways[way].search.note_resources(resources);
    }

    /// The gate says after the job that it no longer fences the sessions of this way.
    pub(super) fn note_gap(&mut self, way: usize, gap: Gap) {
        self.ways[way].gap.get_or_insert(gap);
    }

    /// `--may-skip`: it is no fault if the job has made no connection to this way.
    pub(super) fn allow_unused(&mut self, way: usize) {
        self.ways[way].is_skippable = true;
    }

    pub(super) fn note_refused_connection(&mut self, why: String) {
        self.refused_connection = Some(why);
    }
}

impl Judge {
    pub(super) fn new(strictness: Strictness) -> Judge {
        Judge {
            strictness,
            ways: Vec::new(),
        }
    }

    /// Returns the way's index, for [`PortId::way`]. `label` is its name in messages. Only plain TCP is not readable.
    pub(super) fn add_way(&mut self, label: String, kind: WayKind, gates: usize, is_readable: bool) -> usize {
        let evidence = (self.strictness >= Strictness::Strict).then(|| Evidence::new(is_readable));
        self.ways.push(Way::new(label, kind, gates, evidence));
        self.ways.len() - 1
    }

    /// Returns what the user should know at once.
    pub(super) fn note_at_port(&mut self, port: PortId, event: PortEvent, now: Moment) -> Option<Warning> {
        self.ways[port.way].note_at_port(port, event, now)
    }

    /// The first event begins a connection. Returns what the user should know at once.
    pub(super) fn note(&mut self, id: ConnectionId, event: Event, now: Moment) -> Option<Warning> {
        self.ways[id.port.way].note(id, event, now)
    }

    pub(super) fn note_part(&mut self, id: ConnectionId, part: Part<'_>, now: Moment) {
        self.ways[id.port.way].note_part(id, part, now);
    }

    /// The same as [`Event::Sent`] and the parts of each request, for a connection that has reported an event.
    pub(super) fn note_series(&mut self, id: ConnectionId, series: Series, now: Moment) {
        self.ways[id.port.way].note_series(id, series, now);
    }

    /// The same as [`Outcome::Done`] for the oldest `count` requests.
    pub(super) fn note_done(&mut self, id: ConnectionId, count: usize, now: Moment) {
        self.ways[id.port.way].note_done(id, count, now);
    }

    /// Whether [`Event::Command`] should come before this event. It takes long to find a client's command line.
    /// `--exact` needs it also of a client that leaves before its failure.
    pub(super) fn wants_command(&self, id: ConnectionId, next: &Event) -> bool {
        self.strictness == Strictness::Exact || self.ways[id.port.way].wants_command(id, next)
    }

    pub(super) fn contact(&self, port: PortId) -> &Contact {
        self.ways[port.way].contact(port)
    }

    pub(super) fn connection(&self, id: ConnectionId) -> Option<&Connection> {
        self.ways[id.port.way].connection(id)
    }

    /// The job has ended. A connection that has not reported its end counts as broken.
    pub(super) fn review(&mut self, has_led: bool, now: Moment) -> Review {
        Review {
            strictness: self.strictness,
            has_led,
            refused_connection: None,
            ways: self.ways.iter_mut().map(|way| way.end(has_led, now)).collect(),
        }
    }
}
