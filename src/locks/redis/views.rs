//! Parses what one *monitor*, a Sentinel or a node of a Redis Cluster, says about the primary of a lock. The client
//! combines these views to find the primary, and to rule out a failover. This file does no I/O.

use super::connection::text;
use crate::base::url::UrlHost;
use crate::clients::redis::replies::{SentinelInstance, address, primary_address};
use crate::wire::resp::RespValue;
use crate::wire::resp::addresses::{NodeLine, has_slot};

#[derive(Clone, Default, Debug)]
pub(super) struct MonitorView {
    /// The id of the monitor. An address is not enough, because one server can have several.
    pub(super) monitor: String,
    /// How many servers vote in the election of a new primary.
    pub(super) voters: usize,
    /// The addresses of all monitors that this monitor knows, including its own.
    pub(super) monitors: Vec<String>,
    pub(super) primary: String,
    /// The primary's id in a cluster, else its address.
    pub(super) primary_id: String,
    /// The configuration epoch, which is higher after each failover.
    pub(super) epoch: u64,
    /// How many servers could replace the primary.
    pub(super) replicas: usize,
    /// The monitor is a voter, and has just heard from the primary.
    pub(super) confirms_primary: bool,
}

impl MonitorView {
    /// Parses the replies to `SENTINEL` with `get-master-addr-by-name`, `master`, `sentinels` and `myid`. A user may
    /// lack the permission for all but the first.
    pub(super) fn of_sentinel(address: &str, replies: &[RespValue]) -> Option<MonitorView> {
        let [primary, about, others, id] = replies else {
            return None;
        };
        let primary = primary_address(primary)?;
        let about = SentinelInstance::read(about);
        let others = others.list().iter().map(SentinelInstance::read);
        let others = others.filter_map(|other| other.address);
        let is_down = about.flags.is_some_and(|flags| flags.contains("_down"));
        // Until its failover has ended, a Sentinel gives the new primary's address but describes the old primary.
        let has_promoted = about.address.is_some_and(|described| described != primary);
        Some(MonitorView {
            monitor: text(id).unwrap_or_else(|| address.to_owned()),
            voters: about.voters.unwrap_or(1),
            monitors: others.chain([address.to_owned()]).collect(),
            primary_id: primary.clone(),
            primary,
            epoch: about.epoch.unwrap_or(0),
            replicas: about.replicas,
            confirms_primary: has_promoted || !is_down && about.unanswered_ms <= UNANSWERED_MAX_MS,
        })
    }

    /// Reads the reply to `CLUSTER NODES` of the node at `address`.
    pub(super) fn of_cluster(address: &str, nodes: &str, slot: u16) -> Option<MonitorView> {
        let lines: Vec<_> = lines(nodes).collect();
        let own = lines.iter().find(|line| line.is("myself"))?;
        let owners = lines.iter().filter(|line| has_slot(line.slots(), slot));
        let primary = owners.max_by_key(|line| line.epoch)?;
        let now = lines.iter().filter_map(|line| line.pong_at).max()?;
        let is_silent = primary.ping_at? > 0 && now.saturating_sub(primary.ping_at?) > UNANSWERED_MAX_MS;
        // A host name is preferred to an IP address, because certificates are for names.
        let address_of = |line: &NodeLine<'_>| match line.address {
            _ if line.is("myself") => Some(address.to_owned()),
            (name, port) => {
                resolve_address(address, &format!("{name}:{port}")).filter(|_| !line.is("noaddr"))
            }
        };
        // A slot in brackets is on its way from one node to another.
        let is_voter = |line: &NodeLine<'_>| line.slots().iter().any(|slots| !slots.starts_with('['));
        Some(MonitorView {
            monitor: own.id.to_owned(),
            voters: lines.iter().filter(|line| is_voter(line)).count(),
            monitors: lines.iter().filter_map(address_of).collect(),
            primary: address_of(primary)?,
            primary_id: primary.id.to_owned(),
            epoch: primary.epoch?,
            replicas: lines.iter().filter(|line| line.is_replica_of(primary.id)).count(),
            confirms_primary: is_voter(own) && !is_silent && !primary.is("fail") && !primary.is("fail?"),
        })
    }
}

/// The complete lines of a reply to `CLUSTER NODES`.
fn lines(nodes: &str) -> impl Iterator<Item = NodeLine<'_>> {
    let lines = nodes.lines().filter_map(NodeLine::read);
    lines.filter(|line| line.ping_at.and(line.pong_at).and(line.epoch).is_some())
}

/// The id of the node that has given this reply to `CLUSTER NODES`.
pub(super) fn own_id(nodes: &str) -> Option<&str> {
    lines(nodes).find(|line| line.is("myself")).map(|line| line.id)
}

/// The address that the node at `asked` means by `NAME:PORT`. Without a name, the node means its own host.
pub(super) fn resolve_address(asked: &str, target: &str) -> Option<String> {
    match target.rsplit_once(':')? {
        ("" | "?", port) => address(&UrlHost::read(asked)?.name, port),
        (name, port) => address(name.trim_matches(['[', ']']), port),
    }
}

/// If a monitor's ping to the primary is unanswered for longer than this, the monitor may be about to start a failover.
const UNANSWERED_MAX_MS: u64 = 500;

#[cfg(test)]
mod tests {
    use super::{MonitorView, resolve_address};

    const NODES: &str = "\
        a :1@11 myself,master - 0 9000 1 connected 0-99 [7->-b]\n\
        b ::1:2@12 master - 5000 4000 2 connected 100 200-16383\n\
        c 10.0.0.3:3@13,c.example slave b 0 9000 2 connected\n";

    #[test]
    fn a_node_does_not_vouch_for_a_primary_that_leaves_its_ping_unanswered() {
        let own = MonitorView::of_cluster("seed:1", NODES, 7).unwrap();
        assert_eq!(
            (&*own.primary, own.replicas, own.confirms_primary),
            ("seed:1", 0, true)
        );
        assert_eq!(own.monitors, ["seed:1", "[::1]:2", "c.example:3"]);
        let silent = MonitorView::of_cluster("seed:1", NODES, 100).unwrap();
        assert_eq!(
            (&*silent.primary, silent.replicas, silent.confirms_primary),
            ("[::1]:2", 1, false)
        );
        assert!(MonitorView::of_cluster("seed:1", NODES, 101).is_none());
    }

    #[test]
    fn a_redirection_without_a_host_stays_on_the_host() {
        assert_eq!(resolve_address("[::1]:1", ":2").as_deref(), Some("[::1]:2"));
    }
}
