//! What both directions of a connection share: its name at the judge, and a note for each request that waits.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::task::Poll;

use parking_lot::Mutex;

use super::one_way::Broken;
use super::{Port, peer};
use crate::hold::verdict::{
    Connection, ConnectionId, Effect, End, Event, Failure, Fingerprint, Outcome, Part, PortEvent, Request,
    Series,
};

/// `N` is what the reader of an answer has to know about its request.
pub(super) struct Session<'p, N> {
    pub(super) port: &'p Port,
    id: ConnectionId,
    /// Its address, until `hold` has looked for its command line. Plain TCP needs none.
    client: Mutex<Option<SocketAddr>>,
    /// The oldest first. The judge has the requests themselves.
    notes: Mutex<VecDeque<N>>,
}

impl<'p, N> Session<'p, N> {
    /// Call [`Session::close`] at the end. Until then, the judge keeps the connection.
    pub(super) fn open(port: &'p Port, client: Option<SocketAddr>) -> Self {
        let session = Session {
            port,
            id: port.new_connection(),
            client: Mutex::new(client),
            notes: Mutex::default(),
        };
        session.report(Event::Opened);
        session
    }

    /// For the events that neither add nor end a request.
    pub(super) fn report(&self, event: Event) {
        self.prepare_for(&event);
        self.port.report_on(self.id, event);
    }

    fn prepare_for(&self, event: &Event) {
        let wants_command = self.port.reporter.judge().wants_command(self.id, event);
        if wants_command {
            self.note_command();
        }
    }

    /// Tells the judge the client's command line, which only `--strict` needs.
    pub(super) fn note_command(&self) {
        let client = self.client.lock().take().filter(|_| self.port.is_strict);
        // This may search the open files of all the job's processes.
        if let Some(line) = client.and_then(|client| peer::command_line(client, self.port.id.number)) {
            self.port
                .report_on(self.id, Event::Command(Fingerprint::of(line)));
        }
    }

    /// Reports a part of a write, before it is sent.
    pub(super) fn report_part(&self, part: Part<'_>) {
        if self.port.is_strict {
            let reporter = &self.port.reporter;
            reporter.judge().note_part(self.id, part, reporter.now());
        }
    }

    /// Reports bytes that `hold` can't read as a request. They may be a write, and no other one repeats it.
    pub(super) fn expect_unreadable(&self, what: &str, note: N) {
        let effect = Effect::Unknown(self.fingerprint());
        self.expect(Request::new(what.into(), false).with(effect, None), note);
    }

    /// No other connection has the same.
    pub(super) fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(self.id.serial)
    }

    /// Ends a session that has not reached the gate.
    pub(super) fn fail_all(&self, failure: &Failure) {
        while !self.is_idle() {
            self.finish(Outcome::Failed(failure.clone()));
        }
        self.close(None);
    }

    /// The gate has ended its side. In Redis and MySQL, that may be its only sign of an outage.
    pub(super) fn note_end_of_gate(&self) {
        let waits = |own: &Connection| {
            !own.has_client_ended()
                && own
                    .oldest()
                    .is_some_and(|sent| sent.request.effect != Effect::None)
        };
        if self.judged(waits) == Some(true) {
            self.port.report(PortEvent::Disconnected);
        }
    }

    /// Reports a request, before it is sent.
    pub(super) fn expect(&self, request: Request, note: N) {
        self.notes.lock().push_back(note);
        self.report(Event::Sent(request));
    }

    /// The same for many requests, each with its note.
    pub(super) fn expect_series(&self, series: Series, notes: impl Iterator<Item = N>) {
        self.notes.lock().extend(notes);
        let reporter = &self.port.reporter;
        reporter.judge().note_series(self.id, series, reporter.now());
    }

    /// Reports [`Outcome::Done`] for the oldest requests, as long as `is_done` is true for their notes.
    pub(super) fn finish_while(&self, mut is_done: impl FnMut(&N) -> bool) {
        let mut notes = self.notes.lock();
        let count = notes.iter().take_while(|note| is_done(note)).count();
        notes.drain(..count);
        drop(notes);
        if count > 0 {
            self.prepare_for(&Event::Finished(Outcome::Done));
            let reporter = &self.port.reporter;
            reporter.judge().note_done(self.id, count, reporter.now());
        }
    }

    /// Reports how the oldest request has ended, before the client learns it. Returns its note.
    pub(super) fn finish(&self, outcome: Outcome) -> Option<N> {
        self.report(Event::Finished(outcome));
        self.notes.lock().pop_front()
    }

    /// No more answers come.
    pub(super) fn end_answers(&self, is_broken: bool, is_reset: bool) {
        self.notes.lock().clear();
        self.report(Event::GateEnded { is_broken, is_reset });
    }

    pub(super) fn close(&self, end: Option<End>) {
        self.report(Event::Closed(end));
    }

    pub(super) fn is_idle(&self) -> bool {
        self.notes.lock().is_empty()
    }

    pub(super) fn first_note<T>(&self, read: impl FnOnce(&mut N) -> T) -> Option<T> {
        self.notes.lock().front_mut().map(read)
    }

    pub(super) fn last_note<T>(&self, read: impl FnOnce(&mut N) -> T) -> Option<T> {
        self.notes.lock().back_mut().map(read)
    }

    /// Ends when a request is open, or the client has left. The same task reads the requests first, so this needs no waker.
    pub(super) async fn client_goes_on(&self) {
        poll_fn(
            |_| match self.is_idle() && self.judged(Connection::has_client_ended) == Some(false) {
                true => Poll::Pending,
                false => Poll::Ready(()),
            },
        )
        .await;
    }

    /// The name of the oldest request.
    pub(super) fn first_name(&self) -> Option<String> {
        self.judged(|connection| Some(connection.oldest()?.request.what.clone()))?
    }

    /// Reads what the judge knows of this connection. `None` if it is over.
    pub(super) fn judged<T>(&self, read: impl FnOnce(&Connection) -> T) -> Option<T> {
        self.port.reporter.judge().connection(self.id).map(read)
    }

    /// Forwards requests that can't get a token later. If they have none, their connection ends when the term begins.
    pub(super) async fn until_outdated(
        &self,
        has_token: bool,
        forwarding: impl Future<Output = Result<(), Broken>>,
    ) -> Result<(), Broken> {
        tokio::select! {
            biased;
            () = self.port.term.begun(), if !has_token => Err(self.outdated("its protocol takes a token only at the start")),
            ended = forwarding => ended,
        }
    }

    /// Says why a connection that is older than the term has to end.
    pub(super) fn outdated(&self, why: &str) -> Broken {
        self.port.warnings.once(
            "a connection from before the command's term is reset",
            &format!(", because {why}. A new one has the token"),
        );
        Broken::ByHold
    }
}
