//! The gate for any protocol over TCP. It can't see single requests, so it fences a session as a whole: the token is
//! compared at the start, and the session counts as one write in flight until the backend has closed its side.
//!
//! [`serve`] reads what the client sends first (`opening.rs`), compares the tokens, waits and connects
//! (`admit.rs`), and then relays the bytes (`session.rs`). The gate can't answer in a protocol that it
//! doesn't know: a refused client is reset, and the log says why. Only a client that asks for a node
//! (`destination.rs`) gets a response.

mod admit;
mod admitted;
pub(crate) mod backend;
mod destination;
mod explain;
mod opening;
mod session;
pub(crate) mod settings;

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::TcpStream;

pub(crate) use self::backend::ProxyProtocol;
use self::opening::{OpenedConnection, OpeningError};
pub(crate) use self::settings::{TcpKeys, TcpSettings};
use crate::base::IdleFlag;
use crate::config::{CheckedListener, ConfigReader, ListenerConfig};
use crate::decide::rules::{RuleScratch, TcpRule};
use crate::gate::admission::{self, Refusal};
use crate::gate::upstream::{UpstreamPool, UpstreamProbeError};
use crate::gate::{self, ClientOrigin, CurrentGate, ExplainQuery, Protocol, TrackedSession};
use crate::net::NetStream;
use crate::observe::recent::traffic;
use crate::observe::statement::RawStatement;
use crate::observe::{DecisionCounters, events};

/// Any protocol over TCP.
#[derive(Debug)]
pub struct Tcp;

type TcpGate = gate::Gate<Tcp>;

impl Protocol for Tcp {
    const WORD: &'static str = "tcp";
    const ABOUT: &'static str = "Clients speak any protocol over TCP. The session as a whole is fenced.";
    const JUDGES_SESSIONS_ONCE: bool = true;
    type Keys = TcpKeys;
    type Settings = TcpSettings;
    type Rules = TcpRule;
    type Core = UpstreamPool;

    fn check(reader: &mut ConfigReader, keys: TcpKeys) -> Option<CheckedListener<TcpSettings>> {
        settings::check(reader, keys)
    }

    fn rules(settings: &TcpSettings) -> &Arc<TcpRule> {
        &settings.rule
    }

    fn max_waiting(settings: &TcpSettings) -> usize {
        settings.keys.limits.max_waiting
    }

    fn explain(
        listener: &ListenerConfig,
        settings: &TcpSettings,
        asked: &ExplainQuery,
    ) -> Result<String, String> {
        asked.refuse_body()?;
        explain::explain(listener, settings, asked)
    }

    fn core(gate: &TcpGate) -> UpstreamPool {
        gate.pool()
    }

    async fn probe(gate: &TcpGate) -> Result<(), UpstreamProbeError> {
        gate.probe_backend().await
    }

    /// A session ends under the gate that it began with.
    fn follows(_gate: &TcpGate, _new: &TcpGate) -> bool {
        false
    }

    async fn serve(
        current_gate: CurrentGate<Self>,
        socket: TcpStream,
        peer: SocketAddr,
        idle: Arc<IdleFlag>,
    ) {
        let serving = current_gate.get();
        serve(&serving.gate, &serving.core, socket, peer, &idle).await;
    }
}

impl TcpGate {
    /// The counters of the one rule.
    fn counters(&self) -> &DecisionCounters {
        self.decisions(Some(0))
    }

    /// Counts and logs the refusal of a session, and resets its client.
    fn refuse(
        &self,
        client: Option<NetStream>,
        origin: ClientOrigin,
        stated: &RawStatement,
        refusal: &Refusal,
    ) {
        self.counters().count_refused(refusal.reason, false);
        self.report(origin, stated, refusal, false);
        if let Some(client) = client {
            client.reset();
        }
    }

    /// Logs a refusal. `observed`: the rule only observes, and the session goes on.
    fn report(&self, origin: ClientOrigin, stated: &RawStatement, refusal: &Refusal, observed: bool) {
        let keeper = self.current_keeper.get();
        let event = events::RefusalDetails {
            rule: Some(&self.settings.rule.name),
            observed,
            peer: origin.via(),
            ..refusal.event(&self.listener.name, origin.client(), &keeper)
        };
        self.count_refusal_in_traffic(traffic::RequestSubject::Other, Some(0), true, &event);
        admission::report(&self.metrics, &keeper, stated, true, event);
    }
}

/// What is known of a session besides its bytes.
struct TcpSessionContext<'a> {
    gate: &'a Arc<TcpGate>,
    pool: &'a UpstreamPool,
    origin: ClientOrigin,
    /// The resources that the session names, and their tokens.
    scratch: RuleScratch,
    /// The holder and the lock that the preface names.
    stated: RawStatement,
    tracked: TrackedSession,
}

async fn serve(
    gate: &Arc<TcpGate>,
    pool: &UpstreamPool,
    socket: TcpStream,
    peer: SocketAddr,
    idle: &IdleFlag,
) {
    // No session has begun, so a shutdown may end the connection at any moment.
    idle.set_idle();
    if gate.phase.is_closed() {
        return;
    }
    let tracked = gate.phase.sessions.track(&gate.listener);
    let mut origin = ClientOrigin::at(peer);
    let opened = OpenedConnection::read(gate, socket, &mut origin).await;
    if !idle.begin_request() {
        return;
    }
    match opened {
        Ok(opening) => {
            let scratch = RuleScratch::default();
            let context = TcpSessionContext {
                gate,
                pool,
                origin,
                scratch,
                stated: RawStatement::default(),
                tracked,
            };
            context.serve(opening).await;
        }
        Err(OpeningError::Ended) => {}
        Err(OpeningError::Handshake(why)) => gate.record_failed_handshake(peer, Some(origin.client()), &why),
        Err(OpeningError::Refused(client, refusal)) => {
            gate.refuse(Some(client), origin, RawStatement::NOTHING, &refusal)
        }
    }
}
