//! Proof for Redis: ends old sessions at their server, and sees that they are gone.
//!
//! A server runs one command at a time. So when it says that it has no client with an id, no command of that client
//! runs, and none will. Only the run that gave the id is asked to end it. `parts.rs` finds the servers for which
//! this doesn't hold.

mod client_logins;
pub(super) mod identity;
mod own_login;
pub(super) mod parts;
mod survey;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::Instant;

pub(super) use self::client_logins::ClientLogin;
use self::client_logins::Login;
use self::identity::{CLIENT_ID, SessionId, client_id};
pub(super) use self::own_login::try_login;
use self::parts::{ENTERPRISE, HELLO, MODULE_LIST, modules, modules_or_unlisted, other_product};
pub(super) use self::survey::{Rights, Survey, Surveyed};
use super::link::{OwnUser, connect, log_in};
use super::run::{INFO, run_id};
use super::settings::Settings;
use crate::clients::redis::{Connection, NoReply};
use crate::config::{Cover, Credentials, Listener, Upstream, Url};
use crate::decide::proof::{Case, Finding, NoProof, Session};
use crate::gate::upstream::{Lookout, PollError, RecordedAddress, Route, Visit};
use crate::wire::resp::Value;

/// Ends the sessions of these cases, and gives a finding for each.
pub(super) async fn prove(
    listener: &Listener,
    route: Option<&Arc<Route>>,
    settings: &Settings,
    cases: &[Arc<Case>],
) -> Vec<Finding> {
    let deadline = Instant::now() + CHECK_MAX;
    let upstream = &listener.upstream;
    let (logins, cover) = (logins(listener, settings), settings.cover());
    let present = route.and_then(|route| route.server());
    let mut findings = vec![UNREADABLE; cases.len()];
    let mut servers = by_server(upstream, present.as_ref(), cases);
    servers.sort_by_key(|(server, _)| *server != present);
    for (server, sessions) in servers {
        let Some(server) = server else {
            for sought in sessions {
                findings[sought.place] = unprovable("the Sentinels name no primary");
            }
            continue;
        };
        // A primary that was replaced may be frozen or busy for ever, and must not hold up the new one.
        let is_former = present.as_ref().is_some_and(|present| *present != server);
        let deadline = match is_former {
            true => deadline.min(Instant::now() + FORMER_CHECK_MAX),
            false => deadline,
        };
        let server = match upstream.url.names_several() {
            true => upstream.at(&server),
            false => upstream.clone(),
        };
        let lookout = Lookout {
            server: &server,
            route,
            deadline,
            silent: "the session's server doesn't answer",
        };
        let addresses: Vec<_> = sessions.iter().map(|session| session.address).collect();
        let ask = |visit: Visit| {
            let own = visit.places.iter().map(|at| &sessions[*at]).collect();
            let is_former = is_former || visit.is_former;
            findings_at(Visit { is_former, ..visit }, &logins, &cover, own)
        };
        let found = lookout.look(&addresses, ask).await;
        for (sought, finding) in sessions.iter().zip(found) {
            // A server that answers too slowly for a whole check may be busy with this session's pipeline.
            let is_busy = finding.is_unseen() && sought.is_being_checked.load(Relaxed);
            findings[sought.place] = if is_busy { Finding::Alive } else { finding };
        }
    }
    findings
}

/// A session to look for.
struct Sought {
    /// Its place among the cases.
    place: usize,
    id: SessionId,
    address: Option<RecordedAddress>,
    /// See [`Case::is_expected_at`].
    is_expected: bool,
    /// Its server has named the session's run, and the check has not ended.
    is_being_checked: AtomicBool,
}

async fn findings_at(visit: Visit, logins: &[Login], cover: &Cover, sessions: Vec<&Sought>) -> Vec<Finding> {
    let for_all = |finding| vec![finding; sessions.len()];
    let ids: Vec<_> = sessions.iter().map(|sought| sought.id.clone()).collect();
    let if_busy = |sought: &&Sought| match sought.is_expected {
        true => Finding::Alive,
        false => unprovable("it is busy with a script"),
    };
    let note_run = |run_id: &str| {
        for sought in sessions.iter().filter(|sought| sought.id.run_id == run_id) {
            sought.is_being_checked.store(!visit.is_former, Relaxed);
        }
    };
    let checked = check_with_any_login(&visit.server, logins, cover, &ids, note_run).await;
    for sought in &sessions {
        sought.is_being_checked.store(false, Relaxed);
    }
    match checked {
        Ok(found) => found,
        // The script may be the old session's, and the server doesn't say.
        Err(CheckError::Busy) if !visit.is_former => sessions.iter().map(if_busy).collect(),
        Err(CheckError::Busy) => for_all(unprovable("the former primary is busy with a script")),
        Err(CheckError::Rights) => for_all(unprovable(NO_RIGHTS)),
        Err(CheckError::Other(why)) => for_all(unprovable(&why)),
    }
}

/// Tries the rights for proof at the server of this session, on an id that no client has.
pub(super) async fn try_rights(
    listener: &Listener,
    route: Option<&Arc<Route>>,
    settings: &Settings,
    mut session: SessionId,
) -> Option<Finding> {
    session.id = i64::MAX;
    let case = Case::unregistered(Session {
        upstream: listener.upstream.to_string().into(),
        identity: Some(session.text().into()),
    });
    prove(listener, route, settings, &[case]).await.pop()
}

/// Whether the case is a session of Redis that was not recorded under this upstream's URL.
pub(super) fn is_of_other_url(upstream: &Upstream, case: &Case) -> bool {
    *case.session.upstream != upstream.to_string() && session_of(case).is_some()
}

fn session_of(case: &Case) -> Option<SessionId> {
    SessionId::parse(case.session.identity.as_deref()?)
}

/// The sessions to look for at each server. A server in a record gets the password only if the same Sentinels have named it.
fn by_server(
    upstream: &Upstream,
    primary: Option<&Url>,
    cases: &[Arc<Case>],
) -> Vec<(Option<Url>, Vec<Sought>)> {
    let url = upstream.to_string();
    let mut servers: Vec<(Option<Url>, Vec<_>)> = Vec::new();
    for (place, case) in cases.iter().enumerate() {
        let Some(id) = session_of(case) else { continue };
        let is_of_this_name = *case.session.upstream == url;
        let server = match (upstream.url.names_several(), is_of_this_name) {
            (false, _) => Some(upstream.url.clone()),
            (true, true) => id.server(),
            (true, false) => primary.cloned(),
        };
        let sought = Sought {
            place,
            address: id.address().map(|address| RecordedAddress {
                address,
                is_of_this_name,
            }),
            is_expected: case.is_expected_at(&url),
            is_being_checked: AtomicBool::new(false),
            id,
        };
        match servers.iter_mut().find(|(known, _)| *known == server) {
            Some((_, sessions)) => sessions.push(sought),
            None => servers.push((server, vec![sought])),
        }
    }
    servers
}

/// The gate's own users, and then those of waiting clients.
fn logins(listener: &Listener, settings: &Settings) -> Vec<Login> {
    let mut logins = vec![OwnUser::of(listener, settings).current()];
    let shared = settings.credentials().map(Credentials::current);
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
enum CheckError {
    Rights,
    Busy,
    Other(String),
}

impl From<PollError> for CheckError {
    fn from(error: PollError) -> CheckError {
        match error {
            PollError::Down => {
                CheckError::Other("nothing listens at the address of the session's server".into())
            }
            PollError::Refuses(_) => CheckError::Rights,
            PollError::Silent(why) | PollError::UserLimit(why) => {
                CheckError::Other(format!("the session's server can't be asked: {why}"))
            }
        }
    }
}

impl From<NoReply> for CheckError {
    fn from(error: NoReply) -> CheckError {
        PollError::from(error).into()
    }
}

impl CheckError {
    /// For an answer that is not the expected one.
    fn of(question: &str, answer: &Value) -> CheckError {
        if answer.has_code("BUSY") {
            return CheckError::Busy;
        }
        if answer.has_code("NOPERM") || answer.has_code("NOAUTH") {
            return CheckError::Rights;
        }
        CheckError::Other(match answer {
            Value::Error(text) => {
                // The rest may repeat the session's id.
                let text = text
                    .split(|byte| matches!(byte, b',' | b'.'))
                    .next()
                    .unwrap_or_default();
                format!(
                    "it refuses {question}: {}",
                    text[..text.len().min(100)].escape_ascii()
                )
            }
            _ => {
                format!("it doesn't answer {question} like Redis; behind a proxy, set upstream.proof: false")
            }
        })
    }
}

async fn check_with_any_login(
    server: &Upstream,
    logins: &[Login],
    cover: &Cover,
    sessions: &[SessionId],
    note_run: impl Fn(&str),
) -> Result<Vec<Finding>, CheckError> {
    for login in logins {
        match check(server, login, cover, sessions, &note_run).await {
            Err(CheckError::Rights) => {}
            checked => return checked,
        }
    }
    Err(CheckError::Rights)
}

/// All questions go over one connection, so the run that has named itself is the one that ends the sessions.
async fn check(
    server: &Upstream,
    login: &Login,
    cover: &Cover,
    sessions: &[SessionId],
    note_run: impl Fn(&str),
) -> Result<Vec<Finding>, CheckError> {
    let mut link = connect(server).await?;
    if let Some(user) = login {
        log_in(&mut link, user, "upstream.username").await?;
    }
    let info = link.ask(INFO).await?;
    let run_id = run_id(&info).ok_or_else(|| CheckError::of("INFO", &info))?;
    note_run(&run_id);
    let mut parts = Vec::from_iter(other_product(&info));
    // Each of its proxies counts its own clients, so a kill could hit another one.
    if let Some(why) = cover.gap(&parts).filter(|_| parts == [ENTERPRISE]) {
        let finding = |session: &SessionId| match session.run_id == run_id {
            true => Finding::Unprovable(NoProof::Uncovered(Arc::clone(&why))),
            false => OTHER_RUN,
        };
        return Ok(sessions.iter().map(finding).collect());
    }
    let own_id = client_id(&link.ask(CLIENT_ID).await?);
    let obstacle = |session: &SessionId| match (session.run_id == run_id, Some(session.id) == own_id) {
        (false, _) => Some(OTHER_RUN),
        (true, true) => Some(unprovable(SHARED)),
        (true, false) => None,
    };
    let mut findings = Vec::with_capacity(sessions.len());
    for sessions in sessions.chunks(KILLS_MAX) {
        let own = sessions.iter().filter(|session| obstacle(session).is_none());
        let ids: Vec<String> = own.map(|session| session.id.to_string()).collect();
        let kills = ids
            .iter()
            .map(|id| ["CLIENT", "KILL", "ID", id].map(str::as_bytes));
        let kills: Vec<[&[u8]; 4]> = kills.collect();
        // A server may close a client later than it answers. So only a second kill that finds nobody is proof.
        let twice: Vec<&[&[u8]]> = kills.iter().flat_map(|kill| [&kill[..]; 2]).collect();
        link.send(&twice).await?;
        for session in sessions {
            findings.push(match obstacle(session) {
                Some(finding) => (finding, false),
                None => read_kills(&mut link).await?,
            });
        }
    }
    // After the kills, because until then a session could call a module that was loaded a moment ago.
    parts.extend(match modules(&link.ask(HELLO).await?) {
        Some(names) => names,
        None => modules_or_unlisted(&link.ask(MODULE_LIST).await?),
    });
    let gap = cover.gap(&parts);
    let weighed = findings.into_iter().map(|found| match (found, &gap) {
        // Its last command may have begun just now, so the time has to count from here.
        ((Finding::Gone, true), Some(_)) => Finding::Alive,
        ((Finding::Gone, false), Some(why)) => Finding::Unprovable(NoProof::Uncovered(Arc::clone(why))),
        ((finding, _), _) => finding,
    });
    Ok(weighed.collect())
}

/// Also says whether the first kill has found the session.
async fn read_kills(link: &mut Connection) -> Result<(Finding, bool), CheckError> {
    match (link.reply().await?, link.reply().await?) {
        (first, Value::Integer(0)) => Ok((Finding::Gone, first.integer() != Some(0))),
        (_, Value::Integer(1)) => Ok((Finding::Alive, true)),
        (_, answer) => Err(CheckError::of("CLIENT KILL", &answer)),
    }
}

fn unprovable(why: &str) -> Finding {
    Finding::Unprovable(why.into())
}

/// Longer than the 5 s for which a server with a running script is silent by default, and below `PROOF_MAX`.
const CHECK_MAX: Duration = Duration::from_secs(8);
/// For a server that is no longer the primary. If it is silent for so long, new holders wait for `settle_after`.
const FORMER_CHECK_MAX: Duration = Duration::from_millis(500);
/// Further users are not tried in one check.
const LOGINS_MAX: usize = 8;
/// So many sessions are ended before the answers are read.
const KILLS_MAX: usize = 256;

const NO_RIGHTS: &str = "the gate may not end old sessions; give upstream a username and a password_file of a user with \
                         +info +client|kill";
const OTHER_RUN: Finding = Finding::Unprovable(NoProof::Elsewhere(
    "the server has restarted since, or another one answers at its address",
));
const UNREADABLE: Finding =
    Finding::Unprovable(NoProof::Elsewhere("this version can't read the session's record"));
pub(super) const SHARED: &str =
    "a proxy shares its connection to the server between clients; set upstream.proof: false";
