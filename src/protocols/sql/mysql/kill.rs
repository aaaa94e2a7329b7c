//! Stops the statement of an older holder with `KILL QUERY`. It never uses `KILL CONNECTION`: that closes the
//! connection before the statement has ended, so the gate would not learn when it has.
//!
//! The gate sends it as its own user (`upstream.username`), or else on the idle connection of the new holder that waits.
//! Another server may have given the same session id to an unrelated client. So a `KILL` goes to the session's address, and
//! only to the same run of the server (since its last start), if that is known.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use mysql_async::prelude::Queryable;
use mysql_async::{OptsBuilder, SslOpts};
use parking_lot::Mutex;

use super::Mysql;
use super::own_connection::OwnMysqlConn;
use super::packets::PacketSequence;
use crate::clients::mysql;
use crate::config::{OwnPassword, UpstreamTarget, UpstreamUrl};
use crate::gate::upstream::UpstreamConn;
use crate::observe::paced;
use crate::protocols::sql::identity::OwnSessionId;
use crate::protocols::sql::proof::SessionQueries;
use crate::protocols::sql::{SqlHolder, SqlServerKeys, SqlSessionEnd};
use crate::wire::mysql::{OK, SessionCapabilities};

/// The sessions of older holders. The next holder that waits at the same server stops their statements.
static PENDING_KILLS: Mutex<Vec<Arc<KillTarget>>> = Mutex::new(Vec::new());

/// The error for a session that has ended already.
const NO_SUCH_THREAD: u16 = 1094;

/// A server, and the number that it has given to a session.
#[derive(Debug)]
pub(crate) struct KillableSession {
    target: Arc<KillTarget>,
    /// How often the session was put into [`PENDING_KILLS`].
    times_listed: AtomicU64,
}

/// The server of a session, and its run since its last start.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct ServerRun {
    /// The server's URL, with its IP address in place of its host name.
    url: UpstreamUrl,
    /// See `SqlSessionId::run` and `SqlSessionId::instance`. `None` if the session has no identity.
    run: Option<(String, Option<String>)>,
}

/// Why the gate's own user has not stopped a statement.
#[derive(Debug, thiserror::Error)]
enum KillQueryError {
    #[error(transparent)]
    Failed(#[from] mysql_async::Error),
    #[error("the server at the session's address is another one, or doesn't say who it is")]
    OtherServer,
}

#[derive(Debug)]
struct KillTarget {
    server: Arc<ServerRun>,
    id: u64,
    /// It stays locked until a new holder's `KILL QUERY` is answered.
    state: tokio::sync::Mutex<KillState>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum KillState {
    Clear,
    /// The new holder has left before the response came.
    Unanswered,
}

impl ServerRun {
    /// For the holder's connection to the server.
    pub(crate) fn of(holder: &SqlHolder<'_, Mysql>, conn: &UpstreamConn) -> ServerRun {
        let own = holder.proof_state.own.as_ref().and_then(|own| own.as_ref().ok());
        ServerRun {
            url: conn.same_server(&holder.gate().listener.upstream).url,
            run: own.map(OwnSessionId::whole).map(|own| (own.run, own.instance)),
        }
    }

    fn is(&self, other: &ServerRun) -> bool {
        match (&self.run, &other.run) {
            (Some(run), Some(other)) => run == other,
            _ => self.url == other.url,
        }
    }
}

impl KillableSession {
    /// The session with this number on the holder's connection to the server.
    pub(crate) fn new(holder: &SqlHolder<'_, Mysql>, conn: &UpstreamConn, id: u64) -> KillableSession {
        let own = ServerRun::of(holder, conn);
        let common = &holder.gate().listener.shared_values;
        let server = common.find_or_add(|other| *other == own, || own.clone());
        let state = tokio::sync::Mutex::new(KillState::Clear);
        KillableSession {
            target: Arc::new(KillTarget { server, id, state }),
            times_listed: AtomicU64::new(0),
        }
    }

    pub(crate) fn server(&self) -> &ServerRun {
        &self.target.server
    }

    fn is(&self, target: &Arc<KillTarget>) -> bool {
        Arc::ptr_eq(&self.target, target)
    }

    /// Takes the session out of [`PENDING_KILLS`], because its statement has ended and the session goes on. False if a
    /// `KILL QUERY` could still hit its next statement.
    pub(crate) async fn withdraw(&self) -> bool {
        PENDING_KILLS.lock().retain(|target| !self.is(target));
        self.times_listed.store(0, Ordering::Relaxed);
        *self.target.state.lock().await == KillState::Clear
    }

    /// Whether the statement is left to a new holder, and none has come yet.
    pub(crate) fn awaits_new_holder(&self) -> bool {
        self.times_listed.load(Ordering::Relaxed) == 1
            && PENDING_KILLS.lock().iter().any(|target| self.is(target))
    }

    /// Stops the session's statement with the gate's own user, or else leaves that to the new holder.
    pub(crate) async fn kill(&self, own_user: Option<&OwnMysqlUser>) {
        let KillTarget { server, id, .. } = &*self.target;
        if let Some(own_user) = own_user {
            let Err(error) = own_user.kill(server, *id).await else {
                return;
            };
            paced!(warn, server = %server.url, %error, "upstream.username could not stop the statement of an older holder");
        }
        let mut overtaken = PENDING_KILLS.lock();
        if !overtaken.iter().any(|target| self.is(target)) {
            overtaken.push(Arc::clone(&self.target));
            self.times_listed.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Drop for KillableSession {
    fn drop(&mut self) {
        PENDING_KILLS.lock().retain(|target| !self.is(target));
    }
}

/// While a new holder waits, this uses its idle connection to the server `at` to stop the statements of older holders.
pub(crate) async fn kill_overtaken(
    at: &ServerRun,
    server: &mut UpstreamConn,
    terms: &SessionCapabilities,
) -> Result<(), SqlSessionEnd> {
    let targets: Vec<_> = PENDING_KILLS
        .lock()
        .iter()
        .filter(|target| target.server.is(at))
        .cloned()
        .collect();
    for target in targets {
        let mut state = target.state.lock().await;
        // The target's session may have taken itself off the list meanwhile.
        if PENDING_KILLS
            .lock()
            .extract_if(.., |other| Arc::ptr_eq(other, &target))
            .count()
            == 0
        {
            continue;
        }
        let before = std::mem::replace(&mut *state, KillState::Unanswered);
        let response =
            PacketSequence::round_trip(server, &terms.query(&format!("KILL QUERY {}", target.id))).await?;
        *state = before;
        if response.first() != Some(&OK) {
            paced!(warn, server = %at.url, "a new holder could not stop the statement of an older one, and waits for its end; set upstream.username to a user who may stop it");
        }
    }
    Ok(())
}

/// The gate's own user at the server.
#[derive(Clone, Debug)]
pub(crate) struct OwnMysqlUser {
    user: String,
    password: Option<OwnPassword>,
    tls: Option<SslOpts>,
}

impl OwnMysqlUser {
    pub(super) fn new(user: String, password: Option<OwnPassword>, server: &SqlServerKeys) -> OwnMysqlUser {
        let tls = server.shared.tls.clone().map(|keys| {
            let pair = keys.cert_file.zip(keys.key_file);
            mysql::tls(keys.ca_file, pair, keys.server_name)
        });
        OwnMysqlUser { user, password, tls }
    }

    pub(super) fn name(&self) -> &str {
        &self.user
    }

    /// The same user, for the server with this URL. TLS checks the certificate against the URL's host name, even if the
    /// connection goes to an IP address.
    pub(super) fn for_host(&self, server: &UpstreamUrl) -> OwnMysqlUser {
        let tls = self.tls.clone().map(|tls| {
            let name = tls.tls_hostname_override().or(server.host()).map(str::to_owned);
            tls.with_danger_tls_hostname_override(name)
        });
        OwnMysqlUser { tls, ..self.clone() }
    }

    pub(super) fn options(&self, server: &UpstreamUrl) -> OptsBuilder {
        let options = OptsBuilder::default()
            .user(Some(&self.user))
            .pass(
                self.password
                    .as_ref()
                    .map(|password| password.current().reveal().to_owned()),
            )
            .prefer_socket(false)
            .ssl_opts(self.tls.clone());
        match &server.target {
            UpstreamTarget::Tcp { host, port } => options.ip_or_hostname(host).tcp_port(*port),
            UpstreamTarget::Unix { path } => options.socket(path.to_str()),
        }
    }

    async fn kill(&self, server: &ServerRun, id: u64) -> Result<(), KillQueryError> {
        let mut own = OwnMysqlConn(mysql::log_in(self.options(&server.url).into(), None).await?);
        if let Some(run) = &server.run
            && !Mysql::identify(&mut own)
                .await
                .is_ok_and(|it| (it.run, it.instance) == *run)
        {
            own.0.disconnect().await?;
            return Err(KillQueryError::OtherServer);
        }
        match own.0.query_drop(format!("KILL QUERY {id}")).await {
            Err(mysql_async::Error::Server(error)) if error.code == NO_SUCH_THREAD => {}
            killed => killed?,
        }
        Ok(own.0.disconnect().await?)
    }
}
