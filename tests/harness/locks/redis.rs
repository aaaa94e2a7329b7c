//! Redis as people run it for locks: behind Sentinel, and as a Cluster.

use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::harness::backends::{free_port, installed};
use crate::harness::poll::wait_for_start;
use crate::harness::ports::free_cluster_port;
use crate::harness::redis::{Client, Server, add_slots_command, written};

/// A server that can be killed and started again on its port.
pub struct RedisMember {
    pub port: u16,
    program: PathBuf,
    lines: Vec<String>,
    server: Option<Server>,
}

impl RedisMember {
    pub fn new(program: &Path, lines: &[String]) -> RedisMember {
        RedisMember::at(free_port(), program, lines)
    }

    fn at(port: u16, program: &Path, lines: &[String]) -> RedisMember {
        let mut member = RedisMember {
            port,
            program: program.to_owned(),
            lines: lines.to_vec(),
            server: None,
        };
        member.revive(&[]);
        member
    }

    pub fn debian() -> &'static Path {
        Path::new(installed("/usr/bin/redis-server"))
    }

    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub fn ask(&self, command: &str) -> String {
        Client::of(self.port).ask(command)
    }

    /// For words with spaces.
    pub fn ask_words(&self, words: &[&str]) -> String {
        let mut client = Client::of(self.port);
        client.send_bytes(&written(
            &words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>(),
        ));
        client.reply()
    }

    pub fn is_primary(&self) -> bool {
        self.ask("ROLE").starts_with("[master")
    }

    pub fn kill(&mut self) {
        self.server = None;
    }

    pub fn freeze(&self) {
        self.server.iter().for_each(Server::pause);
    }

    /// Lets a frozen server go on, or starts a killed one with these additional lines.
    pub fn revive(&mut self, more: &[String]) {
        let lines: Vec<&str> = self.lines.iter().chain(more).map(String::as_str).collect();
        let start = || Server::of(&self.program, self.port, &lines);
        self.server.get_or_insert_with(start).go_on();
    }

    /// Sentinels and replicas log in as the user `inner`. Without it, only clients reach this server.
    pub fn cut_off(&self, is_cut: bool) {
        let (user, password) = if is_cut { ("off", "wrong") } else { ("on", "inner") };
        assert_eq!(self.ask(&format!("ACL SETUSER inner {user}")), "+OK");
        assert_eq!(self.ask(&format!("CONFIG SET masterauth {password}")), "+OK");
        if is_cut {
            self.ask("CLIENT KILL USER inner");
            self.ask("CLIENT KILL TYPE master");
        }
    }

    /// Waits until this primary has so many replicas, and they confirm a write to this key.
    pub fn wait_for_replicas(&self, count: usize, key: &str) {
        wait_for_start("the replicas", || {
            let mut client = Client::of(self.port);
            client.ask(&format!("SET {key} 1")) == "+OK"
                && client.ask(&format!("WAIT {count} 200")) == format!(":{count}")
        });
    }
}

fn replicated() -> Vec<String> {
    let lines = [
        "user inner on >inner ~* &* +@all",
        "masteruser inner",
        "masterauth inner",
        "repl-diskless-sync-delay 0",
    ];
    lines.map(str::to_owned).to_vec()
}

/// Three machines, each with a server and a sentinel. The sentinels know the primary as `main`.
pub struct Sentinels {
    pub servers: Vec<RedisMember>,
    pub sentinels: Vec<RedisMember>,
    _folder: TempDir,
}

impl Sentinels {
    pub fn start(program: &Path) -> Sentinels {
        let folder = tempfile::tempdir().unwrap();
        let sentinel = folder.path().join("redis-sentinel");
        std::os::unix::fs::symlink(installed(program.to_str().unwrap()), &sentinel).unwrap();
        let servers: Vec<_> = (0..3).map(|_| RedisMember::new(program, &replicated())).collect();
        for replica in &servers[1..] {
            replica.ask(&format!("REPLICAOF 127.0.0.1 {}", servers[0].port));
        }
        servers[0].wait_for_replicas(2, "probe");
        let sentinel = |at: usize| RedisMember::new(&sentinel, &[format!("sentinel myid {at:040}")]);
        let mut all = Sentinels {
            servers,
            sentinels: (0..3).map(sentinel).collect(),
            _folder: folder,
        };
        all.heal();
        all
    }

    /// The number of the server that this sentinel takes for the primary.
    fn named_by(&self, sentinel: &RedisMember) -> Option<usize> {
        let named = sentinel.ask("SENTINEL get-master-addr-by-name main");
        let mut servers = self.servers.iter();
        servers.position(|server| named.ends_with(&format!(" {}]", server.port)))
    }

    pub fn primary(&self) -> usize {
        self.named_by(&self.sentinels[0]).unwrap()
    }

    /// Orders a failover, and waits until the first sentinel names another primary. That can take long: after a pause of
    /// two seconds, as on a busy machine, a sentinel does nothing for 30 seconds (TILT mode).
    pub fn fail_over(&self) {
        let before = self.primary();
        wait_for_start("a failover", || {
            let has_moved = self.primary() != before;
            if !has_moved {
                self.sentinels[0].ask("SENTINEL FAILOVER main");
            }
            has_moved
        });
    }

    /// Starts what is missing, and waits until a failover could happen.
    pub fn heal(&mut self) {
        self.sentinels
            .iter_mut()
            .for_each(|sentinel| sentinel.revive(&[]));
        let mut named = Vec::new();
        wait_for_start("the sentinels to agree", || {
            named = self
                .sentinels
                .iter()
                .filter_map(|one| self.named_by(one))
                .collect();
            named.iter().all(|primary| *primary == named[0])
        });
        let primary = named.first().copied().unwrap_or(0);
        let port = self.servers[primary].port;
        for (at, server) in self.servers.iter_mut().enumerate() {
            server.revive(&[]);
            server.cut_off(false);
            if at != primary {
                server.ask(&format!("REPLICAOF 127.0.0.1 {port}"));
            }
        }
        self.servers[primary].wait_for_replicas(2, "probe");
        for sentinel in &self.sentinels {
            sentinel.ask(&format!("SENTINEL MONITOR main 127.0.0.1 {port} 2"));
            sentinel.ask("SENTINEL SET main auth-user inner auth-pass inner down-after-milliseconds 2000 failover-timeout 2000");
        }
        wait_for_start("the sentinels", || self.sentinels.iter().all(is_ready));
    }

    pub fn url(&self, sentinels: &[usize]) -> String {
        let hosts: Vec<String> = sentinels.iter().map(|at| self.sentinels[*at].address()).collect();
        format!("redis+sentinel://{}/main", hosts.join(","))
    }
}

fn is_ready(sentinel: &RedisMember) -> bool {
    let replicas = sentinel.ask("SENTINEL replicas main");
    sentinel.ask("SENTINEL CKQUORUM main").contains("OK 3 usable")
        && replicas.matches("flags slave ").count() == 2
        && replicas.matches("master-link-status ok").count() == 2
}

/// Three primaries. The last node is a replica of the first, which has the slot of `{b}`. The second has
/// that of `{c}`, and the third that of `{a}`.
pub struct RedisCluster {
    pub nodes: Vec<RedisMember>,
    _folder: TempDir,
}

impl RedisCluster {
    pub fn start(program: &Path) -> RedisCluster {
        let folder = tempfile::tempdir().unwrap();
        let node = |_| {
            let port = free_cluster_port();
            let own = [
                "cluster-enabled yes\ncluster-node-timeout 2000\ncluster-require-full-coverage no".to_owned(),
                "cluster-replica-validity-factor 0\ncluster-allow-replica-migration no".to_owned(),
                format!("cluster-config-file {}/{port}.conf", folder.path().display()),
            ];
            RedisMember::at(port, program, &[&replicated()[..], &own].concat())
        };
        let nodes: Vec<_> = (0..4).map(node).collect();
        for (at, node) in nodes[..3].iter().enumerate() {
            assert_eq!(node.ask(&add_slots_command(at)), "+OK");
            node.ask(&format!("CLUSTER SET-CONFIG-EPOCH {}", at + 1));
        }
        for (at, node) in nodes.iter().enumerate() {
            for other in &nodes[..at] {
                node.ask(&format!("CLUSTER MEET 127.0.0.1 {}", other.port));
            }
        }
        let replicate = format!("CLUSTER REPLICATE {}", nodes[0].ask("CLUSTER MYID"));
        wait_for_start("the replica", || nodes[3].ask(&replicate) == "+OK");
        let cluster = RedisCluster {
            nodes,
            _folder: folder,
        };
        cluster.wait_until_whole();
        cluster
    }

    /// The primary and the replica of the slot of `{b}`.
    pub fn pair(&self) -> (usize, usize) {
        if self.nodes[0].is_primary() {
            (0, 3)
        } else {
            (3, 0)
        }
    }

    pub fn wait_until_whole(&self) {
        wait_for_start("the cluster", || {
            self.nodes.iter().all(|node| {
                let nodes = node.ask("CLUSTER NODES");
                node.ask("CLUSTER INFO").contains("cluster_state:ok")
                    && nodes.matches("slave").count() == 1
                    && nodes.matches(" connected").count() == 4
                    && !nodes.contains("fail")
            })
        });
        self.nodes[self.pair().0].wait_for_replicas(1, "{b}probe");
    }
}
