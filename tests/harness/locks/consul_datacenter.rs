//! Servers and client agents of Consul. Each has a loopback address of its own for the others.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use super::Consul;
use crate::harness::backends::free_port;
use crate::harness::etcd::wait_for;
use crate::harness::processes::send_signal;

pub struct Datacenter {
    /// The servers come first.
    pub nodes: Vec<Node>,
    pub servers: usize,
    program: PathBuf,
    config: String,
    folder: TempDir,
}

pub struct Node {
    pub name: String,
    pub address: String,
    /// The port for clients, at 127.0.0.1.
    pub http: u16,
    rpc: u16,
    gossip: u16,
    child: Option<Child>,
}

impl Datacenter {
    /// With this configuration, Consul notices a failure within a few seconds.
    pub const QUICK: &str = "performance { raft_multiplier = 1, rpc_hold_timeout = \"2s\", leave_drain_time = \"1s\" }\n\
        gossip_lan { probe_interval = \"300ms\", probe_timeout = \"200ms\", suspicion_mult = 3 }";

    /// `None` if the test is skipped.
    pub fn start(servers: usize, clients: usize, config: &str) -> Option<Datacenter> {
        let nodes = (0..servers + clients).map(|n| Node {
            name: format!("node-{n}"),
            address: format!("127.0.0.{}", 10 + n),
            http: free_port(),
            rpc: free_port(),
            gossip: free_port(),
            child: None,
        });
        let mut datacenter = Datacenter {
            program: Consul::program()?,
            nodes: nodes.collect(),
            servers,
            config: config.to_owned(),
            folder: tempfile::tempdir().unwrap(),
        };
        datacenter.run_all();
        Some(datacenter)
    }

    /// Starts the nodes that don't run, and waits until all work.
    pub fn run_all(&mut self) {
        for n in 0..self.nodes.len() {
            if self.nodes[n].child.is_none() {
                self.nodes[n].child = Some(self.command(n).spawn().unwrap());
            }
        }
        let is_healthy = |node: &Node| Consul::gives_sessions(node.http);
        let mut asked = std::time::Instant::now();
        wait_for("Consul's nodes", || {
            // Each request makes a session, so they must not come too often.
            crate::harness::gate::sleep_until(asked + std::time::Duration::from_millis(200));
            asked = std::time::Instant::now();
            (self.nodes.iter().all(is_healthy) && self.voters().len() == self.servers).then_some(())
        });
    }

    fn command(&self, n: usize) -> Command {
        let Node {
            name,
            address,
            http,
            rpc,
            gossip,
            ..
        } = &self.nodes[n];
        let servers = self.nodes[..self.servers].iter();
        let servers: Vec<_> = servers
            .map(|server| format!("{}:{}", server.address, server.gossip))
            .collect();
        let role = match n < self.servers {
            true => format!("server = true\nbootstrap_expect = {}", self.servers),
            false => String::new(),
        };
        let config = format!(
            "{role}\n{}\nnode_name = {name:?}\nbind_addr = {address:?}\ndata_dir = {:?}\n\
             retry_join = {servers:?}\nretry_interval = \"300ms\"\nrejoin_after_leave = true\ndisable_update_check = true\n\
             ports {{ http = {http}, server = {rpc}, serf_lan = {gossip}, serf_wan = -1, dns = -1, grpc = -1 }}",
            self.config,
            self.folder.path().join(name),
        );
        let log = File::create(self.folder.path().join(format!("{name}.log"))).unwrap();
        let mut command = Command::new(&self.program);
        command
            .args(["agent", "-hcl", &config])
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        command
    }

    /// The servers that vote, and whether each is the leader.
    fn voters(&self) -> Vec<(usize, bool)> {
        let response = Consul::order("GET", "/v1/operator/raft/configuration").try_send(self.nodes[0].http);
        let Some(response) = response.ok().filter(|response| response.status == 200) else {
            return Vec::new();
        };
        let json = response.json();
        let voters = json["Servers"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|server| server["Voter"] == true);
        let number = |name: &serde_json::Value| self.nodes.iter().position(|node| *name == node.name);
        voters
            .filter_map(|server| Some((number(&server["Node"])?, server["Leader"] == true)))
            .collect()
    }

    pub fn leader(&self) -> usize {
        wait_for("a leader", || self.voters().into_iter().find(|voter| voter.1)).0
    }

    pub fn signal(&self, n: usize, signal: i32) {
        if let Some(child) = &self.nodes[n].child {
            send_signal(child.id().cast_signed(), signal);
        }
    }

    /// Does what `consul leave` does. The node ends soon.
    pub fn leave(&self, n: usize) {
        drop(Consul::order("PUT", "/v1/agent/leave").spawn(self.nodes[n].http));
    }

    pub fn kill(&mut self, n: usize) {
        if let Some(mut child) = self.nodes[n].child.take() {
            let _has_ended = child.kill();
            child.wait().unwrap();
        }
    }
}

impl Drop for Datacenter {
    fn drop(&mut self) {
        (0..self.nodes.len()).for_each(|n| self.kill(n));
    }
}
