//! Surveys the Redis servers behind all listeners, so that the gate can match a node's address in a reply to a listener.
//!
//! A survey resolves each upstream's name, and asks each server for `CLUSTER NODES` or `ROLE`. It also probes the other
//! addresses that the nodes announce, to learn which of them already belong to a gate.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{join, join_all};
use rustls::ClientConnection;
use rustls::pki_types::ServerName;
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::base::ByteBuf;
use crate::config::{ListenerConfig, UpstreamTarget, UpstreamUrl};
use crate::gate::upstream;
use crate::net::as_libpq::{self, VerifyLevel};
use crate::net::{ClientTlsFiles, NetStream, TlsSession, dial};
use crate::protocols::redis::control::{ControlConnection, ControlError};
use crate::protocols::redis::settings::RedisSettings;
use crate::wire::resp::RespValue;
use crate::wire::resp::addresses::{ClusterNode, GATE_PROBE, NodeLine, has_slot, is_from_gate};

/// A Redis listener.
#[derive(Debug)]
pub(super) struct NodeListener {
    pub(super) listener: Arc<ListenerConfig>,
    pub(super) settings: Arc<RedisSettings>,
    /// The route to the primary, if the upstream is a service of Sentinel.
    pub(super) sentinel_route: Option<Arc<upstream::UpstreamRoute>>,
}

/// The result of a survey. If a server or DNS doesn't answer, its earlier result stays.
#[derive(Debug, Default)]
pub(super) struct TopologySurvey {
    /// `None` before the first survey.
    pub(super) began: Option<Instant>,
    /// One for each listener.
    pub(super) findings: Vec<ServerTopology>,
    /// Whether a gate or a server has answered at each address that a node announces, and when.
    pub(super) responders: HashMap<(String, u16), (ResponderKind, Instant)>,
}

/// What is known about the server of one listener.
#[derive(Clone, Debug, Default)]
pub(super) struct ServerTopology {
    /// The addresses of `upstream.url`.
    pub(super) addresses: Vec<SocketAddr>,
    /// The nodes of its cluster.
    pub(super) nodes: Vec<SurveyedNode>,
    /// Outside a cluster: the name by which a replica knows its primary, and the addresses of that name.
    pub(super) primary: Option<(String, Vec<IpAddr>)>,
    /// Why the server could not be asked.
    pub(super) error: Option<String>,
    /// The server has answered `CLUSTER NODES` with something else than a list of nodes.
    is_standalone: bool,
}

/// A node, as `CLUSTER NODES` describes it.
#[derive(Clone, Debug)]
pub(super) struct SurveyedNode {
    pub(super) node: ClusterNode,
    slots: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ResponderKind {
    Gate,
    Server,
}

/// Why a server has not reported its cluster or its role.
#[derive(Debug, thiserror::Error)]
enum TopologyQueryError {
    #[error(transparent)]
    Control(#[from] ControlError),
    /// The server has answered `CLUSTER NODES` with this error, which doesn't show whether it is in a cluster.
    #[error("CLUSTER NODES: {0:.200}")]
    Refused(String),
}

/// An address that has answered a probe is not probed again for this long.
const REPLY_AGE_MAX: Duration = Duration::from_secs(30);

impl TopologySurvey {
    /// With `skips_standalone`, a server that is known to be outside a cluster is not asked about one.
    pub(super) async fn make(
        backends: &[NodeListener],
        earlier: &TopologySurvey,
        skips_standalone: bool,
    ) -> TopologySurvey {
        let began = Some(Instant::now());
        let findings = backends.iter().enumerate().map(|(at, backend)| {
            let earlier = earlier.findings.get(at).cloned().unwrap_or_default();
            backend.examine(earlier, skips_standalone)
        });
        let findings = join_all(findings).await;
        let is_upstream = |(host, port): &(String, u16)| {
            let mut addresses = findings.iter().flat_map(|found| &found.addresses);
            addresses.any(|address| address.port() == *port && host.parse() == Ok(address.ip()))
        };
        let mut announced = HashMap::new();
        for (backend, found) in backends.iter().zip(&findings) {
            let others = found.nodes.iter();
            let others =
                others.filter(|cluster_node| !cluster_node.addresses().any(|address| is_upstream(&address)));
            announced.extend(
                others
                    .flat_map(SurveyedNode::addresses)
                    .map(|address| (address, backend)),
            );
        }
        let replies = announced.into_iter().map(|(address, backend)| async move {
            let known = earlier.responders.get(&address).copied();
            let reply = match known {
                Some((_, at)) if at.elapsed() < REPLY_AGE_MAX => None,
                _ => {
                    backend
                        .with_timeout(probe(&address, backend.listener.tls.is_some()))
                        .await
                }
            };
            Some((address, reply.map(|reply| (reply, Instant::now())).or(known)?))
        });
        let replies = join_all(replies).await.into_iter().flatten().collect();
        TopologySurvey {
            began,
            findings,
            responders: replies,
        }
    }
}

impl NodeListener {
    /// The host and the port of `upstream.url`.
    fn address(&self) -> Option<(&str, u16)> {
        address_in(&self.listener.upstream.url).filter(|_| self.sentinel_route.is_none())
    }

    pub(super) fn host(&self) -> Option<&str> {
        self.address().map(|(host, _)| host)
    }

    /// Whether `upstream.url`, or the primary that it stands for, has an address of this node.
    pub(super) fn is_upstream(&self, node: &ClusterNode) -> bool {
        let primary = self.sentinel_route.as_ref().and_then(|route| route.server());
        let address = primary.as_ref().map_or(self.address(), address_in);
        address.is_some_and(|(host, port)| node_has_address(node, host, port))
    }

    pub(super) fn rule_names(&self) -> impl Iterator<Item = &str> {
        self.settings.rules.rules.iter().map(|rule| &*rule.name)
    }

    /// Surveys this listener's server. `found` is the earlier result, which stays where no new answer comes.
    async fn examine(&self, mut found: ServerTopology, skips_standalone: bool) -> ServerTopology {
        // The URL names a service of Sentinel, which has no fixed server and is no part of a cluster.
        if self.sentinel_route.is_some() {
            return found;
        }
        let resolving = async { self.with_timeout(lookup_host(self.address()?)).await };
        let (addresses, asked) = join(resolving, self.query_topology(&mut found, skips_standalone)).await;
        if let Some(addresses) = addresses {
            found.addresses = addresses.collect();
        }
        found.error = asked.err().map(|error| error.to_string());
        found
    }

    async fn query_topology(
        &self,
        found: &mut ServerTopology,
        skips_standalone: bool,
    ) -> Result<(), TopologyQueryError> {
        let control = ControlConnection::new(
            &self.listener,
            None,
            &self.settings,
            self.listener.upstream.connect_timeout,
        );
        let send = |query: &'static [&'static [u8]]| control.query_once(query);
        if !(skips_standalone && found.is_standalone) {
            let reply = send(&[b"CLUSTER", b"NODES"]).await?;
            found.is_standalone = reply.text().is_none();
            match reply {
                RespValue::Text(text) => {
                    found.nodes = String::from_utf8_lossy(&text)
                        .lines()
                        .filter_map(SurveyedNode::read)
                        .collect();
                    return Ok(());
                }
                RespValue::Error(text) if !text.starts_with(b"ERR") => {
                    return Err(TopologyQueryError::Refused(
                        String::from_utf8_lossy(&text).into_owned(),
                    ));
                }
                _ => found.nodes.clear(),
            }
        }
        let role = send(&[b"ROLE"]).await?;
        if let [_, RespValue::Text(name), RespValue::Integer(_port), ..] = role.list() {
            let name = String::from_utf8_lossy(name).into_owned();
            if let Some(addresses) = self.with_timeout(lookup_host((name.clone(), 0))).await {
                found.primary = Some((name, addresses.map(|address| address.ip()).collect()));
            }
        }
        Ok(())
    }

    async fn with_timeout<T>(&self, step: impl Future<Output = io::Result<T>>) -> Option<T> {
        timeout(self.listener.upstream.connect_timeout, step)
            .await
            .ok()?
            .ok()
    }
}

impl ServerTopology {
    /// The server's own ID.
    pub(super) fn id(&self) -> Option<&str> {
        let myself = self
            .nodes
            .iter()
            .find(|cluster_node| cluster_node.node.is_myself)?;
        myself.node.id.as_deref()
    }
}

impl SurveyedNode {
    fn read(line: &str) -> Option<SurveyedNode> {
        let line = NodeLine::read(line)?;
        let slots = line.slots().iter().map(|slots| (*slots).to_owned()).collect();
        let node = line.node;
        Some(SurveyedNode { node, slots })
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = (String, u16)> {
        let hosts = self.node.hosts.iter();
        hosts.filter_map(|host| Some((host.clone(), *self.node.ports.first()?)))
    }

    /// Whether the node serves this hash slot.
    pub(super) fn has(&self, slot: u16) -> bool {
        has_slot(&self.slots, slot)
    }

    /// Whether this slot is on its way from this node to the other one.
    pub(super) fn is_migrating(&self, slot: u16, other: &SurveyedNode) -> bool {
        let id = other.node.id.as_deref().unwrap_or_default();
        self.slots.contains(&format!("[{slot}->-{id}]"))
    }
}

fn address_in(url: &UpstreamUrl) -> Option<(&str, u16)> {
    match &url.target {
        UpstreamTarget::Tcp { host, port } => Some((host, *port)),
        UpstreamTarget::Unix { .. } => None,
    }
}

/// Whether the node has this address.
pub(super) fn node_has_address(node: &ClusterNode, host: &str, port: u16) -> bool {
    let ip = |host: &str| host.parse().ok().as_ref().map(IpAddr::to_canonical);
    let is_same =
        |own: &String| own.eq_ignore_ascii_case(host) || ip(own).is_some_and(|own| ip(host) == Some(own));
    node.ports.contains(&port) && node.hosts.iter().any(is_same)
}

/// Finds out whether a gate or a server listens at an address. The certificate isn't checked: nothing secret is sent,
/// and the gate doesn't know the authority of another gate's certificate.
async fn probe((host, port): &(String, u16), has_tls: bool) -> io::Result<ResponderKind> {
    let socket = dial((&**host, *port)).await?;
    let mut stream = match has_tls {
        true => {
            let files = ClientTlsFiles {
                alpn: Some("redis"),
                ..ClientTlsFiles::default()
            };
            let config = as_libpq::config(&files, VerifyLevel::Nothing).map_err(io::Error::other)?;
            let name = ServerName::try_from(host.clone()).map_err(io::Error::other)?;
            let tls = ClientConnection::new(config, name).map_err(io::Error::other)?;
            NetStream::tls(TlsSession::open(socket, tls.into()).await?)
        }
        false => NetStream::tcp(socket),
    };
    stream.write_all(GATE_PROBE).await?;
    let mut reply = ByteBuf::default();
    while !reply.filled().contains(&b'\n') && reply.len() < PROBE_BYTES_MAX {
        let len = reply.len();
        stream.fill(&mut reply, len + 1).await?;
    }
    stream.close();
    match is_from_gate(reply.filled()) {
        true => Ok(ResponderKind::Gate),
        false => Ok(ResponderKind::Server),
    }
}

const PROBE_BYTES_MAX: usize = 256;
