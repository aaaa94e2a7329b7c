//! PostgreSQL's part of `scope: transaction`.
//!
//! A refused transaction is replaced by one that has failed at the server, so the server itself runs nothing more
//! until the client ends it. The gate gives the errors, and then skips messages up to a Sync as the server would.

use memchr::memmem;

use super::Postgres;
use super::proof::Borrowed;
use super::set::RESERVED;
use crate::base::Reason;
use crate::marks::keeper::Flight;
use crate::protocols::sql::transaction::{
    Aside, Cancelled, Failure, Handling, Move, Rest, Transaction, Transactional,
};
use crate::protocols::sql::{End, Holder, Link, Session, proof};
use crate::wire::conversation::{Activity, Conversation};
use crate::wire::postgres::{
    HEADER, PostgresConversation, PostgresMessages, error, header, is_async_message, message,
};
use crate::wire::sql::Names;
use crate::wire::steps::Listed;

type Server<'a> = Aside<'a, PostgresConversation>;

/// What a session remembers between its messages.
#[derive(Debug, Default)]
pub struct Pooled {
    messages: PostgresMessages,
    /// The client has got an error that the server knows nothing of, and has sent no Sync since.
    is_skipping: bool,
}

impl Pooled {
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty() && !self.is_skipping
    }
}

impl Postgres {
    fn pooled(&mut self) -> &mut Pooled {
        self.pooled.get_or_insert_default()
    }
}

/// See [`Transactional::Task`].
#[derive(Debug)]
pub(crate) enum Task {
    /// Answers a Sync that ends nothing. The server's answer would belong to no batch.
    Ready,
    /// Answers the message of this type and length with an error. With `ends`, the transaction is over after that.
    Fail {
        failure: Failure,
        ends: bool,
        kind: u8,
        len: usize,
    },
    /// Makes sure that the transaction's next statement sees all that is committed by then.
    Refresh,
}

impl Transactional for Postgres {
    const TOKEN: &'static str = RESERVED;
    const CURE: &'static str = "right after BEGIN, and before other work in the same query, send SET LOCAL, or a \
        SELECT with nothing but set_config(NAME, VALUE, true), where each value is a string or a parameter";
    const PREPARING_READS: bool = true;
    const CHAINS_UNASKED: bool = false;
    const ADMITS_AT_REST: bool = false;

    type Task = Task;

    fn next_move(
        &mut self,
        transaction: &mut Transaction,
        holder: &mut Holder<'_, Self>,
        link: &mut Link<PostgresConversation>,
        len: usize,
    ) -> Result<Move<Task>, End> {
        if holder.is_enforced() && !link.conversation.is_sending() {
            let piece = &mut link.client.inbox.filled_mut()[..len];
            PostgresMessages::remove_markers(piece, &link.conversation, transaction.known(holder));
        }
        let (conversation, piece) = (&link.conversation, &link.client.inbox.filled()[..len]);
        let Pooled {
            messages,
            is_skipping,
        } = self.pooled();
        let start = if conversation.is_sending() {
            None
        } else {
            header(piece)?
        };
        let (kind, len) = start.unwrap_or_default();
        let fail = |failure, ends| {
            Move::After(Task::Fail {
                failure,
                ends,
                kind,
                len,
            })
        };
        if start.is_some() {
            match kind {
                _ if conversation.must_wait(kind) => return Ok(Move::Early),
                b'S' if *is_skipping => return Ok(Move::After(Task::Ready)),
                _ if *is_skipping => return Ok(Move::Skipped(len)),
                _ if let Some(failure) = transaction.owed() => return Ok(fail(failure.clone(), false)),
                b'S' if conversation.activity() == Activity::Idle => return Ok(Move::After(Task::Ready)),
                // The server would skip it.
                b'P' if conversation.is_skipping() => {
                    return Ok(Move::Skipped(len));
                }
                b'P' if messages.is_full(conversation) => return Ok(Move::Early),
                _ => {}
            }
        }
        let Some(read) = messages.read(piece, conversation, transaction.known(holder))? else {
            return Ok(Move::Incomplete);
        };
        let goes = match transaction.decide(holder, &read)? {
            Handling::Harmless => Move::Harmless,
            Handling::Fenced { works } => Move::Fenced { works },
            Handling::Fails { failure, ends } => return Ok(fail(failure, ends)),
            Handling::Outside(refusal) => holder.object(refusal).map(|()| Move::Fenced { works: true })?,
            Handling::Late => return Ok(Move::After(Task::Refresh)),
        };
        if start.is_some() {
            messages.note_sent(piece, &read);
        }
        Ok(goes)
    }

    fn outline(
        &mut self,
        piece: &[u8],
        conversation: &PostgresConversation,
        (_, more): (&Names, &Listed),
    ) -> Option<String> {
        self.pooled().messages.outline(piece, conversation, more)
    }

    async fn perform(
        &mut self,
        task: Task,
        transaction: &mut Transaction,
        server: &mut Server<'_>,
    ) -> Result<usize, End> {
        let Pooled {
            messages,
            is_skipping,
        } = self.pooled();
        let rest = finish_batch(server, None).await?;
        messages.confirm(server.conversation);
        *is_skipping = rest.has_failed;
        let (answered, is_ready) = match task {
            // The client has got an error of the server, which skips this message.
            Task::Fail { .. } | Task::Refresh if rest.has_failed => (0, false),
            Task::Ready => (HEADER, true),
            Task::Fail {
                failure,
                ends,
                kind,
                len,
            } => {
                if ends {
                    server.ask(&query("ROLLBACK"), is_async_message).await?;
                }
                server.answers.extend(error(failure.reason, &failure.text));
                transaction.note_told();
                *is_skipping = !matches!(kind, b'Q' | b'F' | b'S');
                (len, !*is_skipping)
            }
            Task::Refresh => {
                let refreshed = refresh(server, transaction.can_begin_again()).await;
                messages.confirm(server.conversation);
                refreshed?;
                transaction.note_no_snapshot();
                (0, false)
            }
        };
        if is_ready {
            *is_skipping = false;
            server
                .answers
                .extend(message(b'Z', &[server.conversation.status()]));
        }
        Ok(answered)
    }

    fn asking_status(_: &PostgresConversation) -> Option<Task> {
        None
    }

    fn is_implicit(_: &PostgresConversation) -> bool {
        false
    }

    fn logs_in_again(_: &[u8]) -> bool {
        false
    }

    async fn admit<'k>(
        session: &mut Session<'k, Self>,
        transaction: &Transaction,
    ) -> Result<Flight<'k>, End> {
        let (mut line, holder, client) = Borrowed::of(session, Some(transaction));
        proof::admit(holder, client, &mut line).await
    }

    async fn check_new_cases(session: &mut Session<'_, Self>) -> Result<(), End> {
        let (mut line, holder, _) = Borrowed::of(session, None);
        proof::check_new_cases(holder, &mut line).await
    }

    async fn quiesce(server: &mut Server<'_>, cancelled: &Cancelled) -> Result<Rest, End> {
        finish_batch(server, Some(cancelled)).await
    }

    async fn roll_back(&mut self, server: &mut Server<'_>, rest: Rest, lasts: bool) -> Result<bool, End> {
        self.pooled().messages.forget_portal();
        self.pooled().is_skipping |= rest.has_failed && rest.is_broken_off;
        if lasts {
            let end = if server.conversation.in_transaction() {
                "ROLLBACK; "
            } else {
                ""
            };
            let failing = query(&format!("{end}BEGIN; RELEASE SAVEPOINT {MISSING}"));
            server.ask(&failing, is_async_message).await?;
        }
        Ok(server.conversation.status() == if lasts { b'E' } else { b'I' })
    }
}

/// Reads the answers to all that the server has got, and ends a batch that the client has left open. With
/// `cancelled`, such a batch fails, because its Sync could commit.
async fn finish_batch(server: &mut Server<'_>, cancelled: Option<&Cancelled>) -> Result<Rest, End> {
    let mut rest = Rest {
        has_failed: server.conversation.has_failed(),
        is_broken_off: false,
    };
    let mut has_interrupted = false;
    let mut replaced = None;
    while !server.is_at_rest() {
        let conversation = &*server.conversation;
        if conversation.activity() == Activity::Closing || conversation.is_uncounted() {
            return Err(End::unreachable(
                "fencegate can't tell when the server has finished",
            ));
        }
        if conversation.activity() == Activity::Unfinished && (!has_interrupted || conversation.is_copying())
        {
            let mut messages = match cancelled {
                _ if conversation.is_copying() => message(b'f', format!("{MISSING}\0").as_bytes()),
                Some(_) if !rest.has_failed => execute(MISSING),
                _ => Vec::new(),
            };
            if conversation.is_extended() {
                messages.extend(message(b'S', b""));
                rest.is_broken_off = true;
            }
            has_interrupted = true;
            server.send(&messages).await?;
        }
        let Some(start) = server.next().await? else {
            continue;
        };
        let answer = &server.answers[start..];
        let has = |part: &str| memmem::find(answer, part.as_bytes()).is_some();
        match (answer[0], cancelled) {
            (b'Z', _) if rest.is_broken_off => server.answers.truncate(start),
            (b'E', _) if has("\0C34000\0") && has(MISSING) => server.answers.truncate(start),
            (b'E', Some(Cancelled { otherwise, .. })) if has("\0C57014\0") => {
                server.answers.truncate(start);
                server.answers.extend(error(otherwise.reason, &otherwise.text));
                replaced = Some(start..server.answers.len());
                rest.has_failed = true;
            }
            (kind, _) => rest.has_failed |= kind == b'E',
        }
    }
    if let (Some(place), Some(Cancelled { if_aborted, .. })) = (replaced, cancelled)
        && server.conversation.is_aborted()
    {
        server
            .answers
            .splice(place, error(if_aborted.reason, &if_aborted.text));
    }
    Ok(rest)
}

/// Under `READ COMMITTED`, each statement has its own snapshot. Otherwise the transaction has to begin again.
async fn refresh(server: &mut Server<'_>, can_begin_again: bool) -> Result<(), End> {
    // A transaction that has failed runs nothing, and the server says that.
    if server.conversation.status() != b'T' {
        return match server.conversation.in_transaction() && !can_begin_again {
            true => Err(End::new(
                Reason::NotAllowed,
                "the transaction has failed before its token; roll it back",
            )),
            false => Ok(()),
        };
    }
    let answers = server
        .ask(&extended("SHOW transaction_isolation"), is_async_message)
        .await?;
    if answers
        .iter()
        .any(|answer| answer[0] == b'D' && answer.ends_with(b"committed"))
    {
        return Ok(());
    }
    if can_begin_again {
        // This drops the snapshot, and keeps the isolation level. It needs PostgreSQL 12.
        let answers = server
            .ask(&extended("ROLLBACK AND CHAIN"), is_async_message)
            .await?;
        if answers.iter().all(|answer| answer[0] != b'E') {
            return Ok(());
        }
    }
    Err(End::new(Reason::NotAllowed, TOO_LATE))
}

fn query(sql: &str) -> Vec<u8> {
    message(b'Q', format!("{sql}\0").as_bytes())
}

/// A statement of the gate that leaves the client's unnamed statement alone. A Query would remove it.
fn extended(sql: &str) -> Vec<u8> {
    [
        message(b'P', format!("{OWN}\0{sql}\0\0\0").as_bytes()),
        message(b'B', format!("{OWN}\0{OWN}\0\0\0\0\0\0\0").as_bytes()),
        message(b'C', format!("S{OWN}\0").as_bytes()),
        execute(OWN),
        message(b'C', format!("P{OWN}\0").as_bytes()),
        message(b'S', b""),
    ]
    .concat()
}

fn execute(portal: &str) -> Vec<u8> {
    message(b'E', format!("{portal}\0\0\0\0\0").as_bytes())
}

/// The name of the gate's own statement and portal.
const OWN: &str = "fencegate";
/// A name that no portal or savepoint has. It stands in the server's log.
const MISSING: &str = "fencegate_has_refused_this_transaction";
const TOO_LATE: &str = "the transaction has taken its snapshot before the token came, so it could miss older writes; \
    send the token and the resource first: by SET LOCAL, or both in one SELECT";
