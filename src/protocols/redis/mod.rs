//! The Redis gate. Each client has a connection of its own to the server, because a connection has a state:
//! its database, its user, a transaction, subscriptions.
//!
//! `session/` serves a client. It finds a command's keys by the server's own command table, matches
//! the rules, compares the tokens, sends the command, and settles it with its reply. Commands and replies
//! keep their order, and a refusal takes the place of the reply.

mod classify;
mod command;
mod control;
mod controls;
mod credentials;
mod error_reply;
mod explain;
mod follow;
mod keys;
mod link;
mod nodes;
mod proof;
mod run;
mod sentinel;
mod session;
mod settings;
mod tables;
mod warnings;

use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::net::TcpStream;

use self::control::Control;
use self::controls::Controls;
pub use self::credentials::User;
use self::session::{Connection, Env, Shell};
pub use self::settings::{RedisKeys, Settings};
use crate::base::{ClientCert, Idle};
use crate::config::{Configured, Credentials, Listener, Reader};
use crate::decide::proof::{Case, Finding};
use crate::decide::rules::Sender;
use crate::decide::rules::redis::RedisRules;
use crate::gate::upstream::{Amiss, Guide, OwnLogin, Pool, Route, Search};
use crate::gate::{self, Asked, CurrentGate, Protocol};
use crate::net::Watched;

/// RESP, the protocol of Redis.
#[derive(Debug)]
pub struct Redis;

type Gate = gate::Gate<Redis>;

impl Protocol for Redis {
    const WORD: &'static str = "redis";
    const ABOUT: &'static str = "Clients speak RESP, the protocol of Redis.";
    const FAILS_OVER: bool = true;
    type Keys = RedisKeys;
    type Settings = Settings;
    type Rules = RedisRules;
    type Core = Core;

    fn check(reader: &mut Reader, keys: RedisKeys) -> Option<Configured<Settings>> {
        settings::check(reader, keys)
    }

    fn rules(settings: &Settings) -> &Arc<RedisRules> {
        &settings.rules
    }

    fn max_waiting(settings: &Settings) -> usize {
        settings.keys.limits.max_waiting
    }

    fn credentials(settings: &Settings) -> Option<Arc<dyn Watched>> {
        settings.credentials().map(Credentials::watched)
    }

    fn explain(listener: &Listener, settings: &Settings, asked: &Asked) -> Result<String, String> {
        explain::explain(listener, settings, asked)
    }

    fn core(gate: &Gate) -> Core {
        Core {
            pool: gate.pool(),
            spare: gate.pool().into_spare(),
            controls: Controls::default(),
        }
    }

    async fn serve(current_gate: CurrentGate<Self>, socket: TcpStream, address: SocketAddr, idle: Arc<Idle>) {
        let serving = current_gate.get();
        let gate = &serving.gate;
        // A client may be silent for hours. This finds out that it has disappeared without closing its
        // connection.
        let _best_effort = socket2::SockRef::from(&socket).set_keepalive(true);
        let Some(stream) = gate.accept(socket, address, HANDSHAKE_MAX, &idle).await else {
            return;
        };
        let peer = Peer {
            ip: address.ip().to_canonical(),
            cert: stream.peer_names(),
        };
        // The connection keeps this keeper. It ends with its first refusal after the keeper has lost
        // ownership.
        let keeper = gate.current_keeper.get();
        let mut connection = Connection::new(stream);
        let mut closing = pin!(gate.phase.closing());
        loop {
            let serving = current_gate.get();
            // One poll makes a reload wake this task, so that an idle client's login is checked again too.
            let mut replacing = pin!(serving.replacing());
            let _not_yet = poll_fn(|cx| Poll::Ready(replacing.as_mut().poll(cx))).await;
            if serving.gate.listener.behaviour.disconnects_in_outages {
                // The same for a stop: see `Shell::rest`.
                let _not_yet = poll_fn(|cx| Poll::Ready(closing.as_mut().poll(cx))).await;
            }
            let env = Env {
                current_gate: &current_gate,
                serving: &serving,
                gate: &serving.gate,
                keeper: &keeper,
                peer: &peer,
                idle: &idle,
            };
            let mut session = Shell::new(env, connection);
            let keeps_server = serving
                .gate
                .listener
                .upstream
                .takes_sessions_of(&gate.listener.upstream);
            if !serving.gate.settings.keeps_login_of(&gate.settings)
                || !serving.gate.takes_session_of(gate, peer.ip)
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

    /// If the listener has another server now, the old configuration stays, because a connection stays with its
    /// server. But a connection with the gate's credentials must not outlive the configuration that allowed them,
    /// and none may stay out of the reach of `clients`.
    fn follows(gate: &Gate, new: &Gate) -> bool {
        gate.settings.credentials().is_some()
            || new.listener.access.checks_logins()
            || new.listener.upstream.takes_sessions_of(&gate.listener.upstream)
    }

    async fn probe(gate: &Gate) -> Result<(), Amiss> {
        gate.primary().await?;
        let control = interactive_control(&gate.listener, gate.route(), &gate.settings);
        let table = control.table().await;
        control.close();
        match table {
            Ok(_) => Ok(()),
            Err(error) => Err(error.into_amiss(gate.listener.upstream.tls.is_some())),
        }
    }

    async fn try_login(gate: &Gate) -> OwnLogin {
        proof::try_login(gate).await
    }

    fn search(guide: Guide, settings: &Settings) -> Option<Search> {
        Some(follow::search(guide, settings))
    }

    fn records_sessions(settings: &Settings) -> bool {
        settings.keys.upstream.proof
    }

    fn proves_alone(settings: &Settings) -> bool {
        settings.keys.upstream.proof
    }

    async fn prove(gate: &Gate, cases: &[Arc<Case>]) -> Vec<Finding> {
        // A session that was recorded under another URL is looked for at the primary.
        if cases
            .iter()
            .any(|case| proof::is_of_other_url(&gate.listener.upstream, case))
        {
            let _unknown = gate.primary().await;
        }
        proof::prove(&gate.listener, gate.route(), &gate.settings, cases).await
    }

    /// The control connection stays open while the listener has a session, because a full server would refuse a new one.
    fn sweep(core: &Core) {
        if core.pool.is_unused() {
            core.controls.sweep();
        }
    }

    fn end(core: &Core) {
        core.controls.close();
    }
}

impl Gate {
    fn rule_name(&self, rule: usize) -> &str {
        &self.settings.rules.rules[rule].name
    }
}

/// A control connection for commands such as `fencegate explain`. A person waits for the answer, so it gives
/// up earlier.
fn interactive_control(listener: &Listener, route: Option<&Arc<Route>>, settings: &Settings) -> Control {
    let patience = settings.keys.upstream.response_timeout.min(ANSWER_MAX);
    Control::new(listener, route, settings, patience)
}

/// The longest time that a person has to wait for the server's answer.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// How long a client's TLS handshake may take.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// What one core keeps for one gate.
#[derive(Debug)]
pub struct Core {
    pool: Pool,
    /// See `session/shell/spare.rs`.
    spare: Pool,
    controls: Controls,
}

/// The client, as the rules see it.
#[derive(Clone, Debug)]
struct Peer {
    ip: IpAddr,
    cert: Option<ClientCert>,
}

impl Peer {
    fn sender(&self) -> Sender<'_> {
        Sender {
            ip: self.ip,
            cert: self.cert.as_ref(),
        }
    }
}
