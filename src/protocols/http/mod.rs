//! The gate for HTTP/1.1 and HTTP/2. One task relays a request and its response.
//!
//! [`client::RequestHandler::handle`] shows the steps of a request: match a rule, read the tokens, compare them with
//! the marks (each resource's highest token), and wait for older writes. The gate then sends all but the last piece of
//! the request, and compares the tokens again (the commit point). It sends the last piece, and relays the response. A
//! client with a higher token waits until that response has ended.
//!
//! `h1/` and `h2/` read what clients send. The other files see both as a [`side::ClientSide`].

mod body_budget;
mod body_end;
mod client;
mod credentials;
mod exchange;
mod explain;
pub(crate) mod gate_response;
mod h1;
mod h2;
mod log_info;
mod login;
mod other_host;
mod redirect;
mod referer;
mod request;
pub(crate) mod settings;
mod side;
mod site;
mod spliced;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::net::TcpStream;

use self::client::{HttpPeer, RequestWorkspace};
pub(crate) use self::settings::{
    CommitPointSetting, ErrorFormat, HttpKeys, HttpLimits, HttpSettings, UpgradePolicy,
};
use crate::base::IdleFlag;
use crate::config::{CheckedListener, ConfigReader, ListenerConfig, UpstreamCredentials};
use crate::decide::rules::{HttpRules, S3Domains};
use crate::gate::upstream::UpstreamPool;
use crate::gate::{self, CurrentGate, ExplainQuery, Protocol, RefusedHost};
use crate::net::WatchedFiles;

/// HTTP/1.1 and HTTP/2.
#[derive(Debug)]
pub struct Http;

type HttpGate = gate::Gate<Http>;

impl HttpGate {
    fn commits_at_first_byte(&self) -> bool {
        self.settings.keys.upstream.commit_point == CommitPointSetting::FirstByte
    }
}

impl Protocol for Http {
    const WORD: &'static str = "http";
    const ABOUT: &'static str = "Clients speak HTTP/1.1 or HTTP/2.";
    type Keys = HttpKeys;
    type Settings = HttpSettings;
    type Rules = HttpRules;
    type Core = HttpCore;

    fn check(reader: &mut ConfigReader, keys: HttpKeys) -> Option<CheckedListener<HttpSettings>> {
        settings::check(reader, keys)
    }

    fn rules(settings: &HttpSettings) -> &Arc<HttpRules> {
        &settings.rules
    }

    fn max_waiting(settings: &HttpSettings) -> usize {
        settings.keys.limits.max_waiting
    }

    fn credentials(settings: &HttpSettings) -> Option<Arc<dyn WatchedFiles>> {
        settings.credentials().map(UpstreamCredentials::watched)
    }

    fn s3_domains(settings: &HttpSettings) -> Option<&S3Domains> {
        settings.rules.s3.as_ref()
    }

    fn explain(
        listener: &ListenerConfig,
        settings: &HttpSettings,
        asked: &ExplainQuery,
    ) -> Result<String, String> {
        explain::explain(listener, settings, asked)
    }

    fn core(gate: &HttpGate) -> HttpCore {
        HttpCore {
            pool: gate.pool(),
            spare_workspaces: Mutex::default(),
        }
    }

    fn refuse_host(
        settings: &HttpSettings,
        host: RefusedHost,
    ) -> impl Future<Output = io::Result<()>> + Send + use<> {
        let is_s3 = settings.rules.s3.is_some();
        host.respond(move |host, start| Some(other_host::response(host, start, is_s3)))
    }

    async fn serve(
        current_gate: CurrentGate<Self>,
        socket: TcpStream,
        address: SocketAddr,
        idle: Arc<IdleFlag>,
    ) {
        let _best_effort = socket2::SockRef::from(&socket).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
        let serving = current_gate.get();
        let Some((stream, mut peer)) = HttpPeer::accept(&serving.gate, socket, address, &idle).await else {
            return;
        };
        if let Some((stream, inbox)) = h1::serve(&current_gate, serving, stream, &mut peer, &idle).await {
            h2::serve(current_gate, stream, inbox, Arc::new(peer.into_http2())).await;
        }
    }

    fn sweep(core: &HttpCore) {
        core.pool.sweep();
    }

    fn reset(core: &HttpCore) {
        core.pool.reset();
    }

    fn end(core: &HttpCore) {
        core.pool.close();
    }
}

/// The state of one HTTP gate on one CPU core.
#[derive(Debug)]
pub struct HttpCore {
    pool: UpstreamPool,
    /// Spare workspaces for streams of HTTP/2.
    #[expect(clippy::vec_box, reason = "they are lent, and moved as a pointer")]
    spare_workspaces: Mutex<Vec<Box<RequestWorkspace>>>,
}

/// How many spare workspaces a core keeps.
const SPARE_WORKSPACES_MAX: usize = 512;

impl HttpCore {
    fn take_workspace(&self) -> Box<RequestWorkspace> {
        self.spare_workspaces.lock().pop().unwrap_or_default()
    }

    fn return_workspace(&self, mut space: Box<RequestWorkspace>) {
        space.reset();
        let mut spare_workspaces = self.spare_workspaces.lock();
        if spare_workspaces.len() < SPARE_WORKSPACES_MAX {
            spare_workspaces.push(space);
        }
    }
}

/// The most unsent bytes for a slow client that wait in the kernel. Without this limit there could be megabytes for
/// each client. Bytes in flight don't count, so the limit doesn't slow any client down.
const UNSENT_BYTES_MAX: u32 = 128 * 1024;
