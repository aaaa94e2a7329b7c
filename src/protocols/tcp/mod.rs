//! The gate for any protocol over TCP. A session as a whole is admitted, and is in flight until the backend
//! has closed its side.
//!
//! [`serve`] reads what the client sends first (`opening.rs`), compares the tokens, waits and connects
//! (`admit.rs`), and then relays the bytes (`session.rs`). The gate can't answer in a protocol that it
//! doesn't know: a refused client is reset, and the log says why. Only a client that asks for a node
//! (`destination.rs`) gets an answer.

mod admit;
mod admitted;
mod backend;
mod destination;
mod explain;
mod opening;
mod session;
mod settings;

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::TcpStream;

pub use self::backend::ProxyProtocol;
use self::opening::{Failed, Opening};
pub use self::settings::{Limits, Settings, TcpKeys};
use crate::base::Idle;
use crate::config::{Configured, Listener, Reader};
use crate::decide::rules::{Scratch, TcpRule};
use crate::gate::admission::{self, Refusal};
use crate::gate::upstream::{Amiss, Pool};
use crate::gate::{self, Asked, CurrentGate, Origin, Protocol, TrackedSession};
use crate::net::Stream;
use crate::observe::recent::traffic;
use crate::observe::statement::Stated;
use crate::observe::{Decisions, events};

/// Any protocol over TCP.
#[derive(Debug)]
pub struct Tcp;

type Gate = gate::Gate<Tcp>;

impl Protocol for Tcp {
    const WORD: &'static str = "tcp";
    const ABOUT: &'static str = "Clients speak any protocol over TCP. The session as a whole is fenced.";
    const JUDGES_SESSIONS_ONCE: bool = true;
    type Keys = TcpKeys;
    type Settings = Settings;
    type Rules = TcpRule;
    type Core = Pool;

    fn check(reader: &mut Reader, keys: TcpKeys) -> Option<Configured<Settings>> {
        settings::check(reader, keys)
    }

    fn rules(settings: &Settings) -> &Arc<TcpRule> {
        &settings.rule
    }

    fn max_waiting(settings: &Settings) -> usize {
        settings.keys.limits.max_waiting
    }

    fn explain(listener: &Listener, settings: &Settings, asked: &Asked) -> Result<String, String> {
        explain::explain(listener, settings, asked)
    }

    fn core(gate: &Gate) -> Pool {
        gate.pool()
    }

    async fn probe(gate: &Gate) -> Result<(), Amiss> {
        gate.probe_backend().await
    }

    /// A session ends under the gate that it began with.
    fn follows(_gate: &Gate, _new: &Gate) -> bool {
        false
    }

    async fn serve(current_gate: CurrentGate<Self>, socket: TcpStream, peer: SocketAddr, idle: Arc<Idle>) {
        let serving = current_gate.get();
        serve(&serving.gate, &serving.core, socket, peer, &idle).await;
    }
}

impl Gate {
    /// The counters of the one rule.
    fn counters(&self) -> &Decisions {
        self.decisions(Some(0))
    }

    /// Counts and logs the refusal of a session, and resets its client.
    fn refuse(&self, client: Option<Stream>, who: Origin, stated: &Stated, refusal: &Refusal) {
        self.counters().count_refused(refusal.reason, false);
        self.report(who, stated, refusal, false);
        if let Some(client) = client {
            client.reset();
        }
    }

    /// Logs a refusal. `observed`: the rule only observes, and the session goes on.
    fn report(&self, who: Origin, stated: &Stated, refusal: &Refusal, observed: bool) {
        let keeper = self.current_keeper.get();
        let event = events::Refusal {
            rule: Some(&self.settings.rule.name),
            observed,
            peer: who.via(),
            ..refusal.event(&self.listener.name, who.client(), &keeper)
        };
        self.count_kind_of_refusal(traffic::Subject::Other, Some(0), true, &event);
        admission::report(&self.metrics, &keeper, stated, true, event);
    }
}

/// What is known of a session besides its bytes.
struct Subject<'a> {
    gate: &'a Arc<Gate>,
    pool: &'a Pool,
    who: Origin,
    /// The resources that the session names, and their tokens.
    scratch: Scratch,
    /// Who the preface says the client is.
    stated: Stated,
    tracked: TrackedSession,
}

async fn serve(gate: &Arc<Gate>, pool: &Pool, socket: TcpStream, peer: SocketAddr, idle: &Idle) {
    // No session has begun: a stop may end the connection at any moment.
    idle.rest();
    if gate.phase.is_closed() {
        return;
    }
    let tracked = gate.phase.sessions.track(&gate.listener);
    let mut who = Origin::at(peer);
    let opened = Opening::read(gate, socket, &mut who).await;
    if !idle.wake() {
        return;
    }
    match opened {
        Ok(opening) => {
            let scratch = Scratch::default();
            let subject = Subject {
                gate,
                pool,
                who,
                scratch,
                stated: Stated::default(),
                tracked,
            };
            subject.serve(opening).await;
        }
        Err(Failed::Ended) => {}
        Err(Failed::Handshake(why)) => gate.note_failed_handshake(peer, Some(who.client()), &why),
        Err(Failed::Refused(client, refusal)) => gate.refuse(Some(client), who, Stated::NOTHING, &refusal),
    }
}
