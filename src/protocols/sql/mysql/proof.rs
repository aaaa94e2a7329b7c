//! Kills an orphaned session at a MySQL or MariaDB server, and confirms that it is gone. A session is *orphaned* if,
//! after a lost response or a crash, its writes may still take effect. The confirmation is called *proof*. Without
//! proof, a new lock holder has to wait for the configured time `settle_after`.
//!
//! A session is identified by a number, which the server doesn't use again until it is restarted. A `KILL` that succeeds
//! proves nothing, and neither does the process list: it hides sessions from a user without `PROCESS`. But `KILL` searches
//! all sessions before it checks a right. So the proof is its error that there is no such session.

use std::net::IpAddr;
use std::time::Duration;

use tokio::time::sleep;

use super::Mysql;
use super::kill::{ServerRun, kill_overtaken};
use super::packets::PacketSequence;
use crate::decide::proof::{ProbeFinding, ResourceId};
use crate::gate::upstream::{PollError, UpstreamConn};
use crate::observe::paced;
use crate::protocols::sql::SqlSessionEnd;
use crate::protocols::sql::proof::{
    BEHIND_POOLER, SessionQueries, SqlConnection, SqlQueryError, SqlSessionId,
};
use crate::protocols::sql::transaction::prepend_bytes;
use crate::wire::mysql::{COM_PING, EOF, ERR, MysqlGreeting, OK, SessionCapabilities, first_column};

impl SessionQueries for Mysql {
    /// Lists the storage engines that may write to another server. It doesn't look at the tables, because a user doesn't
    /// see all tables that its triggers and routines can write.
    const REMOTE_PARTS: &'static str = "SELECT CAST(ENGINE AS BINARY) FROM information_schema.ENGINES \
        WHERE SUPPORT IN ('YES', 'DEFAULT') AND UPPER(ENGINE) NOT IN ('INNODB', 'MYISAM', 'MRG_MYISAM', 'ARIA', 'MEMORY', \
        'CSV', 'ARCHIVE', 'BLACKHOLE', 'SEQUENCE', 'PERFORMANCE_SCHEMA', 'ROCKSDB', 'TOKUDB', 'MROONGA', 'OQGRAPH', \
        'NDBINFO') ORDER BY 1 LIMIT 64";
    const HAS_PARTS_PER_DATABASE: bool = false;
    const REUSES_NUMBERS: bool = false;
    const RIGHTS_HINT: &'static str = "set upstream.username to a user with CONNECTION ADMIN and PROCESS";

    async fn identify(conn: &mut impl SqlConnection) -> Result<SqlSessionId, SqlQueryError> {
        // A run of the server is identified by its start time, in whole seconds. During its first second, a run could
        // be mistaken for the next one, so wait until that second is over.
        for _ in 0..15 {
            let rows = conn.query(IDENTITY).await?;
            let Some(said) = rows.first().and_then(|row| IdentityRow::parse(row)) else {
                break;
            };
            // Behind a pooler, the greeting has another session id, and a `KILL` would hit one of the pooler's own ids.
            let (id, version) = conn.greeting();
            if id.is_some_and(|id| id != said.id)
                || version.is_some_and(|it| !it.ends_with(said.version.as_bytes()))
            {
                return Err(SqlQueryError::because(BEHIND_POOLER));
            }
            if said.age > 0 {
                // `SET timestamp` changes both `now` and `age`, and can make the age wrap around.
                let run = format!(
                    "{}-{}",
                    said.now.wrapping_sub(said.age),
                    ResourceId::of(said.server)
                );
                return Ok(SqlSessionId {
                    instance: Some(said.instance.to_owned()),
                    user: Some(said.user.to_owned()),
                    ..SqlSessionId::new(run, said.id, String::new())
                });
            }
            sleep(Duration::from_millis(100)).await;
        }
        Err(SqlQueryError::because(
            "the server doesn't say when it has started",
        ))
    }

    async fn missing_rights(conn: &mut impl SqlConnection) -> Result<Vec<String>, SqlQueryError> {
        let missing = missing_right(conn, RIGHTS_TO_KILL).await?;
        Ok(Vec::from_iter(
            missing.map(|right| format!("{right}, PROCESS ON *.*")),
        ))
    }

    async fn sees_all(conn: &mut impl SqlConnection) -> Result<bool, SqlQueryError> {
        Ok(missing_right(conn, RIGHTS_FOR_SYSTEM_USERS).await?.is_none())
    }

    async fn end(
        conn: &mut impl SqlConnection,
        own: &SqlSessionId,
        sessions: &[&SqlSessionId],
    ) -> Result<Vec<ProbeFinding>, SqlQueryError> {
        let mut findings = Vec::new();
        for SqlSessionId { id, user, .. } in sessions {
            findings.push(match conn.query(&format!("KILL CONNECTION {id}")).await {
                Ok(_) => ProbeFinding::Alive,
                Err(SqlQueryError::Error {
                    code: NO_SUCH_THREAD, ..
                }) => ProbeFinding::Gone,
                // The session is in a trigger or routine of another definer. A later `KILL` succeeds once it is out.
                Err(SqlQueryError::Error {
                    code: KILL_DENIED, ..
                }) if user.is_some() && *user == own.user => ProbeFinding::Alive,
                Err(SqlQueryError::Error {
                    code: KILL_DENIED, ..
                }) => finding_without_kill_right(conn, *id).await?,
                Err(SqlQueryError::Error { text, .. }) => ProbeFinding::Unprovable(text.into()),
                Err(broken) => return Err(broken),
            });
        }
        Ok(findings)
    }
}

/// `query` lists rights of which any one is enough. Returns the first of them, if the user has none.
/// `SHOW GRANTS` includes the rights of the active roles.
async fn missing_right(conn: &mut impl SqlConnection, query: &str) -> Result<Option<String>, SqlQueryError> {
    let sufficient = conn.query(query).await?.concat();
    let grants = conn.query("SHOW GRANTS").await?;
    let global = grants
        .iter()
        .filter_map(|grant| grant.strip_prefix("GRANT ")?.split_once(" ON *.* TO "));
    let mut granted = global.flat_map(|(rights, _)| rights.split(',')).map(str::trim);
    let has_one = granted.any(|right| sufficient.split(',').any(|it| it == right));
    let usual = sufficient
        .split(',')
        .next()
        .filter(|it| !it.is_empty() && !has_one);
    Ok(usual.map(str::to_owned))
}

/// The finding for a session that this user may not kill. If the user can see it, new holders wait for its end.
async fn finding_without_kill_right(
    conn: &mut impl SqlConnection,
    id: u64,
) -> Result<ProbeFinding, SqlQueryError> {
    let sql =
        format!("SELECT CAST(ID AS BINARY) FROM information_schema.PROCESSLIST WHERE ID = {id} LIMIT 1");
    match conn.query(&sql).await {
        Ok(rows) if !rows.is_empty() => {
            paced!(
                warn,
                id,
                "an old session could not be ended, and new holders wait for its end; end it with KILL, and grant CONNECTION ADMIN to upstream.username"
            );
            Ok(ProbeFinding::Alive)
        }
        Ok(_) | Err(SqlQueryError::Error { .. }) => Ok(ProbeFinding::Unprovable(NO_RIGHT.into())),
        Err(broken) => Err(broken),
    }
}

/// The response to [`IDENTITY`]. The times are seconds.
struct IdentityRow<'a> {
    id: u64,
    now: u64,
    age: u64,
    instance: &'a str,
    user: &'a str,
    version: &'a str,
    server: &'a str,
}

impl IdentityRow<'_> {
    fn parse(row: &str) -> Option<IdentityRow<'_>> {
        let mut parts = row.splitn(7, '|');
        Some(IdentityRow {
            id: parts.next()?.parse().ok()?,
            now: parts.next()?.parse().ok()?,
            age: parts.next()?.parse().ok()?,
            instance: parts.next()?,
            user: parts.next()?,
            version: parts.next()?,
            server: parts.next()?,
        })
    }
}

/// A client's connection to the server, which the gate borrows for its own queries between two of the client's commands.
pub(super) struct BorrowedMysqlConn<'a> {
    pub(crate) server: &'a mut UpstreamConn,
    pub(crate) at: &'a ServerRun,
    pub(crate) terms: &'a SessionCapabilities,
    /// Only during the first login.
    pub(crate) greeting: Option<&'a MysqlGreeting>,
    /// The server is idle, so the gate may send its queries.
    pub(crate) is_free: bool,
}

impl SqlConnection for BorrowedMysqlConn<'_> {
    async fn query(&mut self, sql: &str) -> Result<Vec<String>, SqlQueryError> {
        let mut packets = PacketSequence::default();
        packets.send_server(self.server, &self.terms.query(sql)).await?;
        let mut rows = Vec::new();
        let mut before_rows = None;
        loop {
            let packet = packets.read_server(self.server).await?;
            before_rows = match (before_rows, &packet[..]) {
                (_, [ERR, low, high, text @ ..]) => {
                    let text = text
                        .strip_prefix(b"#")
                        .and_then(|rest| rest.get(5..))
                        .unwrap_or(text);
                    return Err(SqlQueryError::Error {
                        code: u16::from_le_bytes([*low, *high]),
                        text: PollError::quoted(String::from_utf8_lossy(text)),
                    });
                }
                (None, [OK, ..]) | (Some(0), [EOF, ..]) => return Ok(rows),
                (None, [1]) => Some(1 + u8::from(self.terms.has_eof_packets())),
                (None, _) => return Err(SqlSessionEnd::unreachable("it doesn't answer like MySQL").into()),
                (Some(0), row) => {
                    rows.extend(first_column(row).map(|text| String::from_utf8_lossy(text).into_owned()));
                    Some(0)
                }
                (Some(left), _) => Some(left - 1),
            };
        }
    }

    fn is_free(&self) -> bool {
        self.is_free
    }

    fn greeting(&self) -> (Option<u64>, Option<&[u8]>) {
        self.greeting.map(|it| (it.connection_id, it.version())).unzip()
    }

    fn address(&self) -> Option<IpAddr> {
        self.server.resolved_address()
    }

    /// A statement with a table clears the warnings, and this one also `FOUND_ROWS()`. A ping clears `ROW_COUNT()`.
    async fn clear_traces(&mut self) -> Result<(), SqlSessionEnd> {
        if let Err(SqlQueryError::Broken(end)) =
            self.query("SELECT 1 FROM (SELECT 1) AS fencegate LIMIT 0").await
        {
            return Err(end);
        }
        PacketSequence::round_trip(self.server, &[COM_PING])
            .await
            .map(drop)
    }

    async fn work_while_waiting(&mut self) -> Result<(), SqlSessionEnd> {
        match self.is_free {
            true => kill_overtaken(self.at, self.server, self.terms).await,
            false => Ok(()),
        }
    }
}

/// Keeps the client's responses out of the server's inbox, until it is dropped.
pub(super) struct InboxStash<'a> {
    pub(crate) server: &'a mut UpstreamConn,
    responses: Vec<u8>,
}

impl<'a> InboxStash<'a> {
    pub(crate) fn new(server: &'a mut UpstreamConn, response_len: usize) -> Self {
        let responses = server.inbox.filled()[..response_len].to_vec();
        server.inbox.consume(response_len);
        InboxStash { server, responses }
    }
}

impl Drop for InboxStash<'_> {
    fn drop(&mut self) {
        prepend_bytes(&mut self.server.inbox, &self.responses);
    }
}

/// Asks for the identity of the session and its server. Within one statement, the time and `Uptime` come from the same
/// reading of the clock. MySQL and MariaDB each skip the other's versioned comments.
///
/// Copies of a server in containers can have the same names, and start in the same second. So the end of a UUID counts
/// too, which is the host's hardware address. A random number precedes that address. MariaDB keeps the number for a
/// whole run, but MySQL only until the clock is set back.
const IDENTITY: &str = "SELECT CAST(CONVERT(CONCAT_WS('|', CONNECTION_ID(), UNIX_TIMESTAMP(), VARIABLE_VALUE, \
    RIGHT(UUID(), 12 /*M! + 5 */), HEX(SUBSTRING_INDEX(USER(), '@', 1)), \
    @@version, @@hostname, @@port, @@global.server_id, @@datadir /*!50700 , @@server_uuid */) USING utf8mb4) AS BINARY) \
    FROM /*M! information_schema.GLOBAL_STATUS */ /*!50700 performance_schema.global_status */ \
    WHERE VARIABLE_NAME = 'Uptime' LIMIT 1";
/// Lists the privileges of which each lets a user kill the sessions of others. Since MariaDB 11.0.1, `SUPER` doesn't.
const RIGHTS_TO_KILL: &str = "SELECT CONCAT_WS(',', /*M!100502 'CONNECTION ADMIN', */ /*!80000 'CONNECTION_ADMIN', */ \
    IF(1 /*M!110001 - 1 */, 'SUPER', NULL), 'ALL PRIVILEGES')";
/// Since MySQL 8.0.16, a user needs one of these privileges to kill or see the session of a user with `SYSTEM_USER`.
const RIGHTS_FOR_SYSTEM_USERS: &str = "SELECT CONCAT('' /*!80016 , 'PROCESS,SYSTEM_USER,ALL PRIVILEGES' */)";
const NO_RIGHT: &str =
    "the old session belongs to another user; set upstream.username to a user with CONNECTION ADMIN";
/// The errors of `KILL`: there is no such session, and the user may not kill it.
const NO_SUCH_THREAD: u16 = 1094;
const KILL_DENIED: u16 = 1095;
