//! Refuses one database transaction under `scope: transaction`, for example for a stale token, and keeps its connection
//! usable for the pool. It cancels the running statement, rolls the transaction back, and prepares the client's error.
//!
//! If one of these steps is not possible, the session ends as it would under `scope: session`.

use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

use super::prepend_bytes;
use super::side_channel::SideChannel;
use super::state::TransactionRefusal;
use super::{CancelErrors, QuiesceOutcome, TransactionDialect, TransactionRelay};
use crate::base::Reason;
use crate::gate::OUTDATED_SESSION_MESSAGE;
use crate::gate::admission::Refusal;
use crate::marks::keeper::Flight;
use crate::protocols::sql::cancelling::{batch_overdue, cancel_until, cancelled_statement_timeout, expired};
use crate::protocols::sql::connections::{ClientServerLink, SqlSessionEnd};
use crate::protocols::sql::effect::StatementOutcome;
use crate::protocols::sql::holder::text_for_client;
use crate::protocols::sql::session::SqlSession;
use crate::wire::conversation::{ServerActivity, SqlConversation};

impl<C: SqlConversation> TransactionRelay<C> {
    /// Refuses the present transaction because of `end`. `is_asked` says that the client's next message has caused the
    /// refusal, and not an outside event such as a newer holder.
    ///
    /// # Errors
    /// The session ends.
    pub(super) async fn refuse<D: TransactionDialect<Conversation = C>>(
        &mut self,
        session: &mut SqlSession<'_, D>,
        end: SqlSessionEnd,
        is_asked: bool,
    ) -> Result<(), SqlSessionEnd> {
        let SqlSessionEnd::Refused(refusal) = &end else {
            return Err(end);
        };
        let is_stopping = session.holder.is_stopping();
        let keeps_session = is_about_transaction(refusal)
            || refusal.reason == Reason::NotOwner && self.stays_without_lease(session);
        if !keeps_session || is_stopping || session.has_quit || !self.take_back(session) {
            return Err(end);
        }
        let mut failure = TransactionRefusal {
            reason: refusal.reason,
            text: text_for_client(refusal).into(),
            is_reported: false,
        };
        let cancels = session.has_fences() && session.link.conversation.activity() != ServerActivity::Idle;
        if cancels {
            // If the statement waits for another server, the cancel may only cause a warning here, and not an error.
            session.link.conversation.set_interrupted(true);
            if session.holder.gap().is_some() {
                failure = with_effect(&failure, StatementOutcome::Unknown);
            }
        }
        let cancelled = CancelErrors {
            if_aborted: failure.clone(),
            otherwise: match session.is_fenced() {
                true => with_effect(&failure, StatementOutcome::Partial),
                false => failure.clone(),
            },
        };
        let Some((rest, mut no_cancel_pending)) = quiesce(session, &cancelled).await else {
            return Err(end);
        };
        let response_timeout = session.holder.gate().settings.response_timeout;
        let ClientServerLink {
            server, conversation, ..
        } = &mut session.link;
        if cancels && no_cancel_pending {
            let conn = (&mut *server, session.answer_len);
            no_cancel_pending = session
                .holder
                .refresh_remote_parts(&session.dialect, conn, conversation)
                .await;
            // If that has failed, the code that ends the session must not query this connection again.
            session.is_overdue = !no_cancel_pending;
        }
        let lasts = conversation.in_transaction()
            || is_asked && (self.transaction.is_open || D::is_implicit(conversation));
        let at_rest = conversation.clone();
        let mut channel = SideChannel::new(server, conversation, &mut session.answer_len);
        let is_usable = no_cancel_pending
            && matches!(
                timeout(
                    response_timeout,
                    session.dialect.roll_back(&mut channel, rest, lasts)
                )
                .await,
                Ok(Ok(true))
            );
        drop(channel);
        if !is_usable {
            // None of the client's statements can take effect any more, even if the gate's own statements have failed.
            session.link.conversation = at_rest;
            return Err(end);
        }
        session.settle();
        session.holder.refuse(refusal);
        failure.is_reported = rest.has_failed;
        let is_owed = (is_asked || rest.has_aborted_batch) && !rest.has_failed;
        let failure = (lasts || is_owed).then_some(failure);
        self.transaction.refuse(&mut session.holder, failure, lasts);
        Ok(())
    }

    /// Whether the session stays open after a `not-owner` refusal. That refusal usually ends the session, so that its
    /// pool looks for a gate with a lease. But if the session has only just connected to a gate without a lease, the
    /// pool has found no better gate. A new login for each refused transaction would only load the server.
    fn stays_without_lease<D: TransactionDialect<Conversation = C>>(
        &self,
        session: &SqlSession<'_, D>,
    ) -> bool {
        self.began_without_lease
            .is_some_and(|at| at.elapsed() < LEASELESS_SESSION_MIN)
            && !session.has_fences()
            && session.holder.gate().current_keeper.etcd().belongs_to_group()
    }

    /// Adds the statement in the client's next `len` bytes to a refusal for a missing token, because a driver may have
    /// sent that statement without the user's knowledge.
    #[cold]
    pub(super) fn add_statement_to_refusal<D: TransactionDialect<Conversation = C>>(
        &mut self,
        session: &mut SqlSession<'_, D>,
        mut end: SqlSessionEnd,
        len: usize,
    ) -> SqlSessionEnd {
        let piece = &session.link.client.inbox.filled()[..len];
        let conversation = &session.link.conversation;
        if let SqlSessionEnd::Refused(refusal) = &mut end
            && refusal.reason == Reason::MissingToken
            && !conversation.is_sending()
            && let Some(outline) =
                session
                    .dialect
                    .outline(piece, conversation, self.transaction.known(&session.holder))
        {
            refusal.detail += &format!("; {NEEDS_TOKEN}; refused: {outline}");
        }
        end
    }

    /// Gives the messages in the outbox back to the client's inbox. False if the server has a part of a message.
    fn take_back<D: TransactionDialect<Conversation = C>>(
        &mut self,
        session: &mut SqlSession<'_, D>,
    ) -> bool {
        if let Some(before) = self.before_outbox.take() {
            session.link.conversation = before;
            prepend_bytes(
                &mut session.link.client.inbox,
                &session.outbox.filled()[self.preface_len..],
            );
            session.outbox.clear();
        }
        session.outbox.is_empty() && !session.link.conversation.is_sending()
    }
}

/// Cancels the session's statements until the server has answered them. The flag says that no cancel request is still
/// on its way. Such a request could hit the connection's next user.
async fn quiesce<D: TransactionDialect>(
    session: &mut SqlSession<'_, D>,
    cancelled: &CancelErrors,
) -> Option<(QuiesceOutcome, bool)> {
    let dialect = &session.dialect;
    let gate = session.holder.gate();
    let expiry = session.flight.as_ref().and_then(Flight::expiry_waiter);
    let has_batch =
        session.has_fences() && session.link.conversation.has_batch() && !session.holder.may_lack_proof();
    let ClientServerLink {
        server, conversation, ..
    } = &mut session.link;
    let mut channel = SideChannel::new(server, conversation, &mut session.answer_len);
    let has_ended = Notify::new();
    let reading = async {
        let rest = D::quiesce(&mut channel, cancelled).await;
        has_ended.notify_one();
        rest.ok()
    };
    let cancelling = cancel_until(dialect, gate, &has_ended);
    tokio::select! {
        (rest, no_cancel_pending) = async { tokio::join!(reading, cancelling) } => Some((rest?, no_cancel_pending)),
        () = expired(expiry) => None,
        () = batch_overdue(dialect), if has_batch => {
            session.is_overdue = true;
            None
        }
        () = cancelled_statement_timeout(dialect, gate) => {
            session.is_overdue = true;
            None
        }
    }
}

/// Adds a possible effect to an error. A plain refusal would tell the client that its cancelled statement had none.
fn with_effect(failure: &TransactionRefusal, effect: StatementOutcome) -> TransactionRefusal {
    let (reason, text) = effect.error(failure.reason, failure.text.to_string(), "transaction");
    TransactionRefusal {
        reason,
        text: text.into(),
        is_reported: false,
    }
}

/// Whether a refusal is about the transaction, and not about its connection.
fn is_about_transaction(refusal: &Refusal) -> bool {
    match refusal.reason {
        Reason::StaleToken
        | Reason::MissingToken
        | Reason::MalformedToken
        | Reason::StepTooLarge
        | Reason::UnknownToken
        | Reason::WrongLock
        | Reason::NotAllowed
        | Reason::StoreUnavailable
        | Reason::Overloaded => true,
        Reason::Draining => refusal.detail != OUTDATED_SESSION_MESSAGE,
        Reason::UnmatchedWrite
        | Reason::NotOwner
        | Reason::UpstreamUnreachable
        | Reason::UpstreamFailed
        | Reason::UpstreamTimeout
        | Reason::BadRequest
        | Reason::AmbiguousPath
        | Reason::MethodOverride
        | Reason::UpgradeRefused => false,
    }
}

/// How long a session that began without a lease stays open: see `stays_without_lease`.
const LEASELESS_SESSION_MIN: Duration = Duration::from_secs(5);
const NEEDS_TOKEN: &str = "present the token first in the transaction, or list a statement that changes no data under harmless_statements";
