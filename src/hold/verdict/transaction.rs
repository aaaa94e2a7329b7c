//! Follows the writes of one connection to their commit, and tells the [`Evidence`] which have arrived and which
//! have failed.

use std::time::Duration;

use super::event::Outcome;
use super::evidence::{Evidence, Missing, Repetition, Write};
use super::failure::Failure;
use super::repetitions::{CommandLine, KEPT_MAX, Loss};
use super::request::{Effect, Fingerprint, Sent, Target};
use crate::base::Moment;
use crate::report::RefusalKind;

/// The open transaction of a connection. Outside of one, each request commits by itself.
#[derive(Default)]
pub(super) struct Transaction {
    /// The connection's local port.
    node: u16,
    /// In SQL, the login decides the target of all statements.
    pub(super) database: Option<Target>,
    /// The client has said goodbye, or has ended its side.
    pub(super) has_left: bool,
    pub(super) command: CommandLine,
    /// That command may be one that waits for the store.
    pub(super) may_wait: bool,
    /// Until the first answer, the client may have waited this much longer than its requests show.
    pub(super) delay: Duration,
    /// In SQL the first write stands for all, because a second try may get other keys.
    uncommitted: Vec<Write>,
    /// The others, each with its time of sending. They can repeat statements that were sent ahead and got no answer.
    further: Vec<(Fingerprint, Moment)>,
    /// It counts at the connection's end, unless the client goes on and shows what it wants.
    failed_prelude: Option<Missing>,
    pub(super) last_failure: Option<Failure>,
}

impl Transaction {
    pub(super) fn new(node: u16) -> Transaction {
        Transaction {
            node,
            ..Transaction::default()
        }
    }

    pub(super) fn finish(&mut self, sent: &Sent, outcome: &Outcome, evidence: &mut Evidence, now: Moment) {
        match outcome {
            Outcome::Done => self.commit(sent, evidence),
            Outcome::Uncommitted => {
                self.note_answer(sent, evidence);
                self.keep(sent);
            }
            Outcome::Declined => {
                self.note_answer(sent, evidence);
                self.note_repetition(sent, evidence);
            }
            Outcome::Unavailable => self.note_answer(sent, evidence),
            Outcome::NoSession => {}
            Outcome::Intercepted(failure) | Outcome::Failed(failure) => {
                self.fail(sent, failure, evidence, now)
            }
            Outcome::WrongLogin(_) => self.fail(sent, &Failure::login(), evidence, now),
            Outcome::Refused(refused) => self.fail(sent, &Failure::of(&refused.refusal), evidence, now),
        }
    }

    /// The store has begun to answer.
    pub(super) fn note_answer(&mut self, sent: &Sent, evidence: &mut Evidence) {
        self.delay = Duration::ZERO;
        let effect = sent.request.effect;
        if effect != Effect::None {
            self.failed_prelude = None;
            evidence.note_alive(self.node);
            evidence.has_reached_store |= effect != Effect::Prelude && !sent.request.is_exempt;
        }
    }

    pub(super) fn commit(&mut self, sent: &Sent, evidence: &mut Evidence) {
        self.note_answer(sent, evidence);
        self.last_failure = None;
        if std::mem::take(&mut self.may_wait)
            && let Some(command) = self.command
        {
            evidence.waiting_commands.remove(&command);
        }
        let own = self.write_of(sent);
        for write in self.uncommitted.drain(..).chain(own) {
            evidence.note_written(write);
        }
        for (write, sent_at) in std::mem::take(&mut self.further) {
            evidence.note_answered(write, sent_at);
        }
    }

    /// The transaction fails with the request.
    pub(super) fn fail(&mut self, sent: &Sent, failure: &Failure, evidence: &mut Evidence, now: Moment) {
        match sent.request.effect {
            Effect::None => {}
            Effect::Prelude => self.failed_prelude = Some(self.missing_prelude(sent, failure, evidence)),
            _ => self.failed_prelude = None,
        }
        self.keep(sent);
        self.fail_uncommitted(failure, evidence, now);
    }

    /// The transaction can't commit. That counts if the gate has refused a part of it.
    pub(super) fn abort(&mut self, evidence: &mut Evidence, now: Moment) {
        match self.last_failure.take() {
            Some(failure) => self.fail_uncommitted(&failure, evidence, now),
            None => self.roll_back(),
        }
    }

    pub(super) fn roll_back(&mut self) {
        self.uncommitted.clear();
        self.further.clear();
    }

    /// The client has left, and this was its last request. If it has waited for the answer in vain, it may have given up
    /// a write. A late answer doesn't change that.
    pub(super) fn give_up(&mut self, sent: &Sent, evidence: &mut Evidence, now: Moment) {
        if sent.request.effect == Effect::Prelude && now.since(sent.at) + self.delay >= TIMEOUT_MIN {
            let missing = self.missing_prelude(sent, &Failure::timed_out(), evidence);
            self.note_lost_prelude(missing, evidence);
        }
    }

    /// No more answers come, and these requests have none.
    pub(super) fn lose(&mut self, unanswered: &[Sent], evidence: &mut Evidence, now: Moment) {
        // A database's session ends with its refusal.
        let refusal = self.last_failure.clone().filter(|_| self.database.is_some());
        let failure = refusal.unwrap_or_else(Failure::broken);
        // If the store is down, the gate refuses only the first command of a pipeline, and closes.
        let outage = self
            .last_failure
            .clone()
            .filter(|last| last.kind == RefusalKind::Unreachable);
        for sent in unanswered {
            match sent.request.effect {
                // An idle worker always has one. It is all that could repeat a failed pop.
                Effect::Pop(_) => self.note_repetition(sent, evidence),
                Effect::Prelude if self.has_left => {}
                Effect::Prelude => self.fail(sent, outage.as_ref().unwrap_or(&failure), evidence, now),
                _ => self.fail(sent, &failure, evidence, now),
            }
        }
        if !self.has_left {
            self.fail_uncommitted(&failure, evidence, now);
        }
    }

    pub(super) fn close(&mut self, evidence: &mut Evidence) {
        if let Some(missing) = self.failed_prelude.take() {
            self.note_lost_prelude(missing, evidence);
        }
    }

    fn note_lost_prelude(&self, missing: Missing, evidence: &mut Evidence) {
        if missing.node.is_some_and(|node| evidence.note_down(node)) {
            return;
        }
        if let Some(repetitions) = &mut evidence.repetitions {
            let loss = Loss {
                what: missing.write.what.clone(),
                failure: missing.failure.clone(),
                since: missing.since,
                new_folder: None,
            };
            repetitions.note_lost_prelude(self.command, self.database.as_ref(), loss);
        }
        evidence.note_missing(missing);
    }

    fn fail_uncommitted(&mut self, failure: &Failure, evidence: &mut Evidence, now: Moment) {
        let repetition = match failure.kind {
            RefusalKind::Temporary | RefusalKind::Unreachable => Repetition::SameResource,
            RefusalKind::Token | RefusalKind::InDoubt | RefusalKind::Final => Repetition::SameWrite,
        };
        // A client that has not waited for the refusal may have begun its next try.
        let has_waited = !self.has_left && failure.kind != RefusalKind::InDoubt;
        self.further.clear();
        for write in self.uncommitted.drain(..) {
            evidence.note_missing(Missing {
                since: if has_waited { now } else { write.sent_at },
                write,
                failure: failure.clone(),
                repetition,
                node: None,
                command: None,
            });
        }
        self.last_failure = Some(failure.clone());
    }

    /// The request has written nothing, but makes up for an earlier try of itself.
    fn note_repetition(&self, sent: &Sent, evidence: &mut Evidence) {
        if let Some(write) = self.write_of(sent) {
            evidence.note_answered(write.fingerprint, write.sent_at);
        }
    }

    fn keep(&mut self, sent: &Sent) {
        let Some(write) = self.write_of(sent) else {
            return;
        };
        match &mut self.uncommitted[..] {
            [first] if self.database.is_some() => {
                first.is_certain |= write.is_certain;
                if self.further.len() < KEPT_MAX {
                    self.further.push((write.fingerprint, write.sent_at));
                }
            }
            all if all.len() < KEPT_MAX => self.uncommitted.push(write),
            _ => {}
        }
    }

    pub(super) fn write_of(&self, sent: &Sent) -> Option<Write> {
        Some(self.described(sent, sent.request.effect.fingerprint()?))
    }

    fn described(&self, Sent { request, at }: &Sent, fingerprint: Fingerprint) -> Write {
        Write {
            what: request.what.clone(),
            fingerprint: Fingerprint::of((fingerprint, &self.database)),
            target: self.database.as_ref().or(request.target.as_ref()).cloned(),
            is_new_folder: matches!(request.effect, Effect::NewFolder(_)),
            is_certain: !matches!(request.effect, Effect::Unknown(_)) && !request.is_exempt,
            sent_at: *at,
        }
    }

    /// Stands for the write that may have followed. After a final refusal, nothing repeats it.
    fn missing_prelude(&mut self, sent: &Sent, failure: &Failure, evidence: &mut Evidence) -> Missing {
        let is_final = matches!(failure.kind, RefusalKind::Token | RefusalKind::Final);
        let node = (!is_final).then_some(self.node);
        let waiting = &mut evidence.waiting_commands;
        let waits = failure.kind == RefusalKind::Unreachable && waiting.len() < KEPT_MAX;
        let command = self.command.filter(|_| waits);
        waiting.extend(command);
        self.may_wait |= waits;
        Missing {
            write: self.described(sent, Fingerprint::of((node, command))),
            failure: failure.clone(),
            repetition: match self.database {
                _ if is_final => Repetition::SameWrite,
                Some(_) => Repetition::SameResource,
                None => Repetition::AnyWrite,
            },
            since: sent.at,
            node,
            command,
        }
    }
}

/// A little less than a client's usual shortest timeout. A client that leaves sooner is taken for a port check,
/// or for a pool whose program has ended.
const TIMEOUT_MIN: Duration = Duration::from_millis(800);
