//! MySQL's part of `scope: transaction`, where each transaction presents its own token in user variables
//! (`SET @fencing_token = 34`). The relay that both databases share is in `sql/transaction/`.
//!
//! The server's status shows a transaction only once that has used a table, and some drivers send no `COMMIT` or
//! `ROLLBACK` unless it shows one. So the gate itself begins a transaction for a client that presents a token with
//! autocommit off. For the same reason, it replaces a refused transaction by an empty one.

use super::Mysql;
use super::login::DEFAULT_TOKEN_NAME;
use super::proof::BorrowedMysqlConn;
use crate::base::Reason;
use crate::marks::keeper::Flight;
use crate::protocols::sql::transaction::{
    CancelErrors, MessageHandling, QuiesceOutcome, RelayAction, SideChannel, SqlTransaction,
    TransactionDialect, TransactionRefusal, prepend_bytes,
};
use crate::protocols::sql::{ClientServerLink, SqlHolder, SqlSession, SqlSessionEnd, proof};
use crate::wire::conversation::{ServerActivity, SqlConversation};
use crate::wire::mysql::{
    COM_CHANGE_USER, COM_PING, ERR, HEADER, MysqlCommands, MysqlConversation, OK, PAYLOAD_MAX, error, header,
    packet,
};
use crate::wire::sql::ReservedNames;
use crate::wire::steps::{HarmlessStatements, MessageSteps, SqlStep};

type MysqlSideChannel<'a> = SideChannel<'a, MysqlConversation>;

/// See [`TransactionDialect::Task`].
#[derive(Debug)]
pub(crate) enum MysqlTask {
    /// Answers a command of this length with an error. The server gets `repair` in its place. With `ends`, the
    /// transaction is over after that.
    Fail {
        failure: TransactionRefusal,
        ends: bool,
        len: usize,
        repair: Option<Vec<u8>>,
    },
    /// Gets the server's status after an error, which doesn't carry it.
    Ping,
    /// Clears the variables of earlier transactions.
    Clear,
}

impl TransactionDialect for Mysql {
    const TOKEN: &'static str = DEFAULT_TOKEN_NAME;
    const HINT: &'static str = "right after BEGIN, and before other work in the same query, send a SET with nothing but \
        user variables, where each value is a string, a number or a parameter";
    const PREPARE_TAKES_SNAPSHOT: bool = false;
    const MAY_CHAIN_IMPLICITLY: bool = true;
    const ADMITS_AT_REST: bool = true;

    type Task = MysqlTask;

    fn next_action(
        &mut self,
        transaction: &mut SqlTransaction,
        holder: &mut SqlHolder<'_, Self>,
        link: &mut ClientServerLink<MysqlConversation>,
        len: usize,
    ) -> Result<RelayAction<MysqlTask>, SqlSessionEnd> {
        let conversation = &link.conversation;
        let piece = &mut link.client.inbox.filled_mut()[..len];
        let known = transaction.known(holder);
        let is_start = !conversation.is_sending() && conversation.activity() == ServerActivity::Idle;
        if is_start && holder.is_enforced() {
            MysqlCommands::remove_markers(&mut self.statements, piece, conversation, known);
        }
        let Some(read) = self
            .commands
            .read(&mut self.statements, piece, conversation, known)?
        else {
            return Ok(RelayAction::Incomplete);
        };
        if is_start && let Some(longer) = self.commands.with_missing_types(piece) {
            link.client.inbox.consume(len);
            prepend_bytes(&mut link.client.inbox, &longer);
            return Ok(RelayAction::Early);
        }
        self.owes_begin &= transaction.is_open() && Self::is_implicit(conversation);
        let mut handling = transaction.decide(holder, &read)?;
        if matches!(handling, MessageHandling::Outside(_))
            && Self::is_implicit(conversation)
            && begins_with_values(&read)
        {
            transaction.begin();
            self.owes_begin = true;
            handling = transaction.decide(holder, &read)?;
        }
        let goes = match handling {
            MessageHandling::Harmless => RelayAction::Harmless,
            MessageHandling::Fenced { works } => RelayAction::Fenced { works },
            MessageHandling::Fails { failure, ends } => {
                let len = header(piece).map(|(len, _)| len).filter(|len| *len < PAYLOAD_MAX);
                let len = HEADER + len.ok_or(SqlSessionEnd::new(Reason::BadRequest, &*failure.text))?;
                let repair = self.commands.record_refused(piece);
                return Ok(RelayAction::After(MysqlTask::Fail {
                    failure,
                    ends,
                    len,
                    repair,
                }));
            }
            MessageHandling::Outside(refusal) => holder
                .refuse_if_enforced(refusal)
                .map(|()| RelayAction::Fenced { works: true })?,
            MessageHandling::Late => return Err(SqlSessionEnd::new(Reason::NotAllowed, TOO_LATE)),
        };
        if is_start {
            let works = matches!(goes, RelayAction::Fenced { works: true });
            if works && self.variables.has_leftovers(transaction.presented(), &read) {
                return Ok(RelayAction::After(MysqlTask::Clear));
            }
            self.commands.record_sent(piece, &read);
            let names = transaction.known(holder).0;
            self.variables.record_sent(&read, names);
            self.batches
                .record_sent(piece, &mut self.statements, conversation, names);
            if !works {
                self.batches.close();
            }
        }
        Ok(goes)
    }

    fn preface(&mut self, conversation: &mut MysqlConversation) -> Option<Vec<u8>> {
        std::mem::take(&mut self.owes_begin).then(|| {
            conversation.record_injected_statement();
            packet(0, &self.terms.query(BEGIN))
        })
    }

    fn outline(
        &mut self,
        piece: &[u8],
        conversation: &MysqlConversation,
        known: (&ReservedNames, &HarmlessStatements),
    ) -> Option<String> {
        self.commands
            .outline(&mut self.statements, piece, conversation, known)
    }

    async fn perform(
        &mut self,
        task: MysqlTask,
        transaction: &mut SqlTransaction,
        server: &mut MysqlSideChannel<'_>,
    ) -> Result<usize, SqlSessionEnd> {
        self.commands.confirm(server.conversation);
        match task {
            MysqlTask::Ping => {
                self.variables.record_failed();
                run_or_fail(server, &[COM_PING]).await?;
            }
            MysqlTask::Clear => {
                let statement = self.variables.clear_leftovers(transaction.presented());
                run_or_fail(server, &self.terms.query(&statement)).await?;
            }
            MysqlTask::Fail {
                failure,
                ends,
                len,
                repair,
            } => {
                if let Some(repair) = repair {
                    // It fails if the client has named no statement that exists.
                    let _may_fail = server.query(&packet(0, &repair), |_| false).await?;
                }
                if ends {
                    run_or_fail(server, &self.terms.query(ROLLBACK)).await?;
                }
                server.responses.extend(error(1, &failure.text));
                transaction.record_reported();
                return Ok(len);
            }
        }
        Ok(0)
    }

    /// An error has no status, and some errors end the transaction.
    fn status_task(conversation: &MysqlConversation) -> Option<MysqlTask> {
        conversation.has_failed().then_some(MysqlTask::Ping)
    }

    fn is_implicit(conversation: &MysqlConversation) -> bool {
        !conversation.has_autocommit() && !conversation.in_transaction()
    }

    fn logs_in_again(message: &[u8]) -> bool {
        message[HEADER] == COM_CHANGE_USER
    }

    async fn admit<'k>(
        session: &mut SqlSession<'k, Self>,
        _: &SqlTransaction,
    ) -> Result<Flight<'k>, SqlSessionEnd> {
        let mut conn = BorrowedMysqlConn {
            is_free: session.is_server_at_rest(),
            greeting: None,
            server: &mut session.link.server,
            at: session.dialect.server_session.server(),
            terms: &session.dialect.terms,
        };
        proof::admit(&mut session.holder, &session.link.client.stream, &mut conn).await
    }

    async fn quiesce(
        server: &mut MysqlSideChannel<'_>,
        cancelled: &CancelErrors,
    ) -> Result<QuiesceOutcome, SqlSessionEnd> {
        let mut rest = QuiesceOutcome::default();
        while !server.is_at_rest() {
            if server.conversation.activity() == ServerActivity::Unfinished {
                return Err(SqlSessionEnd::unreachable("a file can't be broken off"));
            }
            let start = server.next().await?;
            rest.has_failed = server.conversation.has_failed();
            if let Some(start) = start.filter(|_| rest.has_failed)
                && server.responses[start + HEADER..].starts_with(&INTERRUPTED)
            {
                let sequence = server.responses[start + HEADER - 1];
                server.responses.truncate(start);
                server
                    .responses
                    .extend(error(sequence, &cancelled.otherwise.text));
            }
        }
        if server.conversation.has_failed() {
            run_or_fail(server, &[COM_PING]).await?;
        }
        Ok(rest)
    }

    async fn roll_back(
        &mut self,
        server: &mut MysqlSideChannel<'_>,
        _: QuiesceOutcome,
        lasts: bool,
    ) -> Result<bool, SqlSessionEnd> {
        self.commands.confirm(server.conversation);
        self.variables.record_failed();
        if !self.server_session.withdraw().await {
            return Ok(false);
        }
        if lasts {
            run_or_fail(server, &self.terms.query(ROLLBACK)).await?;
            run_or_fail(server, &self.terms.query(BEGIN)).await?;
        }
        Ok(true)
    }
}

/// Whether a command gives variables their values before it does anything else.
fn begins_with_values(command: &MessageSteps) -> bool {
    matches!(command, MessageSteps::Runs(steps) if matches!(steps.first(), Some(SqlStep::Sets(_))))
}

/// Sends a command of the gate that has to succeed.
async fn run_or_fail(server: &mut MysqlSideChannel<'_>, command: &[u8]) -> Result<(), SqlSessionEnd> {
    match &server.query(&packet(0, command), |_| false).await?[..] {
        [response] if response.get(HEADER) == Some(&OK) => Ok(()),
        _ => Err(SqlSessionEnd::unreachable(
            "the server has refused to begin or to end a transaction",
        )),
    }
}

const BEGIN: &str = "START TRANSACTION";
/// `NO CHAIN NO RELEASE` overrules the server's `completion_type`.
const ROLLBACK: &str = "ROLLBACK AND NO CHAIN NO RELEASE";
/// The start of error 1317, which follows `KILL QUERY`.
const INTERRUPTED: [u8; 3] = [ERR, 0x25, 0x05];
const TOO_LATE: &str = "the transaction has taken its snapshot before the token came, so it could miss older writes; \
    send the token first, and leave out WITH CONSISTENT SNAPSHOT";
