//! A real cluster, and a gate with listeners for its nodes.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use crate::harness::backends::{self, free_port};
use crate::harness::gate::{Gate, Setup, program};
use crate::harness::ports::free_cluster_port;
use crate::harness::redis::{Client, RULES, Server, add_slots_command, setup, until};

pub const DEBIAN: &str = "/usr/bin/redis-server";
/// A key of each primary.
pub const KEYS: [&str; 3] = ["orders:{b}", "orders:{c}", "orders:{a}"];
/// Their slots.
pub const SLOTS: [u16; 3] = [3300, 7365, 15495];

/// Three primaries, and perhaps a replica of the first one.
pub struct Cluster {
    pub nodes: Vec<Server>,
    pub ids: Vec<String>,
}

/// A gate, and the port of each listener.
pub struct Listeners {
    pub gate: Gate,
    pub ports: Vec<u16>,
}

impl Cluster {
    pub fn start() -> Cluster {
        Cluster::of(Path::new(DEBIAN), 3, |_| Vec::new())
    }

    /// `lines` gives more configuration for each node.
    pub fn of(program: &Path, count: usize, lines: impl Fn(usize) -> Vec<String>) -> Cluster {
        let start = |at: usize| {
            let own = "cluster-enabled yes\nrepl-diskless-sync-delay 0";
            Server::of(program, free_cluster_port(), &[own, &lines(at).join("\n")])
        };
        let nodes: Vec<Server> = (0..count).map(start).collect();
        let ids = nodes
            .iter()
            .map(|node| node.client().ask("CLUSTER MYID"))
            .collect();
        let cluster = Cluster { nodes, ids };
        for at in 0..3 {
            cluster.tell(at, &format!("CLUSTER SET-CONFIG-EPOCH {}", at + 1));
            cluster.tell(at, &add_slots_command(at));
        }
        for at in 0..count {
            for earlier in 0..at {
                cluster.tell(
                    earlier,
                    &format!("CLUSTER MEET 127.0.0.1 {}", cluster.nodes[at].port),
                );
            }
        }
        cluster.until_all("CLUSTER INFO", |info| info.contains("cluster_state:ok"));
        cluster.until_all("CLUSTER NODES", |nodes| {
            cluster.ids.iter().all(|id| nodes.contains(id))
        });
        if count > 3 {
            cluster.tell(3, &format!("CLUSTER REPLICATE {}", cluster.ids[0]));
            // A replica is listed once it has got something.
            until(|| {
                cluster.nodes[0]
                    .client()
                    .ask("INFO replication")
                    .contains("state=online")
            });
            cluster.tell(0, "SET free:{b} x");
            until(|| {
                cluster.nodes[0]
                    .client()
                    .ask("CLUSTER SLOTS")
                    .contains(&cluster.ids[3])
            });
        }
        cluster
    }

    #[track_caller]
    pub fn tell(&self, at: usize, command: &str) {
        assert_eq!(self.nodes[at].client().ask(command), "+OK", "{command}");
    }

    /// Waits until the reply of each node fits.
    pub fn until_all(&self, command: &str, fits: impl Fn(&str) -> bool) {
        until(|| self.nodes.iter().all(|node| fits(&node.client().ask(command))));
    }

    /// The epoch of each node, as the node `at` knows it.
    fn epochs(&self, at: usize) -> BTreeMap<String, u64> {
        let epoch = |line: &str| {
            let words: Vec<&str> = line.split(' ').collect();
            (words[0].to_owned(), words[6].parse().unwrap())
        };
        let nodes = self.nodes[at].client().ask("CLUSTER NODES");
        nodes.trim().lines().map(epoch).collect()
    }

    /// Begins to move a slot.
    pub fn open_slot(&self, slot: u16, from: usize, to: usize) {
        // A new owner that hasn't heard of the highest epoch can lose the slot again. Then two nodes redirect to each other.
        until(|| (1..self.nodes.len()).all(|at| self.epochs(at) == self.epochs(0)));
        self.tell(
            to,
            &format!("CLUSTER SETSLOT {slot} IMPORTING {}", self.ids[from]),
        );
        self.tell(
            from,
            &format!("CLUSTER SETSLOT {slot} MIGRATING {}", self.ids[to]),
        );
    }

    /// A gate with a listener for each of the first three nodes.
    pub fn gate(&self) -> Listeners {
        listeners(setup(RULES), &self.ports()[..3])
    }

    pub fn ports(&self) -> Vec<u16> {
        self.nodes.iter().map(|node| node.port).collect()
    }
}

/// A gate with a listener like that of `setup` for each of these ports.
pub fn listeners(mut setup: Setup, upstreams: &[u16]) -> Listeners {
    let mut ports: Vec<u16> = upstreams.iter().map(|_| free_port()).collect();
    for (port, upstream) in ports.iter().zip(upstreams).skip(1) {
        setup.rules += &listener(&setup, *port, *upstream);
    }
    // No test here restarts the gate, and a hundred raises are slow on a disk.
    setup.store = "{ kind: memory }".into();
    let gate = setup.start(upstreams[0]);
    ports[0] = gate.port;
    Listeners { gate, ports }
}

/// The text of one more listener, to stand behind the rules of the first one.
pub fn listener(setup: &Setup, port: u16, upstream: u16) -> String {
    let url = setup
        .url
        .replace("{host}", &setup.host)
        .replace("{port}", &upstream.to_string());
    let more = |lines: &[String]| lines.iter().map(|line| format!(", {line}")).collect::<String>();
    let rules = setup
        .rules
        .lines()
        .filter_map(|line| line.strip_prefix("      - "));
    format!(
        "  - {{ name: n{port}, bind: \"{}:{port}\", upstream: {{ url: \"{url}\", settle_after: {}{} }}{}, rules: [{}] }}\n",
        setup.host,
        setup.settle_after,
        more(&setup.upstream),
        more(&setup.listener),
        rules.collect::<Vec<_>>().join(", ")
    )
}

impl Listeners {
    pub fn holder(&self, at: usize, token: u64) -> Client {
        let mut client = Client::of(self.ports[at]);
        assert_eq!(client.ask(&format!("FENCE {token}")), "+OK");
        client
    }

    /// The redirect to the listener of a primary, for its key.
    pub fn moved(&self, at: usize) -> String {
        format!("-MOVED {} 127.0.0.1:{}", SLOTS[at], self.ports[at])
    }
}

/// `hold` with this token, with `$V` for this URL and `$P` for its local port, and with a shell script as its job.
pub fn hold(token: u64, url: &str, script: &str) -> Command {
    hold_with(&[], token, url, script)
}

pub fn hold_with(flags: &[&str], token: u64, url: &str, script: &str) -> Command {
    let mut command = backends::program(program().to_str().unwrap(), &std::env::temp_dir());
    command.args(["hold", "--ttl", "10m", "--lock", &format!("exec:echo {token}")]);
    command.args(flags);
    command.args(["--via", &format!("V={url}"), "--", "sh", "-c"]);
    command.arg(format!("P=${{V##*:}}; {script}"));
    command
}

/// Whether a reply has this number as a word of its own.
pub fn names(reply: &str, port: u16) -> bool {
    let mut words = reply.split(|sign: char| !sign.is_ascii_alphanumeric());
    words.any(|word| word == port.to_string())
}
