//! PostgreSQL's part of `scope: transaction`, where each transaction presents its own token (`SET LOCAL fencegate.token`).
//! The relay that both databases share is in `sql/transaction/`.
//!
//! A refused transaction is replaced by one that has failed at the server, so the server itself runs nothing more
//! until the client ends it. The gate gives the errors, and then skips messages up to a Sync as the server would.

use memchr::memmem;

use super::Postgres;
use super::proof::BorrowedPostgresConn;
use super::set::DEFAULT_TOKEN_NAME;
use crate::base::Reason;
use crate::marks::keeper::Flight;
use crate::protocols::sql::transaction::{
    CancelErrors, MessageHandling, QuiesceOutcome, RelayAction, SideChannel, SqlTransaction,
    TransactionDialect, TransactionRefusal,
};
use crate::protocols::sql::{ClientServerLink, SqlHolder, SqlSession, SqlSessionEnd, proof};
use crate::wire::conversation::{ServerActivity, SqlConversation};
use crate::wire::postgres::{
    HEADER, PostgresConversation, PostgresMessages, error, header, is_async_message, message,
};
use crate::wire::sql::ReservedNames;
use crate::wire::steps::HarmlessStatements;

type PostgresSideChannel<'a> = SideChannel<'a, PostgresConversation>;

/// What a session remembers between its messages.
#[derive(Debug, Default)]
pub(crate) struct PooledState {
    messages: PostgresMessages,
    /// The client has got an error that the server knows nothing of, and has sent no Sync since.
    is_skipping: bool,
}

impl PooledState {
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty() && !self.is_skipping
    }
}

impl Postgres {
    fn pooled(&mut self) -> &mut PooledState {
        self.pooled.get_or_insert_default()
    }
}

/// See [`TransactionDialect::Task`].
#[derive(Debug)]
pub(crate) enum PostgresTask {
    /// Answers a Sync locally when the server has no open batch. The server's response would belong to no batch.
    Ready,
    /// Answers the message of this type and length with an error. With `ends`, the transaction is over after that.
    Fail {
        failure: TransactionRefusal,
        ends: bool,
        kind: u8,
        len: usize,
    },
    /// Makes sure that the transaction's next statement sees all that is committed by then.
    Refresh,
}

impl TransactionDialect for Postgres {
    const TOKEN: &'static str = DEFAULT_TOKEN_NAME;
    const HINT: &'static str = "right after BEGIN, and before other work in the same query, send SET LOCAL, or a \
        SELECT with nothing but set_config(NAME, VALUE, true), where each value is a string or a parameter";
    const PREPARE_TAKES_SNAPSHOT: bool = true;
    const MAY_CHAIN_IMPLICITLY: bool = false;
    const ADMITS_AT_REST: bool = false;

    type Task = PostgresTask;

    fn next_action(
        &mut self,
        transaction: &mut SqlTransaction,
        holder: &mut SqlHolder<'_, Self>,
        link: &mut ClientServerLink<PostgresConversation>,
        len: usize,
    ) -> Result<RelayAction<PostgresTask>, SqlSessionEnd> {
        if holder.is_enforced() && !link.conversation.is_sending() {
            let piece = &mut link.client.inbox.filled_mut()[..len];
            PostgresMessages::remove_markers(piece, &link.conversation, transaction.known(holder));
        }
        let conversation = &link.conversation;
        let piece = &link.client.inbox.filled()[..len];
        let PooledState {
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
            RelayAction::After(PostgresTask::Fail {
                failure,
                ends,
                kind,
                len,
            })
        };
        if start.is_some() {
            match kind {
                _ if conversation.must_wait(kind) => return Ok(RelayAction::Early),
                b'S' if *is_skipping => return Ok(RelayAction::After(PostgresTask::Ready)),
                _ if *is_skipping => return Ok(RelayAction::Skipped(len)),
                _ if let Some(failure) = transaction.pending_error() => {
                    return Ok(fail(failure.clone(), false));
                }
                b'S' if conversation.activity() == ServerActivity::Idle => {
                    return Ok(RelayAction::After(PostgresTask::Ready));
                }
                // The server would skip it.
                b'P' if conversation.is_skipping() => {
                    return Ok(RelayAction::Skipped(len));
                }
                b'P' if messages.is_full(conversation) => return Ok(RelayAction::Early),
                _ => {}
            }
        }
        let Some(read) = messages.read(piece, conversation, transaction.known(holder))? else {
            return Ok(RelayAction::Incomplete);
        };
        let goes = match transaction.decide(holder, &read)? {
            MessageHandling::Harmless => RelayAction::Harmless,
            MessageHandling::Fenced { works } => RelayAction::Fenced { works },
            MessageHandling::Fails { failure, ends } => return Ok(fail(failure, ends)),
            MessageHandling::Outside(refusal) => holder
                .refuse_if_enforced(refusal)
                .map(|()| RelayAction::Fenced { works: true })?,
            MessageHandling::Late => return Ok(RelayAction::After(PostgresTask::Refresh)),
        };
        if start.is_some() {
            messages.record_sent(piece, &read);
        }
        Ok(goes)
    }

    fn outline(
        &mut self,
        piece: &[u8],
        conversation: &PostgresConversation,
        (_, more): (&ReservedNames, &HarmlessStatements),
    ) -> Option<String> {
        self.pooled().messages.outline(piece, conversation, more)
    }

    async fn perform(
        &mut self,
        task: PostgresTask,
        transaction: &mut SqlTransaction,
        server: &mut PostgresSideChannel<'_>,
    ) -> Result<usize, SqlSessionEnd> {
        let PooledState {
            messages,
            is_skipping,
        } = self.pooled();
        let rest = finish_batch(server, None).await?;
        messages.confirm(server.conversation);
        *is_skipping = rest.has_failed;
        let (answered, is_ready) = match task {
            // The client has already got an error from the server, and the server skips messages after an error.
            PostgresTask::Fail { .. } | PostgresTask::Refresh if rest.has_failed => (0, false),
            PostgresTask::Ready => (HEADER, true),
            PostgresTask::Fail {
                failure,
                ends,
                kind,
                len,
            } => {
                if ends {
                    server.query(&query("ROLLBACK"), is_async_message).await?;
                }
                server.responses.extend(error(failure.reason, &failure.text));
                transaction.record_reported();
                *is_skipping = !matches!(kind, b'Q' | b'F' | b'S');
                (len, !*is_skipping)
            }
            PostgresTask::Refresh => {
                let refreshed = refresh(server, transaction.can_begin_again()).await;
                messages.confirm(server.conversation);
                refreshed?;
                transaction.record_no_snapshot();
                (0, false)
            }
        };
        if is_ready {
            *is_skipping = false;
            server
                .responses
                .extend(message(b'Z', &[server.conversation.status()]));
        }
        Ok(answered)
    }

    fn status_task(_: &PostgresConversation) -> Option<PostgresTask> {
        None
    }

    fn is_implicit(_: &PostgresConversation) -> bool {
        false
    }

    fn logs_in_again(_: &[u8]) -> bool {
        false
    }

    async fn admit<'k>(
        session: &mut SqlSession<'k, Self>,
        transaction: &SqlTransaction,
    ) -> Result<Flight<'k>, SqlSessionEnd> {
        let (mut conn, holder, client) = BorrowedPostgresConn::of(session, Some(transaction));
        proof::admit(holder, client, &mut conn).await
    }

    async fn check_new_orphans(session: &mut SqlSession<'_, Self>) -> Result<(), SqlSessionEnd> {
        let (mut conn, holder, _) = BorrowedPostgresConn::of(session, None);
        proof::check_new_orphans(holder, &mut conn).await
    }

    async fn quiesce(
        server: &mut PostgresSideChannel<'_>,
        cancelled: &CancelErrors,
    ) -> Result<QuiesceOutcome, SqlSessionEnd> {
        finish_batch(server, Some(cancelled)).await
    }

    async fn roll_back(
        &mut self,
        server: &mut PostgresSideChannel<'_>,
        rest: QuiesceOutcome,
        lasts: bool,
    ) -> Result<bool, SqlSessionEnd> {
        self.pooled().messages.forget_portal();
        self.pooled().is_skipping |= rest.has_failed && rest.has_aborted_batch;
        if lasts {
            let end = if server.conversation.in_transaction() {
                "ROLLBACK; "
            } else {
                ""
            };
            let failing = query(&format!("{end}BEGIN; RELEASE SAVEPOINT {NONEXISTENT_NAME}"));
            server.query(&failing, is_async_message).await?;
        }
        Ok(server.conversation.status() == if lasts { b'E' } else { b'I' })
    }
}

/// Reads the responses to all messages that the server has got, and ends a batch that the client has left open. With
/// `cancelled`, the gate makes such a batch fail first, because the Sync that ends it could commit.
async fn finish_batch(
    server: &mut PostgresSideChannel<'_>,
    cancelled: Option<&CancelErrors>,
) -> Result<QuiesceOutcome, SqlSessionEnd> {
    let mut rest = QuiesceOutcome {
        has_failed: server.conversation.has_failed(),
        has_aborted_batch: false,
    };
    let mut has_interrupted = false;
    let mut replaced = None;
    while !server.is_at_rest() {
        let conversation = &*server.conversation;
        if conversation.activity() == ServerActivity::Closing || conversation.has_lost_count() {
            return Err(SqlSessionEnd::unreachable(
                "fencegate can't tell when the server has finished",
            ));
        }
        if conversation.activity() == ServerActivity::Unfinished
            && (!has_interrupted || conversation.is_copying())
        {
            let mut messages = match cancelled {
                _ if conversation.is_copying() => message(b'f', format!("{NONEXISTENT_NAME}\0").as_bytes()),
                Some(_) if !rest.has_failed => execute(NONEXISTENT_NAME),
                _ => Vec::new(),
            };
            if conversation.is_extended() {
                messages.extend(message(b'S', b""));
                rest.has_aborted_batch = true;
            }
            has_interrupted = true;
            server.send(&messages).await?;
        }
        let Some(start) = server.next().await? else {
            continue;
        };
        let response = &server.responses[start..];
        let has = |part: &str| memmem::find(response, part.as_bytes()).is_some();
        match (response[0], cancelled) {
            (b'Z', _) if rest.has_aborted_batch => server.responses.truncate(start),
            (b'E', _) if has("\0C34000\0") && has(NONEXISTENT_NAME) => server.responses.truncate(start),
            (b'E', Some(CancelErrors { otherwise, .. })) if has("\0C57014\0") => {
                server.responses.truncate(start);
                server.responses.extend(error(otherwise.reason, &otherwise.text));
                replaced = Some(start..server.responses.len());
                rest.has_failed = true;
            }
            (kind, _) => rest.has_failed |= kind == b'E',
        }
    }
    if let (Some(place), Some(CancelErrors { if_aborted, .. })) = (replaced, cancelled)
        && server.conversation.is_aborted()
    {
        server
            .responses
            .splice(place, error(if_aborted.reason, &if_aborted.text));
    }
    Ok(rest)
}

/// Makes sure that the next statement gets a new snapshot. Under `READ COMMITTED`, each statement has its own anyway.
/// Otherwise the transaction has to begin again.
async fn refresh(server: &mut PostgresSideChannel<'_>, can_begin_again: bool) -> Result<(), SqlSessionEnd> {
    // A transaction that has failed runs nothing, and the server says that.
    if server.conversation.status() != b'T' {
        return match server.conversation.in_transaction() && !can_begin_again {
            true => Err(SqlSessionEnd::new(
                Reason::NotAllowed,
                "the transaction has failed before its token; roll it back",
            )),
            false => Ok(()),
        };
    }
    let responses = server
        .query(&extended("SHOW transaction_isolation"), is_async_message)
        .await?;
    if responses
        .iter()
        .any(|response| response[0] == b'D' && response.ends_with(b"committed"))
    {
        return Ok(());
    }
    if can_begin_again {
        // This drops the snapshot, and keeps the isolation level. It needs PostgreSQL 12.
        let responses = server
            .query(&extended("ROLLBACK AND CHAIN"), is_async_message)
            .await?;
        if responses.iter().all(|response| response[0] != b'E') {
            return Ok(());
        }
    }
    Err(SqlSessionEnd::new(Reason::NotAllowed, TOO_LATE))
}

fn query(sql: &str) -> Vec<u8> {
    message(b'Q', format!("{sql}\0").as_bytes())
}

/// A statement of the gate that leaves the client's unnamed statement alone. A Query would remove it.
fn extended(sql: &str) -> Vec<u8> {
    [
        message(b'P', format!("{OWN_STATEMENT_NAME}\0{sql}\0\0\0").as_bytes()),
        message(
            b'B',
            format!("{OWN_STATEMENT_NAME}\0{OWN_STATEMENT_NAME}\0\0\0\0\0\0\0").as_bytes(),
        ),
        message(b'C', format!("S{OWN_STATEMENT_NAME}\0").as_bytes()),
        execute(OWN_STATEMENT_NAME),
        message(b'C', format!("P{OWN_STATEMENT_NAME}\0").as_bytes()),
        message(b'S', b""),
    ]
    .concat()
}

fn execute(portal: &str) -> Vec<u8> {
    message(b'E', format!("{portal}\0\0\0\0\0").as_bytes())
}

/// The name of the gate's own statement and portal.
const OWN_STATEMENT_NAME: &str = "fencegate";
/// A name that no portal or savepoint has, so using it makes the transaction fail. It appears in the server's log.
const NONEXISTENT_NAME: &str = "fencegate_has_refused_this_transaction";
const TOO_LATE: &str = "the transaction has taken its snapshot before the token came, so it could miss older writes; \
    send the token and the resource first: by SET LOCAL, or both in one SELECT";
