//! Tracks each single write on one connection of the job (the user's command), with the hash of its data, until it has
//! arrived at the store, has failed or was rolled back. The results go to [`RepetitionTracker`], which checks for
//! `fencegate hold --exact` that the job has sent each failed write again, with exactly the same content.

use std::collections::VecDeque;
use std::ops::Range;

use super::content::WritePart;
use super::event::RequestOutcome;
use super::failure::RequestFailure;
use super::repetitions::{CommandLineHash, KEPT_MAX, RepetitionTracker, WriteAttempt};
use super::request::{JobRequest, JobRequestTarget, RequestEffect, SentRequest, WriteFingerprint};
use crate::base::Moment;
use crate::report::RefusalKind;

#[derive(Default)]
pub(super) struct WriteTracker {
    /// The writes that wait for their response or their commit, each with the number of its request. The oldest is first.
    unsettled: VecDeque<(u64, WriteAttempt)>,
    /// The newest write, while more of its data may come.
    open: Option<StreamingWrite>,
    /// The writes that an unanswered request only prepares, and doesn't run. Each counts as the start of a write.
    prepared: VecDeque<(u64, WriteAttempt)>,
    /// The number of the newest request. The first one has 1.
    sent: u64,
    /// The number of the latest request that has ended.
    ended: u64,
    /// The latest request with a write that was not kept, because the queue was full.
    latest_untracked_request: Option<u64>,
    last_write_at: Option<Moment>,
    /// The store has answered a request on this connection.
    has_session: bool,
    /// The stream of responses ended while the client was still connected.
    is_cut: bool,
}

struct StreamingWrite {
    request: u64,
    attempt: WriteAttempt,
    /// Set if its request has ended already.
    result: Option<WriteResult>,
}

#[derive(Clone)]
enum WriteResult {
    Arrived,
    /// The job or the store has given the write up. It needs no repetition, and doesn't count as one.
    GivenUp,
    /// The write has failed. Only a write that is sent after this time can be its repetition.
    Lost(RequestFailure, Moment),
}

/// The state of the connection that [`WriteTracker`] needs for one event.
pub(super) struct WriteContext<'c> {
    pub(super) repetitions: &'c mut RepetitionTracker,
    pub(super) command: CommandLineHash,
    pub(super) database: Option<&'c JobRequestTarget>,
    /// Whether the client has closed the connection.
    pub(super) has_client_left: bool,
    /// Why a request has failed, if one has since the last commit.
    pub(super) last_failure: Option<&'c RequestFailure>,
    pub(super) now: Moment,
}

impl WriteTracker {
    pub(super) fn record_request(&mut self, context: &mut WriteContext<'_>) {
        self.end_data(context);
        self.sent += 1;
    }

    /// Records a part of a write. `request` is the newest request, unless that has ended.
    pub(super) fn record_part(
        &mut self,
        part: WritePart<'_>,
        request: Option<&JobRequest>,
        context: &mut WriteContext<'_>,
    ) {
        match (part, &mut self.open) {
            (WritePart::Head(head), _) => self.begin(head, request, context),
            (WritePart::Prepared(head), _) if self.prepared.len() < KEPT_MAX => {
                let attempt = self.attempt(head, request, context);
                self.prepared.push_back((self.sent, attempt));
            }
            (WritePart::Data(data), Some(open)) => open.attempt.content.add(data),
            (WritePart::End, Some(open)) => {
                open.attempt.is_whole = true;
                self.end_data(context);
            }
            (WritePart::Data(_) | WritePart::End, None) | (WritePart::Prepared(_), _) => {}
        }
    }

    /// Whether the oldest request is a write that lacks its end.
    pub(super) fn is_oldest_incomplete(&self) -> bool {
        self.open
            .as_ref()
            .is_some_and(|open| open.request == self.ended + 1)
    }

    /// Records that the oldest request has ended. If it has failed, `context` has the failure.
    pub(super) fn finish(
        &mut self,
        sent: &SentRequest,
        outcome: &RequestOutcome,
        context: &mut WriteContext<'_>,
    ) {
        self.ended += 1;
        let own = self.ended..self.ended + 1;
        match outcome {
            RequestOutcome::Done => self.settle(0..own.end, &WriteResult::Arrived, context),
            RequestOutcome::Uncommitted => {
                context.record_all(&mut self.prepared, &own, &WriteResult::Arrived)
            }
            RequestOutcome::StoreError => self.settle(own, &WriteResult::Arrived, context),
            RequestOutcome::Unavailable => self.settle(own, &WriteResult::GivenUp, context),
            RequestOutcome::StoreRefusedLogin => return self.settle(own, &WriteResult::GivenUp, context),
            RequestOutcome::Intercepted(_)
            | RequestOutcome::WrongLogin(_)
            | RequestOutcome::Refused(_)
            | RequestOutcome::Failed(_) => {
                return self.abort(context);
            }
        }
        // The first response counts as a successful setup request too, because Redis and HTTP may have no login.
        let is_first = !std::mem::replace(&mut self.has_session, true);
        if is_first || sent.request.effect == RequestEffect::SetupRequest {
            context
                .repetitions
                .record_setup_request(context.command, context.database, sent.at);
        }
    }

    /// Forgets the writes of the oldest request, which has turned out to be a read.
    pub(super) fn give_up_oldest(&mut self, context: &mut WriteContext<'_>) {
        self.settle(self.ended + 1..self.ended + 2, &WriteResult::GivenUp, context);
    }

    /// Records that the open transaction can't commit. Its writes are missing if a request has failed.
    pub(super) fn abort(&mut self, context: &mut WriteContext<'_>) {
        let Some(failure) = context.last_failure else {
            return self.roll_back(context);
        };
        // A client that has not waited for the refusal may have begun its next try. While a write's data is still
        // unread, `hold` can't see whether the client has left.
        let has_waited =
            !context.has_client_left && failure.kind != RefusalKind::InDoubt && self.open.is_none();
        let since = self.last_write_at.filter(|_| !has_waited).unwrap_or(context.now);
        self.settle(
            0..self.ended + 1,
            &WriteResult::Lost(failure.clone(), since),
            context,
        );
    }

    pub(super) fn roll_back(&mut self, context: &mut WriteContext<'_>) {
        self.settle(0..self.ended + 1, &WriteResult::GivenUp, context);
    }

    /// Records that no more responses come, and that the requests in `unanswered` get none.
    pub(super) fn lose(&mut self, unanswered: &[SentRequest], context: &mut WriteContext<'_>) {
        for sent in unanswered {
            self.ended += 1;
            // An idle worker always has an unanswered blocking pop, so that pop counts as arrived. Otherwise no request
            // could ever count as the repetition of a failed pop.
            if let RequestEffect::Pop(_) = sent.request.effect {
                self.settle(self.ended..self.ended + 1, &WriteResult::Arrived, context);
            }
        }
        self.is_cut |= !context.has_client_left;
        if !self.is_cut && unanswered.is_empty() {
            return self.roll_back(context);
        }
        let failure = context
            .last_failure
            .cloned()
            .unwrap_or_else(RequestFailure::broken);
        let since = self.last_write_at.unwrap_or(context.now);
        self.settle(0..self.ended + 1, &WriteResult::Lost(failure, since), context);
    }

    /// Records that no more data of the newest write comes.
    pub(super) fn end_data(&mut self, context: &mut WriteContext<'_>) {
        let Some(open) = self.open.take() else { return };
        match open.result {
            Some(result) => context.record(open.attempt, result),
            None if self.unsettled.len() < KEPT_MAX => self.unsettled.push_back((open.request, open.attempt)),
            None => self.latest_untracked_request = Some(open.request),
        }
    }

    fn begin(
        &mut self,
        head: WriteFingerprint,
        request: Option<&JobRequest>,
        context: &mut WriteContext<'_>,
    ) {
        self.end_data(context);
        let attempt = self.attempt(head, request, context);
        // If the same request has prepared this write, the write replaces that entry.
        self.prepared
            .pop_back_if(|(_, prepared)| prepared.content.head == attempt.content.head);
        self.open = Some(StreamingWrite {
            request: self.sent,
            attempt,
            result: None,
        });
    }

    fn attempt(
        &mut self,
        head: WriteFingerprint,
        request: Option<&JobRequest>,
        context: &WriteContext<'_>,
    ) -> WriteAttempt {
        self.last_write_at = Some(context.now);
        let creation = request.filter(|request| matches!(request.effect, RequestEffect::NewFolder(_)));
        WriteAttempt {
            what: request.map_or("a statement", |request| &request.what).to_owned(),
            content: context
                .repetitions
                .begin(WriteFingerprint::of((head, context.database))),
            is_whole: false,
            new_folder: creation.and_then(|request| Some(request.target.as_ref()?.name.clone())),
            sent_at: context.now,
        }
    }

    /// Gives a result to the writes of these requests that have none yet.
    fn settle(&mut self, requests: Range<u64>, result: &WriteResult, context: &mut WriteContext<'_>) {
        context.record_all(&mut self.unsettled, &requests, result);
        context.record_all(&mut self.prepared, &requests, result);
        if let Some(open) = self.open.as_mut().filter(|open| requests.contains(&open.request)) {
            open.result.get_or_insert_with(|| result.clone());
        }
        context.repetitions.has_overflowed |=
            self.latest_untracked_request.is_some() && matches!(result, WriteResult::Lost(..));
        self.latest_untracked_request
            .take_if(|latest| requests.start == 0 && *latest < requests.end);
    }
}

/// Records a write that has reached the store outside a transaction. `parts` passes each of its parts to a callback.
pub(super) fn record_arrived(
    sent: &SentRequest,
    parts: impl FnOnce(&mut dyn FnMut(WritePart<'_>)),
    command: CommandLineHash,
    repetitions: &mut RepetitionTracker,
) {
    let mut writes = WriteTracker::default();
    let mut context = WriteContext {
        repetitions,
        command,
        database: None,
        has_client_left: false,
        last_failure: None,
        now: sent.at,
    };
    parts(&mut |part| writes.record_part(part, Some(&sent.request), &mut context));
    writes.settle(0..1, &WriteResult::Arrived, &mut context);
}

impl WriteContext<'_> {
    /// Removes the writes of these requests from the queue, and records `result` for each.
    fn record_all(
        &mut self,
        queue: &mut VecDeque<(u64, WriteAttempt)>,
        requests: &Range<u64>,
        result: &WriteResult,
    ) {
        let index_of = |request| queue.partition_point(|(own, _)| *own < request);
        let settled = index_of(requests.start)..index_of(requests.end);
        for (_, attempt) in queue.drain(settled) {
            self.record(attempt, result.clone());
        }
    }

    fn record(&mut self, attempt: WriteAttempt, result: WriteResult) {
        match result {
            WriteResult::Arrived => self.repetitions.record_arrived(attempt, self.command),
            WriteResult::GivenUp => {}
            WriteResult::Lost(failure, since) => {
                self.repetitions
                    .record_lost(attempt, self.command, (failure, since), self.now);
            }
        }
    }
}
