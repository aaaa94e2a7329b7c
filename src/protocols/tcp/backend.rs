//! The configuration keys below `upstream` of a raw TCP listener. They name one backend (`url`), or the nodes of a cluster
//! (`destinations`). They also say whether the backend's close of a connection proves that the session's writes are over.
//!
//! The help texts mention `fencegate hold --catch`. It runs a *job*, the user's command, under a lock, and sends the job's
//! connections through the gate.

use std::time::Duration;

use super::destination::is_local;
use crate::base::addresses::{AddressSet, HostSet};
use crate::config::{
    Choice, ConfigReader, Flag, KeyPlaces, List, Optional, Positive, ScalarForm, TcpUrl, UpstreamKeys,
    UpstreamTarget, UpstreamUrl,
};
use crate::decide::rules::{MissingTokenPolicy, TcpResource, TcpRule};
use crate::{scalars, section, words};

section! {
    /// The store.
    pub struct TcpUpstreamKeys = "an upstream" => TcpUpstream {
        /// The store's address: tcp://HOST:PORT or unix:/PATH. Required without destinations.
        url: Optional<TcpUrl> => "tcp://127.0.0.1:7000",
        /// In place of url: the nodes of a cluster, as HOST:PORT or CIDR:PORT. PORT may be a range, as
        /// 50000-50100. Each session goes to the node that its job under hold --catch has asked for.
        destinations: Optional<List<DestinationNodes>> => "['10.0.5.0/24:9092']",
        /// How long what a session sent may still take effect once its connection is lost. A session that is
        /// cut waits as long for the store to close its side.
        settle_after: Positive = "60s",
        /// What a session is when the store has closed it. in_doubt is for a store that closes while it still works
        /// on a request: a new holder then waits for settle_after.
        after_close: Choice<AfterClose> = "settled",
        /// true: a store that has taken all bytes of a session and closes it first is done with it, as memcached is
        /// after quit. With false, a new holder then waits for settle_after.
        store_may_close: Flag = "false",
        /// v2 tells the store the client's address in a PROXY header.
        proxy_protocol: Choice<ProxyProtocol> = "none",
        ..shared: UpstreamKeys,
    }
}

/// The checked keys of the backend.
#[derive(Clone, Debug)]
pub struct TcpUpstream {
    /// Where the keys stand.
    pub(crate) places: KeyPlaces,
    /// The backend's address. With destinations, it names all of them, and nothing can connect to it.
    pub(crate) url: UpstreamUrl,
    /// How long what a session sent may still take effect once its connection is lost.
    pub(crate) settle_after: Duration,
    /// Whether the backend is told the client's address.
    pub proxy_protocol: ProxyProtocol,
    /// More keys of the same map.
    pub(crate) shared: UpstreamKeys,
    /// Empty if there is one backend.
    pub(super) destinations: Vec<AddressSet>,
    pub(super) after_close: AfterClose,
    pub(super) store_may_close: bool,
}

/// What the backend proves when it closes a session after the end of its input.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AfterClose {
    /// Nothing of the session takes effect any more.
    Settled,
    /// It proves nothing.
    InDoubt,
}

/// Whether a backend is told the client's address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProxyProtocol {
    /// The backend gets no PROXY header.
    None,
    /// In a PROXY header of version 2, without TLVs.
    V2,
}

words! {
    ProxyProtocol: "none" => ProxyProtocol::None, "v2" => ProxyProtocol::V2;
    AfterClose: "settled" => AfterClose::Settled, "in_doubt" => AfterClose::InDoubt;
}

scalars! {
    /// An entry of `destinations`.
    pub DestinationNodes(AddressSet): "HOST:PORT or CIDR:PORT", "addresses", ScalarForm::Text, nodes;
}

fn nodes(text: &str) -> Result<AddressSet, String> {
    let nodes = AddressSet::read(text.strip_prefix("tcp://").unwrap_or(text))
        .ok_or("this is not HOST:PORT or CIDR:PORT, as kafka-1:9092, 10.0.5.0/24:9092 or ftp:50000-50100")?;
    match nodes.hosts {
        HostSet::Ip(_) | HostSet::Name(_) => Ok(nodes),
        HostSet::Network(network) if network.prefix_len() > 0 => Ok(nodes),
        HostSet::Network(_) | HostSet::Any => Err(format!(
            "{nodes} would let clients reach every host through the gate; name the nodes, or their network"
        )),
    }
}

impl TcpUpstreamKeys {
    fn check(self, reader: &mut ConfigReader) -> Option<TcpUpstream> {
        if self.store_may_close && self.after_close == AfterClose::InDoubt {
            let message = "can't be true together with after_close: in_doubt, which says that the store works on after it has closed; keep one of them";
            reader.problem_at_key(&self.places, "store_may_close", message);
        }
        Some(TcpUpstream {
            url: self.url(reader)?,
            places: self.places,
            settle_after: self.settle_after,
            proxy_protocol: self.proxy_protocol,
            shared: self.shared,
            after_close: self.after_close,
            store_may_close: self.store_may_close,
            destinations: self.destinations.unwrap_or_default(),
        })
    }

    fn url(&self, reader: &mut ConfigReader) -> Option<UpstreamUrl> {
        let places = &self.places;
        let Some(destinations) = &self.destinations else {
            if self.url.is_none() {
                let hint = "write it as url: tcp://HOST:PORT, or list the nodes of a cluster in destinations";
                reader.problem(
                    places.at,
                    format!("{} lacks the key \"url\"; {hint}", places.name()),
                );
            }
            return self.url.clone();
        };
        if let Some(key) = places.first_of(&["url", "tls"]) {
            let message = "can't be used together with destinations, where the job chooses the node and its TLS; keep one of them";
            reader.problem_at_key(places, key, message);
            return None;
        }
        // Sort the entries, because a reload compares URLs, and another order must not count as a change.
        let mut all: Vec<String> = destinations.iter().map(AddressSet::to_string).collect();
        all.sort_unstable();
        let scheme = "tcp";
        let host = all.join(",");
        let target = UpstreamTarget::Tcp { host, port: 0 };
        Some(UpstreamUrl { scheme, target })
    }
}

impl TcpUpstream {
    /// Checks that under this rule, one higher token ends the older sessions to all nodes. `places` locate its keys.
    pub(super) fn check_rule(&self, reader: &mut ConfigReader, rule: &TcpRule, places: &KeyPlaces) {
        if self.destinations.is_empty() {
            return;
        }
        let is_fixed = rule
            .fences
            .iter()
            .all(|fence| matches!(fence.resource, TcpResource::Fixed(_)));
        for (holds, key, wanted) in [
            (
                is_fixed,
                "resource",
                "one fixed name, because the sessions to all nodes share it",
            ),
            (
                rule.reads_preface(),
                "token",
                "{ preface: true }, because the first line names the node",
            ),
            (
                rule.missing == MissingTokenPolicy::Deny,
                "missing",
                "deny, or clients without a token could reach the nodes",
            ),
        ] {
            if !holds {
                reader.problem_at_key(
                    places,
                    key,
                    &format!("must, with upstream.destinations, be {wanted}"),
                );
            }
        }
        let at = self.places.key("destinations");
        let path = self.places.path("destinations");
        if rule.allow.is_none() {
            let message = format!(
                "{path}: every client that reaches the gate can reach these nodes; give the rule the key allow"
            );
            reader.warn(at, message);
        }
        for nodes in &self.destinations {
            if matches!(nodes.hosts, HostSet::Network(network) if is_local(network.network())) {
                let message = format!(
                    "{path}: {nodes} has no effect; list each loopback or link-local address as IP:PORT"
                );
                reader.warn(at, message);
            }
        }
    }
}
