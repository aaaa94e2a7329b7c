//! Rewrites the server addresses in Redis replies. Clients of a cluster or of replicas connect to the addresses
//! that they learn from replies, and would bypass the gate. So each address is replaced by one that leads through a
//! gate.
//!
//! An [`AddressExtractor`] takes the values that may have addresses out of a stream of replies, and [`rewrite`] replaces the
//! addresses in one of them. A value counts only if it is an error, or the reply to a command that lists servers.
//! So stored data is never changed.

mod cluster;
mod extractor;
mod replication;
#[cfg(test)]
mod tests;
mod tree;

use std::fmt;

pub(crate) use self::cluster::{NodeLine, has_slot};
pub(crate) use self::extractor::{AddressExtractor, AwaitedReply, ReplyPiece};
use self::tree::RespTree;

/// A kind of value with addresses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AddressListing {
    /// The errors `MOVED`, `ASK` and `REDIRECT`.
    Redirect,
    /// `CLUSTER SLOTS`.
    Slots,
    /// `CLUSTER SHARDS`.
    Shards,
    /// `CLUSTER NODES`, `CLUSTER REPLICAS` and `CLUSTER SLAVES`.
    Nodes,
    /// `ROLE`.
    Role,
    /// `INFO`.
    Info,
}

/// A server, as a reply names it.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct ClusterNode {
    /// Its IP address and its host name, as far as the reply has them. The host that clients should use comes first.
    pub(crate) hosts: Vec<String>,
    /// Its port, and perhaps another one for TLS.
    pub(crate) ports: Vec<u16>,
    pub(crate) id: Option<String>,
    /// The hash slot of the redirect that names this node.
    pub(crate) slot: Option<RedirectSlot>,
    /// Whether this is the server that has replied.
    pub(crate) is_myself: bool,
}

/// A slot in a redirect.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum RedirectSlot {
    /// `MOVED`: the node has the slot.
    Owned(u16),
    /// `ASK`: the slot is on its way to the node.
    Importing(u16),
}

/// Where a client has to connect in place of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum NodeRoute {
    /// To the address that the reply has.
    Unchanged,
    To(ClientEndpoint),
    Nowhere,
}

/// An address for clients.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ClientEndpoint {
    /// A name or an IP address, without brackets.
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) has_tls: bool,
}

/// Why a client must not get a value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RewriteError {
    /// The client needs this node, and there is no route to it.
    NoRoute(ClusterNode),
    /// The value has an unknown form, so it may have addresses in unknown places.
    Unreadable,
}

/// Gives the route to each node.
type NodeRouter<'r> = &'r mut dyn FnMut(&ClusterNode) -> NodeRoute;

/// A command without an effect. Its reply distinguishes a gate from a server: see [`is_from_gate`].
pub(crate) const GATE_PROBE: &[u8] = b"*1\r\n$5\r\nFENCE\r\n";

/// Whether a gate has given this reply to [`GATE_PROBE`].
pub(crate) fn is_from_gate(reply: &[u8]) -> bool {
    reply.starts_with(b"-ERR wrong number of arguments for 'fence'") || reply.starts_with(b"-FENCED ")
}

impl AddressListing {
    /// What the reply to this command lists, if it is no error.
    pub(crate) fn of(words: &[&[u8]]) -> Option<AddressListing> {
        let is = |at: usize, name: &[u8]| words.get(at).is_some_and(|word| word.eq_ignore_ascii_case(name));
        let (at, names): (usize, &[(&[u8], AddressListing)]) = match is(0, b"cluster") {
            true => (
                1,
                &[
                    (b"slots", AddressListing::Slots),
                    (b"shards", AddressListing::Shards),
                    (b"nodes", AddressListing::Nodes),
                    (b"replicas", AddressListing::Nodes),
                    (b"slaves", AddressListing::Nodes),
                ],
            ),
            false => (
                0,
                &[(b"role", AddressListing::Role), (b"info", AddressListing::Info)],
            ),
        };
        let found = names.iter().find(|(name, _)| is(at, name));
        found.map(|(_, listing)| *listing)
    }
}

/// Whether the text of an error begins like a redirect.
pub(crate) fn is_redirect(text: &[u8]) -> bool {
    text.starts_with(b"MOVED ") || text.starts_with(b"ASK ") || text.starts_with(b"REDIRECT ")
}

/// Replaces the addresses in a whole value. A node without a route is left out if clients can do without it.
pub(crate) fn rewrite(
    listing: AddressListing,
    value: &[u8],
    route: NodeRouter<'_>,
) -> Result<Vec<u8>, RewriteError> {
    let mut tree = RespTree::read(value).ok_or(RewriteError::Unreadable)?;
    // A node without a port has lost its address, so there is nothing to replace.
    let route: NodeRouter<'_> = &mut |node| match node.ports.is_empty() {
        true => NodeRoute::Unchanged,
        false => route(node),
    };
    match listing {
        AddressListing::Redirect => redirect(&mut tree, route)?,
        AddressListing::Slots => cluster::slots(&mut tree, route)?,
        AddressListing::Shards => cluster::shards(&mut tree, route)?,
        AddressListing::Nodes => cluster::nodes(&mut tree, route)?,
        AddressListing::Role => replication::role(&mut tree, route),
        AddressListing::Info => replication::info(&mut tree, route),
    }
    let mut rewritten = Vec::with_capacity(value.len());
    tree.write(&mut rewritten);
    Ok(rewritten)
}

/// `MOVED 7 HOST:PORT`, `ASK 7 HOST:PORT` or `REDIRECT HOST:PORT`. In a script's error, more words follow.
fn redirect(error: &mut RespTree, route: NodeRouter<'_>) -> Result<(), RewriteError> {
    let text = error.text().into_owned();
    let mut words: Vec<&str> = text.split(' ').collect();
    let number = words.get(1).and_then(|word| word.parse().ok());
    let (at, slot) = match words[0] {
        "MOVED" => (2, number.map(RedirectSlot::Owned)),
        "ASK" => (2, number.map(RedirectSlot::Importing)),
        "REDIRECT" => (1, None),
        _ => return Ok(()),
    };
    let Some(node) = words.get(at).and_then(|word| ClusterNode::at(word)) else {
        return Ok(());
    };
    let node = ClusterNode { slot, ..node };
    match route(&node) {
        NodeRoute::Unchanged => {}
        NodeRoute::To(endpoint) => {
            let address = endpoint.to_string();
            words[at] = &address;
            error.set(&words.join(" "));
        }
        NodeRoute::Nowhere => return Err(RewriteError::NoRoute(node)),
    }
    Ok(())
}

impl ClusterNode {
    /// Keeps only the usable hosts and ports. A server writes an unknown host as `?` or as an empty text.
    fn new(hosts: &[&str], ports: &[&str]) -> ClusterNode {
        let hosts = hosts.iter().map(|host| host.trim_matches(['[', ']']));
        let hosts = hosts.filter(|host| !matches!(*host, "" | "?"));
        let ports = ports.iter().filter_map(|port| port.parse().ok());
        ClusterNode {
            hosts: hosts.map(str::to_owned).collect(),
            ports: ports.filter(|port| *port != 0).collect(),
            ..ClusterNode::default()
        }
    }

    /// Reads `HOST:PORT`. Servers write an IPv6 address without brackets.
    fn at(address: &str) -> Option<ClusterNode> {
        let (host, port) = address.rsplit_once(':')?;
        Some(ClusterNode::new(&[host], &[port]))
    }

    fn with_id(self, id: &str) -> ClusterNode {
        let id = (!id.is_empty()).then(|| id.to_owned());
        ClusterNode { id, ..self }
    }
}

/// The address as a URL has it. The host comes from the server's reply, so it is truncated and escaped.
impl fmt::Display for ClusterNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host = self.hosts.first().map_or("?", String::as_str);
        let host: String = host.escape_default().take(HOST_CHARS_MAX).collect();
        let port = self.ports.first().copied().unwrap_or_default();
        match host.contains(':') {
            true => write!(f, "[{host}]:{port}"),
            false => write!(f, "{host}:{port}"),
        }
    }
}

/// The address as a server writes it.
impl fmt::Display for ClientEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

const HOST_CHARS_MAX: usize = 255;
