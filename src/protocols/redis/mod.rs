//! The Redis gate. Each client has a connection of its own to the server, because a connection has a state:
//! its database, its user, a transaction, subscriptions.
//!
//! `session/` serves a client. It finds a command's keys by the server's own command table, matches the rules, compares
//! the tokens, and sends the command. A client with a higher token waits until the command's reply has arrived.
//! Commands and replies keep their order, and a refusal takes the place of the reply.

mod classify;
mod command;
mod control;
mod control_cache;
mod credentials;
mod error_reply;
mod explain;
mod follow;
mod keys;
mod nodes;
mod own_connection;
mod proof;
mod run_id;
mod sentinel;
mod session;
pub(crate) mod settings;
mod tables;
mod warnings;

use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::net::TcpStream;

use self::control::ControlConnection;
use self::control_cache::ControlCache;
pub(crate) use self::credentials::RedisUser;
use self::session::{RedisSessionParts, RedisShell, SessionEnv};
pub(crate) use self::settings::{RedisKeys, RedisSettings};
use crate::base::{ClientCert, IdleFlag};
use crate::config::{CheckedListener, ConfigReader, ListenerConfig, UpstreamCredentials};
use crate::decide::proof::{OrphanedSession, ProbeFinding};
use crate::decide::rules::ClientIdentity;
use crate::decide::rules::redis::RedisRules;
use crate::gate::upstream::{
    OwnLoginStatus, PrimarySearch, SearchHandle, UpstreamPool, UpstreamProbeError, UpstreamRoute,
};
use crate::gate::{self, CurrentGate, ExplainQuery, Protocol, RefusedHost};
use crate::net::WatchedFiles;
use crate::wire::refusal::HOST_NOT_ALLOWED;

/// RESP, the protocol of Redis.
#[derive(Debug)]
pub struct Redis;

type RedisGate = gate::Gate<Redis>;

impl Protocol for Redis {
    const WORD: &'static str = "redis";
    const ABOUT: &'static str = "Clients speak RESP, the protocol of Redis.";
    const FAILS_OVER: bool = true;
    type Keys = RedisKeys;
    type Settings = RedisSettings;
    type Rules = RedisRules;
    type Core = RedisCore;

    fn check(reader: &mut ConfigReader, keys: RedisKeys) -> Option<CheckedListener<RedisSettings>> {
        settings::check(reader, keys)
    }

    fn rules(settings: &RedisSettings) -> &Arc<RedisRules> {
        &settings.rules
    }

    fn max_waiting(settings: &RedisSettings) -> usize {
        settings.keys.limits.max_waiting
    }

    fn credentials(settings: &RedisSettings) -> Option<Arc<dyn WatchedFiles>> {
        settings.credentials().map(UpstreamCredentials::watched)
    }

    fn explain(
        listener: &ListenerConfig,
        settings: &RedisSettings,
        asked: &ExplainQuery,
    ) -> Result<String, String> {
        asked.refuse_body()?;
        explain::explain(listener, settings, asked)
    }

    fn core(gate: &RedisGate) -> RedisCore {
        RedisCore {
            pool: gate.pool(),
            spare: gate.pool().into_spare(),
            controls: ControlCache::default(),
        }
    }

    fn refuse_host(
        _: &RedisSettings,
        host: RefusedHost,
    ) -> impl Future<Output = io::Result<()>> + Send + use<> {
        let error = format!(
            "-FENCED {}: {}\r\n",
            HOST_NOT_ALLOWED.replace('-', " "),
            host.detail
        );
        host.respond(|_, _| Some(error.into()))
    }

    async fn serve(
        current_gate: CurrentGate<Self>,
        socket: TcpStream,
        address: SocketAddr,
        idle: Arc<IdleFlag>,
    ) {
        let serving = current_gate.get();
        let gate = &serving.gate;
        // A client may be silent for hours. This finds out that it has disappeared without closing its
        // connection.
        let _best_effort = socket2::SockRef::from(&socket).set_keepalive(true);
        let Some(stream) = gate.accept(socket, address, HANDSHAKE_MAX, &idle).await else {
            return;
        };
        let peer = RedisPeer {
            ip: address.ip().to_canonical(),
            cert: stream.peer_names(),
        };
        // The keeper holds the highest tokens of all resources. The connection stays with this keeper. If this instance
        // loses the right to admit writes, the connection ends with its next refusal.
        let keeper = gate.current_keeper.get();
        let mut connection = RedisSessionParts::new(stream);
        let mut closing = pin!(gate.phase.closing());
        loop {
            let serving = current_gate.get();
            // Polling once lets a reload wake this task, so that an idle client's login is checked again too.
            let mut replacing = pin!(serving.replacing());
            let _not_yet = poll_fn(|cx| Poll::Ready(replacing.as_mut().poll(cx))).await;
            // The same for a shutdown. It doesn't end this task, which has to deliver its last replies.
            let _not_yet = poll_fn(|cx| Poll::Ready(closing.as_mut().poll(cx))).await;
            let env = SessionEnv {
                current_gate: &current_gate,
                serving: &serving,
                gate: &serving.gate,
                keeper: &keeper,
                peer: &peer,
            };
            let mut session = RedisShell::new(env, connection);
            let keeps_server = serving
                .gate
                .listener
                .upstream
                .can_keep_sessions_of(&gate.listener.upstream);
            if !serving.gate.settings.keeps_login_of(&gate.settings)
                || !serving.gate.accepts_session_of(gate, peer.ip)
                || serving.gate.listener.access.checks_logins() && !keeps_server
            {
                session.end();
            }
            match session.run().await {
                Some(goes_on) => connection = goes_on,
                None => return,
            }
        }
    }

    /// Whether an open connection moves to the new configuration after a reload. Normally it doesn't if the listener
    /// has another server now, because a connection stays with its server. There are two exceptions. A connection with
    /// the gate's credentials must not outlive the configuration that allowed them. And if the new configuration has
    /// the key `clients`, its login check must apply to every connection.
    fn follows(gate: &RedisGate, new: &RedisGate) -> bool {
        gate.settings.credentials().is_some()
            || new.listener.access.checks_logins()
            || new
                .listener
                .upstream
                .can_keep_sessions_of(&gate.listener.upstream)
    }

    async fn probe(gate: &RedisGate) -> Result<(), UpstreamProbeError> {
        gate.primary().await?;
        let control = interactive_control(&gate.listener, gate.route(), &gate.settings);
        let table = control.table().await;
        control.close();
        match table {
            Ok(_) => Ok(()),
            Err(error) => Err(error.into_probe_error(gate.listener.upstream.tls.is_some())),
        }
    }

    async fn try_login(gate: &RedisGate) -> OwnLoginStatus {
        proof::try_login(gate).await
    }

    fn search(guide: SearchHandle, settings: &RedisSettings) -> Option<PrimarySearch> {
        Some(follow::search(guide, settings))
    }

    fn records_sessions(settings: &RedisSettings) -> bool {
        settings.keys.upstream.proof
    }

    fn proves_alone(settings: &RedisSettings) -> bool {
        settings.keys.upstream.proof
    }

    async fn prove(gate: &RedisGate, orphans: &[Arc<OrphanedSession>]) -> Vec<ProbeFinding> {
        // An orphaned session (one whose last write may still run) that was recorded under another URL is looked for at
        // the primary. So the primary has to be found first.
        if orphans
            .iter()
            .any(|orphan| proof::is_of_other_url(&gate.listener.upstream, orphan))
        {
            let _unknown = gate.primary().await;
        }
        proof::prove(&gate.listener, gate.route(), &gate.settings, orphans).await
    }

    /// The control connection stays open while the listener has a session, because a full server would refuse a new one.
    fn sweep(core: &RedisCore) {
        if core.pool.is_unused() {
            core.controls.sweep();
        }
    }

    fn end(core: &RedisCore) {
        core.controls.close();
    }
}

impl RedisGate {
    fn rule_name(&self, rule: usize) -> &str {
        &self.settings.rules.rules[rule].name
    }
}

/// A control connection for commands such as `fencegate explain`. A person waits for it, so its timeout is shorter.
fn interactive_control(
    listener: &ListenerConfig,
    route: Option<&Arc<UpstreamRoute>>,
    settings: &RedisSettings,
) -> ControlConnection {
    let timeout = settings.keys.upstream.response_timeout.min(REPLY_MAX);
    ControlConnection::new(listener, route, settings, timeout)
}

/// The longest time that a person has to wait for the server's reply.
const REPLY_MAX: Duration = Duration::from_secs(5);

/// How long a client's TLS handshake may take.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// The state of one Redis gate on one CPU core.
#[derive(Debug)]
pub struct RedisCore {
    pool: UpstreamPool,
    /// A few connections beyond `max_connections`, on which a new lock holder can log in. See `session/shell/spare.rs`.
    spare: UpstreamPool,
    controls: ControlCache,
}

/// The client, as the rules see it.
#[derive(Clone, Debug)]
struct RedisPeer {
    ip: IpAddr,
    cert: Option<ClientCert>,
}

impl RedisPeer {
    fn sender(&self) -> ClientIdentity<'_> {
        ClientIdentity {
            ip: self.ip,
            cert: self.cert.as_ref(),
        }
    }
}
