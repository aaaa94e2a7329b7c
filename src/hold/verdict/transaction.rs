//! Tracks the writes on one connection of the job (the user's command) until they commit or fail, and records the
//! result in the [`StrictEvidence`]. `fencegate hold --strict` needs that to know after the job whether a write is
//! missing: a failed write is missing until the job repeats it.
//!
//! A *setup request*, such as a login or a `BEGIN`, writes nothing. But its failure counts like that of a write,
//! because the client may give up a write that `hold` never sees.

use std::time::Duration;

use super::event::RequestOutcome;
use super::evidence::{MissingWrite, RepetitionRule, StrictEvidence, WriteRecord};
use super::failure::RequestFailure;
use super::repetitions::{CommandLineHash, KEPT_MAX, LostWrite};
use super::request::{JobRequestTarget, RequestEffect, SentRequest, WriteFingerprint};
use crate::base::Moment;
use crate::report::RefusalKind;

/// The open transaction of a connection. Outside of one, each request commits by itself.
#[derive(Default)]
pub(super) struct TransactionTracker {
    /// The connection's local port, which stands for one gate or one node of the store.
    node: u16,
    /// In SQL, the login decides the target of all statements.
    pub(super) database: Option<JobRequestTarget>,
    /// The client has sent its closing message, or has ended its side of the connection.
    pub(super) has_left: bool,
    pub(super) command: CommandLineHash,
    /// The client's command line may be in `waiting_commands`, which lists the clients that found the store down.
    pub(super) may_be_waiting_command: bool,
    /// How long `hold` took to reach the gate. Until the first response, the client has waited that much longer than
    /// the times of its requests show.
    pub(super) delay: Duration,
    /// The writes that await their commit. In SQL only the first is kept here and stands for all, because a second try
    /// of the transaction may use other generated keys.
    uncommitted: Vec<WriteRecord>,
    /// The further writes of an SQL transaction, each with its time of sending. They can be the repetition of
    /// statements that were pipelined and got no response.
    further_writes: Vec<(WriteFingerprint, Moment)>,
    /// A failed setup request. It counts when the connection ends, unless the client goes on with other requests.
    failed_setup_request: Option<MissingWrite>,
    pub(super) last_failure: Option<RequestFailure>,
}

impl TransactionTracker {
    pub(super) fn new(node: u16) -> TransactionTracker {
        TransactionTracker {
            node,
            ..TransactionTracker::default()
        }
    }

    pub(super) fn finish(
        &mut self,
        sent: &SentRequest,
        outcome: &RequestOutcome,
        evidence: &mut StrictEvidence,
        now: Moment,
    ) {
        match outcome {
            RequestOutcome::Done => self.commit(sent, evidence),
            RequestOutcome::Uncommitted => {
                self.record_response(sent, evidence);
                self.keep(sent);
            }
            RequestOutcome::StoreError => {
                self.record_response(sent, evidence);
                self.record_repetition(sent, evidence);
            }
            RequestOutcome::Unavailable => self.record_response(sent, evidence),
            RequestOutcome::StoreRefusedLogin => {}
            RequestOutcome::Intercepted(failure) | RequestOutcome::Failed(failure) => {
                self.fail(sent, failure, evidence, now)
            }
            RequestOutcome::WrongLogin(_) => self.fail(sent, &RequestFailure::login(), evidence, now),
            RequestOutcome::Refused(refused) => {
                self.fail(sent, &RequestFailure::of(&refused.refusal), evidence, now)
            }
        }
    }

    /// Records that the store has begun to answer this request.
    pub(super) fn record_response(&mut self, sent: &SentRequest, evidence: &mut StrictEvidence) {
        self.delay = Duration::ZERO;
        let effect = sent.request.effect;
        if effect != RequestEffect::None {
            self.failed_setup_request = None;
            evidence.record_alive(self.node);
            evidence.has_reached_store |= effect != RequestEffect::SetupRequest && !sent.request.is_exempt;
        }
    }

    pub(super) fn commit(&mut self, sent: &SentRequest, evidence: &mut StrictEvidence) {
        self.record_response(sent, evidence);
        self.last_failure = None;
        if std::mem::take(&mut self.may_be_waiting_command)
            && let Some(command) = self.command
        {
            evidence.waiting_commands.remove(&command);
        }
        let own = self.write_of(sent);
        for write in self.uncommitted.drain(..).chain(own) {
            evidence.record_written(write);
        }
        for (write, sent_at) in std::mem::take(&mut self.further_writes) {
            evidence.record_answered(write, sent_at);
        }
    }

    /// Records a failed request. The open transaction fails with it.
    pub(super) fn fail(
        &mut self,
        sent: &SentRequest,
        failure: &RequestFailure,
        evidence: &mut StrictEvidence,
        now: Moment,
    ) {
        match sent.request.effect {
            RequestEffect::None => {}
            RequestEffect::SetupRequest => {
                self.failed_setup_request = Some(self.missing_setup_request(sent, failure, evidence))
            }
            _ => self.failed_setup_request = None,
        }
        self.keep(sent);
        self.fail_uncommitted(failure, evidence, now);
    }

    /// Records that the transaction can't commit. Its writes count as missing if the gate has refused a part of it.
    pub(super) fn abort(&mut self, evidence: &mut StrictEvidence, now: Moment) {
        match self.last_failure.take() {
            Some(failure) => self.fail_uncommitted(&failure, evidence, now),
            None => self.roll_back(),
        }
    }

    pub(super) fn roll_back(&mut self) {
        self.uncommitted.clear();
        self.further_writes.clear();
    }

    /// Records that the client has left after the request `sent`. If that is a setup request and the client seems
    /// to have timed out, it may have given up a write. A late response doesn't change that.
    pub(super) fn record_client_left(
        &mut self,
        sent: &SentRequest,
        evidence: &mut StrictEvidence,
        now: Moment,
    ) {
        if sent.request.effect == RequestEffect::SetupRequest
            && now.since(sent.at) + self.delay >= TIMEOUT_MIN
        {
            let missing = self.missing_setup_request(sent, &RequestFailure::timed_out(), evidence);
            self.record_lost_setup_request(missing, evidence);
        }
    }

    /// Records that no more responses come, and that these requests have none.
    pub(super) fn lose(&mut self, unanswered: &[SentRequest], evidence: &mut StrictEvidence, now: Moment) {
        // A refusal ends an SQL session, so it is the cause for the later requests too.
        let refusal = self.last_failure.clone().filter(|_| self.database.is_some());
        let failure = refusal.unwrap_or_else(RequestFailure::broken);
        // If the store is down, the gate refuses only the first command of a pipeline, and closes.
        let outage = self
            .last_failure
            .clone()
            .filter(|last| last.kind == RefusalKind::Unreachable);
        for sent in unanswered {
            match sent.request.effect {
                // An idle worker always has an unanswered blocking pop, so that is no failure. It even counts as the
                // repetition of a pop that has failed, because no other request could.
                RequestEffect::Pop(_) => self.record_repetition(sent, evidence),
                RequestEffect::SetupRequest if self.has_left => {}
                RequestEffect::SetupRequest => {
                    self.fail(sent, outage.as_ref().unwrap_or(&failure), evidence, now)
                }
                _ => self.fail(sent, &failure, evidence, now),
            }
        }
        if !self.has_left {
            self.fail_uncommitted(&failure, evidence, now);
        }
    }

    pub(super) fn close(&mut self, evidence: &mut StrictEvidence) {
        if let Some(missing) = self.failed_setup_request.take() {
            self.record_lost_setup_request(missing, evidence);
        }
    }

    fn record_lost_setup_request(&self, missing: MissingWrite, evidence: &mut StrictEvidence) {
        if missing.node.is_some_and(|node| evidence.record_down(node)) {
            return;
        }
        if let Some(repetitions) = &mut evidence.repetitions {
            let loss = LostWrite {
                what: missing.write.what.clone(),
                failure: missing.failure.clone(),
                since: missing.since,
                new_folder: None,
            };
            repetitions.record_lost_setup_request(self.command, self.database.as_ref(), loss);
        }
        evidence.record_missing(missing);
    }

    fn fail_uncommitted(&mut self, failure: &RequestFailure, evidence: &mut StrictEvidence, now: Moment) {
        let repetition = match failure.kind {
            RefusalKind::Temporary | RefusalKind::Unreachable => RepetitionRule::SameResource,
            RefusalKind::Token | RefusalKind::InDoubt | RefusalKind::Final => RepetitionRule::SameWrite,
        };
        // A client that has not waited for the refusal may have begun its next try.
        let has_waited = !self.has_left && failure.kind != RefusalKind::InDoubt;
        self.further_writes.clear();
        for write in self.uncommitted.drain(..) {
            evidence.record_missing(MissingWrite {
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

    /// Records a request that has written nothing, but counts as the repetition of an earlier try of itself.
    fn record_repetition(&self, sent: &SentRequest, evidence: &mut StrictEvidence) {
        if let Some(write) = self.write_of(sent) {
            evidence.record_answered(write.fingerprint, write.sent_at);
        }
    }

    /// Adds the request to the open transaction, if it writes.
    fn keep(&mut self, sent: &SentRequest) {
        let Some(write) = self.write_of(sent) else {
            return;
        };
        match &mut self.uncommitted[..] {
            [first] if self.database.is_some() => {
                first.is_known_write |= write.is_known_write;
                if self.further_writes.len() < KEPT_MAX {
                    self.further_writes.push((write.fingerprint, write.sent_at));
                }
            }
            all if all.len() < KEPT_MAX => self.uncommitted.push(write),
            _ => {}
        }
    }

    pub(super) fn write_of(&self, sent: &SentRequest) -> Option<WriteRecord> {
        Some(self.to_write_record(sent, sent.request.effect.fingerprint()?))
    }

    fn to_write_record(
        &self,
        SentRequest { request, at }: &SentRequest,
        fingerprint: WriteFingerprint,
    ) -> WriteRecord {
        WriteRecord {
            what: request.what.clone(),
            fingerprint: WriteFingerprint::of((fingerprint, &self.database)),
            target: self.database.as_ref().or(request.target.as_ref()).cloned(),
            is_new_folder: matches!(request.effect, RequestEffect::NewFolder(_)),
            is_known_write: !matches!(request.effect, RequestEffect::Unknown(_)) && !request.is_exempt,
            sent_at: *at,
        }
    }

    /// A placeholder for the write that may have followed a failed setup request. After a final refusal, no later write
    /// counts as its repetition.
    fn missing_setup_request(
        &mut self,
        sent: &SentRequest,
        failure: &RequestFailure,
        evidence: &mut StrictEvidence,
    ) -> MissingWrite {
        let is_final = matches!(failure.kind, RefusalKind::Token | RefusalKind::Final);
        let node = (!is_final).then_some(self.node);
        let waiting = &mut evidence.waiting_commands;
        let waits = failure.kind == RefusalKind::Unreachable && waiting.len() < KEPT_MAX;
        let command = self.command.filter(|_| waits);
        waiting.extend(command);
        self.may_be_waiting_command |= waits;
        MissingWrite {
            write: self.to_write_record(sent, WriteFingerprint::of((node, command))),
            failure: failure.clone(),
            repetition: match self.database {
                _ if is_final => RepetitionRule::SameWrite,
                Some(_) => RepetitionRule::SameResource,
                None => RepetitionRule::AnyWrite,
            },
            since: sent.at,
            node,
            command,
        }
    }
}

/// A client that leaves after this time has timed out. It is a little less than the shortest usual timeout. A client
/// that leaves sooner is taken for a port check, or for a connection pool whose program has ended.
const TIMEOUT_MIN: Duration = Duration::from_millis(800);
