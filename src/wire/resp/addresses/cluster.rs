//! Rewrites the node addresses in Redis's replies to `CLUSTER NODES`, `CLUSTER SLOTS` and `CLUSTER SHARDS`. Clients
//! connect to the nodes that these list, and would bypass the gate. So each address is replaced by its *route*: the
//! address that the client has to use instead. A primary with slots must have a route. Other nodes without one are
//! left out.

use super::tree::RespTree;
use super::{ClientEndpoint, ClusterNode, NodeRoute, NodeRouter, RewriteError};

/// A line of `CLUSTER NODES`: `ID IP:PORT@BUS[,NAME[,KEY=VALUE]…] FLAGS PRIMARY PING PONG EPOCH LINK SLOTS…`.
pub(crate) struct NodeLine<'l> {
    pub(crate) node: ClusterNode,
    pub(crate) id: &'l str,
    /// The node's host name, or else its IP address, and its port.
    pub(crate) address: (&'l str, &'l str),
    /// The time of the oldest unanswered ping, or 0.
    pub(crate) ping_at: Option<u64>,
    pub(crate) pong_at: Option<u64>,
    pub(crate) epoch: Option<u64>,
    words: Vec<&'l str>,
}

impl<'l> NodeLine<'l> {
    pub(crate) fn read(line: &'l str) -> Option<NodeLine<'l>> {
        let words: Vec<&str> = line.split(' ').collect();
        let [id, address, _flags, ..] = words[..] else {
            return None;
        };
        let mut parts = address.split(',');
        let (ip, port) = parts.next()?.split('@').next()?.rsplit_once(':')?;
        let name = parts.next().unwrap_or_default();
        let number = |at: usize| words.get(at)?.parse::<u64>().ok();
        let mut line = NodeLine {
            node: ClusterNode::new(&[ip, name], &[port]).with_id(id),
            id,
            address: (if name.is_empty() { ip } else { name }, port),
            ping_at: number(4),
            pong_at: number(5),
            epoch: number(6),
            words,
        };
        line.node.is_myself = line.is("myself");
        Some(line)
    }

    pub(crate) fn is(&self, flag: &str) -> bool {
        self.words[2].split(',').any(|set| set == flag)
    }

    pub(crate) fn is_replica_of(&self, id: &str) -> bool {
        self.words.get(3) == Some(&id)
    }

    /// The node's slots. Each is `7`, `7-9`, `[7->-ID]` for a migrating slot, or `[7-<-ID]` for an importing one.
    pub(crate) fn slots(&self) -> &[&'l str] {
        self.words.get(8..).unwrap_or_default()
    }

    /// This line, with the node's address replaced by `endpoint`.
    fn with_endpoint(&self, endpoint: &ClientEndpoint) -> String {
        let mut parts = self.words[1].split(',');
        let mut address = endpoint.to_string();
        if let Some((_, bus)) = parts.next().and_then(|first| first.split_once('@')) {
            address.extend(["@", bus]);
        }
        if let Some(name) = parts.next() {
            address.extend([",", if name.is_empty() { "" } else { &endpoint.host }]);
        }
        // The other keys are dropped, because they have ports and addresses.
        for part in parts.filter(|part| part.starts_with("shard-id=") || part.starts_with("nodename=")) {
            address.extend([",", part]);
        }
        [&[self.words[0], &address], &self.words[2..]].concat().join(" ")
    }
}

/// Whether a node with these [`NodeLine::slots`] owns the slot.
pub(crate) fn has_slot(slots: &[impl AsRef<str>], slot: u16) -> bool {
    slots.iter().map(AsRef::as_ref).any(|range: &str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        matches!((first.parse::<u16>(), last.parse()), (Ok(first), Ok(last)) if (first..=last).contains(&slot))
    })
}

/// Rewrites a text with a line for each node, or a list of such lines.
pub(super) fn nodes(reply: &mut RespTree, route: NodeRouter<'_>) -> Result<(), RewriteError> {
    if let Some(lines) = reply.items_mut() {
        return retain(lines, |_, line| {
            nodes(line, route).map(|()| !line.text().is_empty())
        });
    }
    let text = reply.text();
    let format_len = if matches!(reply, RespTree::Bulk(b'=', _)) {
        4
    } else {
        0
    };
    let (format, lines) = text
        .split_at_checked(format_len)
        .ok_or(RewriteError::Unreadable)?;
    let mut rewritten = format.to_owned();
    for whole in lines.split_inclusive('\n') {
        let (line, end) = whole.split_at(whole.trim_end().len());
        if line.is_empty() {
            rewritten += whole;
            continue;
        }
        let line = NodeLine::read(line).ok_or(RewriteError::Unreadable)?;
        match route(&line.node) {
            NodeRoute::Unchanged => rewritten += whole,
            NodeRoute::To(endpoint) => rewritten.extend([&line.with_endpoint(&endpoint), end]),
            NodeRoute::Nowhere if line.slots().is_empty() => {}
            NodeRoute::Nowhere => return Err(RewriteError::NoRoute(line.node)),
        }
    }
    reply.set(&rewritten);
    Ok(())
}

/// `[[FIRST, LAST, PRIMARY, REPLICA…]…]`, where a node is `[HOST, PORT, ID, {ip, hostname}]`.
pub(super) fn slots(reply: &mut RespTree, route: NodeRouter<'_>) -> Result<(), RewriteError> {
    for range in list(reply)? {
        retain(list(range)?, |at, entry| {
            if at < 2 {
                return Ok(true);
            }
            let [host, port, rest @ ..] = &mut list(entry)?[..] else {
                return Err(RewriteError::Unreadable);
            };
            let more = |key| rest.get(1).map(|more| more.text_of(key)).unwrap_or_default();
            let node = ClusterNode::new(&[&host.text(), &more("ip"), &more("hostname")], &[&port.text()]);
            let node = node.with_id(&rest.first().map(RespTree::text).unwrap_or_default());
            match route(&node) {
                NodeRoute::Unchanged => {}
                NodeRoute::To(endpoint) => {
                    host.set(&endpoint.host);
                    port.set(&endpoint.port.to_string());
                    rest.iter_mut().for_each(|more| set_hosts(more, &endpoint));
                }
                NodeRoute::Nowhere if at > 2 => return Ok(false),
                NodeRoute::Nowhere => return Err(RewriteError::NoRoute(node)),
            }
            Ok(true)
        })?;
    }
    Ok(())
}

/// `[{slots, nodes: [{id, port, tls-port, ip, endpoint, hostname, role, health}…]}…]`.
pub(super) fn shards(reply: &mut RespTree, route: NodeRouter<'_>) -> Result<(), RewriteError> {
    let is_primary = |entry: &RespTree| matches!(&*entry.text_of("role"), "master" | "primary");
    let works = |entry: &RespTree| is_primary(entry) && !entry.text_of("health").starts_with("fail");
    retain(list(reply)?, |_, shard| {
        let has_slots = shard.get("slots").is_some_and(|slots| !slots.items().is_empty());
        let entries = list(shard.get_mut("nodes").ok_or(RewriteError::Unreadable)?)?;
        // After a failover, the shard still has its failed primary.
        let has_working = entries.iter().any(works);
        let was_empty = entries.is_empty();
        retain(entries, |_, entry| {
            list(entry)?;
            let of = |key| entry.text_of(key);
            let hosts: [&str; 3] = [&of("endpoint"), &of("ip"), &of("hostname")];
            let node = ClusterNode::new(&hosts, &[&of("port"), &of("tls-port")]).with_id(&of("id"));
            let is_needed = has_slots && (works(entry) || is_primary(entry) && !has_working);
            match route(&node) {
                NodeRoute::Unchanged => {}
                NodeRoute::To(endpoint) => {
                    set_hosts(entry, &endpoint);
                    set_port(entry, "port", Some(endpoint.port));
                    set_port(entry, "tls-port", endpoint.has_tls.then_some(endpoint.port));
                }
                NodeRoute::Nowhere if is_needed => return Err(RewriteError::NoRoute(node)),
                NodeRoute::Nowhere => return Ok(false),
            }
            Ok(true)
        })?;
        Ok(was_empty || !entries.is_empty())
    })
}

fn set_hosts(map: &mut RespTree, endpoint: &ClientEndpoint) {
    for key in ["endpoint", "ip", "hostname"] {
        if let Some(host) = map.get_mut(key)
            && (key != "hostname" || !host.text().is_empty())
        {
            host.set(&endpoint.host);
        }
    }
}

fn set_port(map: &mut RespTree, key: &str, port: Option<u16>) {
    let at = map.index_of(key);
    let len = map.items().len();
    let pair = port.map(|port| [RespTree::bulk(key), RespTree::integer(port)]);
    if let Some(items) = map.items_mut() {
        items.splice(at.map_or(len..len, |at| at..at + 2), pair.into_iter().flatten());
    }
}

fn list(tree: &mut RespTree) -> Result<&mut Vec<RespTree>, RewriteError> {
    tree.items_mut().ok_or(RewriteError::Unreadable)
}

/// Changes each element, and keeps it if `change` gives true. `change` also gets the element's index.
fn retain(
    items: &mut Vec<RespTree>,
    mut change: impl FnMut(usize, &mut RespTree) -> Result<bool, RewriteError>,
) -> Result<(), RewriteError> {
    for (at, mut item) in std::mem::take(items).into_iter().enumerate() {
        if change(at, &mut item)? {
            items.push(item);
        }
    }
    Ok(())
}
