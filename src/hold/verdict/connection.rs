//! `fencegate hold` relays the requests of its job (the user's command) from local ports to a gate. This file tracks
//! the requests on one such connection, and matches each with its response. The results later decide whether the job's
//! exit code 0 stays.
//!
//! Each result goes to the [`GateTracker`] of the connection's gate. Under `--strict` it also goes to the connection's
//! [`TransactionTracker`] and [`WriteTracker`], which track whether the job sends its failed writes again.

use std::collections::VecDeque;

use super::cause::JobWarning;
use super::content::WritePart;
use super::event::{ConnectionEvent, RelayEnd, RequestOutcome};
use super::evidence::StrictEvidence;
use super::failure::RequestFailure;
use super::gate_tracker::GateTracker;
use super::repetitions::CommandLineHash;
use super::request::{JobRequest, JobRequestTarget, RequestEffect, SentRequest};
use super::series::{RequestSeries, UnparsedRequests};
use super::tcp_writes::TcpWriteTracker;
use super::transaction::TransactionTracker;
use super::writes::{WriteContext, WriteTracker};
use crate::base::Moment;

pub(in crate::hold) struct ConnectionTracker {
    /// The requests without a response, the oldest first.
    waiting: VecDeque<SentRequest>,
    /// Pipelined requests that follow those in `waiting`, and are not parsed yet. The oldest request is never
    /// among them.
    unparsed_requests: VecDeque<UnparsedRequests>,
    /// The connection is a plain byte stream, without requests and responses. The gate can tell that such a stream is
    /// incomplete only if it is reset.
    is_opaque: bool,
    has_client_ended: bool,
    is_closed: bool,
    transaction: TransactionTracker,
    writes: WriteTracker,
    /// Set only for plain TCP under `--strict`.
    tcp_writes: Option<TcpWriteTracker>,
}

/// The state outside the connection that an event can change, and the time of the event.
pub(super) struct EventContext<'w> {
    pub(super) gate: &'w mut GateTracker,
    /// Set only under `--strict`.
    pub(super) evidence: Option<&'w mut StrictEvidence>,
    pub(super) now: Moment,
}

impl ConnectionTracker {
    pub(super) fn new(port: u16) -> ConnectionTracker {
        ConnectionTracker {
            waiting: VecDeque::new(),
            unparsed_requests: VecDeque::new(),
            is_opaque: false,
            has_client_ended: false,
            is_closed: false,
            transaction: TransactionTracker::new(port),
            writes: WriteTracker::default(),
            tcp_writes: None,
        }
    }

    /// Applies an event. A failure may affect the unparsed requests too, so for most events they are parsed first.
    pub(super) fn record(
        &mut self,
        event: ConnectionEvent,
        context: &mut EventContext<'_>,
    ) -> Option<JobWarning> {
        let keeps_pipeline_unparsed = match &event {
            ConnectionEvent::Finished(outcome) => outcome.failure_kind().is_none(),
            other => matches!(other, ConnectionEvent::Command(_)),
        };
        while !keeps_pipeline_unparsed && !self.unparsed_requests.is_empty() {
            self.parse_next(usize::MAX, context);
        }
        let warning = self.apply(event, context);
        self.parse_oldest(context);
        warning
    }

    pub(super) fn record_series(&mut self, series: RequestSeries, context: &mut EventContext<'_>) {
        self.unparsed_requests
            .push_back(UnparsedRequests::new(series, context.now));
        self.parse_oldest(context);
    }

    /// Removes up to `count` unparsed requests that directly follow the oldest one. Call this when they have succeeded.
    pub(super) fn skip_behind_oldest(&mut self, count: usize) -> Option<(UnparsedRequests, CommandLineHash)> {
        (count > 0 && self.waiting.len() == 1).then_some(())?;
        Some((self.take_unparsed(count)?, self.transaction.command))
    }

    fn take_unparsed(&mut self, count: usize) -> Option<UnparsedRequests> {
        let taken = self.unparsed_requests.front_mut()?.take(count);
        self.unparsed_requests.pop_front_if(|rest| rest.len() == 0);
        Some(taken)
    }

    fn parse_oldest(&mut self, context: &mut EventContext<'_>) {
        if self.waiting.is_empty() {
            self.parse_next(1, context);
        }
    }

    /// Parses and records up to `count` requests of a pipeline, with the time at which they were sent.
    fn parse_next(&mut self, count: usize, context: &mut EventContext<'_>) {
        let Some(requests) = self.take_unparsed(count) else {
            return;
        };
        let now = std::mem::replace(&mut context.now, requests.at);
        for (sent, bytes) in requests.read() {
            let has_parts = context.evidence.is_some() && sent.request.effect.fingerprint().is_some();
            self.send(sent, context);
            if has_parts {
                requests.parts(bytes, &mut |part| self.record_part(part, context));
            }
        }
        context.now = now;
    }

    fn apply(&mut self, event: ConnectionEvent, context: &mut EventContext<'_>) -> Option<JobWarning> {
        let now = context.now;
        match event {
            ConnectionEvent::Opened => context.if_strict(|evidence| {
                self.transaction.may_be_waiting_command = !evidence.waiting_commands.is_empty()
            }),
            ConnectionEvent::Delayed(delay) => self.transaction.delay = delay,
            ConnectionEvent::Command(command) => self.transaction.command = Some(command),
            ConnectionEvent::LogsIn { database, effect } => self.log_in(database, effect),
            ConnectionEvent::Sent(request) => self.send(SentRequest { request, at: now }, context),
            ConnectionEvent::Extended { what, effect } => self.extend(what, effect),
            ConnectionEvent::ResponseBegan => self.begin_response(context),
            ConnectionEvent::PathExists => self.record_path(context),
            ConnectionEvent::Exempt => self.waiting.front_mut()?.request.is_exempt = true,
            ConnectionEvent::IsWrite(effect) => {
                let request = &mut self.waiting.front_mut()?.request;
                request.is_write = true;
                request.effect = effect;
            }
            ConnectionEvent::IsRead => self.waiting.front_mut()?.request.is_read = true,
            ConnectionEvent::Finished(outcome) => return self.finish(&outcome, context),
            ConnectionEvent::Unsent => self.drop_unsent(context),
            ConnectionEvent::RolledBack => {
                self.update_writes(context, WriteTracker::roll_back);
                self.transaction.roll_back();
            }
            ConnectionEvent::Aborted => {
                self.update_writes(context, WriteTracker::abort);
                context.if_strict(|evidence| self.transaction.abort(evidence, now));
            }
            ConnectionEvent::Upgraded => self.is_opaque = true,
            ConnectionEvent::Plain { what, has_begun } => {
                self.is_opaque = true;
                context.if_strict(|_| self.tcp_writes = Some(TcpWriteTracker::new(what, has_begun)));
            }
            ConnectionEvent::BytesSent => self.tcp_writes.as_mut()?.record_sent(now),
            ConnectionEvent::BytesReceived => self.receive_bytes(context),
            ConnectionEvent::Probed { is_store_alive } => {
                self.update_tcp_writes(context, |tcp_writes| tcp_writes.conclude(is_store_alive))
            }
            ConnectionEvent::Goodbye => self.transaction.has_left = true,
            ConnectionEvent::ClientEnded => self.end_client(context),
            ConnectionEvent::GateEnded { is_broken, is_reset } => {
                return self.end_gate(is_broken, is_reset, context);
            }
            ConnectionEvent::Closed(end) => self.close(end, context),
        }
        None
    }

    pub(super) fn record_part(&mut self, part: WritePart<'_>, context: &mut EventContext<'_>) {
        if let Some(mut write_context) = context.write_context(&self.transaction) {
            let newest = self.waiting.back().map(|sent| &sent.request);
            self.writes.record_part(part, newest, &mut write_context);
        }
    }

    /// Whether the oldest request is a write whose data has not all arrived. This is known only under `--strict`.
    pub(in crate::hold) fn is_oldest_incomplete(&self) -> bool {
        self.writes.is_oldest_incomplete()
    }

    pub(in crate::hold) fn oldest(&self) -> Option<&SentRequest> {
        self.waiting.front()
    }

    pub(in crate::hold) fn is_opaque(&self) -> bool {
        self.is_opaque
    }

    pub(in crate::hold) fn has_client_ended(&self) -> bool {
        self.has_client_ended
    }

    /// Whether the remaining responses can change the verdict, although the client has gone.
    pub(in crate::hold) fn needs_responses(&self, is_strict: bool) -> bool {
        let matters = |SentRequest { request, .. }: &SentRequest| {
            request.is_write || is_strict && request.effect.fingerprint().is_some()
        };
        match self.is_opaque {
            true => self.has_client_ended,
            false => {
                !self.has_client_ended
                    || !self.unparsed_requests.is_empty()
                    || self.waiting.iter().any(matters)
            }
        }
    }

    /// Whether `hold` must check that the store is alive. The client's last bytes of plain TCP have no response,
    /// and count as lost until [`ConnectionEvent::Probed`] reports a live store.
    pub(in crate::hold) fn needs_probe(&self) -> bool {
        self.is_closed
            && self
                .tcp_writes
                .as_ref()
                .is_some_and(TcpWriteTracker::is_unanswered)
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_closed && !self.needs_probe()
    }

    fn update_writes(
        &mut self,
        context: &mut EventContext<'_>,
        update: impl FnOnce(&mut WriteTracker, &mut WriteContext<'_>),
    ) {
        if let Some(mut write_context) = context.write_context(&self.transaction) {
            update(&mut self.writes, &mut write_context);
        }
    }

    fn log_in(&mut self, database: JobRequestTarget, effect: RequestEffect) {
        if let Some(login) = self.waiting.front_mut() {
            login.request.target = Some(database.clone());
            login.request.effect = effect;
        }
        self.transaction.database = Some(database);
    }

    fn send(&mut self, sent: SentRequest, context: &mut EventContext<'_>) {
        // A blocking pop may never get a response, so it counts as answered now. The gate refuses a stale token at
        // once.
        if let RequestEffect::Pop(_) = sent.request.effect {
            context.gate.record_response(&sent);
        }
        self.waiting.push_back(sent);
        self.update_writes(context, WriteTracker::record_request);
    }

    fn extend(&mut self, what: Option<String>, effect: RequestEffect) {
        let Some(SentRequest { request, .. }) = self.waiting.back_mut() else {
            return;
        };
        request.effect = request.effect.and(effect);
        if let Some(what) = what {
            request.what = what;
        }
    }

    /// Records that a response has begun. If the client leaves now, `hold` need not wait for the rest of a long result.
    fn begin_response(&mut self, context: &mut EventContext<'_>) {
        let Some(sent) = self.waiting.front_mut() else {
            return;
        };
        sent.request.is_write = false;
        if sent.request.effect == RequestEffect::Read {
            context.if_strict(|evidence| self.transaction.record_response(sent, evidence));
        }
    }

    fn record_path(&self, context: &mut EventContext<'_>) {
        if let Some(SentRequest { request, .. }) = self.oldest()
            && request.effect != RequestEffect::None
            && let Some(target) = &request.target
        {
            let path = target.name.split('?').next().unwrap_or_default();
            context.if_strict(|evidence| evidence.record_existing(path));
        }
    }

    fn finish(&mut self, outcome: &RequestOutcome, context: &mut EventContext<'_>) -> Option<JobWarning> {
        let now = context.now;
        let mut sent = self.waiting.pop_front();
        if let Some(sent) = &mut sent {
            if sent.request.is_read {
                self.reclassify_as_read(sent, outcome, context);
            }
            context.if_strict(|evidence| self.transaction.finish(sent, outcome, evidence, now));
            self.update_writes(context, |writes, write_context| {
                writes.finish(sent, outcome, write_context)
            });
        }
        context.gate.record_outcome(sent.as_ref(), outcome, now)
    }

    /// Handles a request that `hold` counted as a write, but the gate as a read. A failure of this request doesn't
    /// count. A success only cancels an earlier try that got no response from the gate.
    fn reclassify_as_read(
        &mut self,
        sent: &mut SentRequest,
        outcome: &RequestOutcome,
        context: &mut EventContext<'_>,
    ) {
        if outcome.failure_kind().is_some() {
            self.update_writes(context, WriteTracker::give_up_oldest);
        } else if let Some(write) = self.transaction.write_of(sent) {
            context.if_strict(|evidence| evidence.record_read(&write));
        }
        sent.request.is_write = false;
        sent.request.effect = RequestEffect::Read;
    }

    /// Records that `hold` has dropped the client's last bytes. They may be the start of a write, so that is a failure.
    fn drop_unsent(&mut self, context: &mut EventContext<'_>) {
        let now = context.now;
        let unsent = SentRequest {
            request: JobRequest::setup_request("a request"),
            at: now,
        };
        context.if_strict(|evidence| {
            self.transaction
                .fail(&unsent, &RequestFailure::broken(), evidence, now)
        });
    }

    fn receive_bytes(&mut self, context: &mut EventContext<'_>) {
        // The session no longer waits for its resource.
        if let Some(session) = self.waiting.front_mut() {
            session.request.target = None;
        }
        self.update_tcp_writes(context, TcpWriteTracker::record_received);
    }

    fn update_tcp_writes(
        &mut self,
        context: &mut EventContext<'_>,
        update: impl FnOnce(&mut TcpWriteTracker) -> Option<(SentRequest, RequestOutcome)>,
    ) {
        let now = context.now;
        if let Some((sent, outcome)) = self.tcp_writes.as_mut().and_then(update) {
            context.if_strict(|evidence| self.transaction.finish(&sent, &outcome, evidence, now));
        }
    }

    fn end_client(&mut self, context: &mut EventContext<'_>) {
        let now = context.now;
        if let Some(last) = self.waiting.back() {
            context.if_strict(|evidence| self.transaction.record_client_left(last, evidence, now));
        }
        self.has_client_ended = true;
        self.transaction.has_left = true;
    }

    fn end_gate(
        &mut self,
        is_broken: bool,
        is_reset: bool,
        context: &mut EventContext<'_>,
    ) -> Option<JobWarning> {
        // The gate also resets a client that has left while its command waits.
        let may_be_cut = self.is_opaque || !self.has_client_ended;
        let unanswered = self.lose_unanswered(context);
        for write in unanswered.iter().filter(|sent| sent.request.is_write) {
            if is_reset && may_be_cut {
                context.gate.record_reset(&write.request, context.now);
            } else if self.is_opaque {
                context.gate.record_response(write);
            }
        }
        (is_broken && may_be_cut).then(JobWarning::broken_connection)
    }

    fn close(&mut self, end: Option<RelayEnd>, context: &mut EventContext<'_>) {
        let now = context.now;
        self.lose_unanswered(context);
        self.update_writes(context, WriteTracker::end_data);
        self.update_tcp_writes(context, |tcp_writes| tcp_writes.close(end, now));
        context.if_strict(|evidence| self.transaction.close(evidence));
        self.is_closed = true;
    }

    fn lose_unanswered(&mut self, context: &mut EventContext<'_>) -> Vec<SentRequest> {
        let now = context.now;
        let unanswered = Vec::from(std::mem::take(&mut self.waiting));
        context.if_strict(|evidence| self.transaction.lose(&unanswered, evidence, now));
        self.update_writes(context, |writes, write_context| {
            writes.lose(&unanswered, write_context)
        });
        unanswered
    }
}

impl EventContext<'_> {
    /// The context for [`WriteTracker`]. `None` without `--strict`, and for plain TCP.
    fn write_context<'c>(&'c mut self, transaction: &'c TransactionTracker) -> Option<WriteContext<'c>> {
        Some(WriteContext {
            repetitions: self.evidence.as_mut()?.repetitions.as_mut()?,
            command: transaction.command,
            database: transaction.database.as_ref(),
            has_client_left: transaction.has_left,
            last_failure: transaction.last_failure.as_ref(),
            now: self.now,
        })
    }

    fn if_strict(&mut self, update: impl FnOnce(&mut StrictEvidence)) {
        if let Some(evidence) = &mut self.evidence {
            update(evidence);
        }
    }
}
