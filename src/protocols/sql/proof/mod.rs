//! Proof for databases: who a session is at its server, and how the gate ends an old one and sees that it is gone.
//!
//! The questions go over a [`SqlConnection`]. That is a connection of `upstream.username`, or the connection of a client
//! (`check.rs`). Only a server in the run that had the session is asked about it, and only its clear word that
//! the session is gone is proof. `remote.rs` finds the databases where even that is none.
//!
//! The gate's questions add two round trips to a login to PostgreSQL, and four to MySQL; one less with `proof: false`.

mod ahead;
mod check;
mod remote;
mod servers;
mod trial;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::IpAddr;
use std::sync::Arc;

pub(crate) use self::check::{admit, check_new_cases};
pub(crate) use self::remote::{identify, parts_after_cancel};
pub(crate) use self::servers::prove;
pub(crate) use self::trial::{try_login, try_rights};
use super::Dialect;
pub(crate) use super::identity::{Identity, ProofState};
use super::link::End;
use crate::config::Cover;
use crate::decide::proof::{Case, Finding, NoProof, Session};
use crate::gate::upstream::PollError;

/// A connection on which the gate can run statements of its own.
pub(crate) trait SqlConnection: Send {
    /// Runs one statement. Returns the first column of each row.
    fn ask(&mut self, sql: &str) -> impl Future<Output = Result<Vec<String>, Unanswered>> + Send;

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
    fn tidy(&mut self) -> impl Future<Output = Result<(), End>> + Send {
        async { Ok(()) }
    }

    /// Other work for the connection while its client waits at a fence.
    fn meanwhile(&mut self) -> impl Future<Output = Result<(), End>> + Send {
        async { Ok(()) }
    }
}

/// Why a question has no answer.
#[derive(Debug)]
pub(crate) enum Unanswered {
    /// The connection can still be used. `code` is the number of MySQL's error, or else 0.
    Error { code: u16, text: String },
    /// The connection can't be used any more.
    Broken(End),
}

/// A dialect's questions about sessions.
pub(crate) trait SessionQueries: Dialect {
    /// Asks for the names of the parts through which a session can give work to another process or server. Every user
    /// may run it.
    const REMOTE_PARTS: &'static str;
    /// Whether its answer holds only for the connection's database.
    const HAS_PARTS_PER_DATABASE: bool;
    /// Whether one run of a server can give a number to several sessions. An identity then has a `start`.
    const REUSES_NUMBERS: bool;
    /// The cure if the gate may not end a session.
    const RIGHTS: &'static str;

    /// Asks who the connection's own session is.
    fn identify(conn: &mut impl SqlConnection) -> impl Future<Output = Result<Identity, Unanswered>> + Send;

    /// The rights that the connection's user lacks to end the sessions of other users.
    fn missing_rights(
        conn: &mut impl SqlConnection,
    ) -> impl Future<Output = Result<Vec<String>, Unanswered>> + Send;

    /// For a user who has these rights: whether it sees the sessions that it still may not end.
    fn sees_all(_conn: &mut impl SqlConnection) -> impl Future<Output = Result<bool, Unanswered>> + Send {
        async { Ok(true) }
    }

    /// Ends these sessions of the connection's server, and gives a finding for each. `own` is the connection's session.
    fn end(
        conn: &mut impl SqlConnection,
        own: &Identity,
        sessions: &[&Identity],
    ) -> impl Future<Output = Result<Vec<Finding>, Unanswered>> + Send;
}

impl Identity {
    pub fn new(run: String, id: u64, start: String) -> Identity {
        Identity {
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

    pub fn in_database(self, name: &str) -> Identity {
        Identity {
            database: Some(name.to_owned()),
            ..self
        }
    }

    /// `None` for a session of another protocol, or a format of a later version.
    fn of<D: SessionQueries>(session: &Session) -> Option<Identity> {
        let identity: Identity = serde_json::from_str(session.identity.as_ref()?).ok()?;
        let is_of_dialect = identity.start.is_empty() != D::REUSES_NUMBERS;
        (is_of_dialect && matches!(identity.format, FORMAT | FORMAT_UNCOVERED)).then_some(identity)
    }
}

impl Unanswered {
    pub fn because(why: impl Display) -> Unanswered {
        Unanswered::Error {
            code: 0,
            text: PollError::quoted(why),
        }
    }

    /// The reason, if the connection can still be used.
    fn into_reason(self) -> Result<Arc<str>, End> {
        match self {
            Unanswered::Error { text, .. } => Ok(text.into()),
            Unanswered::Broken(end) => Err(end),
        }
    }
}

impl From<End> for Unanswered {
    fn from(end: End) -> Unanswered {
        Unanswered::Broken(end)
    }
}

/// A finding for each case, from the server that `open` leads to.
async fn findings_at<D: SessionQueries, L: SqlConnection, F: Future<Output = Result<L, PollError>>>(
    open: impl Fn(Option<&str>) -> F,
    cover: &Cover,
    cases: Vec<Arc<Case>>,
) -> Vec<Finding> {
    let looking = async {
        let mut found = look_alone::<D, L>(open(None), cover, &cases).await?;
        look_into_databases::<D, L, F>(open, cover, &cases, &mut found).await?;
        Ok::<_, Arc<str>>(found)
    };
    match looking.await {
        Ok(found) => found.into_iter().flatten().collect(),
        Err(why) => vec![Finding::Unprovable(why.into()); cases.len()],
    }
}

async fn look_alone<D: SessionQueries, L: SqlConnection>(
    opening: impl Future<Output = Result<L, PollError>>,
    cover: &Cover,
    cases: &[Arc<Case>],
) -> Result<Vec<Option<Finding>>, Arc<str>> {
    let opened = opening.await;
    let mut conn = opened.map_err(|why| format!("upstream.username can't log in: {why}"))?;
    let looking = async {
        let own = match D::identify(&mut conn).await {
            Ok(own) => Ok(own),
            Err(unanswered) => Err(unanswered.into_reason()?),
        };
        look::<D>(&mut conn, &own, cover, cases).await
    };
    looking.await.map_err(|_| BROKE.into())
}

/// Takes proof back if a session's database has got a part since the login. If the gate's user may not log in there,
/// the record counts.
async fn look_into_databases<
    D: SessionQueries,
    L: SqlConnection,
    F: Future<Output = Result<L, PollError>>,
>(
    open: impl Fn(Option<&str>) -> F,
    cover: &Cover,
    cases: &[Arc<Case>],
    findings: &mut [Option<Finding>],
) -> Result<(), Arc<str>> {
    let mut gone: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for (at, case) in cases.iter().enumerate() {
        let database = Identity::of::<D>(&case.session).and_then(|identity| identity.database);
        if let (Some(database), Some(Finding::Gone)) = (database, &findings[at]) {
            gone.entry(database).or_default().push(at);
        }
    }
    for (database, places) in gone {
        let Ok(mut conn) = open(Some(&database)).await else {
            continue;
        };
        let parts = remote::parts::<D>(&mut conn).await.map_err(|_| BROKE)?;
        if let Some(why) = cover.gap(&parts) {
            for at in places {
                findings[at] = Some(Finding::Unprovable(NoProof::Uncovered(Arc::clone(&why))));
            }
        }
    }
    Ok(())
}

/// One look at each case, over a connection whose own session is `own`. `None` if the connection is not free for a question.
async fn look<D: SessionQueries>(
    conn: &mut impl SqlConnection,
    own: &Result<Identity, Arc<str>>,
    cover: &Cover,
    cases: &[Arc<Case>],
) -> Result<Vec<Option<Finding>>, End> {
    let here = |case: &Arc<Case>| -> Result<Identity, NoProof> {
        let (own, other) = (
            own.as_ref().map_err(Arc::clone)?,
            Identity::of::<D>(&case.session).ok_or(UNKNOWN)?,
        );
        if !own.has_server_of(&other) {
            return Err(ELSEWHERE);
        }
        // Another connection has seen a part that this one can't see.
        if let Some(Finding::Unprovable(why @ NoProof::Uncovered(_))) = case.finding()
            && other.database != own.database
            && other.format == FORMAT
        {
            return Err(why);
        }
        Ok(other)
    };
    let identities: Vec<_> = cases.iter().map(here).collect();
    let sessions: Vec<&Identity> = identities.iter().flatten().collect();
    let mut found = Vec::new();
    if let Ok(own) = own
        && !sessions.is_empty()
        && conn.is_free()
    {
        found = match D::end(conn, own, &sessions).await {
            Ok(found) => found,
            Err(unanswered) => vec![Finding::Unprovable(unanswered.into_reason()?.into()); sessions.len()],
        };
        revoke_if_uncovered::<D>(conn, own.database.as_ref(), cover, &sessions, &mut found).await?;
        conn.tidy().await?;
    }
    let mut found = found.into_iter();
    let finding = |identity| match identity {
        Ok(_) => found.next(),
        Err(why) => Some(Finding::Unprovable(why)),
    };
    Ok(identities.into_iter().map(finding).collect())
}

/// Takes proof back for the sessions whose work may outlive them. `database` is that of the connection.
async fn revoke_if_uncovered<D: SessionQueries>(
    conn: &mut impl SqlConnection,
    database: Option<&String>,
    cover: &Cover,
    sessions: &[&Identity],
    findings: &mut [Finding],
) -> Result<(), End> {
    let mut gap_here = None;
    for (session, finding) in sessions.iter().zip(findings) {
        let gap = match cover.gap(&session.remote_parts) {
            _ if *finding != Finding::Gone => None,
            Some(why) => Some(NoProof::Uncovered(why)),
            None if D::HAS_PARTS_PER_DATABASE && session.database.is_none() => Some(NoProof::OldRecord),
            None if session.database.as_ref() != database => None,
            None => {
                if gap_here.is_none() {
                    gap_here = Some(cover.gap(&remote::parts::<D>(conn).await?));
                }
                gap_here.clone().flatten().map(NoProof::Uncovered)
            }
        };
        if let Some(why) = gap {
            *finding = Finding::Unprovable(why);
        }
    }
    Ok(())
}

/// Why a connection is not the session that its login has named.
pub(crate) const POOLER: &str = "a pooler stands before the server, and gives its own numbers to sessions";
const UNKNOWN: NoProof = NoProof::Elsewhere("the record of the old session has an unknown format");
const ELSEWHERE: NoProof =
    NoProof::Elsewhere("the old session was on another server, or the server has been restarted");
const BROKE: &str = "the connection broke";
const FORMAT: u32 = 1;
/// The same record, for a session whose work may outlive it. Gates before 0.7.0 would take its end for proof, and they
/// don't read this format.
const FORMAT_UNCOVERED: u32 = 2;
