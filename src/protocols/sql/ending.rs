//! Ends a session: settles its flight, closes the connection to the server, and tells the client why.
//!
//! The server gets no more messages of the client. A flight is settled when the server has answered all
//! that it owes. If the server may be waiting for the client, the gate ends its side of the connection, and
//! the flight is settled when the server has closed its side too. Every other end leaves a doubt (S6), and so does
//! an interrupted statement whose work may go on elsewhere (`proof/remote.rs`).

use std::future::{poll_fn, ready};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::Dialect;
use super::cancelling::{CANCEL_MAX, batch_overdue, cancel_until, lapsed, overdue};
use super::effect::{Effect, UNKNOWN};
use super::holder::Holder;
use super::last_answers::LastAnswers;
use super::link::{End, Link, drop_own_answer, send_server};
use super::session::Session;
use crate::base::{Idle, Reason};
use crate::gate::admission::Refusal;
use crate::gate::upstream::Conn;
use crate::marks::keeper::Flight;
use crate::wire::conversation::{Activity, Conversation};

/// Ends a session for this reason.
pub async fn finish<D: Dialect>(session: Session<'_, D>, end: End, idle: &Idle) {
    // No fence waits for such a statement, so nobody reads its answer. The server may still commit it.
    let runs_unfenced = session.is_fenced()
        && !session.has_fences()
        && session.link.conversation.activity() != Activity::Idle;
    let Session {
        dialect,
        mut holder,
        flight,
        mut record,
        outbox,
        answer_len,
        link,
        is_overdue,
        ..
    } = session;
    let Link {
        client,
        mut server,
        conversation,
    } = link;
    let mut refusal = match end {
        End::Refused(refusal) => Some(*refusal),
        End::Over => None,
    };
    let bytes = server.inbox.filled()[..answer_len].to_vec();
    server.inbox.consume(answer_len);
    let mut last = LastAnswers::new(bytes, conversation.clone());
    let progress = Progress {
        has_batch: conversation.has_batch() && !holder.may_lack_proof(),
        ..Progress::default()
    };
    let is_broken = refusal
        .as_ref()
        .is_some_and(|refusal| refusal.reason == Reason::UpstreamUnreachable);
    // A healthy server closes idle sessions too, so that is no failure of the store.
    let was_closed_idle = is_broken && conversation.activity() != Activity::Working;
    let mut drain = Drain {
        server,
        conversation,
        has_unsent: !outbox.is_empty(),
        is_broken,
    };
    let mut effect = Effect::Nothing;
    match flight.filter(|flight| flight.is_committed() || holder.is_overruled()) {
        None => {
            drain.close().await;
            record.ended();
            if runs_unfenced && is_broken {
                refusal = Some(Doubt::Broken.refusal());
            } else if runs_unfenced {
                effect = Effect::Unknown;
            }
        }
        Some(flight) => {
            let was_at_work = drain.conversation.activity() != Activity::Idle;
            // Unless the drain wins, the flight is in doubt. It wins at once if the server owes no answer.
            let settled = tokio::select! {
                biased;
                settled = drain.settle(&mut last, &progress) => settled,
                () = ready(()), if is_overdue => Err(if progress.has_batch { Doubt::LongBatch } else { Doubt::Silent }),
                why = give_up(&dialect, &mut holder, &flight, &progress, refusal.is_some() && !is_broken) => Err(why),
            };
            match settled {
                Ok(()) => {
                    let _in_time = timeout(CANCEL_MAX, dialect.cancels_ended()).await;
                    effect = last.effect(drain.conversation.is_aborted() && holder.gap().is_none());
                    let is_interrupted =
                        flight.is_fenced_write() && (was_at_work || drain.conversation.is_interrupted());
                    if is_interrupted && !drain.has_unsent && !is_overdue {
                        let looking =
                            holder.look_for_new_parts(&dialect, (&mut drain.server, 0), &drain.conversation);
                        drain.has_unsent = !looking.await;
                    }
                    drain.close().await;
                    match holder.gap().filter(|_| is_interrupted) {
                        Some(why) => {
                            holder.leave_running(flight, &mut record, &why);
                            effect = Effect::Unknown;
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
                        Doubt::LongBatch if refusal.is_some() && drain.conversation.in_transaction() => {
                            effect = Effect::Partial
                        }
                        Doubt::LongBatch if refusal.is_some() => effect = Effect::Unknown,
                        _ => refusal = Some(lost),
                    }
                    // The reset comes before the doubt begins, because the kernel could send bytes until then.
                    drop(drain);
                    holder.lose(flight, record, reason);
                    let _in_time =
                        timeout(CANCEL_MAX, dialect.cancel(holder.gate(), doubt == Doubt::Broken)).await;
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
    idle.rest();
    let patience = if holder.gate().phase.is_closed() {
        STOPPING_MAX
    } else {
        PAUSE_MAX
    };
    let text = (!holder.only_disconnects(refusal.reason)).then_some(&*text);
    drop((holder, dialect));
    let _in_time = timeout(patience, last.deliver(client, reason, text)).await;
}

/// What the reader of the last answers tells the future that cancels statements.
#[derive(Default)]
struct Progress {
    statement_failed: Notify,
    /// Answers are being thrown away. A long result that nobody reads should not go on.
    overflowed: Notify,
    /// Further statements wait at the server, and the session's end can be proved.
    has_batch: bool,
}

/// Why a flight is in doubt.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Doubt {
    Broken,
    Silent,
    Disowned,
    LongBatch,
}

impl Doubt {
    fn refusal(self) -> Refusal {
        let (reason, why) = match self {
            Doubt::Broken => (Reason::UpstreamFailed, "the connection to the server broke"),
            Doubt::Silent => (
                Reason::UpstreamTimeout,
                "the server did not answer within response_timeout",
            ),
            Doubt::Disowned => (Reason::UpstreamFailed, "this gate has stopped being the owner"),
            Doubt::LongBatch => (Reason::UpstreamFailed, "the gate has broken off a batch"),
        };
        Refusal::new(reason, format!("{why}; {UNKNOWN}"))
    }
}

/// Cancels the session's statements, and returns when the gate stops waiting for their answers. If the
/// client has left by itself, they may run until a newer holder comes (S8).
async fn give_up<D: Dialect>(
    dialect: &D,
    holder: &mut Holder<'_, D>,
    flight: &Flight<'_>,
    progress: &Progress,
    is_refused: bool,
) -> Doubt {
    let gate = Arc::clone(holder.gate());
    let cancelling = async {
        if !is_refused {
            // No branch loses anything.
            tokio::select! {
                _ = poll_fn(|cx| holder.poll_overtaken(cx, false)) => {}
                () = progress.overflowed.notified() => {}
                () = gate.phase.closed() => sleep(gate.session_patience()).await,
            }
        }
        // Each statement of a pipeline gets the whole time. The server has only so many of them.
        let never = Notify::new();
        let mut batch_overdue = pin!(batch_overdue(dialect));
        loop {
            tokio::select! {
                _ = cancel_until(dialect, &gate, &never) => {}
                () = overdue(dialect, &gate) => return Doubt::Silent,
                () = &mut batch_overdue, if progress.has_batch => return Doubt::LongBatch,
                () = progress.statement_failed.notified() => {}
            }
        }
    };
    tokio::select! {
        doubt = cancelling => doubt,
        () = lapsed(flight.lapse_waiter()) => Doubt::Disowned,
    }
}

/// The server's side of a session that ends.
struct Drain<C> {
    server: Conn,
    conversation: C,
    /// The conversation counts messages that the server will never get.
    has_unsent: bool,
    /// The connection broke before. Its end then says nothing about the server.
    is_broken: bool,
}

impl<C: Conversation> Drain<C> {
    /// Reads answers until the server has finished.
    async fn settle(&mut self, last: &mut LastAnswers<C>, progress: &Progress) -> Result<(), Doubt> {
        let (mut has_ended, mut is_understood) = (false, true);
        loop {
            is_understood = is_understood && self.take_answers(last, progress);
            if !is_understood {
                self.server.inbox.clear();
            }
            let activity = self.conversation.activity();
            let may_wait_for_us = activity == Activity::Unfinished || self.has_unsent || !is_understood;
            if activity == Activity::Idle && !may_wait_for_us {
                return Ok(());
            }
            if may_wait_for_us && !has_ended && !self.is_broken {
                last.is_incomplete |= !self.ask_for_answers().await;
                self.server.end_writes().map_err(|_| Doubt::Broken)?;
                (has_ended, self.has_unsent) = (true, true);
            }
            match self.server.read_more().await {
                Ok(()) => tokio::task::yield_now().await,
                Err(error)
                    if error.kind() == io::ErrorKind::UnexpectedEof
                        && (has_ended || activity == Activity::Closing) =>
                {
                    return Ok(());
                }
                Err(_) => return Err(Doubt::Broken),
            }
        }
    }

    /// Asks for the answers that the server holds back, because it drops them at the end of the connection.
    /// False if that is not possible.
    async fn ask_for_answers(&mut self) -> bool {
        let Some(flush) = self.conversation.flush() else {
            return true;
        };
        // In the middle of a message, these bytes could complete it.
        if self.has_unsent || self.conversation.is_sending() {
            return false;
        }
        let sent = timeout(Duration::ZERO, send_server(&mut self.server, flush)).await;
        matches!(sent, Ok(Ok(())))
    }

    /// Keeps the answers in the inbox for the client. False if the gate can't follow them any more.
    fn take_answers(&mut self, last: &mut LastAnswers<C>, progress: &Progress) -> bool {
        if drop_own_answer(&mut self.server, &mut self.conversation).is_err() {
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
                        progress.statement_failed.notify_one();
                    }
                    if last.is_full {
                        progress.overflowed.notify_one();
                    }
                    self.server.inbox.consume(len);
                }
                Err(_) => return false,
            }
        }
    }

    /// Closes the connection. The server rolls an open transaction back.
    async fn close(mut self) {
        // In the middle of a message, these bytes could complete it.
        if self.has_unsent || self.conversation.is_sending() || self.conversation.activity() != Activity::Idle
        {
            return;
        }
        if let Ok(Ok(())) = timeout(Duration::ZERO, send_server(&mut self.server, C::QUIT)).await {
            self.server.close();
        }
    }
}

/// How long the error waits for a client that is paused.
const PAUSE_MAX: Duration = Duration::from_secs(3600);
/// The same while the listener stops.
const STOPPING_MAX: Duration = Duration::from_millis(200);
