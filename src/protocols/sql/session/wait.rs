//! The waits of a PostgreSQL or MySQL session. When no bytes can be moved, it sleeps until a socket is ready, a newer holder
//! arrives, `idle_timeout` expires, or a shutdown ends it. It also frees the session's empty buffers while it waits.

use std::task::{Context, Poll};
use std::time::Instant;

use super::closing::SessionWaitState;
use super::{EARLY_RELEASES, RELEASE_EVERY, SqlSession};
use crate::base::Reason;
use crate::net::DeadlineTimer;
use crate::observe::CutReason;
use crate::protocols::sql::DatabaseDialect;
use crate::protocols::sql::connections::SqlSessionEnd;
use crate::wire::conversation::{ServerActivity, SqlConversation};

impl<D: DatabaseDialect> SqlSession<'_, D> {
    pub(in crate::protocols::sql) fn poll_wait(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), SqlSessionEnd>> {
        let is_at_rest = self.flight.is_none() && !self.link.conversation.in_transaction();
        if let Poll::Ready(refusal) = self.holder.poll_overtaken(cx, is_at_rest) {
            return Poll::Ready(Err(refusal.into()));
        }
        let owes_nothing = is_at_rest && self.is_flushed();
        let is_stopping = self.holder.is_stopping();
        // A shutdown waits for a session that is choosing its moment to close, until that session has ended.
        self.holder.tracked.set_idle(owes_nothing && !is_stopping);
        let stop_at = is_stopping.then(|| self.stop_at(owes_nothing)).flatten();
        let gate = self.holder.gate();
        if stop_at.is_some_and(|at| at <= Instant::now()) {
            return Poll::Ready(Err(SqlSessionEnd::new(
                Reason::Draining,
                "this listener is stopping; connect again",
            )));
        }
        if self.poll_sockets(cx) || self.needs_readmission() {
            return Poll::Ready(Ok(()));
        }
        if self.answer_len > 0 {
            // From now on the server waits for the client to read, so stop measuring the server's time here.
            self.holder.check_duration(self.sent_at.take());
        }
        let idle_timeout = gate.settings.limits.idle_timeout;
        // While the server takes no more, the gate doesn't read the client.
        let waits_for_server = self.link.conversation.activity() == ServerActivity::Working
            || !self.outbox.is_empty()
            || idle_timeout.is_some() && self.is_holding_back();
        let idle_at = idle_timeout
            .filter(|_| !waits_for_server || self.answer_len > 0)
            .map(|timeout| *self.moved_at.get_or_insert_with(Instant::now) + timeout)
            .map(|at| self.reader.deadline(at));
        if self.early_releases > 0 && owes_nothing {
            self.early_releases -= 1;
            self.release_memory();
        }
        let rest_at = self.has_empty_buffers().then_some(self.release_at);
        let Some(deadline) = earlier(earlier(stop_at, idle_at), rest_at) else {
            return Poll::Pending;
        };
        std::task::ready!(self.alarm.poll(cx, deadline));
        if let Some(timeout) = idle_timeout.filter(|_| Some(deadline) == idle_at)
            && !self
                .reader
                .client_still_reads(self.link.client.stream.tcp_info(), timeout)
        {
            let why = match self.answer_len {
                0 => "the client was silent for idle_timeout".into(),
                _ => CutReason::NotReading.to_string(),
            };
            return Poll::Ready(Err(SqlSessionEnd::new(Reason::BadRequest, why)));
        }
        self.release_memory();
        self.release_at = Instant::now() + RELEASE_EVERY;
        self.early_releases = EARLY_RELEASES;
        self.poll_wait(cx)
    }

    #[cold]
    fn release_memory(&mut self) {
        self.link.client.inbox.release();
        self.link.server.inbox.release();
        self.outbox.release();
        self.holder.share_login();
        self.dialect.release_memory();
        self.alarm = DeadlineTimer::default();
    }

    /// When the shutdown ends the session, if nothing moves until then.
    #[cold]
    fn stop_at(&mut self, owes_nothing: bool) -> Option<Instant> {
        let gate = self.holder.gate();
        let conversation = &self.link.conversation;
        let in_transaction = conversation.in_transaction();
        let waiting = if owes_nothing {
            SessionWaitState::AtRest
        } else if in_transaction && self.is_flushed() && self.is_server_at_rest() {
            SessionWaitState::InTransaction
        } else {
            SessionWaitState::AtWork { in_transaction }
        };
        let closing = self.closing.get_or_insert_default();
        let chosen = closing.deadline(waiting, Instant::now());
        let latest = gate
            .phase
            .closed_at()
            .map(|since| since + gate.session_grace_period());
        earlier(chosen, latest)
    }

    /// Whether bytes can be moved. The runtime makes a busy task pause here, so that others get their turn.
    fn poll_sockets(&self, cx: &mut Context<'_>) -> bool {
        let client = &self.link.client.stream;
        let server = self.link.server.stream();
        let down = if self.answer_len > 0 {
            client.poll_write_ready(cx)
        } else {
            server.poll_read_ready(cx)
        };
        down.is_ready()
            || self.reads_client() && client.poll_read_ready(cx).is_ready()
            || !self.outbox.is_empty() && server.poll_write_ready(cx).is_ready()
    }

    fn has_empty_buffers(&self) -> bool {
        let buffers = [&self.link.client.inbox, &self.link.server.inbox, &self.outbox];
        buffers
            .iter()
            .any(|buffer| buffer.is_empty() && buffer.capacity() > 0)
    }
}

/// The earlier of two deadlines. `None` means no deadline.
#[inline]
fn earlier(one: Option<Instant>, other: Option<Instant>) -> Option<Instant> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        _ => one.or(other),
    }
}
