//! Rewrites the server addresses in Redis's replies to `ROLE` and `INFO`. Some clients find a primary or its replicas
//! there, and would bypass the gate. Monitoring tools read these replies too. So the rewrite never fails and keeps all
//! entries. If a server can't be reached through any gate, its address is replaced by one that doesn't resolve.

use super::tree::RespTree;
use super::{ClusterNode, NodeRoute, NodeRouter};

/// No name under `.invalid` exists (RFC 6761).
const NOWHERE: (&str, &str) = ("no-listener.invalid", "0");

/// The new host and port; `None` if they stay.
fn translate(host: &str, port: &str, route: NodeRouter<'_>) -> Option<(String, String)> {
    match route(&ClusterNode::new(&[host], &[port])) {
        NodeRoute::Unchanged => None,
        NodeRoute::To(endpoint) => Some((endpoint.host, endpoint.port.to_string())),
        NodeRoute::Nowhere => Some((NOWHERE.0.into(), NOWHERE.1.into())),
    }
}

/// `[master, OFFSET, [[HOST, PORT, OFFSET]…]]` or `[slave, HOST, PORT, …]`.
pub(super) fn role(reply: &mut RespTree, route: NodeRouter<'_>) {
    let Some([role, rest @ ..]) = reply.items_mut().map(Vec::as_mut_slice) else {
        return;
    };
    let mut replace = |items: &mut [RespTree]| {
        if let [host, port, ..] = items
            && let Some(new) = translate(&host.text(), &port.text(), route)
        {
            host.set(&new.0);
            port.set(&new.1);
        }
    };
    match (&*role.text(), rest) {
        ("master" | "primary", [_, RespTree::List(_, replicas), ..]) => {
            let replicas = replicas.iter_mut().filter_map(RespTree::items_mut);
            replicas.for_each(|replica| replace(replica));
        }
        ("slave" | "replica", primary) => replace(primary),
        _ => {}
    }
}

/// A text with lines of `KEY:VALUE`.
pub(super) fn info(reply: &mut RespTree, route: NodeRouter<'_>) {
    let RespTree::Bulk(_, text) = reply else {
        return;
    };
    // The text is split as bytes, because some lines have file paths, which need not be UTF-8.
    let lines = || text.split_inclusive(|byte| *byte == b'\n');
    let value_of = |key| lines().find_map(|line| field(line).filter(|field| field.0 == key));
    let primary = value_of("master_host").zip(value_of("master_port"));
    let primary = primary.and_then(|((_, host), (_, port))| translate(host, port, route));
    let mut rewritten = Vec::with_capacity(text.len());
    for line in lines() {
        let new = field(line).and_then(|(key, value)| {
            let new = match (key, key.trim_end_matches(|sign: char| sign.is_ascii_digit())) {
                ("master_host", _) => primary.clone()?.0,
                ("master_port", _) => primary.clone()?.1,
                (_, "slave" | "replica" | "master") => entry(value, route)?,
                _ => return None,
            };
            Some(format!("{key}:{new}\r\n"))
        });
        rewritten.extend_from_slice(new.as_ref().map_or(line, String::as_bytes));
    }
    *text = rewritten;
}

fn field(line: &[u8]) -> Option<(&str, &str)> {
    std::str::from_utf8(line).ok()?.trim_end().split_once(':')
}

/// A replica as `ip=HOST,port=PORT,…`, or a Sentinel's primary as `…,address=HOST:PORT,…`.
fn entry(text: &str, route: NodeRouter<'_>) -> Option<String> {
    let of = |key: &str| text.split(',').find_map(|part| part.strip_prefix(key));
    let address = || of("address=")?.rsplit_once(':');
    let (host, port) = of("ip=").zip(of("port=")).or_else(address)?;
    let (host, port) = translate(host, port, route)?;
    let parts = text.split(',').map(|part| match part.split_once('=') {
        Some(("ip", _)) => format!("ip={host}"),
        Some(("port", _)) => format!("port={port}"),
        Some(("address", _)) => format!("address={host}:{port}"),
        _ => part.to_owned(),
    });
    Some(parts.collect::<Vec<_>>().join(","))
}
