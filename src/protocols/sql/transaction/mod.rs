//! Relays a session whose transactions present their own tokens: `scope: transaction`.
//!
//! A transaction has one flight, from its token until the server reports its end. So a newer holder waits until
//! `refusal.rs` has rolled it back. The next transaction's messages wait for that report too, so they inherit nothing.

mod aside;
mod refusal;
mod state;

use std::future::poll_fn;
use std::task::Poll;
use std::time::Instant;

use tokio::time::timeout;

pub(crate) use self::aside::Aside;
pub(crate) use self::state::{Failure, Handling, Trace, Transaction};
use super::Dialect;
use super::holder::Holder;
pub(crate) use super::link::put_before;
use super::link::{End, Link};
use super::proof::ProofState;
use super::session::{Relay, Session};
use crate::marks::keeper::{Flight, LapseWaiter};
use crate::wire::conversation::{Activity, Conversation, Upcoming};
use crate::wire::sql::Names;
use crate::wire::steps::Listed;

/// What a dialect needs for `scope: transaction`.
pub(crate) trait Transactional: Dialect {
    /// The usual name of the token.
    const TOKEN: &'static str;
    /// How a client presents a token.
    const CURE: &'static str;
    /// Whether a transaction takes its snapshot when a statement is prepared.
    const PREPARING_READS: bool;
    /// Whether the next transaction can be open at once after a plain `COMMIT`, `ROLLBACK` or `BEGIN`.
    const CHAINS_UNASKED: bool;
    /// Whether [`Transactional::admit`] needs a server that has got all earlier messages.
    const ADMITS_AT_REST: bool;

    /// Something that the gate does on the connections itself.
    type Task: Send;

    /// Says what happens to the client's next `len` bytes.
    fn next_move(
        &mut self,
        transaction: &mut Transaction,
        holder: &mut Holder<'_, Self>,
        link: &mut Link<Self::Conversation>,
        len: usize,
    ) -> Result<Move<Self::Task>, End>;

    /// A statement of the gate that goes in front of the message that [`Transactional::next_move`] has just let go,
    /// without a wait for its answer. Only a message that finds the outbox empty can have one.
    fn preface(&mut self, _conversation: &mut Self::Conversation) -> Option<Vec<u8>> {
        None
    }

    /// For a refusal: the statement of the message that begins with `piece`, without its literals.
    fn outline(
        &mut self,
        piece: &[u8],
        conversation: &Self::Conversation,
        known: (&Names, &Listed),
    ) -> Option<String>;

    /// Does a task. Returns how many of the client's next bytes it has dealt with.
    fn perform(
        &mut self,
        task: Self::Task,
        transaction: &mut Transaction,
        aside: &mut Aside<'_, Self::Conversation>,
    ) -> impl Future<Output = Result<usize, End>> + Send;

    /// The task that asks whether a transaction is open, if the server's last answer has not said it.
    fn asking_status(conversation: &Self::Conversation) -> Option<Self::Task>;

    /// Whether the client takes its next statement for a part of a transaction, although it has begun none.
    fn is_implicit(conversation: &Self::Conversation) -> bool;

    /// Whether this message for [`Dialect::handle`] begins a new session.
    fn logs_in_again(message: &[u8]) -> bool;

    /// Admits a transaction.
    fn admit<'k>(
        session: &mut Session<'k, Self>,
        transaction: &Transaction,
    ) -> impl Future<Output = Result<Flight<'k>, End>> + Send;

    /// Looks at new cases before a transaction begins, if that may not be possible when its token comes.
    fn check_new_cases(_session: &mut Session<'_, Self>) -> impl Future<Output = Result<(), End>> + Send {
        async { Ok(()) }
    }

    /// Reads the answers to all that the server has got, and breaks off what the client has not finished. The error
    /// of a cancelled statement is replaced.
    fn quiesce(
        aside: &mut Aside<'_, Self::Conversation>,
        cancelled: &Cancelled,
    ) -> impl Future<Output = Result<Rest, End>> + Send;

    /// Rolls back what is open. With `lasts`, it leaves an empty transaction for the client to end. False if the
    /// connection can't be used again.
    fn roll_back(
        &mut self,
        aside: &mut Aside<'_, Self::Conversation>,
        rest: Rest,
        lasts: bool,
    ) -> impl Future<Output = Result<bool, End>> + Send;
}

/// What happens to the client's next bytes.
#[derive(Debug)]
pub(crate) enum Move<T> {
    /// They change no data, and go to the server as they are.
    Harmless,
    /// They go to the server under the transaction's fences.
    Fenced { works: bool },
    /// So many bytes are thrown away.
    Skipped(usize),
    /// The gate has to do this first, when the server has got all earlier messages.
    After(T),
    /// More bytes have to come first.
    Incomplete,
    /// The server has to answer first.
    Early,
}

/// The error for a statement that the gate has cancelled.
pub(crate) struct Cancelled {
    /// See [`Conversation::is_aborted`].
    pub if_aborted: Failure,
    pub otherwise: Failure,
}

/// How the server has come to rest.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rest {
    /// The client gets an error for one of its last messages.
    pub has_failed: bool,
    /// The gate has ended a series of messages that the client had not finished.
    pub is_broken_off: bool,
}

/// Relays until the session has to end. Each scope's box has only what that scope needs.
pub(crate) async fn relay<D: Transactional>(session: &mut Session<'_, D>) -> End {
    match session.holder.is_per_transaction() {
        true => Box::pin(relay_transactions(session)).await,
        false => Box::pin(session.run()).await,
    }
}

async fn relay_transactions<D: Transactional>(session: &mut Session<'_, D>) -> End {
    let outlives_lease = session.holder.outlives_lease();
    let mut transactions = Transactions {
        transaction: Transaction::new(&session.holder),
        before_outbox: None,
        preface_len: 0,
        skipped: 0,
        lapse: session.holder.lapse_waiter().filter(|_| !outlives_lease),
        outlives_lease,
        began_without_lease: (outlives_lease && !session.holder.has_lease()).then(Instant::now),
    };
    session.run_as(&mut transactions).await
}

struct Transactions<C> {
    transaction: Transaction,
    /// The conversation before the messages in the outbox, while the server has got no byte of them.
    before_outbox: Option<C>,
    /// So many bytes at the front of these messages are the gate's own.
    preface_len: usize,
    /// So many of the client's next bytes are thrown away.
    skipped: usize,
    lapse: Option<LapseWaiter>,
    /// Only a transaction that names a resource needs the gate's lease.
    outlives_lease: bool,
    /// When the session began, if the gate had no lease then.
    began_without_lease: Option<Instant>,
}

impl<D: Transactional> Relay<D> for Transactions<D::Conversation> {
    async fn turn(&mut self, session: &mut Session<'_, D>) -> Result<(), End> {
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

impl<C: Conversation> Transactions<C> {
    async fn move_bytes<D: Transactional<Conversation = C>>(
        &mut self,
        session: &mut Session<'_, D>,
    ) -> Result<(), End> {
        session.read_server()?;
        session.write_client()?;
        self.settle(session);
        if session.link.conversation.activity() == Activity::Idle
            && !session.link.conversation.is_sending()
            && let Some(task) = D::asking_status(&session.link.conversation)
        {
            Box::pin(self.perform(session, task)).await?;
        }
        session.read_client()?;
        self.take_messages(session).await?;
        self.write_server(session)?;
        session.check_has_quit()
    }

    async fn wait<D: Transactional<Conversation = C>>(
        &mut self,
        session: &mut Session<'_, D>,
    ) -> Result<(), End> {
        if session.needs_new_fences() {
            Box::pin(self.take_new_rules(session)).await?;
        }
        session.note_move();
        poll_fn(|cx| {
            // A pool has to learn that before its next transaction. A bound one learns it from its fences.
            let lapse = self.lapse.as_mut().filter(|_| !self.transaction.is_bound());
            if lapse.is_some_and(|lapse| lapse.poll_lapsed(cx).is_ready()) && session.holder.is_enforced() {
                return Poll::Ready(Err(session.holder.not_owner()));
            }
            session.poll_wait(cx)
        })
        .await
    }

    async fn take_new_rules<D: Transactional<Conversation = C>>(
        &mut self,
        session: &mut Session<'_, D>,
    ) -> Result<(), End> {
        if self.transaction.is_bound() {
            return session.take_new_rules().await;
        }
        session.holder.take_new_rules();
        session.holder.check_is_current()
    }

    /// Moves the client's messages to the outbox, as far as they may go now.
    async fn take_messages<D: Transactional<Conversation = C>>(
        &mut self,
        session: &mut Session<'_, D>,
    ) -> Result<(), End> {
        loop {
            let inbox = &mut session.link.client.inbox;
            let skipped = self.skipped.min(inbox.len());
            inbox.consume(skipped);
            self.skipped -= skipped;
            let upcoming = session.link.conversation.peek(inbox.filled())?;
            session.wants_client = upcoming == Upcoming::Incomplete;
            let goes_on = match upcoming {
                Upcoming::Piece(len) if session.holds_back(len) => session.ask_for_answers(),
                Upcoming::Piece(len) => self.take_piece(session, len).await?,
                Upcoming::ForGate(len) => Box::pin(self.handle(session, len)).await?,
                Upcoming::Quit => {
                    session.has_quit = true;
                    false
                }
                Upcoming::Early => self.take_ahead(session),
                Upcoming::Incomplete => false,
            };
            if !goes_on {
                return Ok(());
            }
        }
    }

    /// False if the piece has to wait.
    async fn take_piece<D: Transactional<Conversation = C>>(
        &mut self,
        session: &mut Session<'_, D>,
        len: usize,
    ) -> Result<bool, End> {
        if session.holder.has_new_rules() && (!session.is_fenced() || session.holder.must_admit_again()) {
            Box::pin(self.take_new_rules(session)).await?;
        }
        let is_bound = self.transaction.is_bound();
        if self.outlives_lease && !is_bound {
            session.holder.follow_tenure()?;
        }
        if D::ADMITS_AT_REST && !is_bound && !self.flush(session)? {
            return Ok(false);
        }
        let Session {
            dialect,
            holder,
            link,
            ..
        } = &mut *session;
        let before = link.client.inbox.len();
        // Inside the `match`, the result of `?` would take room in the future of each idle session.
        let next = dialect.next_move(&mut self.transaction, holder, link, len)?;
        match next {
            // The dialect has rewritten the message.
            _ if link.client.inbox.len() != before => return Ok(true),
            Move::Incomplete => {
                session.wants_client = true;
                return Ok(false);
            }
            Move::Early => return Ok(false),
            Move::Skipped(len) => {
                self.skipped = len;
                return Ok(true);
            }
            Move::After(task) => {
                let is_flushed = self.flush(session)?;
                if is_flushed {
                    Box::pin(self.perform(session, task)).await?;
                }
                return Ok(is_flushed);
            }
            Move::Harmless if session.flight.is_some() => {}
            Move::Harmless => {
                if ProofState::has_news(&session.holder) {
                    Box::pin(D::check_new_cases(session)).await?;
                }
                session.begin_flight(Flight::unfenced(), true);
            }
            Move::Fenced { works } => {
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
    fn take_ahead<D: Transactional<Conversation = C>>(&mut self, session: &mut Session<'_, D>) -> bool {
        let Some(len) = self
            .transaction
            .is_bound()
            .then(|| session.message_ahead())
            .flatten()
        else {
            return false;
        };
        if session.outbox.is_empty() {
            (self.before_outbox, self.preface_len) = (Some(session.link.conversation.clone()), 0);
        }
        session.queue(len);
        true
    }

    /// Begins a fenced flight for the client's next `len` bytes.
    async fn admit<D: Transactional<Conversation = C>>(
        &mut self,
        session: &mut Session<'_, D>,
        len: usize,
    ) -> Result<(), End> {
        let flight = if self.transaction.is_bound() {
            let client = &session.link.client.stream;
            session.holder.admit_as(client, false).await?
        } else {
            let admitted = D::admit(session, &self.transaction).await;
            admitted.map_err(|end| self.name_statement(session, end, len))?
        };
        session.holder.record(&flight, &mut session.record).await?;
        session.begin_flight(flight, false);
        Ok(())
    }

    /// False if the message for [`Dialect::handle`] has to wait.
    async fn handle<D: Transactional<Conversation = C>>(
        &mut self,
        session: &mut Session<'_, D>,
        len: usize,
    ) -> Result<bool, End> {
        if !self.flush(session)? {
            return Ok(false);
        }
        let Session {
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

    async fn perform<D: Transactional<Conversation = C>>(
        &mut self,
        session: &mut Session<'_, D>,
        task: D::Task,
    ) -> Result<(), End> {
        let patience = session.holder.gate().settings.response_timeout;
        let Link {
            server, conversation, ..
        } = &mut session.link;
        let mut aside = Aside::new(server, conversation, &mut session.answer_len);
        let performing = session.dialect.perform(task, &mut self.transaction, &mut aside);
        let skipped = timeout(patience, performing).await;
        drop(aside);
        self.skipped +=
            skipped.map_err(|_| End::unreachable("it did not answer within response_timeout"))??;
        self.settle(session);
        Ok(())
    }

    /// Whether the server has got all messages, and the client all answers so far.
    fn flush<D: Transactional<Conversation = C>>(
        &mut self,
        session: &mut Session<'_, D>,
    ) -> Result<bool, End> {
        self.write_server(session)?;
        Ok(session.is_flushed())
    }

    fn write_server<D: Transactional<Conversation = C>>(
        &mut self,
        session: &mut Session<'_, D>,
    ) -> Result<(), End> {
        if !session.outbox.is_empty() {
            session.write_server()?;
            self.before_outbox = None;
            self.settle(session);
        }
        Ok(())
    }

    /// Notes the end of a transaction, and then settles its flight.
    fn settle<D: Transactional<Conversation = C>>(&mut self, session: &mut Session<'_, D>) {
        let conversation = &session.link.conversation;
        if self.before_outbox.is_none() {
            self.transaction.note_written();
        }
        if session.outbox.is_empty()
            && conversation.activity() == Activity::Idle
            && !conversation.is_sending()
        {
            let is_known = D::asking_status(conversation).is_none();
            self.transaction.note_rest(
                &mut session.holder,
                is_known.then(|| conversation.in_transaction()),
            );
        }
        if !self.transaction.is_bound() || !session.has_fences() {
            session.settle();
        }
    }
}
