//! The local proxy ports of `fencegate hold`, which runs the user's command (the *job*) under a lock. The job connects
//! to such a port on 127.0.0.1. The port adds the lock's token to each request, in the form that the protocol needs,
//! and forwards it to a gate. Only processes of the job or of the same user can use the ports.
//!
//! `--via` gives the job a port's URL in a variable. `--catch` redirects the job's connections to the store's own
//! address. Each `--via` or `--catch` is one *route*, with one or more ports.
//!
//! `relay.rs` runs one connection. A file for each protocol adds the token to the requests, and reads the responses.
//! These files decide nothing about the exit code. They report events to the [`JobJudge`] through `session.rs` and
//! `reporting.rs`. `waits.rs` explains long waits to the user, and `outage.rs` waits for a gate that restarts.

mod accepting;
mod caught;
mod direction;
mod driver;
mod fallback;
mod finishing;
mod handshake;
mod http;
mod local_tls;
mod login;
mod mysql;
mod mysql_greeting;
mod nodes;
mod opening;
mod outage;
mod peer;
mod postgres;
mod query;
mod redis;
mod relay;
mod reporting;
mod session;
mod sql;
mod tcp;
mod tcp_greeting;
mod tcp_node;
mod tcp_stream;
mod waits;
mod warnings;

use std::collections::HashMap;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use self::accepting::{accept, listen};
pub(super) use self::caught::CaughtPorts;
use self::fallback::{TlsAttempt, TlsFallbacks, record_plaintext_client};
use self::nodes::NodePorts;
use self::opening::RelaySocket;
pub(super) use self::outage::{GateOutage, is_retryable};
use self::peer::{ClientDeniedError, ClientFilter};
pub(crate) use self::query::{InternalPort, ReportQuery, ReportQueryError};
use self::reporting::EventReporter;
use self::session::RelaySession;
pub(super) use self::tcp_greeting::claim as claim_over_tcp;
use self::warnings::PortWarnings;
use super::arguments::HoldArgumentError;
use super::presented::VARIABLES;
use super::say::say;
use super::term::{FOLLOWER_VARIABLE, HolderTerm};
use super::verdict::{JobJudge, JobRequest, JobReview, PortEvent, PortId, RouteKind, Strictness};
use super::{DEFAULT_HEADER, WAIT_NOTICE_DELAY};
use crate::base::Moment;
use crate::endpoint::{Endpoint, GATES, UrlProtocol};
use crate::report::WritingRead;
use crate::wire::destination::PrefaceDestination;

/// One parsed `--via NAME=URL`: the variable in which the command gets the local port's URL, and the gate behind it.
pub(super) struct ViaSpec {
    pub(super) variable: String,
    pub(super) gate: Endpoint,
}

/// All local ports of a run, with their tasks.
pub(super) struct LocalPorts {
    ports: Vec<Arc<LocalPort>>,
    /// One template port for each `--catch`. See [`CaughtPorts`].
    catch_templates: Vec<Arc<LocalPort>>,
    /// A task for each port, which accepts connections.
    accepting: JoinSet<()>,
    nodes: Arc<NodePorts>,
    /// A task for each connection.
    connections: Arc<Mutex<JoinSet<()>>>,
    /// True when the command has ended.
    finishing: watch::Sender<bool>,
    reporter: Arc<EventReporter>,
    term: Arc<HolderTerm>,
}

/// One listening port on 127.0.0.1, and the gate to which it forwards.
struct LocalPort {
    id: PortId,
    /// The variable of `--via`, or the label of `--catch`.
    variable: String,
    gate: Endpoint,
    /// The job's token. Under `--follow` there is none until the job leads its election.
    term: Arc<HolderTerm>,
    /// The header field for the token, in HTTP.
    header: String,
    client_filter: Arc<ClientFilter>,
    /// Whether `--strict` or `--exact` is set.
    is_strict: bool,
    reporter: Arc<EventReporter>,
    /// The warnings that were shown. The ports of a cluster's nodes share them.
    warnings: Arc<PortWarnings>,
    /// When `hold` last asked the gate why a request waits.
    asked_at: Mutex<Option<Moment>>,
    signed: http::SignedRequests,
    nodes: Arc<NodePorts>,
    purpose: PortPurpose,
    /// False if the client chooses among several ports. `hold` then doesn't wait for this gate's restart, so that the
    /// client can try the next port.
    is_only_gate: bool,
    outage: GateOutage,
    fallbacks: TlsFallbacks,
    /// Why the gate could not be reached the last time.
    connect_error: Mutex<Option<io::Error>>,
    /// The job's sockets that `hold` has connected itself under `--catch`, with their inodes. They need no
    /// permission check.
    own_clients: Mutex<HashMap<SocketAddr, (u64, Weak<socket2::Socket>)>>,
}

/// What a port was opened for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PortPurpose {
    /// A URL from the user.
    Given,
    /// A node's address in a reply of a Redis Cluster.
    FromReply,
    Caught(CaughtAddress),
}

/// An address that the job connects to, and that a `--catch` covers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct CaughtAddress {
    /// The index of its `--catch`.
    pub(super) catch: usize,
    pub(super) destination: PrefaceDestination,
    /// The host's only address of the other IP version. The gate may know the host only by that one.
    pub(super) fallback: Option<SocketAddr>,
    /// The TCP port at which `hold` checks whether the host's server is alive. It may differ from the caught port,
    /// which may be open for one connection only, as in FTP.
    pub(super) liveness_port: u16,
}

impl ViaSpec {
    pub(super) fn read(text: &str) -> Result<ViaSpec, HoldArgumentError> {
        let (name, url) = text
            .split_once('=')
            .filter(|(name, _)| !name.contains("://"))
            .ok_or(HoldArgumentError::ViaWithoutName)?;
        let is_word = name
            .bytes()
            .all(|byte| byte == b'_' || byte.is_ascii_alphanumeric());
        if !is_word || name.is_empty() || name.starts_with(|first: char| first.is_ascii_digit()) {
            return Err(HoldArgumentError::ViaIsNoVariable);
        }
        if VARIABLES.contains(&name) || name == FOLLOWER_VARIABLE {
            return Err(HoldArgumentError::ViaIsReserved(name.into()));
        }
        let gate = Endpoint::read(url).map_err(|error| match url.contains("://") {
            true => HoldArgumentError::ViaUrl(name.into(), error),
            false => HoldArgumentError::ViaWithoutScheme(name.into(), error),
        })?;
        if gate.protocol == UrlProtocol::Tcp && gate.resource().is_empty() {
            return Err(HoldArgumentError::ViaWithoutResource(name.into()));
        }
        Ok(ViaSpec {
            variable: name.to_owned(),
            gate,
        })
    }
}

impl LocalPorts {
    /// Records the HTTP requests that the gates count as writes although their method usually reads. Each entry has
    /// the index of its route.
    pub(super) fn expect_writes(&self, reads: &[(usize, WritingRead)]) {
        for (route, read) in reads {
            self.reporter.writing_reads.add(*route, read.clone());
        }
    }

    /// Opens the ports of all `--via`. `catches` has the label and the gate of each `--catch`, whose ports open on
    /// demand.
    pub(super) fn open(
        vias: &[ViaSpec],
        catches: Vec<(String, Endpoint)>,
        term: &Arc<HolderTerm>,
        header: &str,
        strictness: Strictness,
    ) -> io::Result<LocalPorts> {
        let connections = Arc::default();
        let finishing = watch::Sender::new(false);
        let mut ports = LocalPorts {
            ports: Vec::new(),
            catch_templates: Vec::new(),
            accepting: JoinSet::new(),
            nodes: Arc::new(NodePorts::new(&connections, finishing.subscribe())),
            connections,
            finishing,
            reporter: Arc::new(EventReporter::new(JobJudge::new(strictness))),
            term: Arc::clone(term),
        };
        let client_filter = Arc::new(ClientFilter::new(term.job_marker().to_owned()));
        let new = |id: PortId, variable: &str, label: &str, gate: Endpoint, is_only_gate: bool| {
            Arc::new(LocalPort {
                id,
                variable: variable.to_owned(),
                gate,
                term: Arc::clone(term),
                header: header.to_owned(),
                client_filter: Arc::clone(&client_filter),
                is_strict: strictness >= Strictness::Strict,
                reporter: Arc::clone(&ports.reporter),
                warnings: Arc::new(PortWarnings::of(label)),
                asked_at: Mutex::default(),
                signed: http::SignedRequests::new(),
                nodes: Arc::clone(&ports.nodes),
                purpose: PortPurpose::Given,
                is_only_gate,
                outage: GateOutage::default(),
                fallbacks: TlsFallbacks::default(),
                connect_error: Mutex::default(),
                own_clients: Mutex::default(),
            })
        };
        for via in vias {
            let label = format!("${}", via.variable);
            let gates = via.gate.for_each_port();
            let is_only_gate = gates.len() == 1;
            let route = ports.reporter.judge().add_route(
                label.clone(),
                RouteKind::Via,
                gates.len(),
                via.gate.protocol != UrlProtocol::Tcp,
            );
            for (gate, endpoint) in gates.into_iter().enumerate() {
                let listener = listen()?;
                let number = listener.local_addr()?.port();
                let id = PortId { route, gate, number };
                let port = new(id, &via.variable, &label, endpoint, is_only_gate);
                ports.nodes.add(&port);
                ports.ports.push(Arc::clone(&port));
                ports.accepting.spawn(accept(listener, port));
            }
        }
        for (label, endpoint) in catches {
            let route = ports.reporter.judge().add_route(
                label.clone(),
                RouteKind::Catch,
                1,
                endpoint.protocol != UrlProtocol::Tcp,
            );
            let id = PortId {
                route,
                gate: 0,
                number: 0,
            };
            ports
                .catch_templates
                .push(new(id, &label, &label, endpoint, true));
        }
        Ok(ports)
    }

    pub(super) fn caught(&self) -> CaughtPorts {
        CaughtPorts::new(self.catch_templates.clone())
    }

    /// The command's environment variables: the URL of each local port, and a list of the gates behind the ports.
    /// A nested `hold` needs that list.
    pub(super) fn variables(&self) -> Vec<(String, String)> {
        let mut variables = Vec::new();
        for ports in self.by_variable() {
            let numbers: Vec<u16> = ports.iter().map(|port| port.id.number).collect();
            let mut url = ports[0].gate.local(&numbers);
            if ports[0].gate.protocol == UrlProtocol::Postgres {
                url = postgres::direct::overrule_service(url);
            }
            variables.push((ports[0].variable.clone(), url));
        }
        let entry = |port: &Arc<LocalPort>| format!("{}={} ", port.id.number, port.gate.origin());
        let mut gates: String = self.ports.iter().map(entry).collect();
        // This process may run inside another `hold` itself.
        gates += &std::env::var(GATES).unwrap_or_default();
        variables.push((GATES.to_owned(), gates));
        variables
    }

    /// The variable that the command must not inherit.
    pub(super) fn unset_variable(&self) -> Option<String> {
        let has_postgres = self
            .ports
            .iter()
            .any(|port| port.gate.protocol == UrlProtocol::Postgres);
        has_postgres.then(|| postgres::direct::VARIABLE.into())
    }

    /// The judge's findings about the job's writes. Call this once, when the ports are closed.
    pub(super) fn review(&self) -> JobReview {
        let has_led = self.term.presented().is_some();
        self.reporter.judge().review(has_led, self.reporter.now())
    }

    /// The ports of each variable. A variable has several if its client chooses among several hosts.
    fn by_variable(&self) -> impl Iterator<Item = &[Arc<LocalPort>]> {
        self.ports.chunk_by(|one, next| one.variable == next.variable)
    }

    /// Accepts no new connections, and waits until the gates have got everything that the command has sent.
    pub(super) async fn finish(&mut self) {
        self.finishing.send_replace(true);
        while self.accepting.join_next().await.is_some() {}
        self.accepting = self.nodes.end();
        while self.accepting.join_next().await.is_some() {}
        let mut connections = std::mem::take(&mut *self.connections.lock());
        if timeout(WAIT_NOTICE_DELAY, join(&mut connections)).await.is_ok() {
            return;
        }
        say!("the command has ended; waiting until the gate has got all its writes");
        tokio::select! {
            () = join(&mut connections) => {}
            () = self.nodes.finish_limit.reached() => {
                say!("the gate has not ended its connections, although the command has; they are closed now");
                connections.shutdown().await;
            }
        }
    }

    /// Closes the ports and resets all connections.
    pub(super) async fn close(&mut self) {
        let mut nodes = self.nodes.end();
        nodes.abort_all();
        self.accepting.shutdown().await;
        nodes.shutdown().await;
        let mut connections = std::mem::take(&mut *self.connections.lock());
        connections.shutdown().await;
    }
}

async fn join(tasks: &mut JoinSet<()>) {
    while tasks.join_next().await.is_some() {}
}

/// Waits until the command has ended, and returns only if the client still has its connection open then. Such a client
/// is a daemon, and `hold` doesn't wait for it.
async fn left_by_daemon(peer: SocketAddr, port: u16, mut finishing: watch::Receiver<bool>) {
    let has_ended = finishing.wait_for(|finishing| *finishing).await.is_ok();
    if !has_ended || !peer::is_open(peer, port) {
        pending().await
    }
}

impl LocalPort {
    /// Starts the task of a connection.
    fn spawn(self: &Arc<LocalPort>, peer: SocketAddr, serving: BoxFuture<'static, ()>) {
        let port = Arc::clone(self);
        let mut connections = self.nodes.connections.lock();
        let task = async move {
            tokio::select! {
                () = serving => {}
                () = left_by_daemon(peer, port.id.number, port.nodes.finishing.clone()) => {}
            }
            port.own_clients.lock().remove(&peer);
        };
        connections.spawn(task);
        while connections.try_join_next().is_some() {}
    }

    /// Serves a connection until either side ends it.
    async fn serve(&self, client: TcpStream, peer: SocketAddr) {
        let mut client = RelaySocket::of_client(client);
        let is_own = self.own_clients.lock().contains_key(&peer);
        if !is_own && let Err(denied) = self.client_filter.admit(peer, self.id.number) {
            return self.deny(client, &denied).await;
        }
        self.report(PortEvent::Used);
        if self.gate.protocol == UrlProtocol::Http && matches!(client.peek(1).await, Ok([TLS_HANDSHAKE])) {
            let session = RelaySession::open(self, Some(peer));
            session.begin_request(JobRequest::setup_request("a connection"), ());
            session.report_command_line();
            let tls = TlsAttempt::begin(&client, self).await;
            drop(client);
            return tls.end("a client begins with TLS", &session).await;
        }
        match self.gate.protocol {
            UrlProtocol::Http => {
                record_plaintext_client(&client, self).await;
                http::serve(client, self).await;
            }
            UrlProtocol::Redis => redis::serve(client, self).await,
            UrlProtocol::Postgres => postgres::serve(client, self).await,
            UrlProtocol::Mysql => mysql::serve(client, self).await,
            UrlProtocol::Tcp => match self.purpose {
                PortPurpose::Caught(caught) => tcp_node::serve(client, self, caught).await,
                PortPurpose::Given | PortPurpose::FromReply => tcp::serve(client, self).await,
            },
        }
    }

    /// Whether this is a port of `--catch`. Its clients use the store's own addresses, so none is translated.
    fn is_caught(&self) -> bool {
        matches!(self.purpose, PortPurpose::Caught(_))
    }

    /// Whether this is an [`InternalPort`], whose clients are in this process. They get a failure's cause as an error.
    fn is_own(&self) -> bool {
        self.warnings.is_silent()
    }

    fn warn_of_tls(&self, seen: &str) {
        self.warnings.once(seen, &format!(": {NO_TLS}"));
    }

    /// Refuses a client. A client that writes and closes at once can't be checked, and never learns that its write
    /// is lost. So such a write is reported as dropped.
    async fn deny(&self, mut client: RelaySocket, denied: &ClientDeniedError) {
        let is_closed = *denied == ClientDeniedError::Closed;
        // No write is lost in these cases. A database client waits for the end of its login before it writes, and
        // a client that has sent nothing only checked whether the port is open.
        if is_closed && (self.gate.is_database() || client.peek(1).await.is_err()) {
            return;
        }
        say!(
            "a connection to the local port {} was refused: {denied}",
            self.id.number
        );
        if !is_closed {
            return;
        }
        let what = match self.gate.protocol {
            UrlProtocol::Http => http::unread_write(&mut client).await,
            UrlProtocol::Redis => redis::unread_write(&mut client).await,
            UrlProtocol::Tcp => Some(tcp_stream::session_name(self)),
            UrlProtocol::Postgres | UrlProtocol::Mysql => None,
        };
        if let Some(what) = what {
            self.report(PortEvent::Dropped { what });
        }
    }

    /// The name of the token in a login: the protocol's `usual` name, unless `--header` gives another.
    fn token_name<'n>(&'n self, usual: &'n str) -> &'n str {
        if self.header.eq_ignore_ascii_case(DEFAULT_HEADER) {
            usual
        } else {
            &self.header
        }
    }
}

/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 0x16;
const NO_TLS: &str = "the local port has no TLS; turn TLS off in the client, or let its TLS pass with \
    --catch HOST:PORT=tcp://GATE:PORT/RESOURCE, at a listener with `protocol: tcp`";
