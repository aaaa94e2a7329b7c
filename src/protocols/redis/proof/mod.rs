//! Kills orphaned sessions at their Redis server, and confirms that they are gone. A session is *orphaned* if, after a
//! lost reply or a crash, its writes may still take effect. The confirmation is called *proof*. Without proof, a new
//! lock holder has to wait for the configured time `settle_after`.
//!
//! A server runs one command at a time. So when it says that it has no client with an id, no command of that client
//! runs, and none will. Only the server process (`run_id`) that gave out the id is asked to kill it. `modules.rs` finds the
//! servers at which a command can outlive its client.

mod capabilities;
mod client_logins;
pub(super) mod identity;
pub(super) mod modules;
mod own_login;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::Instant;

pub(super) use self::capabilities::{CapabilityCache, IdentityRights, ServerCapabilities};
use self::client_logins::OptionalUser;
pub(super) use self::client_logins::SharedClientLogin;
use self::identity::{CLIENT_ID, RedisSessionId, client_id};
use self::modules::{ENTERPRISE, HELLO, MODULE_LIST, modules, modules_or_unlisted, other_product};
pub(super) use self::own_login::try_login;
use super::own_connection::{OwnRedisUser, connect, log_in};
use super::run_id::{INFO, run_id};
use super::settings::RedisSettings;
use crate::clients::redis::{NoReplyError, RedisClientConnection};
use crate::config::{ListenerConfig, ProofCoverage, UpstreamConfig, UpstreamCredentials, UpstreamUrl};
use crate::decide::proof::{NoProofReason, OrphanedSession, ProbeFinding, StoreSession};
use crate::gate::upstream::{PollError, ProbeTarget, RecordedAddress, SessionProber, UpstreamRoute};
use crate::wire::resp::RespValue;

/// Kills these orphaned sessions, and returns a finding for each.
pub(super) async fn prove(
    listener: &ListenerConfig,
    route: Option<&Arc<UpstreamRoute>>,
    settings: &RedisSettings,
    orphans: &[Arc<OrphanedSession>],
) -> Vec<ProbeFinding> {
    let deadline = Instant::now() + CHECK_MAX;
    let upstream = &listener.upstream;
    let logins = logins(listener, settings);
    let cover = settings.cover();
    let present = route.and_then(|route| route.server());
    let mut findings = vec![UNREADABLE; orphans.len()];
    let mut servers = by_server(upstream, present.as_ref(), orphans);
    servers.sort_by_key(|(server, _)| *server != present);
    for (server, sessions) in servers {
        let Some(server) = server else {
            for target in sessions {
                findings[target.index] = unprovable("the Sentinels name no primary");
            }
            continue;
        };
        // A primary that was replaced may be frozen or busy for ever, and must not hold up the new one.
        let is_former = present.as_ref().is_some_and(|present| *present != server);
        let deadline = match is_former {
            true => deadline.min(Instant::now() + FORMER_CHECK_MAX),
            false => deadline,
        };
        let server = match upstream.url.has_several_servers() {
            true => upstream.at(&server),
            false => upstream.clone(),
        };
        let prober = SessionProber {
            server: &server,
            route,
            deadline,
            timeout_reason: "the session's server doesn't answer",
        };
        let addresses: Vec<_> = sessions.iter().map(|session| session.address).collect();
        let query = |visit: ProbeTarget| {
            let own = visit.indexes.iter().map(|at| &sessions[*at]).collect();
            let is_former = is_former || visit.is_former;
            findings_at(ProbeTarget { is_former, ..visit }, &logins, &cover, own)
        };
        let found = prober.probe(&addresses, query).await;
        for (target, finding) in sessions.iter().zip(found) {
            // A server that answers too slowly for a whole check may be busy with this session's pipeline.
            let is_busy = finding.is_inconclusive() && target.is_being_checked.load(Relaxed);
            findings[target.index] = if is_busy { ProbeFinding::Alive } else { finding };
        }
    }
    findings
}

/// An orphaned session that is to be killed.
struct OrphanTarget {
    /// Its index in the list of orphans.
    index: usize,
    id: RedisSessionId,
    address: Option<RecordedAddress>,
    /// See [`OrphanedSession::is_expected_at`].
    is_expected: bool,
    /// True while the check runs, once the server has reported the `run_id` of this session.
    is_being_checked: AtomicBool,
}

/// Kills these sessions at the server of `visit`, and returns a finding for each.
async fn findings_at(
    visit: ProbeTarget,
    logins: &[OptionalUser],
    cover: &ProofCoverage,
    sessions: Vec<&OrphanTarget>,
) -> Vec<ProbeFinding> {
    let for_all = |finding| vec![finding; sessions.len()];
    let ids: Vec<_> = sessions.iter().map(|target| target.id.clone()).collect();
    let if_busy = |target: &&OrphanTarget| match target.is_expected {
        true => ProbeFinding::Alive,
        false => unprovable("it is busy with a script"),
    };
    let on_run_id = |run_id: &str| {
        for target in sessions.iter().filter(|target| target.id.run_id == run_id) {
            target.is_being_checked.store(!visit.is_former, Relaxed);
        }
    };
    let checked = kill_with_any_login(&visit.server, logins, cover, &ids, on_run_id).await;
    for target in &sessions {
        target.is_being_checked.store(false, Relaxed);
    }
    match checked {
        Ok(found) => found,
        // The script may be the old session's, and the server doesn't say.
        Err(KillSessionsError::Busy) if !visit.is_former => sessions.iter().map(if_busy).collect(),
        Err(KillSessionsError::Busy) => for_all(unprovable("the former primary is busy with a script")),
        Err(KillSessionsError::Rights) => for_all(unprovable(NO_RIGHTS)),
        Err(KillSessionsError::Other(why)) => for_all(unprovable(&why)),
    }
}

/// Tests whether the gate may kill sessions at the server of this session. It kills an id that no client has.
pub(super) async fn try_rights(
    listener: &ListenerConfig,
    route: Option<&Arc<UpstreamRoute>>,
    settings: &RedisSettings,
    mut session: RedisSessionId,
) -> Option<ProbeFinding> {
    session.id = i64::MAX;
    let orphan = OrphanedSession::unregistered(StoreSession {
        upstream: listener.upstream.to_string().into(),
        identity: Some(session.text().into()),
    });
    prove(listener, route, settings, &[orphan]).await.pop()
}

/// Whether the orphan is a Redis session that was recorded under another URL than this upstream's.
pub(super) fn is_of_other_url(upstream: &UpstreamConfig, orphan: &OrphanedSession) -> bool {
    *orphan.session.upstream != upstream.to_string() && session_of(orphan).is_some()
}

fn session_of(orphan: &OrphanedSession) -> Option<RedisSessionId> {
    RedisSessionId::parse(orphan.session.identity.as_deref()?)
}

/// Groups the sessions by the server to ask. The gate sends its password there, so it uses the server in a session's
/// record only if the same Sentinels have named that server.
fn by_server(
    upstream: &UpstreamConfig,
    primary: Option<&UpstreamUrl>,
    orphans: &[Arc<OrphanedSession>],
) -> Vec<(Option<UpstreamUrl>, Vec<OrphanTarget>)> {
    let url = upstream.to_string();
    let mut servers: Vec<(Option<UpstreamUrl>, Vec<_>)> = Vec::new();
    for (index, orphan) in orphans.iter().enumerate() {
        let Some(id) = session_of(orphan) else { continue };
        let is_of_this_name = *orphan.session.upstream == url;
        let server = match (upstream.url.has_several_servers(), is_of_this_name) {
            (false, _) => Some(upstream.url.clone()),
            (true, true) => id.server(),
            (true, false) => primary.cloned(),
        };
        let target = OrphanTarget {
            index,
            address: id.address().map(|address| RecordedAddress {
                address,
                has_same_host_name: is_of_this_name,
            }),
            is_expected: orphan.is_expected_at(&url),
            is_being_checked: AtomicBool::new(false),
            id,
        };
        match servers.iter_mut().find(|(known, _)| *known == server) {
            Some((_, sessions)) => sessions.push(target),
            None => servers.push((server, vec![target])),
        }
    }
    servers
}

/// The gate's own users, and then those of waiting clients.
fn logins(listener: &ListenerConfig, settings: &RedisSettings) -> Vec<OptionalUser> {
    let mut logins = vec![OwnRedisUser::of(listener, settings).current()];
    let shared = settings.credentials().map(UpstreamCredentials::current);
    for login in shared
        .map(Some)
        .into_iter()
        .chain(client_logins::available(&listener.upstream.url))
    {
        if logins.len() < LOGINS_MAX && !logins.contains(&login) {
            logins.push(login);
        }
    }
    logins
}

/// Why a server has said nothing about the sessions.
enum KillSessionsError {
    Rights,
    Busy,
    Other(String),
}

impl From<PollError> for KillSessionsError {
    fn from(error: PollError) -> KillSessionsError {
        match error {
            PollError::Down => {
                KillSessionsError::Other("nothing listens at the address of the session's server".into())
            }
            PollError::Refused(_) => KillSessionsError::Rights,
            PollError::NoResponse(why) | PollError::UserLimit(why) => {
                KillSessionsError::Other(format!("the session's server can't be asked: {why}"))
            }
        }
    }
}

impl From<NoReplyError> for KillSessionsError {
    fn from(error: NoReplyError) -> KillSessionsError {
        PollError::from(error).into()
    }
}

impl KillSessionsError {
    /// The error for an unexpected reply to the command `query`.
    fn of(query: &str, reply: &RespValue) -> KillSessionsError {
        if reply.has_code("BUSY") {
            return KillSessionsError::Busy;
        }
        if reply.has_code("NOPERM") || reply.has_code("NOAUTH") {
            return KillSessionsError::Rights;
        }
        KillSessionsError::Other(match reply {
            RespValue::Error(text) => {
                // Keep only the first clause of the error, because the rest may repeat the session's id.
                let text = text
                    .split(|byte| matches!(byte, b',' | b'.'))
                    .next()
                    .unwrap_or_default();
                format!(
                    "it refuses {query}: {}",
                    text[..text.len().min(100)].escape_ascii()
                )
            }
            _ => {
                format!("it doesn't answer {query} like Redis; behind a proxy, set upstream.proof: false")
            }
        })
    }
}

async fn kill_with_any_login(
    server: &UpstreamConfig,
    logins: &[OptionalUser],
    cover: &ProofCoverage,
    sessions: &[RedisSessionId],
    on_run_id: impl Fn(&str),
) -> Result<Vec<ProbeFinding>, KillSessionsError> {
    for login in logins {
        match check(server, login, cover, sessions, &on_run_id).await {
            Err(KillSessionsError::Rights) => {}
            checked => return checked,
        }
    }
    Err(KillSessionsError::Rights)
}

/// Kills the sessions with this login. All commands use one connection, so the server that has reported its `run_id` is
/// the one that gets the kills.
async fn check(
    server: &UpstreamConfig,
    login: &OptionalUser,
    cover: &ProofCoverage,
    sessions: &[RedisSessionId],
    on_run_id: impl Fn(&str),
) -> Result<Vec<ProbeFinding>, KillSessionsError> {
    let mut conn = connect(server).await?;
    if let Some(user) = login {
        log_in(&mut conn, user, "upstream.username").await?;
    }
    let info = conn.request(INFO).await?;
    let run_id = run_id(&info).ok_or_else(|| KillSessionsError::of("INFO", &info))?;
    on_run_id(&run_id);
    let mut parts = Vec::from_iter(other_product(&info));
    // Each proxy of Redis Enterprise numbers its own clients, so a kill could hit the wrong client.
    if let Some(why) = cover
        .reason_if_uncovered(&parts)
        .filter(|_| parts == [ENTERPRISE])
    {
        let finding = |session: &RedisSessionId| match session.run_id == run_id {
            true => ProbeFinding::Unprovable(NoProofReason::Uncovered(Arc::clone(&why))),
            false => OTHER_RUN,
        };
        return Ok(sessions.iter().map(finding).collect());
    }
    let own_id = client_id(&conn.request(CLIENT_ID).await?);
    let early_finding =
        |session: &RedisSessionId| match (session.run_id == run_id, Some(session.id) == own_id) {
            (false, _) => Some(OTHER_RUN),
            (true, true) => Some(unprovable(SHARED_BY_PROXY)),
            (true, false) => None,
        };
    let mut findings = Vec::with_capacity(sessions.len());
    for sessions in sessions.chunks(KILLS_MAX) {
        let own = sessions.iter().filter(|session| early_finding(session).is_none());
        let ids: Vec<String> = own.map(|session| session.id.to_string()).collect();
        let kills = ids
            .iter()
            .map(|id| ["CLIENT", "KILL", "ID", id].map(str::as_bytes));
        let kills: Vec<[&[u8]; 4]> = kills.collect();
        // A server may close a client later than it answers. So only a second kill that finds nobody is proof.
        let twice: Vec<&[&[u8]]> = kills.iter().flat_map(|kill| [&kill[..]; 2]).collect();
        conn.send(&twice).await?;
        for session in sessions {
            findings.push(match early_finding(session) {
                Some(finding) => (finding, false),
                None => read_kills(&mut conn).await?,
            });
        }
    }
    // List the modules after the kills. Until it is killed, a session could call a module that was just loaded.
    parts.extend(match modules(&conn.request(HELLO).await?) {
        Some(names) => names,
        None => modules_or_unlisted(&conn.request(MODULE_LIST).await?),
    });
    let gap = cover.reason_if_uncovered(&parts);
    let weighed = findings.into_iter().map(|found| match (found, &gap) {
        // The session's last command may have begun just now, so `settle_after` has to count from here.
        ((ProbeFinding::Gone, true), Some(_)) => ProbeFinding::Alive,
        ((ProbeFinding::Gone, false), Some(why)) => {
            ProbeFinding::Unprovable(NoProofReason::Uncovered(Arc::clone(why)))
        }
        ((finding, _), _) => finding,
    });
    Ok(weighed.collect())
}

/// Reads the replies to the two kills of one session. The flag says whether the first kill has found the session.
async fn read_kills(conn: &mut RedisClientConnection) -> Result<(ProbeFinding, bool), KillSessionsError> {
    match (conn.read_reply().await?, conn.read_reply().await?) {
        (first, RespValue::Integer(0)) => Ok((ProbeFinding::Gone, first.integer() != Some(0))),
        (_, RespValue::Integer(1)) => Ok((ProbeFinding::Alive, true)),
        (_, reply) => Err(KillSessionsError::of("CLIENT KILL", &reply)),
    }
}

fn unprovable(why: &str) -> ProbeFinding {
    ProbeFinding::Unprovable(why.into())
}

/// Longer than the 5 s for which a server with a running script is silent by default, and below `PROOF_MAX`.
const CHECK_MAX: Duration = Duration::from_secs(8);
/// The limit for a server that is no longer the primary. If it is silent that long, new holders wait for `settle_after`.
const FORMER_CHECK_MAX: Duration = Duration::from_millis(500);
/// The most users that one check tries.
const LOGINS_MAX: usize = 8;
/// How many sessions are killed before the replies are read.
const KILLS_MAX: usize = 256;

const NO_RIGHTS: &str = "the gate may not end old sessions; give upstream a username and a password_file of a user with \
                         +info +client|kill";
const OTHER_RUN: ProbeFinding = ProbeFinding::Unprovable(NoProofReason::Elsewhere(
    "the server has restarted since, or another one answers at its address",
));
const UNREADABLE: ProbeFinding = ProbeFinding::Unprovable(NoProofReason::Elsewhere(
    "this version can't read the session's record",
));
pub(super) const SHARED_BY_PROXY: &str =
    "a proxy shares its connection to the server between clients; set upstream.proof: false";
