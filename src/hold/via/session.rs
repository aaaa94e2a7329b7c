//! The state that both directions of a connection share while `hold` relays it between the job (the user's command)
//! and a gate.
//!
//! One direction reports each request here, and the other its response. The reports go to the
//! [`JobJudge`](crate::hold::verdict::JobJudge), which later decides the job's exit code. A queue keeps the protocol's
//! metadata for each request until its response comes.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::task::Poll;

use parking_lot::Mutex;

use super::direction::BrokenSide;
use super::{LocalPort, peer};
use crate::hold::verdict::{
    ConnectionEvent, ConnectionTracker, JobConnectionId, JobRequest, PortEvent, RelayEnd, RequestEffect,
    RequestFailure, RequestOutcome, RequestSeries, WriteFingerprint, WritePart,
};

/// One relayed connection. `N` is the metadata of a request: the facts that are needed when its response comes.
pub(super) struct RelaySession<'p, N> {
    pub(super) port: &'p LocalPort,
    id: JobConnectionId,
    /// The client's address, until `hold` has looked up its command line. Plain TCP needs none.
    client: Mutex<Option<SocketAddr>>,
    /// The metadata of the unanswered requests, the oldest first. The judge has the requests themselves.
    metas: Mutex<VecDeque<N>>,
}

impl<'p, N> RelaySession<'p, N> {
    /// Reports a new connection. Call [`RelaySession::close`] at its end; until then, the judge keeps its state.
    pub(super) fn open(port: &'p LocalPort, client: Option<SocketAddr>) -> Self {
        let session = RelaySession {
            port,
            id: port.new_connection(),
            client: Mutex::new(client),
            metas: Mutex::default(),
        };
        session.report(ConnectionEvent::Opened);
        session
    }

    /// Reports an event. Events that add or end a request have their own methods, which also update the queue.
    pub(super) fn report(&self, event: ConnectionEvent) {
        self.prepare_for(&event);
        self.port.report_on(self.id, event);
    }

    /// Reports the client's command line first, if the judge needs it for this event.
    fn prepare_for(&self, event: &ConnectionEvent) {
        let wants_command = self.port.reporter.judge().wants_command(self.id, event);
        if wants_command {
            self.report_command_line();
        }
    }

    /// Reports the hash of the client's command line, once. Only `--strict` needs it.
    pub(super) fn report_command_line(&self) {
        let client = self.client.lock().take().filter(|_| self.port.is_strict);
        // This may search the open files of all the job's processes.
        if let Some(line) = client.and_then(|client| peer::command_line(client, self.port.id.number)) {
            self.port
                .report_on(self.id, ConnectionEvent::Command(WriteFingerprint::of(line)));
        }
    }

    /// Reports a part of a write, before it is sent.
    pub(super) fn report_part(&self, part: WritePart<'_>) {
        if self.port.is_strict {
            let reporter = &self.port.reporter;
            reporter.judge().record_part(self.id, part, reporter.now());
        }
    }

    /// Reports bytes that `hold` can't parse as a request. They may be a write, and nothing on another connection can
    /// count as the repetition of that write.
    pub(super) fn begin_unreadable_request(&self, what: &str, meta: N) {
        let effect = RequestEffect::Unknown(self.fingerprint());
        self.begin_request(JobRequest::new(what.into(), false).with(effect, None), meta);
    }

    /// A fingerprint that is unique to this connection.
    pub(super) fn fingerprint(&self) -> WriteFingerprint {
        WriteFingerprint::of(self.id.serial)
    }

    /// Fails all waiting requests and closes the session. This is for a session that has not reached the gate.
    pub(super) fn fail_all(&self, failure: &RequestFailure) {
        while !self.is_idle() {
            self.finish(RequestOutcome::Failed(failure.clone()));
        }
        self.close(None);
    }

    /// Reports that the gate has closed while a request waits. In Redis and MySQL, that may be the only sign of an
    /// outage.
    pub(super) fn report_end_of_gate(&self) {
        let waits = |own: &ConnectionTracker| {
            !own.has_client_ended()
                && own
                    .oldest()
                    .is_some_and(|sent| sent.request.effect != RequestEffect::None)
        };
        if self.with_tracker(waits) == Some(true) {
            self.port.report(PortEvent::Disconnected);
        }
    }

    /// Reports a request, before it is sent.
    pub(super) fn begin_request(&self, request: JobRequest, meta: N) {
        self.metas.lock().push_back(meta);
        self.report(ConnectionEvent::Sent(request));
    }

    /// Reports many pipelined requests at once, before they are sent. `metas` has the metadata of each.
    pub(super) fn begin_series(&self, series: RequestSeries, metas: impl Iterator<Item = N>) {
        self.metas.lock().extend(metas);
        let reporter = &self.port.reporter;
        reporter.judge().record_series(self.id, series, reporter.now());
    }

    /// Reports [`RequestOutcome::Done`] for the oldest requests, as long as `is_done` is true for their metadata.
    pub(super) fn finish_while(&self, mut is_done: impl FnMut(&N) -> bool) {
        let mut metas = self.metas.lock();
        let count = metas.iter().take_while(|meta| is_done(meta)).count();
        metas.drain(..count);
        drop(metas);
        if count > 0 {
            self.prepare_for(&ConnectionEvent::Finished(RequestOutcome::Done));
            let reporter = &self.port.reporter;
            reporter.judge().record_done(self.id, count, reporter.now());
        }
    }

    /// Reports how the oldest request has ended, before the client learns it. Returns its metadata.
    pub(super) fn finish(&self, outcome: RequestOutcome) -> Option<N> {
        self.report(ConnectionEvent::Finished(outcome));
        self.metas.lock().pop_front()
    }

    /// Reports that no more responses come.
    pub(super) fn end_responses(&self, is_broken: bool, is_reset: bool) {
        self.metas.lock().clear();
        self.report(ConnectionEvent::GateEnded { is_broken, is_reset });
    }

    pub(super) fn close(&self, end: Option<RelayEnd>) {
        self.report(ConnectionEvent::Closed(end));
    }

    pub(super) fn is_idle(&self) -> bool {
        self.metas.lock().is_empty()
    }

    pub(super) fn with_oldest_meta<T>(&self, read: impl FnOnce(&mut N) -> T) -> Option<T> {
        self.metas.lock().front_mut().map(read)
    }

    pub(super) fn with_newest_meta<T>(&self, read: impl FnOnce(&mut N) -> T) -> Option<T> {
        self.metas.lock().back_mut().map(read)
    }

    /// Waits until the client sends a request or leaves. This needs no waker, because the same task reads the
    /// requests first.
    pub(super) async fn next_request_or_close(&self) {
        poll_fn(|_| {
            match self.is_idle() && self.with_tracker(ConnectionTracker::has_client_ended) == Some(false) {
                true => Poll::Pending,
                false => Poll::Ready(()),
            }
        })
        .await;
    }

    /// The description of the oldest request.
    pub(super) fn oldest_request_name(&self) -> Option<String> {
        self.with_tracker(|connection| Some(connection.oldest()?.request.what.clone()))?
    }

    /// Reads the judge's state of this connection. `None` if the connection is over.
    pub(super) fn with_tracker<T>(&self, read: impl FnOnce(&ConnectionTracker) -> T) -> Option<T> {
        self.port.reporter.judge().connection(self.id).map(read)
    }

    /// Runs `forwarding` for a protocol that takes a token only at a connection's start. Under `--follow`, the job gets
    /// its token only when it wins its election. A connection that began without a token is reset at that moment.
    pub(super) async fn forward_until_token_needed(
        &self,
        has_token: bool,
        forwarding: impl Future<Output = Result<(), BrokenSide>>,
    ) -> Result<(), BrokenSide> {
        tokio::select! {
            biased;
            () = self.port.term.until_begun(), if !has_token => Err(self.reset_for_missing_token("its protocol takes a token only at the start")),
            ended = forwarding => ended,
        }
    }

    /// Warns that a connection from before the job had its token is reset, and returns the error that resets it.
    pub(super) fn reset_for_missing_token(&self, why: &str) -> BrokenSide {
        self.port.warnings.once(
            "a connection from before the command's term is reset",
            &format!(", because {why}. A new one has the token"),
        );
        BrokenSide::ByHold
    }
}
