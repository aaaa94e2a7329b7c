//! What one sentinel, or one node of a cluster, says about the primary of a lock. Pure.

use ::redis::Value;

use super::link::{Facts, items, pairs, text, texts};
use crate::base::url::Host;

#[derive(Clone, Default, Debug)]
pub(super) struct View {
    /// Who says it. One server can have several addresses.
    pub(super) witness: String,
    /// How many servers elect a new primary.
    pub(super) voters: usize,
    /// The addresses of all witnesses that it knows, with its own.
    pub(super) witnesses: Vec<String>,
    pub(super) primary: String,
    /// The primary's id in a cluster, else its address.
    pub(super) primary_id: String,
    /// It is higher after each failover.
    pub(super) epoch: u64,
    /// How many servers could take the primary's place.
    pub(super) replicas: usize,
    /// The witness is a voter, and has just heard from the primary.
    pub(super) vouches: bool,
}

impl View {
    /// Reads the replies to `SENTINEL` with `get-master-addr-by-name`, `master`, `sentinels` and `myid`. A
    /// user may lack the right to all but the first.
    pub(super) fn of_sentinel(address: &str, replies: &[Value]) -> Option<View> {
        let [primary, about, others, id] = replies else {
            return None;
        };
        let [name, port] = &texts(primary)[..] else {
            return None;
        };
        let (primary, about) = (joined(name, port)?, pairs(about));
        let number = |name| {
            about
                .get(name)
                .and_then(|number| number.parse().ok())
                .unwrap_or(0)
        };
        let address_in = |facts: &Facts| joined(facts.get("ip")?, facts.get("port")?);
        let others = items(others)
            .iter()
            .map(pairs)
            .filter_map(|other| address_in(&other));
        let is_down = about.get("flags").is_some_and(|flags| flags.contains("_down"));
        // Until its failover has ended, a sentinel names the new primary, and describes the old one.
        let has_promoted = address_in(&about).is_some_and(|described| described != primary);
        Some(View {
            witness: text(id).unwrap_or_else(|| address.to_owned()),
            voters: number("num-other-sentinels") + 1,
            witnesses: others.chain([address.to_owned()]).collect(),
            primary_id: primary.clone(),
            primary,
            epoch: number("config-epoch") as u64,
            replicas: number("num-slaves"),
            vouches: has_promoted || !is_down && number("last-ping-sent") as u64 <= UNANSWERED_MAX_MS,
        })
    }

    /// Reads the reply to `CLUSTER NODES` of the node at `address`.
    pub(super) fn of_cluster(address: &str, nodes: &str, slot: u16) -> Option<View> {
        let lines: Vec<Line<'_>> = nodes.lines().filter_map(Line::read).collect();
        let own = lines.iter().find(|line| line.is("myself"))?;
        let owners = lines.iter().filter(|line| line.has_slot(slot));
        let primary = owners.max_by_key(|line| line.epoch)?;
        let now = lines.iter().map(|line| line.pong_at).max()?;
        let is_silent = primary.ping_at > 0 && now.saturating_sub(primary.ping_at) > UNANSWERED_MAX_MS;
        let address_of = |line: &Line<'_>| match line.is("myself") {
            true => Some(address.to_owned()),
            false => line.address(address),
        };
        Some(View {
            witness: own.id.to_owned(),
            voters: lines.iter().filter(|line| !line.slots.is_empty()).count(),
            witnesses: lines.iter().filter_map(address_of).collect(),
            primary: address_of(primary)?,
            primary_id: primary.id.to_owned(),
            epoch: primary.epoch,
            replicas: lines.iter().filter(|line| line.primary_id == primary.id).count(),
            vouches: !own.slots.is_empty() && !is_silent && !primary.is("fail") && !primary.is("fail?"),
        })
    }
}

/// One node in the reply to `CLUSTER NODES`.
struct Line<'a> {
    id: &'a str,
    /// `IP:PORT@BUS_PORT[,HOST_NAME]`
    place: &'a str,
    flags: &'a str,
    primary_id: &'a str,
    /// When the ping was sent that has no answer yet, or 0.
    ping_at: u64,
    pong_at: u64,
    epoch: u64,
    slots: Vec<&'a str>,
}

impl<'a> Line<'a> {
    fn read(line: &'a str) -> Option<Line<'a>> {
        let mut words = line.split(' ');
        Some(Line {
            id: words.next()?,
            place: words.next()?,
            flags: words.next()?,
            primary_id: words.next()?,
            ping_at: words.next()?.parse().ok()?,
            pong_at: words.next()?.parse().ok()?,
            epoch: words.next()?.parse().ok()?,
            // A slot in brackets is on its way from one node to another.
            slots: words.skip(1).filter(|slots| !slots.starts_with('[')).collect(),
        })
    }

    fn is(&self, flag: &str) -> bool {
        self.flags.split(',').any(|set| set == flag)
    }

    fn has_slot(&self, slot: u16) -> bool {
        self.slots.iter().any(|range| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            first.parse().is_ok_and(|first: u16| first <= slot)
                && last.parse().is_ok_and(|last: u16| slot <= last)
        })
    }

    /// A host name comes first, because certificates are for names.
    fn address(&self, asked: &str) -> Option<String> {
        let mut parts = self.place.split(',');
        let (ip, port) = parts.next()?.split('@').next()?.rsplit_once(':')?;
        let name = parts.next().filter(|name| !name.is_empty()).unwrap_or(ip);
        named_by(asked, &format!("{name}:{port}")).filter(|_| !self.is("noaddr"))
    }
}

/// The id of the node that has given this reply to `CLUSTER NODES`.
pub(super) fn own_id(nodes: &str) -> Option<&str> {
    let mut lines = nodes.lines().filter_map(Line::read);
    lines.find(|line| line.is("myself")).map(|line| line.id)
}

/// The address that the node at `asked` means by `NAME:PORT`. Without a name it means its own host.
pub(super) fn named_by(asked: &str, place: &str) -> Option<String> {
    match place.rsplit_once(':')? {
        ("" | "?", port) => joined(&Host::read(asked)?.name, port),
        (name, port) => joined(name.trim_matches(['[', ']']), port),
    }
}

fn joined(name: &str, port: &str) -> Option<String> {
    let name = name.to_owned();
    Some(Host { name, port: None }.address(port.parse().ok()?))
}

/// A witness whose ping has waited for longer may be about to replace the primary.
const UNANSWERED_MAX_MS: u64 = 500;

#[cfg(test)]
mod tests {
    use super::{View, named_by};

    const NODES: &str = "\
        a :1@11 myself,master - 0 9000 1 connected 0-99 [7->-b]\n\
        b ::1:2@12 master - 5000 4000 2 connected 100 200-16383\n\
        c 10.0.0.3:3@13,c.example slave b 0 9000 2 connected\n";

    #[test]
    fn a_node_does_not_vouch_for_a_primary_that_leaves_its_ping_unanswered() {
        let own = View::of_cluster("seed:1", NODES, 7).unwrap();
        assert_eq!((&*own.primary, own.replicas, own.vouches), ("seed:1", 0, true));
        assert_eq!(own.witnesses, ["seed:1", "[::1]:2", "c.example:3"]);
        let silent = View::of_cluster("seed:1", NODES, 100).unwrap();
        assert_eq!(
            (&*silent.primary, silent.replicas, silent.vouches),
            ("[::1]:2", 1, false)
        );
        assert!(View::of_cluster("seed:1", NODES, 101).is_none());
    }

    #[test]
    fn a_redirection_without_a_host_stays_on_the_host() {
        assert_eq!(named_by("[::1]:1", ":2").as_deref(), Some("[::1]:2"));
    }
}
