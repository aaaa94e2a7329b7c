//! What one gate has done with the job's requests: which writes it has turned away, and whether it fences the others.
//! A command may not show a refusal, and even report success. This is followed also without `--strict`.

use std::collections::HashMap;

use super::cause::{Gap, Rejection, RejectionKind, Warning};
use super::event::{NodeEvent, Outcome, Refused};
use super::logins::Logins;
use super::repetitions::KEPT_MAX;
use super::request::{Request, Sent};
use crate::base::{Moment, Reason};
use crate::hold::printable::printable;
use crate::report::{Refusal, RefusalKind};
use crate::wire::report::Fencing;

#[derive(Default)]
pub(in crate::hold) struct Contact {
    /// A gate has answered, and no connection has failed since.
    is_reached: bool,
    /// The first sign that a stale holder could write.
    pub(super) gap: Option<Gap>,
    has_refusal: bool,
    /// The latest refusal or failed connection, unless the store has answered since.
    pub(super) last_trouble: Option<String>,
    /// The first write that was refused for its token or its host, or dropped. It stands for all of them.
    refused: Option<Rejection>,
    /// The writes that got a reset as their answer, and were not repeated with success.
    reset: HashMap<String, Moment>,
    /// A caught session that has failed, unless a later one could begin.
    unopened: Option<Rejection>,
    has_opened: bool,
    pub(super) logins: Logins,
}

/// Decides whether a failed caught session counts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Blame {
    /// The clients of a cluster also try nodes that are down. So it counts only if no session at all begins.
    Node,
    /// It counts, unless a later session begins.
    Gate,
}

impl Contact {
    /// Whether no answer has shown what is at the gate's address.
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
        self.is_unknown() && !self.has_refusal && self.unopened.is_none() && self.reset.is_empty()
    }

    pub(super) fn note_unreachable(&mut self, why: &str) {
        self.last_trouble = Some(printable(why));
        self.is_reached = false;
    }

    /// A refusal before it has said more.
    pub(super) fn note_disconnected(&mut self) -> Option<Warning> {
        if self.last_trouble.is_some() {
            return None;
        }
        let warning = Warning::closed_connection();
        self.last_trouble = Some(warning.to_string());
        Some(warning)
    }

    pub(super) fn note_passed(
        &mut self,
        what: String,
        fencing: Option<Fencing>,
        has_token: bool,
    ) -> Option<Warning> {
        self.is_reached = fencing.is_some();
        let gap = match fencing {
            // Before its term, a command has no token that a rule could read.
            Some(Fencing::Unread) if !has_token => return None,
            Some(fencing) => Gap::Unfenced {
                what,
                why: fencing.gap()?,
            },
            None => Gap::NoGate,
        };
        let warning = Warning::of_gap(&gap);
        self.gap.get_or_insert(gap);
        Some(warning)
    }

    /// `sent` is `None` if the gate has answered although no request waited.
    pub(super) fn note_outcome(
        &mut self,
        sent: Option<&Sent>,
        outcome: &Outcome,
        now: Moment,
    ) -> Option<Warning> {
        match outcome {
            Outcome::Refused(refused) => {
                let counts_for_reads = refused.counts_for_reads && !refused.refusal.is_for_host();
                let counts = counts_for_reads || sent.is_some_and(|sent| sent.request.is_write);
                // The gate has checked the login before this.
                sent.inspect(|sent| self.logins.note_accepted(&sent.request));
                let write = sent.filter(|_| counts).map(|sent| &*sent.request.what);
                return Some(self.note_refusal(write, refused, now));
            }
            Outcome::Failed(_) | Outcome::NoSession => {}
            Outcome::Intercepted(_) => self.note_answer(sent?),
            Outcome::WrongLogin(detail) => {
                self.note_answer(sent?);
                return self.logins.note_refused(&sent?.request, detail, now);
            }
            Outcome::Done | Outcome::Uncommitted | Outcome::Declined | Outcome::Unavailable => {
                self.note_answer(sent?);
                self.logins.note_accepted(&sent?.request);
                self.last_trouble = None;
            }
        }
        None
    }

    pub(super) fn note_dropped(&mut self, what: &str, now: Moment) {
        self.count(what, RejectionKind::Dropped, now);
    }

    /// The gate has reset the connection of a write. That can have other reasons than the token. They are
    /// ruled out if the same write is sent again and gets an answer.
    pub(super) fn note_reset(&mut self, write: &Request, now: Moment) {
        if self.reset.len() < KEPT_MAX || self.reset.contains_key(&write.what) {
            self.reset.insert(write.what.clone(), now);
        }
    }

    pub(super) fn note_answer(&mut self, sent: &Sent) {
        if self.reset.get(&sent.request.what).is_some_and(|at| *at < sent.at) {
            self.reset.remove(&sent.request.what);
        }
    }

    pub(super) fn note_node(&mut self, what: &str, event: NodeEvent, now: Moment) -> Option<Warning> {
        match event {
            NodeEvent::Asked => self.note_waiting(what, Blame::Node, now),
            NodeEvent::Late => self.note_waiting(what, Blame::Gate, now),
            NodeEvent::Opened => {
                self.has_opened = true;
                self.unopened = None;
            }
            NodeEvent::Refused(refused) if refused.refusal.is_for_token() => {
                return Some(self.note_refusal(Some(what), &refused, now));
            }
            NodeEvent::Refused(Refused { refusal, .. }) => {
                return Some(self.note_failed(what, &refusal.to_string(), blame(&refusal), now));
            }
            NodeEvent::Failed(why) => return Some(self.note_failed(what, &why, Blame::Gate, now)),
        }
        None
    }

    /// The writes that count against the job.
    pub(super) fn rejections(&self) -> impl Iterator<Item = Rejection> {
        let resets = self.reset.iter();
        let resets = resets.map(|(what, at)| Rejection::new(what, RejectionKind::Reset, *at));
        self.refused.iter().chain(&self.unopened).cloned().chain(resets)
    }

    /// `write` names the request, unless it is a read that doesn't count.
    fn note_refusal(&mut self, write: Option<&str>, refused: &Refused, now: Moment) -> Warning {
        self.has_refusal = true;
        let refusal = refused.refusal.cause_first();
        let why = printable(&refusal.to_string()) + refused.cure;
        self.last_trouble = Some(why.clone());
        let warning = Warning::of_refusal(&refusal, &why, write);
        // curl and redis-cli exit with 0 after a refusal, and no write of a refused host is a harmless probe.
        if let Some(what) = write.filter(|_| refusal.is_for_token() || refusal.is_for_host()) {
            self.count(what, RejectionKind::Refused { why }, now);
        }
        warning
    }

    /// The command may end while its session waits.
    fn note_waiting(&mut self, what: &str, blame: Blame, now: Moment) {
        if self.counts(blame) && self.unopened.is_none() {
            self.unopened = Some(Rejection::new(what, RejectionKind::SessionWaits, now));
        }
    }

    fn note_failed(&mut self, what: &str, why: &str, blame: Blame, now: Moment) -> Warning {
        let why = printable(why);
        let warning = Warning::failed_session(what, &why);
        if self.counts(blame) {
            self.unopened = Some(Rejection::new(what, RejectionKind::SessionFailed { why }, now));
        }
        warning
    }

    fn counts(&self, blame: Blame) -> bool {
        blame == Blame::Gate || !self.has_opened
    }

    fn count(&mut self, what: &str, kind: RejectionKind, now: Moment) {
        match &mut self.refused {
            Some(first) => first.count += 1,
            None => self.refused = Some(Rejection::new(what, kind, now)),
        }
    }
}

fn blame(refusal: &Refusal) -> Blame {
    match refusal.kind() {
        RefusalKind::Unreachable | RefusalKind::InDoubt => Blame::Node,
        RefusalKind::Final if refusal.reason == Some(Reason::NotAllowed) => Blame::Node,
        RefusalKind::Token | RefusalKind::Temporary | RefusalKind::Final => Blame::Gate,
    }
}
