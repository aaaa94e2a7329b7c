//! Finds the listener that stands in front of a Redis node, and the address at which one client reaches that listener.
//! The gate puts this address into replies that name the node, such as a cluster's `MOVED`.
//!
//! It first compares the node with the configured addresses. If none fits, it uses the *survey*: what the gate has
//! learned from DNS and from the servers themselves (`survey.rs`).

use std::cmp::Reverse;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::survey::{NodeListener, ResponderKind, SurveyedNode, TopologySurvey, node_has_address};
use crate::config::ListenerConfig;
use crate::wire::resp::addresses::{ClientEndpoint, ClusterNode, NodeRoute, RedirectSlot};

/// Finds the listeners of nodes for one client.
pub(super) struct ListenerFinder<'r> {
    backends: &'r [NodeListener],
    survey: &'r TopologySurvey,
    /// The index of the client's listener. `None` if a reload has removed it, or given it another server.
    own: Option<usize>,
    /// The address to which the client has connected.
    reached: Option<SocketAddr>,
}

impl<'r> ListenerFinder<'r> {
    pub(super) fn new(
        backends: &'r [NodeListener],
        survey: &'r TopologySurvey,
        listener: &ListenerConfig,
        reached: Option<SocketAddr>,
    ) -> ListenerFinder<'r> {
        let mut listeners = backends.iter().map(|backend| &backend.listener);
        let own =
            listeners.position(|one| one.bind == listener.bind && one.upstream.url == listener.upstream.url);
        ListenerFinder {
            backends,
            survey,
            own,
            reached: reached.map(|reached| SocketAddr::new(reached.ip().to_canonical(), reached.port())),
        }
    }

    /// The route, if the node has the address of an upstream or of a listener.
    pub(super) fn by_configuration(&self, node: &ClusterNode) -> Option<NodeRoute> {
        if let Some(at) = self.most_similar_listener(|at| self.backends[at].is_upstream(node)) {
            return self.endpoint(at).map(NodeRoute::To);
        }
        let is_listener = |at| {
            self.endpoint(at)
                .is_some_and(|endpoint| node_has_address(node, &endpoint.host, endpoint.port))
        };
        if self.most_similar_listener(is_listener).is_some() {
            return Some(NodeRoute::Unchanged);
        }
        let is_bound = |at| self.bound(at).is_some_and(|bound| is_at_socket(node, bound));
        self.endpoint(self.most_similar_listener(is_bound)?)
            .map(NodeRoute::To)
    }

    /// The route, if the survey shows which listener belongs to the node.
    pub(super) fn by_survey(&self, node: &ClusterNode) -> Option<NodeRoute> {
        self.survey.began?;
        let findings = &self.survey.findings;
        let cluster_node = self.cluster_node(node);
        let mut known = cluster_node
            .map_or(node, |cluster_node| &cluster_node.node)
            .clone();
        let resolved = findings.iter().filter_map(|found| found.primary.as_ref());
        for (_, ips) in resolved.filter(|(name, _)| node.hosts.contains(name)) {
            known.hosts.extend(ips.iter().map(IpAddr::to_string));
        }
        // A node without a host is on the same host as the server that has replied.
        if node.hosts.is_empty()
            && let Some(own) = self.own.filter(|own| findings[*own].nodes.is_empty())
        {
            known.hosts.extend(self.backends[own].host().map(str::to_owned));
        }
        if let Some(route) = self.by_configuration(&known) {
            return Some(route);
        }
        let has_address = |at: usize| {
            findings[at]
                .addresses
                .iter()
                .any(|address| is_at_socket(&known, *address))
        };
        let has_id = |at: usize| {
            cluster_node.is_some_and(|cluster_node| findings[at].id() == cluster_node.node.id.as_deref())
        };
        let found = self.most_similar_listener(|at| has_address(at) || has_id(at));
        let found = found.or(self.own.filter(|_| node.is_myself));
        let is_advertised = found.is_some_and(|at| self.backends[at].settings.keys.advertise.is_some());
        if !is_advertised && cluster_node.is_some_and(|cluster_node| self.announces_a_gate(cluster_node)) {
            return Some(NodeRoute::Unchanged);
        }
        self.endpoint(found?).map(NodeRoute::To)
    }

    /// What the client's server knows about the node.
    fn cluster_node(&self, node: &ClusterNode) -> Option<&'r SurveyedNode> {
        let nodes = &self.survey.findings[self.own?].nodes;
        let fits = |SurveyedNode { node: known, .. }: &&SurveyedNode| {
            let has_no_host = node.hosts.is_empty() || known.hosts.is_empty() && node.id.is_some();
            node.id.as_ref().is_none_or(|id| known.id.as_ref() == Some(id))
                && known.ports.iter().any(|port| node.ports.contains(port))
                && (has_no_host || known.hosts.iter().any(|host| node_has_address(node, host, node.ports[0])))
                // No server redirects to itself.
                && !(known.is_myself && node.slot.is_some() && node.hosts.is_empty())
        };
        let fitting: Vec<&SurveyedNode> = nodes.iter().filter(fits).collect();
        if let [only] = fitting[..] {
            return Some(only);
        }
        let myself = nodes.iter().find(|cluster_node| cluster_node.node.is_myself);
        fitting.into_iter().find(|cluster_node| match node.slot {
            Some(RedirectSlot::Owned(slot)) => cluster_node.has(slot),
            Some(RedirectSlot::Importing(slot)) => {
                myself.is_some_and(|myself| myself.is_migrating(slot, cluster_node))
            }
            None => false,
        })
    }

    /// Whether the node tells clients the address of a gate in place of its own (`cluster-announce-port`).
    fn announces_a_gate(&self, cluster_node: &SurveyedNode) -> bool {
        let replies = || {
            cluster_node
                .addresses()
                .filter_map(|address| self.survey.responders.get(&address))
        };
        replies().any(|(reply, _)| *reply == ResponderKind::Gate)
            && replies().all(|(reply, _)| *reply != ResponderKind::Server)
    }

    /// Of the listeners that fit, the one that is most like the client's own.
    fn most_similar_listener(&self, fits: impl Fn(usize) -> bool) -> Option<usize> {
        let likeness = |at: usize| {
            let own = &self.backends[self.own?];
            let other = &self.backends[at];
            Some((
                self.own == Some(at),
                own.listener.tls.is_some() == other.listener.tls.is_some(),
                own.listener.bind.ip() == other.listener.bind.ip(),
                own.rule_names().eq(other.rule_names()),
            ))
        };
        (0..self.backends.len())
            .filter(|at| fits(*at))
            .min_by_key(|at| Reverse(likeness(*at)))
    }

    /// The address of a listener for this client.
    fn endpoint(&self, at: usize) -> Option<ClientEndpoint> {
        let NodeListener {
            listener, settings, ..
        } = &self.backends[at];
        let bound = self.bound(at);
        let (host, port) = match &settings.keys.advertise {
            Some((host, port)) => (host.clone(), port.or(bound.map(|bound| bound.port()))?),
            None => (bound?.ip().to_string(), bound?.port()),
        };
        let has_tls = listener.tls.is_some();
        Some(ClientEndpoint { host, port, has_tls })
    }

    /// The address of a listener's socket for this client.
    fn bound(&self, at: usize) -> Option<SocketAddr> {
        match self.own == Some(at) {
            true => self.reached,
            false => seen_from(self.reached?.ip(), self.backends[at].listener.bind),
        }
    }
}

/// The address at which a client reaches a socket that is bound to `bind`. For a wildcard such as `0.0.0.0`, that is
/// the IP address that the client has `reached`. `None` if `bind` has port 0, so that the system has chosen the port.
fn seen_from(reached: IpAddr, bind: SocketAddr) -> Option<SocketAddr> {
    let ip = match (bind.ip(), reached) {
        (ip, _) if !ip.is_unspecified() => ip,
        (IpAddr::V4(_), IpAddr::V6(reached)) if reached.is_loopback() => Ipv4Addr::LOCALHOST.into(),
        (_, reached) => reached,
    };
    (bind.port() != 0).then(|| SocketAddr::new(ip, bind.port()))
}

fn is_at_socket(node: &ClusterNode, address: SocketAddr) -> bool {
    node.ports.contains(&address.port()) && node_has_address(node, &address.ip().to_string(), address.port())
}

#[cfg(test)]
mod tests {
    use super::seen_from;

    #[test]
    fn a_listener_on_all_addresses_has_the_one_that_the_client_has_reached() {
        for (reached, bind, wanted) in [
            ("10.0.0.5", "0.0.0.0:7", "10.0.0.5:7"),
            ("10.0.0.5", "[::]:7", "10.0.0.5:7"),
            ("fd00::5", "[::]:7", "[fd00::5]:7"),
            ("::1", "0.0.0.0:7", "127.0.0.1:7"),
            ("10.0.0.5", "10.0.0.6:7", "10.0.0.6:7"),
            ("10.0.0.5", "10.0.0.6:0", "none"),
        ] {
            let seen = seen_from(reached.parse().unwrap(), bind.parse().unwrap());
            assert_eq!(seen, wanted.parse().ok());
        }
    }
}
