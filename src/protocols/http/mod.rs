//! The gate for HTTP/1.1 and HTTP/2. One task relays a request and its answer.
//!
//! [`client::Client::handle`] shows the way of a request: match the rule, read the tokens, compare them with
//! the marks, wait for older writes, send all but the last piece, commit, send the last piece, pass the
//! answer on, settle.
//!
//! `h1/` and `h2/` read what clients send. The other files see both as a [`side::ClientSide`].

mod answer;
mod body_budget;
mod body_end;
mod client;
mod credentials;
mod exchange;
mod explain;
mod h1;
mod h2;
mod line;
mod login;
mod redirect;
mod referer;
mod request;
mod settings;
mod side;
mod site;
mod spliced;

use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::net::TcpStream;

pub use self::answer::Answer;
pub use self::client::Peer;
use self::client::{PeerLink, Workspace};
pub use self::settings::{CommitPoint, Errors, HttpKeys, Limits, Redirects, Settings, Upgrades};
use crate::base::Idle;
use crate::config::{Configured, Credentials, Listener, Reader};
use crate::decide::rules::RuleSet;
use crate::gate::upstream::Pool;
use crate::gate::{self, Asked, CurrentGate, Protocol};
use crate::net::Watched;

/// HTTP/1.1 and HTTP/2.
#[derive(Debug)]
pub struct Http;

type Gate = gate::Gate<Http>;

impl Gate {
    fn commits_at_first_byte(&self) -> bool {
        self.settings.keys.upstream.commit_point == CommitPoint::FirstByte
    }
}

impl Protocol for Http {
    const WORD: &'static str = "http";
    const ABOUT: &'static str = "Clients speak HTTP/1.1 or HTTP/2.";
    type Keys = HttpKeys;
    type Settings = Settings;
    type Rules = RuleSet;
    type Core = Core;

    fn check(reader: &mut Reader, keys: HttpKeys) -> Option<Configured<Settings>> {
        settings::check(reader, keys)
    }

    fn rules(settings: &Settings) -> &Arc<RuleSet> {
        &settings.rules
    }

    fn max_waiting(settings: &Settings) -> usize {
        settings.keys.limits.max_waiting
    }

    fn credentials(settings: &Settings) -> Option<Arc<dyn Watched>> {
        settings.credentials().map(Credentials::watched)
    }

    fn explain(listener: &Listener, settings: &Settings, asked: &Asked) -> Result<String, String> {
        explain::explain(listener, settings, asked, &[])
    }

    fn explain_with_body(
        listener: &Listener,
        settings: &Settings,
        asked: &Asked,
        body: &[u8],
    ) -> Result<String, String> {
        explain::explain(listener, settings, asked, body)
    }

    fn core(gate: &Gate) -> Core {
        Core {
            pool: gate.pool(),
            spaces: Mutex::default(),
        }
    }

    async fn serve(current_gate: CurrentGate<Self>, socket: TcpStream, address: SocketAddr, idle: Arc<Idle>) {
        let _best_effort = socket2::SockRef::from(&socket).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
        let serving = current_gate.get();
        let Some((stream, mut peer)) = PeerLink::accept(&serving.gate, socket, address, &idle).await else {
            return;
        };
        if let Some((stream, inbox)) = h1::serve(&current_gate, serving, stream, &mut peer, &idle).await {
            h2::serve(current_gate, stream, inbox, Arc::new(peer.into_http2())).await;
        }
    }

    fn sweep(core: &Core) {
        core.pool.sweep();
    }

    fn reset(core: &Core) {
        core.pool.reset();
    }

    fn end(core: &Core) {
        core.pool.close();
    }
}

/// What one core keeps for one gate.
#[derive(Debug)]
pub struct Core {
    pool: Pool,
    /// Spare workspaces for streams of HTTP/2.
    #[expect(clippy::vec_box, reason = "they are lent, and moved as a pointer")]
    spaces: Mutex<Vec<Box<Workspace>>>,
}

/// How many spare workspaces a core keeps.
const SPACES_MAX: usize = 512;

impl Core {
    fn lend_space(&self) -> Box<Workspace> {
        self.spaces.lock().pop().unwrap_or_default()
    }

    fn take_space_back(&self, mut space: Box<Workspace>) {
        space.leave();
        let mut spaces = self.spaces.lock();
        if spaces.len() < SPACES_MAX {
            spaces.push(space);
        }
    }
}

/// How many bytes for a slow client wait in the kernel. Without this limit they could be megabytes for each
/// client. Bytes that are on their way to the client don't count, so it makes no client slower.
const UNSENT_BYTES_MAX: u32 = 128 * 1024;
