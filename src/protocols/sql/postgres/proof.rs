//! Kills an orphaned session at a PostgreSQL server, and confirms that it is gone. A session is *orphaned* if, after a
//! lost response or a crash, its writes may still take effect. The confirmation is called *proof*. Without proof, a new
//! lock holder has to wait for the configured time `settle_after`.
//!
//! A session is identified by a process id and its start time. Every user sees the ids of all sessions, so one that is
//! missing is gone. Its transaction has ended before that, because a process leaves the list only when it exits.
//! All names are qualified, because a client's connection has the client's `search_path`.

use std::fmt::Write;
use std::net::IpAddr;

use super::Postgres;
use super::authentication::from_server;
use crate::decide::proof::ProbeFinding;
use crate::gate::upstream::UpstreamConn;
use crate::net::NetStream;
use crate::observe::paced;
use crate::protocols::sql::proof::{
    BEHIND_POOLER, SessionQueries, SqlConnection, SqlQueryError, SqlSessionId,
};
use crate::protocols::sql::transaction::{RestartLoss, SqlTransaction, prepend_bytes};
use crate::protocols::sql::{SqlHolder, SqlSession, SqlSessionEnd, send_server};
use crate::wire::postgres::{is_async_message, message};

impl SessionQueries for Postgres {
    /// Lists the foreign data wrappers that have a server, except `file_fdw`, which only reads files. It also lists the
    /// extensions that are known to wait for another process.
    const REMOTE_PARTS: &'static str = "SELECT fdwname FROM pg_catalog.pg_foreign_data_wrapper w, \
        pg_catalog.pg_foreign_server WHERE srvfdw OPERATOR(pg_catalog.=) w.oid AND fdwname OPERATOR(pg_catalog.<>) 'file_fdw' \
        UNION SELECT extname FROM pg_catalog.pg_extension WHERE extname OPERATOR(pg_catalog.=) \
        ANY ('{dblink,citus,pg_background,plproxy,plsh,http,aws_lambda,pg_duckdb,bdr}') ORDER BY 1";
    const HAS_PARTS_PER_DATABASE: bool = true;
    const REUSES_NUMBERS: bool = true;
    const RIGHTS_HINT: &'static str = "set upstream.username to a user with pg_read_all_stats and pg_signal_backend, who may call \
        pg_terminate_backend. Only a superuser can end a superuser's session";

    async fn identify(conn: &mut impl SqlConnection) -> Result<SqlSessionId, SqlQueryError> {
        let run = exact_time(SERVER_START_TIME);
        let start = exact_time("backend_start");
        let sql = format!(
            "SELECT pg_catalog.concat_ws(' ', pid, {start}, {run}, {DATABASE}) FROM {ACTIVITY}({OWN_PID})"
        );
        let rows = conn.query(&sql).await?;
        let identity = match rows
            .first()
            .map(|row| row.splitn(4, ' ').collect::<Vec<_>>())
            .as_deref()
        {
            Some(&[pid, start, run, database]) => pid
                .parse()
                .ok()
                .map(|pid| SqlSessionId::new(run.into(), pid, start.into()).in_database(database)),
            _ => None,
        };
        let identity = identity.ok_or_else(|| SqlQueryError::because(NOT_LISTED))?;
        match conn.greeting().0.is_none_or(|pid| pid == identity.id) {
            true => Ok(identity),
            false => Err(SqlQueryError::because(BEHIND_POOLER)),
        }
    }

    async fn missing_rights(conn: &mut impl SqlConnection) -> Result<Vec<String>, SqlQueryError> {
        conn.query(MISSING_RIGHTS).await
    }

    async fn end(
        conn: &mut impl SqlConnection,
        _own: &SqlSessionId,
        sessions: &[&SqlSessionId],
    ) -> Result<Vec<ProbeFinding>, SqlQueryError> {
        let start = exact_time("backend_start");
        let run = exact_time(SERVER_START_TIME);
        // A pooler may send each statement to another server, so the query itself checks the server's start time.
        let recorded = sessions.first().map(|it| hex_digits(&it.run)).unwrap_or_default();
        let pids = sessions.iter().fold(String::from(OWN_PID), |mut pids, session| {
            let _infallible = write!(pids, ", {}", session.id);
            pids
        });
        let sql = format!(
            "SELECT pg_catalog.concat(pid, ' ', {start}) FROM {ACTIVITY}(NULL) WHERE pid {EQUALS} ANY (ARRAY[{pids}]) \
             AND {run} {EQUALS} '{recorded}'"
        );
        let rows = conn.query(&sql).await?;
        // The connection's own session must be there.
        if rows.is_empty() {
            return Err(SqlQueryError::because(NOT_LISTED));
        }
        let mut findings = Vec::new();
        for session in sessions {
            let prefix = format!("{} ", session.id);
            findings.push(match rows.iter().find_map(|row| row.strip_prefix(&prefix)) {
                Some("") => ProbeFinding::Unprovable(HIDDEN.into()),
                Some(start) if start == session.start => terminate(conn, session).await?,
                Some(_) | None => ProbeFinding::Gone,
            });
        }
        Ok(findings)
    }
}

/// Terminates the session. It still counts as alive, because the response says only that the signal was sent.
async fn terminate(
    conn: &mut impl SqlConnection,
    session: &SqlSessionId,
) -> Result<ProbeFinding, SqlQueryError> {
    let pid = session.id;
    let start = exact_time("backend_start");
    let recorded = hex_digits(&session.start);
    let sql = format!(
        "SELECT pg_catalog.pg_terminate_backend(pid) FROM {ACTIVITY}({pid}) WHERE {start} {EQUALS} '{recorded}'"
    );
    match conn.query(&sql).await {
        Ok(_) => {}
        Err(SqlQueryError::Error { text, .. }) => {
            paced!(warn, pid, error = %text, "an old session could not be ended, and new holders wait for its end; end it with pg_terminate_backend, and grant pg_signal_backend to upstream.username");
        }
        Err(broken) => return Err(broken),
    }
    Ok(ProbeFinding::Alive)
}

/// A recorded time, without anything that could end a literal.
fn hex_digits(time: &str) -> String {
    time.chars().filter(char::is_ascii_hexdigit).collect()
}

/// A time as a text that no setting changes.
fn exact_time(time: &str) -> String {
    format!("pg_catalog.encode(pg_catalog.timestamptz_send({time}), 'hex')")
}

/// A client's connection to the server, which the gate borrows for its own queries while the server is idle. The
/// conversation doesn't learn of these queries, because they leave the session as it was.
pub(super) struct BorrowedPostgresConn<'a> {
    server: &'a mut UpstreamConn,
    /// This many bytes at the front of the server's inbox are for the client.
    response_len: usize,
    /// `None` if the connection is not free.
    position: Option<SessionPosition<'a>>,
}

/// The session's position relative to its transaction. It decides how a query of the gate can run and leave no trace.
#[derive(Clone, Copy)]
enum SessionPosition<'a> {
    /// The client has sent no statement yet. The login has named this process id.
    Login(u64),
    Outside,
    /// The transaction has read something, so another statement fixes neither its snapshot nor its isolation level.
    Reading,
    /// The transaction has only set these values. The gate begins it again, so that it doesn't keep the snapshot of the
    /// gate's query.
    Beginning(&'a [(Vec<u8>, Vec<u8>)]),
    /// The transaction is about to be rolled back, and may have failed. An empty one takes its place.
    Refused,
}

impl<'a> BorrowedPostgresConn<'a> {
    pub(crate) fn at_login(server: &'a mut UpstreamConn, pid: u64) -> Self {
        BorrowedPostgresConn {
            server,
            response_len: 0,
            position: Some(SessionPosition::Login(pid)),
        }
    }

    /// `status` is that of the last ReadyForQuery.
    pub(crate) fn after_cancel(server: &'a mut UpstreamConn, response_len: usize, status: u8) -> Self {
        BorrowedPostgresConn {
            server,
            response_len,
            position: Some(if status == b'I' {
                SessionPosition::Outside
            } else {
                SessionPosition::Refused
            }),
        }
    }

    /// Also returns the session's holder, and the connection to its client.
    pub(crate) fn of<'k>(
        session: &'a mut SqlSession<'k, Postgres>,
        transaction: Option<&'a SqlTransaction>,
    ) -> (Self, &'a mut SqlHolder<'k, Postgres>, &'a NetStream) {
        let is_at_rest = session.is_server_at_rest();
        let link = &mut session.link;
        let is_plain = |(name, value): &(Vec<u8>, Vec<u8>)| {
            name.iter().chain(value).all(|byte| !b"\0\"$".contains(byte))
        };
        let position = match (
            link.conversation.status(),
            transaction.map(SqlTransaction::restart_loss),
        ) {
            (b'I', _) => Some(SessionPosition::Outside),
            (b'T', Some((RestartLoss::Read, _))) => Some(SessionPosition::Reading),
            (b'T', Some((RestartLoss::None, _))) => Some(SessionPosition::Beginning(&[])),
            (b'T', Some((RestartLoss::Presented, set))) if set.iter().all(is_plain) => {
                Some(SessionPosition::Beginning(set))
            }
            _ => None,
        };
        let borrowed = BorrowedPostgresConn {
            server: &mut link.server,
            response_len: session.answer_len,
            position: position.filter(|_| is_at_rest),
        };
        (borrowed, &mut session.holder, &link.client.stream)
    }
}

impl SqlConnection for BorrowedPostgresConn<'_> {
    async fn query(&mut self, sql: &str) -> Result<Vec<String>, SqlQueryError> {
        let position = self
            .position
            .ok_or_else(|| SqlQueryError::because("the connection is in use"))?;
        let batches = position.batches(sql);
        let kept = self.server.inbox.filled()[..self.response_len].to_vec();
        self.server.inbox.consume(kept.len());
        let mut reader = OwnResponseReader {
            server: self.server,
            kept,
        };
        send_server(reader.server, &batches.concat()).await?;
        let response = reader.read_rows().await;
        if batches.len() > 1
            && !matches!(response, Err(SqlQueryError::Broken(_)))
            && reader.read_rows().await.is_err()
        {
            let why = "the session could not be restored after a statement of fencegate";
            return Err(SqlSessionEnd::unreachable(why).into());
        }
        response
    }

    fn is_free(&self) -> bool {
        self.position.is_some()
    }

    fn address(&self) -> Option<IpAddr> {
        self.server.resolved_address()
    }

    fn greeting(&self) -> (Option<u64>, Option<&[u8]>) {
        match self.position {
            Some(SessionPosition::Login(pid)) => (Some(pid), None),
            _ => (None, None),
        }
    }
}

impl SessionPosition<'_> {
    /// The batch with the statement, and the one that undoes what it has done to the session, even if it fails.
    fn batches(self, sql: &str) -> Vec<Vec<u8>> {
        let inside = || batch(&["SAVEPOINT fencegate_proof", CLEAR_STATS_SNAPSHOT, OWN_ROLE, sql]);
        let back = "ROLLBACK TO fencegate_proof";
        match self {
            SessionPosition::Login(_) => vec![message(b'Q', format!("{OWN_ROLE}; {sql}\0").as_bytes())],
            SessionPosition::Outside => vec![
                batch(&["BEGIN ISOLATION LEVEL READ COMMITTED", OWN_ROLE, sql]),
                batch(&["COMMIT"]),
            ],
            SessionPosition::Refused => vec![batch(&["ROLLBACK", "BEGIN", OWN_ROLE, sql])],
            SessionPosition::Reading => vec![
                inside(),
                batch(&[back, "RELEASE fencegate_proof", CLEAR_STATS_SNAPSHOT]),
            ],
            SessionPosition::Beginning(values) => {
                let set = |(name, value): &(Vec<u8>, Vec<u8>)| {
                    let name = String::from_utf8_lossy(name);
                    let value = String::from_utf8_lossy(value);
                    format!("SET LOCAL \"{name}\" = $${value}$$")
                };
                // Roll back to the savepoint first, because a failed transaction would not chain its isolation level.
                let again = [back, "RELEASE fencegate_proof", "ROLLBACK AND CHAIN"].map(String::from);
                let all: Vec<String> = again.into_iter().chain(values.iter().map(set)).collect();
                vec![inside(), batch(&all)]
            }
        }
    }
}

/// Encodes statements in the extended protocol, under a name. A simple Query would drop the client's unnamed statement.
fn batch(statements: &[impl AsRef<str>]) -> Vec<u8> {
    let close = ["S", "P"].map(|kind| message(b'C', format!("{kind}{STATEMENT_NAME}\0").as_bytes()));
    // Close first, because an earlier batch that failed has left its statement and portal open.
    let mut batch = close.concat();
    for sql in statements {
        batch.extend(message(
            b'P',
            format!("{STATEMENT_NAME}\0{}\0\0\0", sql.as_ref()).as_bytes(),
        ));
        batch.extend(message(
            b'B',
            format!("{STATEMENT_NAME}\0{STATEMENT_NAME}\0\0\0\0\0\0\0").as_bytes(),
        ));
        batch.extend(message(b'E', format!("{STATEMENT_NAME}\0\0\0\0\0").as_bytes()));
        batch.extend(close.concat());
    }
    batch.extend(message(b'S', b""));
    batch
}

/// Reads the responses to the gate's statements. On drop, it puts the bytes for the client back into the inbox.
struct OwnResponseReader<'a> {
    server: &'a mut UpstreamConn,
    kept: Vec<u8>,
}

impl OwnResponseReader<'_> {
    /// The rows of one batch, without empty ones.
    async fn read_rows(&mut self) -> Result<Vec<String>, SqlQueryError> {
        let mut rows = Vec::new();
        let mut error = None;
        loop {
            match from_server(self.server).await? {
                (b'Z', _) => return error.map_or(Ok(rows), Err),
                // The number of columns and the length of the only one come first.
                (b'D', body) if body.len() > 6 => rows.push(String::from_utf8_lossy(&body[6..]).into_owned()),
                (b'E', body) => {
                    let mut fields = body.split(|byte| *byte == 0);
                    let text = fields.find_map(|field| field.strip_prefix(b"M"));
                    error = Some(SqlQueryError::because(String::from_utf8_lossy(
                        text.unwrap_or_default(),
                    )));
                }
                (kind, body) if is_async_message(&[kind]) => self.kept.extend(message(kind, &body)),
                _ => {}
            }
        }
    }
}

impl Drop for OwnResponseReader<'_> {
    fn drop(&mut self) {
        prepend_bytes(&mut self.server.inbox, &self.kept);
    }
}

const STATEMENT_NAME: &str = "fencegate_proof";
const ACTIVITY: &str = "pg_catalog.pg_stat_get_activity";
const SERVER_START_TIME: &str = "pg_catalog.pg_postmaster_start_time()";
const OWN_PID: &str = "pg_catalog.pg_backend_pid()";
const DATABASE: &str = "pg_catalog.current_database()";
const EQUALS: &str = "OPERATOR(pg_catalog.=)";
/// Refreshes the list of sessions. A transaction otherwise keeps the list that it has seen first.
const CLEAR_STATS_SNAPSHOT: &str = "SELECT pg_catalog.pg_stat_clear_snapshot()";
/// Undoes `SET ROLE`, because that role may not see the sessions of the user who has logged in.
const OWN_ROLE: &str = "SET LOCAL ROLE NONE";
const MISSING_RIGHTS: &str = "SELECT rolname::text FROM pg_catalog.pg_roles \
    WHERE rolname IN ('pg_read_all_stats', 'pg_signal_backend') AND NOT pg_catalog.pg_has_role(oid, 'USAGE') \
    UNION SELECT 'EXECUTE ON FUNCTION ' || proname FROM pg_catalog.pg_proc \
    WHERE proname IN ('pg_terminate_backend', 'pg_stat_get_activity', 'pg_postmaster_start_time') \
    AND pronamespace = 'pg_catalog'::regnamespace AND NOT pg_catalog.has_function_privilege(oid, 'EXECUTE') ORDER BY 1";
const NOT_LISTED: &str = "the server doesn't list its sessions as PostgreSQL does";
const HIDDEN: &str = "the old session belongs to another user; set upstream.username to a user with \
    pg_read_all_stats and pg_signal_backend";
