//! Ends a PostgreSQL or MySQL session: waits for its running statements, closes the connection to the server, and tells
//! the client why. The server gets no more messages of the client.
//!
//! A new lock holder waits until the session's flight (its statements at the server) is settled. That is the case when
//! the server has sent all responses that it owes. If the server may be waiting for the client, the gate half-closes the
//! connection, and the flight is settled when the server has closed its side too. Every other end leaves the writes *in
//! doubt*: they may still take effect (S6 in `contributing/design.md`). So does an interrupted statement whose work may
//! go on at another server (`proof/remote.rs`).

use std::future::{poll_fn, ready};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::DatabaseDialect;
use super::cancelling::{CANCEL_MAX, batch_overdue, cancel_until, cancelled_statement_timeout, expired};
use super::connections::{ClientServerLink, SqlSessionEnd, drop_own_response, send_server};
use super::effect::{StatementOutcome, UNKNOWN};
use super::final_responses::FinalResponses;
use super::holder::SqlHolder;
use super::session::SqlSession;
use crate::base::{IdleFlag, Reason};
use crate::gate::admission::Refusal;
use crate::gate::upstream::UpstreamConn;
use crate::marks::keeper::Flight;
use crate::wire::conversation::{ServerActivity, SqlConversation};

/// Ends a session for this reason.
pub(crate) async fn finish<D: DatabaseDialect>(
    session: SqlSession<'_, D>,
    end: SqlSessionEnd,
    idle: &IdleFlag,
) {
    // No new holder waits for a statement without a fence, so the gate doesn't read its response. The server may
    // still commit it.
    let runs_unfenced = session.is_fenced()
        && !session.has_fences()
        && session.link.conversation.activity() != ServerActivity::Idle;
    let SqlSession {
        dialect,
        mut holder,
        flight,
        mut record,
        outbox,
        answer_len: response_len,
        link,
        is_overdue,
        ..
    } = session;
    let ClientServerLink {
        client,
        mut server,
        conversation,
    } = link;
    let mut refusal = match end {
        SqlSessionEnd::Refused(refusal) => Some(*refusal),
        SqlSessionEnd::Over => None,
    };
    let bytes = server.inbox.filled()[..response_len].to_vec();
    server.inbox.consume(response_len);
    let mut last = FinalResponses::new(bytes, conversation.clone());
    let signals = DrainSignals {
        has_batch: conversation.has_batch() && !holder.may_lack_proof(),
        ..DrainSignals::default()
    };
    let is_broken = refusal
        .as_ref()
        .is_some_and(|refusal| refusal.reason == Reason::UpstreamUnreachable);
    // A healthy server closes idle sessions too, so that is no failure of the store.
    let was_closed_idle = is_broken && conversation.activity() != ServerActivity::Working;
    let mut drain = ServerDrain {
        server,
        conversation,
        has_unsent: !outbox.is_empty(),
        is_broken,
    };
    let mut effect = StatementOutcome::Nothing;
    match flight.filter(|flight| flight.is_committed() || holder.runs_unfenced_under_old_rules()) {
        None => {
            drain.close().await;
            record.ended();
            if runs_unfenced && is_broken {
                refusal = Some(SessionDoubt::Broken.refusal());
            } else if runs_unfenced {
                effect = StatementOutcome::Unknown;
            }
        }
        Some(flight) => {
            let was_at_work = drain.conversation.activity() != ServerActivity::Idle;
            // The flight is in doubt unless `drain.settle` finishes first. It finishes at once if no response is owed.
            let settled = tokio::select! {
                biased;
                settled = drain.settle(&mut last, &signals) => settled,
                () = ready(()), if is_overdue => Err(if signals.has_batch { SessionDoubt::LongBatch } else { SessionDoubt::Silent }),
                why = cancel_until_overdue(&dialect, &mut holder, &flight, &signals, refusal.is_some() && !is_broken) => Err(why),
            };
            match settled {
                Ok(()) => {
                    let _in_time = timeout(CANCEL_MAX, dialect.cancels_ended()).await;
                    effect = last.effect(drain.conversation.is_aborted() && holder.gap().is_none());
                    let is_interrupted =
                        flight.is_fenced_write() && (was_at_work || drain.conversation.is_interrupted());
                    if is_interrupted && !drain.has_unsent && !is_overdue {
                        let refreshing = holder.refresh_remote_parts(
                            &dialect,
                            (&mut drain.server, 0),
                            &drain.conversation,
                        );
                        drain.has_unsent = !refreshing.await;
                    }
                    drain.close().await;
                    match holder.gap().filter(|_| is_interrupted) {
                        Some(why) => {
                            holder.leave_answered_writes_in_doubt(flight, &mut record, &why);
                            effect = StatementOutcome::Unknown;
                        }
                        None => flight.settle(),
                    }
                    record.ended();
                }
                Err(doubt) => {
                    let lost = doubt.refusal();
                    let reason = lost.reason;
                    match doubt {
                        // The server has got no `COMMIT`.
                        SessionDoubt::LongBatch
                            if refusal.is_some() && drain.conversation.in_transaction() =>
                        {
                            effect = StatementOutcome::Partial
                        }
                        SessionDoubt::LongBatch if refusal.is_some() => effect = StatementOutcome::Unknown,
                        _ => refusal = Some(lost),
                    }
                    // Reset the connection before the doubt starts, because the kernel could send bytes until then.
                    drop(drain);
                    holder.lose(flight, record, reason);
                    let _in_time = timeout(
                        CANCEL_MAX,
                        dialect.cancel(holder.gate(), doubt == SessionDoubt::Broken),
                    )
                    .await;
                }
            }
        }
    }
    let Some(refusal) = refusal else {
        return client.stream.close();
    };
    let text = match was_closed_idle {
        true => holder.refuse_uncounted(&refusal),
        false => holder.refuse(&refusal),
    };
    let (reason, text) = effect.error(refusal.reason, text, "session");
    idle.set_idle();
    let delivery_timeout = if holder.gate().phase.is_closed() {
        SHUTDOWN_DELIVERY_TIMEOUT
    } else {
        DELIVERY_TIMEOUT
    };
    let text = (!holder.only_disconnects(refusal.reason)).then_some(&*text);
    drop((holder, dialect));
    let _in_time = timeout(delivery_timeout, last.deliver(client, reason, text)).await;
}

/// What the reader of the last responses tells the future that cancels statements.
#[derive(Default)]
struct DrainSignals {
    statement_failed: Notify,
    /// Responses are being thrown away. A long result that the client won't get should not go on.
    overflowed: Notify,
    /// Further statements wait at the server, and the server could confirm the session's end.
    has_batch: bool,
}

/// Why a flight is in doubt.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SessionDoubt {
    Broken,
    Silent,
    NotOwner,
    LongBatch,
}

impl SessionDoubt {
    fn refusal(self) -> Refusal {
        let (reason, why) = match self {
            SessionDoubt::Broken => (Reason::UpstreamFailed, "the connection to the server broke"),
            SessionDoubt::Silent => (
                Reason::UpstreamTimeout,
                "the server did not answer within response_timeout",
            ),
            SessionDoubt::NotOwner => (Reason::UpstreamFailed, "this gate has stopped being the owner"),
            SessionDoubt::LongBatch => (Reason::UpstreamFailed, "the gate has broken off a batch"),
        };
        Refusal::new(reason, format!("{why}; {UNKNOWN}"))
    }
}

/// Cancels the session's statements, and returns when the gate stops waiting for their responses. If the client has
/// left by itself, they may run until a newer holder comes (S8 in `contributing/design.md`).
async fn cancel_until_overdue<D: DatabaseDialect>(
    dialect: &D,
    holder: &mut SqlHolder<'_, D>,
    flight: &Flight<'_>,
    signals: &DrainSignals,
    is_refused: bool,
) -> SessionDoubt {
    let gate = Arc::clone(holder.gate());
    let cancelling = async {
        if !is_refused {
            // Each of these futures is cancel-safe.
            tokio::select! {
                _ = poll_fn(|cx| holder.poll_overtaken(cx, false)) => {}
                () = signals.overflowed.notified() => {}
                () = gate.phase.closed() => sleep(gate.session_grace_period()).await,
            }
        }
        // Each statement of a pipeline gets the whole timeout. The total is bounded: the server gets no new statements.
        let never = Notify::new();
        let mut batch_overdue = pin!(batch_overdue(dialect));
        loop {
            tokio::select! {
                _ = cancel_until(dialect, &gate, &never) => {}
                () = cancelled_statement_timeout(dialect, &gate) => return SessionDoubt::Silent,
                () = &mut batch_overdue, if signals.has_batch => return SessionDoubt::LongBatch,
                () = signals.statement_failed.notified() => {}
            }
        }
    };
    tokio::select! {
        doubt = cancelling => doubt,
        () = expired(flight.expiry_waiter()) => SessionDoubt::NotOwner,
    }
}

/// The server's side of a session that ends. It reads the responses that the server still owes.
struct ServerDrain<C> {
    server: UpstreamConn,
    conversation: C,
    /// The conversation counts messages that the server will never get.
    has_unsent: bool,
    /// The connection broke before the drain began. So its end doesn't show that the server has finished.
    is_broken: bool,
}

impl<C: SqlConversation> ServerDrain<C> {
    /// Reads responses until the server has finished.
    async fn settle(
        &mut self,
        last: &mut FinalResponses<C>,
        signals: &DrainSignals,
    ) -> Result<(), SessionDoubt> {
        let mut has_ended = false;
        let mut is_understood = true;
        loop {
            is_understood = is_understood && self.take_responses(last, signals);
            if !is_understood {
                self.server.inbox.clear();
            }
            let activity = self.conversation.activity();
            let may_wait_for_us = activity == ServerActivity::Unfinished || self.has_unsent || !is_understood;
            if activity == ServerActivity::Idle && !may_wait_for_us {
                return Ok(());
            }
            if may_wait_for_us && !has_ended && !self.is_broken {
                last.is_incomplete |= !self.request_responses().await;
                self.server.end_writes().map_err(|_| SessionDoubt::Broken)?;
                has_ended = true;
                self.has_unsent = true;
            }
            match self.server.read_more().await {
                Ok(()) => tokio::task::yield_now().await,
                Err(error)
                    if error.kind() == io::ErrorKind::UnexpectedEof
                        && (has_ended || activity == ServerActivity::Closing) =>
                {
                    return Ok(());
                }
                Err(_) => return Err(SessionDoubt::Broken),
            }
        }
    }

    /// Asks the server to flush its buffered responses, because it would drop them at the end of the connection.
    /// False if that is not possible.
    async fn request_responses(&mut self) -> bool {
        let Some(flush) = self.conversation.flush() else {
            return true;
        };
        // If the server has only a part of a message, it could take these bytes for the rest.
        if self.has_unsent || self.conversation.is_sending() {
            return false;
        }
        let sent = timeout(Duration::ZERO, send_server(&mut self.server, flush)).await;
        matches!(sent, Ok(Ok(())))
    }

    /// Keeps the responses in the inbox for the client. False if the gate can't follow them any more.
    fn take_responses(&mut self, last: &mut FinalResponses<C>, signals: &DrainSignals) -> bool {
        if drop_own_response(&mut self.server, &mut self.conversation).is_err() {
            return false;
        }
        loop {
            let bytes = self.server.inbox.filled();
            let is_first_piece = !self.conversation.is_receiving();
            let is_error = self.conversation.is_error(bytes) && !self.is_broken;
            match self.conversation.receive(bytes) {
                Ok(0) => return true,
                Ok(len) => {
                    if is_first_piece {
                        last.begin_message(is_error, &self.conversation);
                    }
                    last.keep(&bytes[..len], &self.conversation);
                    if is_error {
                        signals.statement_failed.notify_one();
                    }
                    if last.is_full {
                        signals.overflowed.notify_one();
                    }
                    self.server.inbox.consume(len);
                }
                Err(_) => return false,
            }
        }
    }

    /// Closes the connection. The server rolls an open transaction back.
    async fn close(mut self) {
        // If the server has only a part of a message, it could take the bytes of `QUIT` for the rest.
        if self.has_unsent
            || self.conversation.is_sending()
            || self.conversation.activity() != ServerActivity::Idle
        {
            return;
        }
        if let Ok(Ok(())) = timeout(Duration::ZERO, send_server(&mut self.server, C::QUIT)).await {
            self.server.close();
        }
    }
}

/// How long the error waits for a client that is paused.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long the error waits for a paused client while the listener shuts down.
const SHUTDOWN_DELIVERY_TIMEOUT: Duration = Duration::from_millis(200);
