//! Finds out which node stands behind each listener, and which nodes announce the address of a gate.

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

use crate::base::Buf;
use crate::config::{Listener, Target, Url};
use crate::gate::upstream;
use crate::net::as_libpq::{self, Checked};
use crate::net::{ClientFiles, Session, Stream, dial};
use crate::protocols::redis::control::Control;
use crate::protocols::redis::settings::Settings;
use crate::wire::resp::Value;
use crate::wire::resp::addresses::{GATE_PROBE, Node, NodeLine, has_slot, is_from_gate};

/// A Redis listener.
#[derive(Debug)]
pub(super) struct Backend {
    pub(super) listener: Arc<Listener>,
    pub(super) settings: Arc<Settings>,
    /// The way to the primary, if the upstream is a service of Sentinel.
    pub(super) followed: Option<Arc<upstream::Route>>,
}

/// What was found out. If a server or the name service doesn't answer, its earlier answer stays.
#[derive(Debug, Default)]
pub(super) struct Survey {
    /// `None` before the first survey.
    pub(super) began: Option<Instant>,
    /// One for each listener.
    pub(super) findings: Vec<Findings>,
    /// Who has answered at the addresses that nodes announce, and when.
    pub(super) answers: HashMap<(String, u16), (Answer, Instant)>,
}

/// What is known about the server of one listener.
#[derive(Clone, Debug, Default)]
pub(super) struct Findings {
    /// The addresses of `upstream.url`.
    pub(super) addresses: Vec<SocketAddr>,
    /// The nodes of its cluster.
    pub(super) members: Vec<Member>,
    /// Outside a cluster: the name by which a replica knows its primary, and the addresses of that name.
    pub(super) primary: Option<(String, Vec<IpAddr>)>,
    /// Why it could not be asked.
    pub(super) trouble: Option<String>,
    /// It has not answered as a node of a cluster does.
    is_plain: bool,
}

/// A node, as `CLUSTER NODES` describes it.
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) node: Node,
    slots: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Answer {
    Gate,
    Server,
}

/// An address that has answered is not asked again for so long.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(30);

impl Survey {
    /// With `spares_plain`, a server that is known to be outside a cluster is not asked about one.
    pub(super) async fn make(backends: &[Backend], earlier: &Survey, spares_plain: bool) -> Survey {
        let began = Some(Instant::now());
        let findings = backends.iter().enumerate().map(|(at, backend)| {
            let earlier = earlier.findings.get(at).cloned().unwrap_or_default();
            backend.examine(earlier, spares_plain)
        });
        let findings = join_all(findings).await;
        let is_upstream = |(host, port): &(String, u16)| {
            let mut addresses = findings.iter().flat_map(|found| &found.addresses);
            addresses.any(|address| address.port() == *port && host.parse() == Ok(address.ip()))
        };
        let mut announced = HashMap::new();
        for (backend, found) in backends.iter().zip(&findings) {
            let others = found.members.iter();
            let others = others.filter(|member| !member.addresses().any(|address| is_upstream(&address)));
            announced.extend(
                others
                    .flat_map(Member::addresses)
                    .map(|address| (address, backend)),
            );
        }
        let answers = announced.into_iter().map(|(address, backend)| async move {
            let known = earlier.answers.get(&address).copied();
            let answer = match known {
                Some((_, at)) if at.elapsed() < ANSWER_AGE_MAX => None,
                _ => {
                    backend
                        .in_time(probe(&address, backend.listener.tls.is_some()))
                        .await
                }
            };
            Some((address, answer.map(|answer| (answer, Instant::now())).or(known)?))
        });
        let answers = join_all(answers).await.into_iter().flatten().collect();
        Survey {
            began,
            findings,
            answers,
        }
    }
}

impl Backend {
    /// The host and the port of `upstream.url`.
    fn address(&self) -> Option<(&str, u16)> {
        address_in(&self.listener.upstream.url).filter(|_| self.followed.is_none())
    }

    pub(super) fn host(&self) -> Option<&str> {
        self.address().map(|(host, _)| host)
    }

    /// Whether `upstream.url`, or the primary that it stands for, has an address of this node.
    pub(super) fn is_upstream(&self, node: &Node) -> bool {
        let primary = self.followed.as_ref().and_then(|route| route.server());
        let address = primary.as_ref().map_or(self.address(), address_in);
        address.is_some_and(|(host, port)| is_at(node, host, port))
    }

    pub(super) fn rule_names(&self) -> impl Iterator<Item = &str> {
        self.settings.rules.rules.iter().map(|rule| &*rule.name)
    }

    async fn examine(&self, mut found: Findings, spares_plain: bool) -> Findings {
        // The URL names a service of Sentinel, which has no fixed server and is no part of a cluster.
        if self.followed.is_some() {
            return found;
        }
        let resolving = async { self.in_time(lookup_host(self.address()?)).await };
        let (addresses, asked) = join(resolving, self.ask(&mut found, spares_plain)).await;
        if let Some(addresses) = addresses {
            found.addresses = addresses.collect();
        }
        found.trouble = asked.err();
        found
    }

    async fn ask(&self, found: &mut Findings, spares_plain: bool) -> Result<(), String> {
        let control = Control::new(
            &self.listener,
            None,
            &self.settings,
            self.listener.upstream.connect_timeout,
        );
        let ask = |question: &'static [&'static [u8]]| control.ask_once(question);
        if !(spares_plain && found.is_plain) {
            let answer = ask(&[b"CLUSTER", b"NODES"])
                .await
                .map_err(|error| error.to_string())?;
            found.is_plain = answer.text().is_none();
            match answer {
                Value::Text(text) => {
                    found.members = String::from_utf8_lossy(&text)
                        .lines()
                        .filter_map(Member::read)
                        .collect();
                    return Ok(());
                }
                Value::Error(text) if !text.starts_with(b"ERR") => {
                    return Err(format!("CLUSTER NODES: {:.200}", String::from_utf8_lossy(&text)));
                }
                _ => found.members.clear(),
            }
        }
        let role = ask(&[b"ROLE"]).await.map_err(|error| error.to_string())?;
        if let [_, Value::Text(name), Value::Integer(_port), ..] = role.list() {
            let name = String::from_utf8_lossy(name).into_owned();
            if let Some(addresses) = self.in_time(lookup_host((name.clone(), 0))).await {
                found.primary = Some((name, addresses.map(|address| address.ip()).collect()));
            }
        }
        Ok(())
    }

    async fn in_time<T>(&self, step: impl Future<Output = io::Result<T>>) -> Option<T> {
        timeout(self.listener.upstream.connect_timeout, step)
            .await
            .ok()?
            .ok()
    }
}

impl Findings {
    /// The server's own ID.
    pub(super) fn id(&self) -> Option<&str> {
        let myself = self.members.iter().find(|member| member.node.is_myself)?;
        myself.node.id.as_deref()
    }
}

impl Member {
    fn read(line: &str) -> Option<Member> {
        let line = NodeLine::read(line)?;
        let slots = line.slots().iter().map(|slots| (*slots).to_owned()).collect();
        let node = line.node;
        Some(Member { node, slots })
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = (String, u16)> {
        let hosts = self.node.hosts.iter();
        hosts.filter_map(|host| Some((host.clone(), *self.node.ports.first()?)))
    }

    pub(super) fn has(&self, slot: u16) -> bool {
        has_slot(&self.slots, slot)
    }

    /// Whether this slot is on its way from this node to the other one.
    pub(super) fn gives(&self, slot: u16, other: &Member) -> bool {
        let id = other.node.id.as_deref().unwrap_or_default();
        self.slots.contains(&format!("[{slot}->-{id}]"))
    }
}

fn address_in(url: &Url) -> Option<(&str, u16)> {
    match &url.target {
        Target::Tcp { host, port } => Some((host, *port)),
        Target::Unix { .. } => None,
    }
}

/// Whether the node has this address.
pub(super) fn is_at(node: &Node, host: &str, port: u16) -> bool {
    let ip = |host: &str| host.parse().ok().as_ref().map(IpAddr::to_canonical);
    let is_same =
        |own: &String| own.eq_ignore_ascii_case(host) || ip(own).is_some_and(|own| ip(host) == Some(own));
    node.ports.contains(&port) && node.hosts.iter().any(is_same)
}

/// Asks who is at an address. Nothing secret is sent, and the gate doesn't know the authority of another gate's
/// certificate, so it isn't checked.
async fn probe((host, port): &(String, u16), has_tls: bool) -> io::Result<Answer> {
    let socket = dial((&**host, *port)).await?;
    let mut stream = match has_tls {
        true => {
            let files = ClientFiles {
                alpn: Some("redis"),
                ..ClientFiles::default()
            };
            let config = as_libpq::config(&files, Checked::Nothing).map_err(io::Error::other)?;
            let name = ServerName::try_from(host.clone()).map_err(io::Error::other)?;
            let tls = ClientConnection::new(config, name).map_err(io::Error::other)?;
            Stream::tls(Session::open(socket, tls.into()).await?)
        }
        false => Stream::tcp(socket),
    };
    stream.write_all(GATE_PROBE).await?;
    let mut reply = Buf::default();
    while !reply.filled().contains(&b'\n') && reply.len() < PROBE_BYTES_MAX {
        let len = reply.len();
        stream.fill(&mut reply, len + 1).await?;
    }
    stream.close();
    match is_from_gate(reply.filled()) {
        true => Ok(Answer::Gate),
        false => Ok(Answer::Server),
    }
}

const PROBE_BYTES_MAX: usize = 256;
