//! Follows each write of one connection until it has arrived, has failed or was given up, and tells the [`Repetitions`].

use std::collections::VecDeque;
use std::ops::Range;

use super::content::Part;
use super::event::Outcome;
use super::failure::Failure;
use super::repetitions::{Attempt, CommandLine, KEPT_MAX, Repetitions};
use super::request::{Effect, Fingerprint, Request, Sent, Target};
use crate::base::Moment;
use crate::report::RefusalKind;

#[derive(Default)]
pub(super) struct Writes {
    /// The writes that wait for their answer or their commit, each with the number of its request. The oldest is first.
    unsettled: VecDeque<(u64, Attempt)>,
    /// The newest write, while more of its data may come.
    open: Option<OpenWrite>,
    /// The writes that a request without an answer prepares, and doesn't run. Each counts as the start of a write.
    prepared: VecDeque<(u64, Attempt)>,
    /// The number of the newest request. The first one has 1.
    sent: u64,
    /// The number of the latest request that has ended.
    ended: u64,
    /// The latest request with a write for which there was no room.
    forgotten: Option<u64>,
    last_write_at: Option<Moment>,
    has_session: bool,
    /// The answers have ended before the client has left.
    is_cut: bool,
}

struct OpenWrite {
    request: u64,
    attempt: Attempt,
    /// Set if its request has ended already.
    result: Option<WriteResult>,
}

#[derive(Clone)]
enum WriteResult {
    Arrived,
    /// By the job or the store. It is not missing, and repeats nothing.
    GivenUp,
    /// With the time after which its repetition can be sent.
    Lost(Failure, Moment),
}

/// What [`Writes`] needs of its connection at an event.
pub(super) struct Client<'c> {
    pub(super) repetitions: &'c mut Repetitions,
    pub(super) command: CommandLine,
    pub(super) database: Option<&'c Target>,
    pub(super) has_left: bool,
    /// Why a request has failed, if one has since the last commit.
    pub(super) last_failure: Option<&'c Failure>,
    pub(super) now: Moment,
}

impl Writes {
    pub(super) fn note_request(&mut self, client: &mut Client<'_>) {
        self.end_data(client);
        self.sent += 1;
    }

    /// `request` is the newest one, unless that has ended.
    pub(super) fn note_part(&mut self, part: Part<'_>, request: Option<&Request>, client: &mut Client<'_>) {
        match (part, &mut self.open) {
            (Part::Head(head), _) => self.begin(head, request, client),
            (Part::Prepared(head), _) if self.prepared.len() < KEPT_MAX => {
                let attempt = self.attempt(head, request, client);
                self.prepared.push_back((self.sent, attempt));
            }
            (Part::Data(data), Some(open)) => open.attempt.content.add(data),
            (Part::End, Some(open)) => {
                open.attempt.is_whole = true;
                self.end_data(client);
            }
            (Part::Data(_) | Part::End, None) | (Part::Prepared(_), _) => {}
        }
    }

    /// Whether the oldest request is a write that lacks its end.
    pub(super) fn is_oldest_incomplete(&self) -> bool {
        self.open
            .as_ref()
            .is_some_and(|open| open.request == self.ended + 1)
    }

    /// The oldest request has ended. If it has failed, `client` has its failure.
    pub(super) fn finish(&mut self, sent: &Sent, outcome: &Outcome, client: &mut Client<'_>) {
        self.ended += 1;
        let own = self.ended..self.ended + 1;
        match outcome {
            Outcome::Done => self.settle(0..own.end, &WriteResult::Arrived, client),
            Outcome::Uncommitted => client.record_all(&mut self.prepared, &own, &WriteResult::Arrived),
            Outcome::Declined => self.settle(own, &WriteResult::Arrived, client),
            Outcome::Unavailable => self.settle(own, &WriteResult::GivenUp, client),
            Outcome::NoSession => return self.settle(own, &WriteResult::GivenUp, client),
            Outcome::Intercepted(_) | Outcome::WrongLogin(_) | Outcome::Refused(_) | Outcome::Failed(_) => {
                return self.abort(client);
            }
        }
        // In Redis and HTTP, a session may have no login.
        let is_first = !std::mem::replace(&mut self.has_session, true);
        if is_first || sent.request.effect == Effect::Prelude {
            client
                .repetitions
                .note_prelude(client.command, client.database, sent.at);
        }
    }

    /// The oldest request is no write after all.
    pub(super) fn give_up_oldest(&mut self, client: &mut Client<'_>) {
        self.settle(self.ended + 1..self.ended + 2, &WriteResult::GivenUp, client);
    }

    /// The open transaction can't commit. Its writes are missing if a request has failed.
    pub(super) fn abort(&mut self, client: &mut Client<'_>) {
        let Some(failure) = client.last_failure else {
            return self.roll_back(client);
        };
        // A client that has not waited for the refusal may have begun its next try. Behind unread data, `hold` can't see
        // whether it has left.
        let has_waited = !client.has_left && failure.kind != RefusalKind::InDoubt && self.open.is_none();
        let since = self.last_write_at.filter(|_| !has_waited).unwrap_or(client.now);
        self.settle(
            0..self.ended + 1,
            &WriteResult::Lost(failure.clone(), since),
            client,
        );
    }

    pub(super) fn roll_back(&mut self, client: &mut Client<'_>) {
        self.settle(0..self.ended + 1, &WriteResult::GivenUp, client);
    }

    /// No more answers come, and these requests have none.
    pub(super) fn lose(&mut self, unanswered: &[Sent], client: &mut Client<'_>) {
        for sent in unanswered {
            self.ended += 1;
            // An idle worker always has one. It is all that could repeat a failed pop.
            if let Effect::Pop(_) = sent.request.effect {
                self.settle(self.ended..self.ended + 1, &WriteResult::Arrived, client);
            }
        }
        self.is_cut |= !client.has_left;
        if !self.is_cut && unanswered.is_empty() {
            return self.roll_back(client);
        }
        let failure = client.last_failure.cloned().unwrap_or_else(Failure::broken);
        let since = self.last_write_at.unwrap_or(client.now);
        self.settle(0..self.ended + 1, &WriteResult::Lost(failure, since), client);
    }

    /// No more of the newest write comes.
    pub(super) fn end_data(&mut self, client: &mut Client<'_>) {
        let Some(open) = self.open.take() else { return };
        match open.result {
            Some(result) => client.record(open.attempt, result),
            None if self.unsettled.len() < KEPT_MAX => self.unsettled.push_back((open.request, open.attempt)),
            None => self.forgotten = Some(open.request),
        }
    }

    fn begin(&mut self, head: Fingerprint, request: Option<&Request>, client: &mut Client<'_>) {
        self.end_data(client);
        let attempt = self.attempt(head, request, client);
        // The write stands for its preparation.
        self.prepared
            .pop_back_if(|(_, prepared)| prepared.content.head == attempt.content.head);
        self.open = Some(OpenWrite {
            request: self.sent,
            attempt,
            result: None,
        });
    }

    fn attempt(&mut self, head: Fingerprint, request: Option<&Request>, client: &Client<'_>) -> Attempt {
        self.last_write_at = Some(client.now);
        let creation = request.filter(|request| matches!(request.effect, Effect::NewFolder(_)));
        Attempt {
            what: request.map_or("a statement", |request| &request.what).to_owned(),
            content: client.repetitions.begin(Fingerprint::of((head, client.database))),
            is_whole: false,
            new_folder: creation.and_then(|request| Some(request.target.as_ref()?.name.clone())),
            sent_at: client.now,
        }
    }

    /// Gives a result to the writes of these requests that have none yet.
    fn settle(&mut self, requests: Range<u64>, result: &WriteResult, client: &mut Client<'_>) {
        client.record_all(&mut self.unsettled, &requests, result);
        client.record_all(&mut self.prepared, &requests, result);
        if let Some(open) = self.open.as_mut().filter(|open| requests.contains(&open.request)) {
            open.result.get_or_insert_with(|| result.clone());
        }
        client.repetitions.has_overflowed |=
            self.forgotten.is_some() && matches!(result, WriteResult::Lost(..));
        self.forgotten
            .take_if(|latest| requests.start == 0 && *latest < requests.end);
    }
}

/// For a write that has reached the store outside a transaction. `parts` tells its parts.
pub(super) fn record_arrived(
    sent: &Sent,
    parts: impl FnOnce(&mut dyn FnMut(Part<'_>)),
    command: CommandLine,
    repetitions: &mut Repetitions,
) {
    let mut writes = Writes::default();
    let mut client = Client {
        repetitions,
        command,
        database: None,
        has_left: false,
        last_failure: None,
        now: sent.at,
    };
    parts(&mut |part| writes.note_part(part, Some(&sent.request), &mut client));
    writes.settle(0..1, &WriteResult::Arrived, &mut client);
}

impl Client<'_> {
    /// Takes the writes of these requests from the queue.
    fn record_all(
        &mut self,
        queue: &mut VecDeque<(u64, Attempt)>,
        requests: &Range<u64>,
        result: &WriteResult,
    ) {
        let index_of = |request| queue.partition_point(|(own, _)| *own < request);
        let settled = index_of(requests.start)..index_of(requests.end);
        for (_, attempt) in queue.drain(settled) {
            self.record(attempt, result.clone());
        }
    }

    fn record(&mut self, attempt: Attempt, result: WriteResult) {
        match result {
            WriteResult::Arrived => self.repetitions.note_arrived(attempt, self.command),
            WriteResult::GivenUp => {}
            WriteResult::Lost(failure, since) => {
                self.repetitions
                    .note_lost(attempt, self.command, (failure, since), self.now);
            }
        }
    }
}
