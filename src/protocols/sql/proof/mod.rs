//! Proof for PostgreSQL and MySQL. A session is *orphaned* if, after a lost response or a crash, its writes may still take
//! effect. The gate kills it at its server, and confirms that it is gone. That confirmation is the *proof*. Without proof,
//! a new lock holder has to wait for the configured time `settle_after`.
//!
//! The queries go over a [`SqlConnection`]. That is a connection of `upstream.username`, or the connection of a client
//! (`check.rs`). A server is asked only if it has not restarted since it had the session, and only its explicit statement
//! that the session is gone is proof. `remote.rs` finds the databases where even that proves nothing.
//!
//! The gate's queries add two round trips to a login to PostgreSQL, and four to MySQL; one less with `proof: false`.

mod ahead;
mod check;
mod remote;
mod servers;
mod trial;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::IpAddr;
use std::sync::Arc;

pub(crate) use self::check::{admit, check_new_orphans};
pub(crate) use self::remote::{identify, parts_after_cancel};
pub(crate) use self::servers::prove;
pub(crate) use self::trial::{try_login, try_rights};
use super::DatabaseDialect;
use super::connections::SqlSessionEnd;
pub(crate) use super::identity::{ProofState, SqlSessionId};
use crate::config::ProofCoverage;
use crate::decide::proof::{NoProofReason, OrphanedSession, ProbeFinding, StoreSession};
use crate::gate::upstream::PollError;

/// A connection on which the gate can run statements of its own.
pub(crate) trait SqlConnection: Send {
    /// Runs one statement. Returns the first column of each row.
    fn query(&mut self, sql: &str) -> impl Future<Output = Result<Vec<String>, SqlQueryError>> + Send;

    /// False if a statement of the gate would disturb the client at this moment.
    fn is_free(&self) -> bool {
        true
    }

    /// The session's number and the server's version, as far as the start of the connection has named them.
    fn greeting(&self) -> (Option<u64>, Option<&[u8]>) {
        (None, None)
    }

    /// The address that the server's name has led to, if this is a client's connection.
    fn address(&self) -> Option<IpAddr> {
        None
    }

    /// Removes the traces of the gate's statements.
    fn clear_traces(&mut self) -> impl Future<Output = Result<(), SqlSessionEnd>> + Send {
        async { Ok(()) }
    }

    /// Other work for the connection while its client waits at a fence.
    fn work_while_waiting(&mut self) -> impl Future<Output = Result<(), SqlSessionEnd>> + Send {
        async { Ok(()) }
    }
}

/// Why a query of the gate has failed.
#[derive(Debug)]
pub(crate) enum SqlQueryError {
    /// The connection can still be used. `code` is the number of MySQL's error, or else 0.
    Error { code: u16, text: String },
    /// The connection can't be used any more.
    Broken(SqlSessionEnd),
}

/// A dialect's queries about sessions.
pub(crate) trait SessionQueries: DatabaseDialect {
    /// The query for the *remote parts*: the extensions or engines through which a session can give work to another process
    /// or server. Every user may run it.
    const REMOTE_PARTS: &'static str;
    /// Whether the result of that query holds only for the connection's database.
    const HAS_PARTS_PER_DATABASE: bool;
    /// Whether a server can reuse a session's number without a restart. An identity then has a `start`.
    const REUSES_NUMBERS: bool;
    /// The hint for the operator if the gate may not end a session.
    const RIGHTS_HINT: &'static str;

    /// Queries the identity of the connection's own session.
    fn identify(
        conn: &mut impl SqlConnection,
    ) -> impl Future<Output = Result<SqlSessionId, SqlQueryError>> + Send;

    /// The rights that the connection's user lacks to end the sessions of other users.
    fn missing_rights(
        conn: &mut impl SqlConnection,
    ) -> impl Future<Output = Result<Vec<String>, SqlQueryError>> + Send;

    /// For a user who has these rights: whether the user can at least see the sessions that it still may not kill.
    fn sees_all(_conn: &mut impl SqlConnection) -> impl Future<Output = Result<bool, SqlQueryError>> + Send {
        async { Ok(true) }
    }

    /// Ends these sessions of the connection's server, and gives a finding for each. `own` is the connection's session.
    fn end(
        conn: &mut impl SqlConnection,
        own: &SqlSessionId,
        sessions: &[&SqlSessionId],
    ) -> impl Future<Output = Result<Vec<ProbeFinding>, SqlQueryError>> + Send;
}

impl SqlSessionId {
    pub(crate) fn new(run: String, id: u64, start: String) -> SqlSessionId {
        SqlSessionId {
            format: FORMAT,
            server: String::new(),
            address: None,
            run,
            instance: None,
            id,
            start,
            user: None,
            database: None,
            remote_parts: Vec::new(),
        }
    }

    pub(crate) fn in_database(self, name: &str) -> SqlSessionId {
        SqlSessionId {
            database: Some(name.to_owned()),
            ..self
        }
    }

    /// `None` for a session of another protocol, or a format of a later version.
    fn of<D: SessionQueries>(session: &StoreSession) -> Option<SqlSessionId> {
        let identity: SqlSessionId = serde_json::from_str(session.identity.as_ref()?).ok()?;
        let is_of_dialect = identity.start.is_empty() != D::REUSES_NUMBERS;
        (is_of_dialect && matches!(identity.format, FORMAT | FORMAT_UNCOVERED)).then_some(identity)
    }
}

impl SqlQueryError {
    pub(crate) fn because(why: impl Display) -> SqlQueryError {
        SqlQueryError::Error {
            code: 0,
            text: PollError::quoted(why),
        }
    }

    /// The reason, if the connection can still be used.
    fn into_reason(self) -> Result<Arc<str>, SqlSessionEnd> {
        match self {
            SqlQueryError::Error { text, .. } => Ok(text.into()),
            SqlQueryError::Broken(end) => Err(end),
        }
    }
}

impl From<SqlSessionEnd> for SqlQueryError {
    fn from(end: SqlSessionEnd) -> SqlQueryError {
        SqlQueryError::Broken(end)
    }
}

/// A finding for each orphan, from the server that `open` leads to.
async fn findings_at<D: SessionQueries, L: SqlConnection, F: Future<Output = Result<L, PollError>>>(
    open: impl Fn(Option<&str>) -> F,
    cover: &ProofCoverage,
    orphans: Vec<Arc<OrphanedSession>>,
) -> Vec<ProbeFinding> {
    let probing = async {
        let mut found = probe_as_own_user::<D, L>(open(None), cover, &orphans).await?;
        recheck_in_databases::<D, L, F>(open, cover, &orphans, &mut found).await?;
        Ok::<_, Arc<str>>(found)
    };
    match probing.await {
        Ok(found) => found.into_iter().flatten().collect(),
        Err(why) => vec![ProbeFinding::Unprovable(why.into()); orphans.len()],
    }
}

async fn probe_as_own_user<D: SessionQueries, L: SqlConnection>(
    opening: impl Future<Output = Result<L, PollError>>,
    cover: &ProofCoverage,
    orphans: &[Arc<OrphanedSession>],
) -> Result<Vec<Option<ProbeFinding>>, Arc<str>> {
    let opened = opening.await;
    let mut conn = opened.map_err(|why| format!("upstream.username can't log in: {why}"))?;
    let probing = async {
        let own = match D::identify(&mut conn).await {
            Ok(own) => Ok(own),
            Err(error) => Err(error.into_reason()?),
        };
        probe::<D>(&mut conn, &own, cover, orphans).await
    };
    probing.await.map_err(|_| BROKE.into())
}

/// Revokes the proof for a session if its database has gained a remote part ([`SessionQueries::REMOTE_PARTS`]) since
/// the session's login. If the gate's user may not log in to that database, the parts in the session's record count.
async fn recheck_in_databases<
    D: SessionQueries,
    L: SqlConnection,
    F: Future<Output = Result<L, PollError>>,
>(
    open: impl Fn(Option<&str>) -> F,
    cover: &ProofCoverage,
    orphans: &[Arc<OrphanedSession>],
    findings: &mut [Option<ProbeFinding>],
) -> Result<(), Arc<str>> {
    let mut gone: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for (at, orphan) in orphans.iter().enumerate() {
        let database = SqlSessionId::of::<D>(&orphan.session).and_then(|identity| identity.database);
        if let (Some(database), Some(ProbeFinding::Gone)) = (database, &findings[at]) {
            gone.entry(database).or_default().push(at);
        }
    }
    for (database, places) in gone {
        let Ok(mut conn) = open(Some(&database)).await else {
            continue;
        };
        let parts = remote::parts::<D>(&mut conn).await.map_err(|_| BROKE)?;
        if let Some(why) = cover.reason_if_uncovered(&parts) {
            for at in places {
                findings[at] = Some(ProbeFinding::Unprovable(NoProofReason::Uncovered(Arc::clone(
                    &why,
                ))));
            }
        }
    }
    Ok(())
}

/// Probes each orphan once, over a connection whose own session is `own`. `None` if the connection is not free for a query.
async fn probe<D: SessionQueries>(
    conn: &mut impl SqlConnection,
    own: &Result<SqlSessionId, Arc<str>>,
    cover: &ProofCoverage,
    orphans: &[Arc<OrphanedSession>],
) -> Result<Vec<Option<ProbeFinding>>, SqlSessionEnd> {
    let here = |orphan: &Arc<OrphanedSession>| -> Result<SqlSessionId, NoProofReason> {
        let own = own.as_ref().map_err(Arc::clone)?;
        let other = SqlSessionId::of::<D>(&orphan.session).ok_or(UNKNOWN)?;
        if !own.is_at_same_server(&other) {
            return Err(ELSEWHERE);
        }
        // A connection to another database has seen a remote part that this connection can't see.
        if let Some(ProbeFinding::Unprovable(why @ NoProofReason::Uncovered(_))) = orphan.finding()
            && other.database != own.database
            && other.format == FORMAT
        {
            return Err(why);
        }
        Ok(other)
    };
    let identities: Vec<_> = orphans.iter().map(here).collect();
    let sessions: Vec<&SqlSessionId> = identities.iter().flatten().collect();
    let mut found = Vec::new();
    if let Ok(own) = own
        && !sessions.is_empty()
        && conn.is_free()
    {
        found = match D::end(conn, own, &sessions).await {
            Ok(found) => found,
            Err(error) => vec![ProbeFinding::Unprovable(error.into_reason()?.into()); sessions.len()],
        };
        revoke_if_uncovered::<D>(conn, own.database.as_ref(), cover, &sessions, &mut found).await?;
        conn.clear_traces().await?;
    }
    let mut found = found.into_iter();
    let finding = |identity| match identity {
        Ok(_) => found.next(),
        Err(why) => Some(ProbeFinding::Unprovable(why)),
    };
    Ok(identities.into_iter().map(finding).collect())
}

/// Revokes the proof for the sessions whose work may go on after they are killed. `database` is the connection's.
async fn revoke_if_uncovered<D: SessionQueries>(
    conn: &mut impl SqlConnection,
    database: Option<&String>,
    cover: &ProofCoverage,
    sessions: &[&SqlSessionId],
    findings: &mut [ProbeFinding],
) -> Result<(), SqlSessionEnd> {
    let mut gap_here = None;
    for (session, finding) in sessions.iter().zip(findings) {
        let gap = match cover.reason_if_uncovered(&session.remote_parts) {
            _ if *finding != ProbeFinding::Gone => None,
            Some(why) => Some(NoProofReason::Uncovered(why)),
            None if D::HAS_PARTS_PER_DATABASE && session.database.is_none() => Some(NoProofReason::OldRecord),
            None if session.database.as_ref() != database => None,
            None => {
                if gap_here.is_none() {
                    gap_here = Some(cover.reason_if_uncovered(&remote::parts::<D>(conn).await?));
                }
                gap_here.clone().flatten().map(NoProofReason::Uncovered)
            }
        };
        if let Some(why) = gap {
            *finding = ProbeFinding::Unprovable(why);
        }
    }
    Ok(())
}

/// Why a connection is not the session that its login has named.
pub(crate) const BEHIND_POOLER: &str =
    "a pooler stands before the server, and gives its own numbers to sessions";
const UNKNOWN: NoProofReason =
    NoProofReason::Elsewhere("the record of the old session has an unknown format");
const ELSEWHERE: NoProofReason =
    NoProofReason::Elsewhere("the old session was on another server, or the server has been restarted");
const BROKE: &str = "the connection broke";
const FORMAT: u32 = 1;
/// The format for a session whose work may go on after it is killed. The kill is then no proof.
const FORMAT_UNCOVERED: u32 = 2;
