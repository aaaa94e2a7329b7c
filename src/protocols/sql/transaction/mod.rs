//! Relays a pooled PostgreSQL or MySQL session in which each transaction presents its own token (`scope: transaction`).
//!
//! A transaction has one *flight* (its permit to write), from its token until the server reports its end. A newer holder
//! waits until `refusal.rs` has rolled that transaction back. The next transaction's messages also wait for the server's
//! report, so that they can't run under the earlier token.

mod refusal;
mod side_channel;
mod state;

use std::future::poll_fn;
use std::task::Poll;
use std::time::Instant;

use tokio::time::timeout;

pub(crate) use self::side_channel::SideChannel;
pub(crate) use self::state::{MessageHandling, RestartLoss, SqlTransaction, TransactionRefusal};
use super::DatabaseDialect;
pub(crate) use super::connections::prepend_bytes;
use super::connections::{ClientServerLink, SqlSessionEnd};
use super::holder::SqlHolder;
use super::proof::ProofState;
use super::session::{SqlRelay, SqlSession};
use crate::marks::keeper::{ExpiryWaiter, Flight};
use crate::wire::conversation::{ClientInput, ServerActivity, SqlConversation};
use crate::wire::sql::ReservedNames;
use crate::wire::steps::HarmlessStatements;

/// What a dialect needs for `scope: transaction`.
pub(crate) trait TransactionDialect: DatabaseDialect {
    /// The usual name of the token.
    const TOKEN: &'static str;
    /// The hint that tells a client how to present a token.
    const HINT: &'static str;
    /// Whether a transaction takes its snapshot when a statement is prepared.
    const PREPARE_TAKES_SNAPSHOT: bool;
    /// Whether the next transaction can be open at once after a plain `COMMIT`, `ROLLBACK` or `BEGIN`.
    const MAY_CHAIN_IMPLICITLY: bool;
    /// Whether [`TransactionDialect::admit`] needs a server that has got all earlier messages.
    const ADMITS_AT_REST: bool;

    /// Something that the gate does on the connections itself.
    type Task: Send;

    /// Says what happens to the client's next `len` bytes.
    fn next_action(
        &mut self,
        transaction: &mut SqlTransaction,
        holder: &mut SqlHolder<'_, Self>,
        link: &mut ClientServerLink<Self::Conversation>,
        len: usize,
    ) -> Result<RelayAction<Self::Task>, SqlSessionEnd>;

    /// A statement of the gate to send right before the message that [`TransactionDialect::next_action`] has just let
    /// go. The gate doesn't wait for its response. This is called only if the outbox is empty.
    fn preface(&mut self, _conversation: &mut Self::Conversation) -> Option<Vec<u8>> {
        None
    }

    /// For a refusal: the statement of the message that begins with `piece`, without its literals.
    fn outline(
        &mut self,
        piece: &[u8],
        conversation: &Self::Conversation,
        known: (&ReservedNames, &HarmlessStatements),
    ) -> Option<String>;

    /// Does a task. Returns how many of the client's next bytes it has dealt with.
    fn perform(
        &mut self,
        task: Self::Task,
        transaction: &mut SqlTransaction,
        channel: &mut SideChannel<'_, Self::Conversation>,
    ) -> impl Future<Output = Result<usize, SqlSessionEnd>> + Send;

    /// The task that asks whether a transaction is open, if the server's last response has not said it.
    fn status_task(conversation: &Self::Conversation) -> Option<Self::Task>;

    /// Whether the client takes its next statement for a part of a transaction, although it has begun none.
    fn is_implicit(conversation: &Self::Conversation) -> bool;

    /// Whether this message for [`DatabaseDialect::handle`] begins a new session.
    fn logs_in_again(message: &[u8]) -> bool;

    /// Admits a transaction.
    fn admit<'k>(
        session: &mut SqlSession<'k, Self>,
        transaction: &SqlTransaction,
    ) -> impl Future<Output = Result<Flight<'k>, SqlSessionEnd>> + Send;

    /// Probes new orphaned sessions (those with lost responses) before a transaction begins. A dialect needs this if it
    /// may be unable to probe later, when the token comes.
    fn check_new_orphans(
        _session: &mut SqlSession<'_, Self>,
    ) -> impl Future<Output = Result<(), SqlSessionEnd>> + Send {
        async { Ok(()) }
    }

    /// Reads the responses to all messages that the server has got, and aborts any batch that the client has left open.
    /// The server's error for a cancelled statement is replaced by one from `cancelled`.
    fn quiesce(
        channel: &mut SideChannel<'_, Self::Conversation>,
        cancelled: &CancelErrors,
    ) -> impl Future<Output = Result<QuiesceOutcome, SqlSessionEnd>> + Send;

    /// Rolls back what is open. With `lasts`, it leaves an empty transaction for the client to end. False if the
    /// connection can't be used again.
    fn roll_back(
        &mut self,
        channel: &mut SideChannel<'_, Self::Conversation>,
        rest: QuiesceOutcome,
        lasts: bool,
    ) -> impl Future<Output = Result<bool, SqlSessionEnd>> + Send;
}

/// What happens to the client's next bytes.
#[derive(Debug)]
pub(crate) enum RelayAction<T> {
    /// They change no data, and go to the server as they are.
    Harmless,
    /// They go to the server under the transaction's fences. `works`: they run a statement that may change data.
    Fenced { works: bool },
    /// This many bytes are thrown away.
    Skipped(usize),
    /// The gate has to do this first, when the server has got all earlier messages.
    After(T),
    /// More bytes have to come first.
    Incomplete,
    /// The server has to answer first.
    Early,
}

/// The error for a statement that the gate has cancelled.
pub(crate) struct CancelErrors {
    /// The error if the server has undone all of the transaction's work: see [`SqlConversation::is_aborted`].
    pub(crate) if_aborted: TransactionRefusal,
    pub(crate) otherwise: TransactionRefusal,
}

/// How the server has come to rest.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct QuiesceOutcome {
    /// The client gets an error for one of its last messages.
    pub(crate) has_failed: bool,
    /// The gate has ended a series of messages that the client had not finished.
    pub(crate) has_aborted_batch: bool,
}

/// Relays until the session has to end. Each scope's future is boxed, so that it has only the size that it needs.
pub(crate) async fn relay<D: TransactionDialect>(session: &mut SqlSession<'_, D>) -> SqlSessionEnd {
    match session.holder.is_per_transaction() {
        true => Box::pin(relay_transactions(session)).await,
        false => Box::pin(session.run()).await,
    }
}

async fn relay_transactions<D: TransactionDialect>(session: &mut SqlSession<'_, D>) -> SqlSessionEnd {
    let outlives_lease = session.holder.outlives_lease();
    let mut transactions = TransactionRelay {
        transaction: SqlTransaction::new(&session.holder),
        before_outbox: None,
        preface_len: 0,
        skipped: 0,
        expiry: session.holder.expiry_waiter().filter(|_| !outlives_lease),
        outlives_lease,
        began_without_lease: (outlives_lease && !session.holder.has_lease()).then(Instant::now),
    };
    session.run_as(&mut transactions).await
}

struct TransactionRelay<C> {
    transaction: SqlTransaction,
    /// The conversation before the messages in the outbox, while the server has got no byte of them.
    before_outbox: Option<C>,
    /// This many bytes at the front of these messages are the gate's own.
    preface_len: usize,
    /// This many of the client's next bytes are thrown away.
    skipped: usize,
    expiry: Option<ExpiryWaiter>,
    /// The session goes on if the gate loses its lease in etcd. Only a transaction that names a resource needs that lease.
    outlives_lease: bool,
    /// When the session began, if the gate had no lease then.
    began_without_lease: Option<Instant>,
}

impl<D: TransactionDialect> SqlRelay<D> for TransactionRelay<D::Conversation> {
    async fn turn(&mut self, session: &mut SqlSession<'_, D>) -> Result<(), SqlSessionEnd> {
        let (end, is_asked) = match self.move_bytes(session).await {
            Err(end) => (end, true),
            Ok(()) => match self.wait(session).await {
                Err(end) => (end, false),
                Ok(()) => return Ok(()),
            },
        };
        Box::pin(self.refuse(session, end, is_asked)).await
    }
}

impl<C: SqlConversation> TransactionRelay<C> {
    async fn move_bytes<D: TransactionDialect<Conversation = C>>(
        &mut self,
        session: &mut SqlSession<'_, D>,
    ) -> Result<(), SqlSessionEnd> {
        session.read_server()?;
        session.write_client()?;
        self.settle(session);
        if session.link.conversation.activity() == ServerActivity::Idle
            && !session.link.conversation.is_sending()
            && let Some(task) = D::status_task(&session.link.conversation)
        {
            Box::pin(self.perform(session, task)).await?;
        }
        session.read_client()?;
        self.take_messages(session).await?;
        self.write_server(session)?;
        session.check_has_quit()
    }

    async fn wait<D: TransactionDialect<Conversation = C>>(
        &mut self,
        session: &mut SqlSession<'_, D>,
    ) -> Result<(), SqlSessionEnd> {
        if session.needs_readmission() {
            Box::pin(self.take_new_rules(session)).await?;
        }
        session.record_move();
        poll_fn(|cx| {
            // A pool has to learn of a lost lease before its next transaction. A transaction that is already admitted
            // learns of it from its fences.
            let expiry = self.expiry.as_mut().filter(|_| !self.transaction.is_bound());
            if expiry.is_some_and(|expiry| expiry.poll_expired(cx).is_ready()) && session.holder.is_enforced()
            {
                return Poll::Ready(Err(session.holder.not_owner()));
            }
            session.poll_wait(cx)
        })
        .await
    }

    async fn take_new_rules<D: TransactionDialect<Conversation = C>>(
        &mut self,
        session: &mut SqlSession<'_, D>,
    ) -> Result<(), SqlSessionEnd> {
        if self.transaction.is_bound() {
            return session.take_new_rules().await;
        }
        session.holder.take_new_rules();
        session.holder.check_is_current()
    }

    /// Moves the client's messages to the outbox, as far as they may go now.
    async fn take_messages<D: TransactionDialect<Conversation = C>>(
        &mut self,
        session: &mut SqlSession<'_, D>,
    ) -> Result<(), SqlSessionEnd> {
        loop {
            let inbox = &mut session.link.client.inbox;
            let skipped = self.skipped.min(inbox.len());
            inbox.consume(skipped);
            self.skipped -= skipped;
            let upcoming = session.link.conversation.peek(inbox.filled())?;
            session.wants_client = upcoming == ClientInput::Incomplete;
            let goes_on = match upcoming {
                ClientInput::Piece(len) if session.holds_back(len) => session.request_responses(),
                ClientInput::Piece(len) => self.take_piece(session, len).await?,
                ClientInput::ForGate(len) => Box::pin(self.handle(session, len)).await?,
                ClientInput::Quit => {
                    session.has_quit = true;
                    false
                }
                ClientInput::Early => self.take_pipelined_message(session),
                ClientInput::Incomplete => false,
            };
            if !goes_on {
                return Ok(());
            }
        }
    }

    /// False if the piece has to wait.
    async fn take_piece<D: TransactionDialect<Conversation = C>>(
        &mut self,
        session: &mut SqlSession<'_, D>,
        len: usize,
    ) -> Result<bool, SqlSessionEnd> {
        if session.holder.has_new_rules() && (!session.is_fenced() || session.holder.must_admit_again()) {
            Box::pin(self.take_new_rules(session)).await?;
        }
        let is_bound = self.transaction.is_bound();
        if self.outlives_lease && !is_bound {
            session.holder.follow_term()?;
        }
        if D::ADMITS_AT_REST && !is_bound && !self.flush(session)? {
            return Ok(false);
        }
        let SqlSession {
            dialect,
            holder,
            link,
            ..
        } = &mut *session;
        let before = link.client.inbox.len();
        // With the `?` inside the `match`, its temporary would enlarge the future of each idle session.
        let next = dialect.next_action(&mut self.transaction, holder, link, len)?;
        match next {
            // The dialect has rewritten the message.
            _ if link.client.inbox.len() != before => return Ok(true),
            RelayAction::Incomplete => {
                session.wants_client = true;
                return Ok(false);
            }
            RelayAction::Early => return Ok(false),
            RelayAction::Skipped(len) => {
                self.skipped = len;
                return Ok(true);
            }
            RelayAction::After(task) => {
                let is_flushed = self.flush(session)?;
                if is_flushed {
                    Box::pin(self.perform(session, task)).await?;
                }
                return Ok(is_flushed);
            }
            RelayAction::Harmless if session.flight.is_some() => {}
            RelayAction::Harmless => {
                if ProofState::has_new_orphans(&session.holder) {
                    Box::pin(D::check_new_orphans(session)).await?;
                }
                session.begin_flight(Flight::unfenced(), true);
            }
            RelayAction::Fenced { works } => {
                if !session.is_fenced() {
                    Box::pin(self.admit(session, len)).await?;
                }
                self.transaction.bind(works);
            }
        }
        if session.outbox.is_empty() {
            self.before_outbox = Some(session.link.conversation.clone());
            let preface = session.dialect.preface(&mut session.link.conversation);
            self.preface_len = preface.as_ref().map_or(0, Vec::len);
            session.outbox.end().extend(preface.into_iter().flatten());
        }
        session.queue(len);
        Ok(true)
    }

    /// False if the early message has to wait.
    fn take_pipelined_message<D: TransactionDialect<Conversation = C>>(
        &mut self,
        session: &mut SqlSession<'_, D>,
    ) -> bool {
        let Some(len) = self
            .transaction
            .is_bound()
            .then(|| session.pipelined_message_len())
            .flatten()
        else {
            return false;
        };
        if session.outbox.is_empty() {
            self.before_outbox = Some(session.link.conversation.clone());
            self.preface_len = 0;
        }
        session.queue(len);
        true
    }

    /// Begins a fenced flight for the client's next `len` bytes.
    async fn admit<D: TransactionDialect<Conversation = C>>(
        &mut self,
        session: &mut SqlSession<'_, D>,
        len: usize,
    ) -> Result<(), SqlSessionEnd> {
        let flight = if self.transaction.is_bound() {
            let client = &session.link.client.stream;
            session.holder.admit_as(client, false).await?
        } else {
            let admitted = D::admit(session, &self.transaction).await;
            admitted.map_err(|end| self.add_statement_to_refusal(session, end, len))?
        };
        session.holder.record(&flight, &mut session.record).await?;
        session.begin_flight(flight, false);
        Ok(())
    }

    /// False if the message for [`DatabaseDialect::handle`] has to wait.
    async fn handle<D: TransactionDialect<Conversation = C>>(
        &mut self,
        session: &mut SqlSession<'_, D>,
        len: usize,
    ) -> Result<bool, SqlSessionEnd> {
        if !self.flush(session)? {
            return Ok(false);
        }
        let SqlSession {
            dialect,
            holder,
            link,
            ..
        } = &mut *session;
        if !D::logs_in_again(link.client.inbox.filled()) {
            return dialect.handle(holder, link, len).await.map(|()| true);
        }
        // The server rolls back. If the login fails, the session has no transaction that could be refused.
        self.transaction.end(holder);
        session.settle();
        let handled = session
            .dialect
            .handle(&mut session.holder, &mut session.link, len)
            .await;
        session.has_quit = handled.is_err();
        handled.map(|()| true)
    }

    async fn perform<D: TransactionDialect<Conversation = C>>(
        &mut self,
        session: &mut SqlSession<'_, D>,
        task: D::Task,
    ) -> Result<(), SqlSessionEnd> {
        let response_timeout = session.holder.gate().settings.response_timeout;
        let ClientServerLink {
            server, conversation, ..
        } = &mut session.link;
        let mut channel = SideChannel::new(server, conversation, &mut session.answer_len);
        let performing = session.dialect.perform(task, &mut self.transaction, &mut channel);
        let skipped = timeout(response_timeout, performing).await;
        drop(channel);
        self.skipped += skipped
            .map_err(|_| SqlSessionEnd::unreachable("it did not answer within response_timeout"))??;
        self.settle(session);
        Ok(())
    }

    /// Whether the server has got all messages, and the client all responses so far.
    fn flush<D: TransactionDialect<Conversation = C>>(
        &mut self,
        session: &mut SqlSession<'_, D>,
    ) -> Result<bool, SqlSessionEnd> {
        self.write_server(session)?;
        Ok(session.is_flushed())
    }

    fn write_server<D: TransactionDialect<Conversation = C>>(
        &mut self,
        session: &mut SqlSession<'_, D>,
    ) -> Result<(), SqlSessionEnd> {
        if !session.outbox.is_empty() {
            session.write_server()?;
            self.before_outbox = None;
            self.settle(session);
        }
        Ok(())
    }

    /// Notes the end of a transaction, and then settles its flight.
    fn settle<D: TransactionDialect<Conversation = C>>(&mut self, session: &mut SqlSession<'_, D>) {
        let conversation = &session.link.conversation;
        if self.before_outbox.is_none() {
            self.transaction.record_written();
        }
        if session.outbox.is_empty()
            && conversation.activity() == ServerActivity::Idle
            && !conversation.is_sending()
        {
            let is_known = D::status_task(conversation).is_none();
            self.transaction.record_rest(
                &mut session.holder,
                is_known.then(|| conversation.in_transaction()),
            );
        }
        if !self.transaction.is_bound() || !session.has_fences() {
            session.settle();
        }
    }
}
