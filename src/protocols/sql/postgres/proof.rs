//! Finds a session at a PostgreSQL server again, ends it, and sees that it is gone.
//!
//! A session is a process id and that process's start. Every user sees the ids of all sessions, so one that is
//! missing is gone. Its transaction has ended before that, because a process leaves the list only when it exits.
//! All names are qualified, because a client's connection has the client's `search_path`.

use std::fmt::Write;
use std::net::IpAddr;

use super::Postgres;
use super::authentication::from_server;
use crate::decide::proof::Finding;
use crate::gate::upstream::Conn;
use crate::net::Stream;
use crate::observe::paced;
use crate::protocols::sql::proof::{Identity, POOLER, SessionQueries, SqlConnection, Unanswered};
use crate::protocols::sql::transaction::{Trace, Transaction, put_before};
use crate::protocols::sql::{End, Holder, Session, send_server};
use crate::wire::postgres::{is_async_message, message};

impl SessionQueries for Postgres {
    /// All wrappers that have a server, except the one that only reads files, and the extensions that are known to
    /// wait for another process.
    const REMOTE_PARTS: &'static str = "SELECT fdwname FROM pg_catalog.pg_foreign_data_wrapper w, \
        pg_catalog.pg_foreign_server WHERE srvfdw OPERATOR(pg_catalog.=) w.oid AND fdwname OPERATOR(pg_catalog.<>) 'file_fdw' \
        UNION SELECT extname FROM pg_catalog.pg_extension WHERE extname OPERATOR(pg_catalog.=) \
        ANY ('{dblink,citus,pg_background,plproxy,plsh,http,aws_lambda,pg_duckdb,bdr}') ORDER BY 1";
    const HAS_PARTS_PER_DATABASE: bool = true;
    const REUSES_NUMBERS: bool = true;
    const RIGHTS: &'static str = "set upstream.username to a user with pg_read_all_stats and pg_signal_backend, who may call \
        pg_terminate_backend. Only a superuser can end a superuser's session";

    async fn identify(conn: &mut impl SqlConnection) -> Result<Identity, Unanswered> {
        let (run, start) = (exact(RUN), exact("backend_start"));
        let sql = format!(
            "SELECT pg_catalog.concat_ws(' ', pid, {start}, {run}, {DATABASE}) FROM {ACTIVITY}({OWN_PID})"
        );
        let rows = conn.ask(&sql).await?;
        let identity = match rows
            .first()
            .map(|row| row.splitn(4, ' ').collect::<Vec<_>>())
            .as_deref()
        {
            Some(&[pid, start, run, database]) => pid
                .parse()
                .ok()
                .map(|pid| Identity::new(run.into(), pid, start.into()).in_database(database)),
            _ => None,
        };
        let identity = identity.ok_or_else(|| Unanswered::because(NOT_LISTED))?;
        match conn.greeting().0.is_none_or(|pid| pid == identity.id) {
            true => Ok(identity),
            false => Err(Unanswered::because(POOLER)),
        }
    }

    async fn missing_rights(conn: &mut impl SqlConnection) -> Result<Vec<String>, Unanswered> {
        conn.ask(MISSING_RIGHTS).await
    }

    async fn end(
        conn: &mut impl SqlConnection,
        _own: &Identity,
        sessions: &[&Identity],
    ) -> Result<Vec<Finding>, Unanswered> {
        let (start, run) = (exact("backend_start"), exact(RUN));
        // A pooler may send each statement to another server.
        let recorded = sessions.first().map(|it| hex_digits(&it.run)).unwrap_or_default();
        let pids = sessions.iter().fold(String::from(OWN_PID), |mut pids, session| {
            let _infallible = write!(pids, ", {}", session.id);
            pids
        });
        let sql = format!(
            "SELECT pg_catalog.concat(pid, ' ', {start}) FROM {ACTIVITY}(NULL) WHERE pid {IS} ANY (ARRAY[{pids}]) \
             AND {run} {IS} '{recorded}'"
        );
        let rows = conn.ask(&sql).await?;
        // The connection's own session must be there.
        if rows.is_empty() {
            return Err(Unanswered::because(NOT_LISTED));
        }
        let mut findings = Vec::new();
        for session in sessions {
            let prefix = format!("{} ", session.id);
            findings.push(match rows.iter().find_map(|row| row.strip_prefix(&prefix)) {
                Some("") => Finding::Unprovable(HIDDEN.into()),
                Some(start) if start == session.start => terminate(conn, session).await?,
                Some(_) | None => Finding::Gone,
            });
        }
        Ok(findings)
    }
}

/// The answer says only that the signal was sent.
async fn terminate(conn: &mut impl SqlConnection, session: &Identity) -> Result<Finding, Unanswered> {
    let (pid, start) = (session.id, exact("backend_start"));
    let recorded = hex_digits(&session.start);
    let sql = format!(
        "SELECT pg_catalog.pg_terminate_backend(pid) FROM {ACTIVITY}({pid}) WHERE {start} {IS} '{recorded}'"
    );
    match conn.ask(&sql).await {
        Ok(_) => {}
        Err(Unanswered::Error { text, .. }) => {
            paced!(warn, pid, error = %text, "an old session could not be ended, and new holders wait for its end; end it with pg_terminate_backend, and grant pg_signal_backend to upstream.username");
        }
        Err(broken) => return Err(broken),
    }
    Ok(Finding::Alive)
}

/// A recorded time, without anything that could end a literal.
fn hex_digits(time: &str) -> String {
    time.chars().filter(char::is_ascii_hexdigit).collect()
}

/// A time as a text that no setting changes.
fn exact(time: &str) -> String {
    format!("pg_catalog.encode(pg_catalog.timestamptz_send({time}), 'hex')")
}

/// The connection of a client, while the server has nothing to do for it. The conversation doesn't learn of the
/// gate's statements, because they leave the session as it was.
pub(super) struct Borrowed<'a> {
    server: &'a mut Conn,
    /// So many bytes at the front of the server's inbox are for the client.
    answer_len: usize,
    /// `None` if the connection is not free.
    place: Option<Place<'a>>,
}

/// Where the session is, and so how a statement of the gate leaves no trace.
#[derive(Clone, Copy)]
enum Place<'a> {
    /// The client has sent no statement yet. The login has named this process id.
    Login(u64),
    Outside,
    /// The transaction has read something, so another statement fixes neither its snapshot nor its isolation level.
    Reading,
    /// The transaction has set nothing but these values. It begins again, and so loses the gate's snapshot.
    Beginning(&'a [(Vec<u8>, Vec<u8>)]),
    /// The transaction is about to be rolled back, and may have failed. An empty one takes its place.
    Refused,
}

impl<'a> Borrowed<'a> {
    pub fn at_login(server: &'a mut Conn, pid: u64) -> Self {
        Borrowed {
            server,
            answer_len: 0,
            place: Some(Place::Login(pid)),
        }
    }

    /// `status` is that of the last ReadyForQuery.
    pub fn after_cancel(server: &'a mut Conn, answer_len: usize, status: u8) -> Self {
        Borrowed {
            server,
            answer_len,
            place: Some(if status == b'I' {
                Place::Outside
            } else {
                Place::Refused
            }),
        }
    }

    /// Also returns the session's holder, and the connection to its client.
    pub fn of<'k>(
        session: &'a mut Session<'k, Postgres>,
        transaction: Option<&'a Transaction>,
    ) -> (Self, &'a mut Holder<'k, Postgres>, &'a Stream) {
        let is_at_rest = session.is_server_at_rest();
        let link = &mut session.link;
        let is_plain = |(name, value): &(Vec<u8>, Vec<u8>)| {
            name.iter().chain(value).all(|byte| !b"\0\"$".contains(byte))
        };
        let place = match (link.conversation.status(), transaction.map(Transaction::trace)) {
            (b'I', _) => Some(Place::Outside),
            (b'T', Some((Trace::Read, _))) => Some(Place::Reading),
            (b'T', Some((Trace::None, _))) => Some(Place::Beginning(&[])),
            (b'T', Some((Trace::Presented, set))) if set.iter().all(is_plain) => Some(Place::Beginning(set)),
            _ => None,
        };
        let borrowed = Borrowed {
            server: &mut link.server,
            answer_len: session.answer_len,
            place: place.filter(|_| is_at_rest),
        };
        (borrowed, &mut session.holder, &link.client.stream)
    }
}

impl SqlConnection for Borrowed<'_> {
    async fn ask(&mut self, sql: &str) -> Result<Vec<String>, Unanswered> {
        let place = self
            .place
            .ok_or_else(|| Unanswered::because("the connection is in use"))?;
        let batches = place.batches(sql);
        let kept = self.server.inbox.filled()[..self.answer_len].to_vec();
        self.server.inbox.consume(kept.len());
        let mut exchange = Exchange {
            server: self.server,
            kept,
        };
        send_server(exchange.server, &batches.concat()).await?;
        let answer = exchange.answer().await;
        if batches.len() > 1
            && !matches!(answer, Err(Unanswered::Broken(_)))
            && exchange.answer().await.is_err()
        {
            let why = "the session could not be restored after a statement of fencegate";
            return Err(End::unreachable(why).into());
        }
        answer
    }

    fn is_free(&self) -> bool {
        self.place.is_some()
    }

    fn address(&self) -> Option<IpAddr> {
        self.server.resolved_address()
    }

    fn greeting(&self) -> (Option<u64>, Option<&[u8]>) {
        match self.place {
            Some(Place::Login(pid)) => (Some(pid), None),
            _ => (None, None),
        }
    }
}

impl Place<'_> {
    /// The batch with the statement, and the one that undoes what it has done to the session, even if it fails.
    fn batches(self, sql: &str) -> Vec<Vec<u8>> {
        let inside = || batch(&["SAVEPOINT fencegate_proof", FRESH, OWN_ROLE, sql]);
        let back = "ROLLBACK TO fencegate_proof";
        match self {
            Place::Login(_) => vec![message(b'Q', format!("{OWN_ROLE}; {sql}\0").as_bytes())],
            Place::Outside => vec![
                batch(&["BEGIN ISOLATION LEVEL READ COMMITTED", OWN_ROLE, sql]),
                batch(&["COMMIT"]),
            ],
            Place::Refused => vec![batch(&["ROLLBACK", "BEGIN", OWN_ROLE, sql])],
            Place::Reading => vec![inside(), batch(&[back, "RELEASE fencegate_proof", FRESH])],
            Place::Beginning(values) => {
                let set = |(name, value): &(Vec<u8>, Vec<u8>)| {
                    let (name, value) = (String::from_utf8_lossy(name), String::from_utf8_lossy(value));
                    format!("SET LOCAL \"{name}\" = $${value}$$")
                };
                // A transaction that has failed would not pass its isolation level on.
                let again = [back, "RELEASE fencegate_proof", "ROLLBACK AND CHAIN"].map(String::from);
                let all: Vec<String> = again.into_iter().chain(values.iter().map(set)).collect();
                vec![inside(), batch(&all)]
            }
        }
    }
}

/// Statements that leave the client's unnamed statement alone. A Query would remove it.
fn batch(statements: &[impl AsRef<str>]) -> Vec<u8> {
    let close = ["S", "P"].map(|kind| message(b'C', format!("{kind}{NAME}\0").as_bytes()));
    // A batch that has failed has left its statement behind.
    let mut batch = close.concat();
    for sql in statements {
        batch.extend(message(
            b'P',
            format!("{NAME}\0{}\0\0\0", sql.as_ref()).as_bytes(),
        ));
        batch.extend(message(b'B', format!("{NAME}\0{NAME}\0\0\0\0\0\0\0").as_bytes()));
        batch.extend(message(b'E', format!("{NAME}\0\0\0\0\0").as_bytes()));
        batch.extend(close.concat());
    }
    batch.extend(message(b'S', b""));
    batch
}

/// Reads the answers to the gate's statements. When it is dropped, the relay gets what is for the client.
struct Exchange<'a> {
    server: &'a mut Conn,
    kept: Vec<u8>,
}

impl Exchange<'_> {
    /// The rows of one batch, without empty ones.
    async fn answer(&mut self) -> Result<Vec<String>, Unanswered> {
        let (mut rows, mut error) = (Vec::new(), None);
        loop {
            match from_server(self.server).await? {
                (b'Z', _) => return error.map_or(Ok(rows), Err),
                // The number of columns and the length of the only one come first.
                (b'D', body) if body.len() > 6 => rows.push(String::from_utf8_lossy(&body[6..]).into_owned()),
                (b'E', body) => {
                    let mut fields = body.split(|byte| *byte == 0);
                    let text = fields.find_map(|field| field.strip_prefix(b"M"));
                    error = Some(Unanswered::because(String::from_utf8_lossy(
                        text.unwrap_or_default(),
                    )));
                }
                (kind, body) if is_async_message(&[kind]) => self.kept.extend(message(kind, &body)),
                _ => {}
            }
        }
    }
}

impl Drop for Exchange<'_> {
    fn drop(&mut self) {
        put_before(&mut self.server.inbox, &self.kept);
    }
}

const NAME: &str = "fencegate_proof";
const ACTIVITY: &str = "pg_catalog.pg_stat_get_activity";
const RUN: &str = "pg_catalog.pg_postmaster_start_time()";
const OWN_PID: &str = "pg_catalog.pg_backend_pid()";
const DATABASE: &str = "pg_catalog.current_database()";
const IS: &str = "OPERATOR(pg_catalog.=)";
/// A transaction keeps the list of sessions that it has seen first.
const FRESH: &str = "SELECT pg_catalog.pg_stat_clear_snapshot()";
/// A role that the session has taken may not see the sessions of its own user.
const OWN_ROLE: &str = "SET LOCAL ROLE NONE";
const MISSING_RIGHTS: &str = "SELECT rolname::text FROM pg_catalog.pg_roles \
    WHERE rolname IN ('pg_read_all_stats', 'pg_signal_backend') AND NOT pg_catalog.pg_has_role(oid, 'USAGE') \
    UNION SELECT 'EXECUTE ON FUNCTION ' || proname FROM pg_catalog.pg_proc \
    WHERE proname IN ('pg_terminate_backend', 'pg_stat_get_activity', 'pg_postmaster_start_time') \
    AND pronamespace = 'pg_catalog'::regnamespace AND NOT pg_catalog.has_function_privilege(oid, 'EXECUTE') ORDER BY 1";
const NOT_LISTED: &str = "the server doesn't list its sessions as PostgreSQL does";
const HIDDEN: &str = "the old session belongs to another user; set upstream.username to a user with \
    pg_read_all_stats and pg_signal_backend";
