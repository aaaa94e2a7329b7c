//! Follows the requests and the transactions of one connection. Without `--strict`, it does nothing.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::{KEPT_MAX, Missing, Repetition, Write};
use crate::hold::via::failure::Failure;
use crate::hold::via::request::{Effect, Fingerprint, Request, Target};
use crate::hold::via::{Port, peer};
use crate::report::RefusalKind;

pub(in crate::hold::via) struct Tally<'p> {
    port: &'p Port,
    /// In SQL, the login decides the target of all statements.
    pub(in crate::hold::via) database: Option<Target>,
    /// The client has said goodbye, or has ended its side.
    pub(in crate::hold::via) has_left: bool,
    /// The writes of the open transaction. In SQL the first stands for all, because a second try may get other keys.
    uncommitted: Vec<Write>,
    /// It counts at the connection's end, unless the client goes on and shows what it wants.
    failed_prelude: Option<Missing>,
    last_failure: Option<Failure>,
    client: Option<SocketAddr>,
    /// The client's command line, while it may be one that waits for the store.
    command: Option<Fingerprint>,
}

/// What the store says about a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::hold::via) enum Outcome {
    /// It has succeeded, and no transaction is open.
    Done,
    /// It takes effect with a later [`Outcome::Done`].
    Uncommitted,
    /// The store's own error. That is the job's business.
    Declined,
    /// The same, but the store may not have looked at the request. So this repeats no write.
    Unavailable,
}

impl<'p> Tally<'p> {
    pub(in crate::hold::via) fn new(port: &'p Port) -> Self {
        Tally {
            port,
            database: None,
            has_left: false,
            uncommitted: Vec::new(),
            failed_prelude: None,
            last_failure: None,
            client: None,
            command: None,
        }
    }

    /// Call this before the first answer, because the client may end right after it.
    pub(in crate::hold::via) fn note_client(&mut self, client: Option<SocketAddr>) {
        self.client = client;
        let evidence = self.port.evidence.as_ref();
        if evidence.is_some_and(|evidence| !evidence.lock().waiting_commands.is_empty()) {
            self.command = self.find_command();
        }
    }

    pub(in crate::hold::via) fn answered<N>(&mut self, request: &Request<N>, outcome: Outcome) {
        let Some(evidence) = &self.port.evidence else {
            return;
        };
        let mut evidence = evidence.lock();
        if request.effect != Effect::None {
            self.failed_prelude = None;
            evidence.note_alive(self.port.number);
            evidence.has_reached_store |= request.effect != Effect::Prelude;
        }
        match (outcome, self.write_of(request)) {
            (Outcome::Done, write) => {
                self.last_failure = None;
                if let Some(command) = self.command.take() {
                    evidence.waiting_commands.remove(&command);
                }
                for write in self.uncommitted.drain(..).chain(write) {
                    evidence.note_written(write);
                }
            }
            (Outcome::Uncommitted, Some(write)) if self.keeps_more() => self.uncommitted.push(write),
            (Outcome::Declined, Some(write)) => evidence.note_answered(&write),
            (Outcome::Uncommitted | Outcome::Declined | Outcome::Unavailable, _) => {}
        }
    }

    /// The open transaction fails with the request.
    pub(in crate::hold::via) fn failed<N>(&mut self, request: &Request<N>, failure: &Failure) {
        if !self.port.is_strict() {
            return;
        }
        match request.effect {
            Effect::None => {}
            Effect::Prelude => self.failed_prelude = Some(self.missing_prelude(request, failure)),
            _ => self.failed_prelude = None,
        }
        if self.keeps_more() {
            self.uncommitted.extend(self.write_of(request));
        }
        self.transaction_failed(failure);
    }

    pub(in crate::hold::via) fn transaction_failed(&mut self, failure: &Failure) {
        let Some(evidence) = &self.port.evidence else {
            return;
        };
        for write in self.uncommitted.drain(..) {
            // A client that has not waited for the refusal may have begun its next try.
            let since = match self.has_left || failure.kind == RefusalKind::InDoubt {
                true => write.sent_at,
                false => Instant::now(),
            };
            let repetition = match failure.kind {
                RefusalKind::Temporary | RefusalKind::Unreachable => Repetition::SameResource,
                RefusalKind::Token | RefusalKind::InDoubt | RefusalKind::Final => Repetition::SameWrite,
            };
            evidence.lock().note_missing(Missing {
                write,
                why: failure.why.clone(),
                repetition,
                since,
                node: None,
                command: None,
            });
        }
        self.last_failure = Some(failure.clone());
    }

    /// The transaction can't commit. That counts if the gate has refused a part of it.
    pub(in crate::hold::via) fn aborted(&mut self) {
        match self.last_failure.take() {
            Some(failure) => self.transaction_failed(&failure),
            None => self.rolled_back(),
        }
    }

    /// The client or the store has given the transaction up.
    pub(in crate::hold::via) fn rolled_back(&mut self) {
        self.uncommitted.clear();
    }

    /// The client has left, and this was its last request. If it has waited for the answer in vain, it may have given up
    /// a write. A late answer doesn't change that.
    pub(in crate::hold::via) fn given_up<N>(&mut self, request: &Request<N>) {
        if let Some(evidence) = &self.port.evidence
            && request.effect == Effect::Prelude
            && request.sent_at.elapsed() >= TIMEOUT_MIN
        {
            let missing = self.missing_prelude(request, &Failure::timed_out());
            evidence.lock().note_missing(missing);
        }
    }

    /// The connection has ended, and these requests have no answer.
    pub(in crate::hold::via) fn ended<N>(&mut self, unanswered: &[Request<N>]) {
        // A database's session ends with its refusal.
        let refusal = self.last_failure.clone().filter(|_| self.database.is_some());
        let failure = refusal.unwrap_or_else(Failure::broken);
        for request in unanswered {
            match request.effect {
                Effect::Pop(_) => {}
                Effect::Prelude if self.has_left => {}
                _ => self.failed(request, &failure),
            }
        }
        if !self.has_left {
            self.transaction_failed(&failure);
        }
    }

    fn keeps_more(&self) -> bool {
        self.uncommitted.len() < if self.database.is_some() { 1 } else { KEPT_MAX }
    }

    fn write_of<N>(&self, request: &Request<N>) -> Option<Write> {
        Some(self.described(request, request.effect.fingerprint()?))
    }

    fn described<N>(&self, request: &Request<N>, fingerprint: Fingerprint) -> Write {
        Write {
            what: request.what.clone(),
            fingerprint: Fingerprint::of((fingerprint, &self.database)),
            target: self.database.as_ref().or(request.target.as_ref()).cloned(),
            is_new_folder: matches!(request.effect, Effect::NewFolder(_)),
            sent_at: request.sent_at,
        }
    }

    /// Stands for the write that may have followed. After a final refusal, nothing repeats it.
    fn missing_prelude<N>(&mut self, request: &Request<N>, failure: &Failure) -> Missing {
        let is_final = matches!(failure.kind, RefusalKind::Token | RefusalKind::Final);
        let node = (!is_final).then_some(self.port.number);
        let command = match failure.kind {
            RefusalKind::Unreachable => self.note_waiting(),
            _ => None,
        };
        Missing {
            write: self.described(request, Fingerprint::of((node, command))),
            why: failure.why.clone(),
            repetition: match self.database {
                _ if is_final => Repetition::SameWrite,
                Some(_) => Repetition::SameResource,
                None => Repetition::AnyWrite,
            },
            since: request.sent_at,
            node,
            command,
        }
    }

    /// The client has found the store down. `None` if its command line is unknown, or can't be kept.
    fn note_waiting(&mut self) -> Option<Fingerprint> {
        self.command = self.command.or_else(|| self.find_command());
        let waiting = &mut self.port.evidence.as_ref()?.lock().waiting_commands;
        let command = self.command.filter(|_| waiting.len() < KEPT_MAX)?;
        waiting.insert(command);
        Some(command)
    }

    /// This searches the open files of all the job's processes.
    fn find_command(&self) -> Option<Fingerprint> {
        peer::command_line(self.client?, self.port.number).map(Fingerprint::of)
    }
}

impl Drop for Tally<'_> {
    fn drop(&mut self) {
        if let (Some(evidence), Some(missing)) = (&self.port.evidence, self.failed_prelude.take()) {
            evidence.lock().note_missing(missing);
        }
    }
}

/// A little less than a client's usual shortest timeout. A client that leaves sooner is taken for a port check,
/// or for a pool whose program has ended.
const TIMEOUT_MIN: Duration = Duration::from_millis(800);
