//! Servers and client agents of Consul.

use std::process::Command;
use std::time::{Duration, Instant};

use super::rivals::Rivals;
use super::{ALL, Accident, Cluster, Fate, Role, assert_keeps_its_word};
use crate::harness::backends::Namespace;
use crate::harness::gate::sleep_until;
use crate::harness::locks::{Consul, Datacenter};
use crate::locks::etcd::busy_machine;

/// One agent is killed, and another one leaves. A holder that also knows the server goes on.
#[test]
fn a_lock_outlasts_the_agent_of_its_holder() {
    let Some(mut agents) = Agents::start((1, 2), Datacenter::QUICK, 10) else {
        return;
    };
    agents.known = vec![1, 2, 0];
    agents.options = busy_machine();
    let fates = [
        (vec![0], Fate::MayEnd),
        (vec![1], Fate::MayEnd),
        (vec![0, 2], Fate::Survives),
    ];
    agents.assert_fates(fates, |datacenter| {
        datacenter.kill(1);
        datacenter.leave(2);
    });
}

#[test]
#[ignore = "takes minutes"]
fn a_lock_of_a_minute_outlasts_its_node() {
    let Some(mut agents) = Agents::start((1, 4), "", 60) else {
        return;
    };
    agents.known = vec![1, 2, 3, 4, 0];
    agents.assert_fates([0, 1, 2, 3].map(|n| (vec![n], Fate::MayEnd)), |datacenter| {
        datacenter.signal(1, libc::SIGINT);
        (2..=4).for_each(|n| datacenter.kill(n));
        let server = datacenter.nodes[0].http;
        let deregister = Consul::order("PUT", "/v1/catalog/deregister");
        deregister.body(r#"{"Node": "node-2"}"#).send(server).assert_ok();
        Consul::order("PUT", "/v1/agent/force-leave/node-3")
            .send(server)
            .assert_ok();
    });
}

#[test]
#[ignore = "takes minutes"]
fn all_accidents_of_servers_behind_client_agents() {
    let config = format!("{}\n{}", Datacenter::QUICK, Consul::acls());
    assert_survives((3, 3), &config, 30, &ALL);
}

/// Consul would remove the node of a dead server, and with it the sessions that were made there.
#[test]
#[ignore = "takes minutes"]
fn all_accidents_of_servers_that_holders_ask_directly() {
    let config = format!(
        "{}\nautopilot {{ cleanup_dead_servers = false }}",
        Datacenter::QUICK
    );
    assert_survives((3, 0), &config, 20, &ALL[..6]);
}

#[test]
#[ignore = "takes minutes"]
fn a_ttl_of_a_minute_outlasts_an_election_with_the_default_settings() {
    assert_survives((3, 3), "", 60, &ALL[3..5]);
}

fn assert_survives(nodes: (usize, usize), config: &str, ttl_seconds: u64, accidents: &[Accident]) {
    if Consul::program().is_some() {
        Namespace::run(|namespace| {
            let mut agents = Agents::start(nodes, config, ttl_seconds).unwrap();
            agents.namespace = Some(namespace);
            assert_keeps_its_word(&mut agents, accidents);
        });
    }
}

struct Agents<'n> {
    datacenter: Datacenter,
    /// The nodes that holders can know: the client agents, if there are any.
    known: Vec<usize>,
    ttl: Duration,
    options: &'static [&'static str],
    /// The server that has had the accident.
    victim: usize,
    accident: Option<Accident>,
    namespace: Option<&'n Namespace>,
}

impl Agents<'_> {
    fn start((servers, clients): (usize, usize), config: &str, ttl_seconds: u64) -> Option<Self> {
        Some(Agents {
            datacenter: Datacenter::start(servers, clients, config)?,
            known: (if clients > 0 { servers } else { 0 }..servers + clients).collect(),
            ttl: Duration::from_secs(ttl_seconds),
            options: &[],
            victim: 0,
            accident: None,
            namespace: None,
        })
    }

    /// For accidents of client agents, which are not undone.
    fn assert_fates<const N: usize>(
        &mut self,
        fates: [(Vec<usize>, Fate); N],
        accident: impl FnOnce(&mut Datacenter),
    ) {
        let mut all = fates.map(|(view, fate)| {
            let name = format!("job-{view:?}").replace([' ', '[', ']'], "");
            let mut rivals = Rivals::start(self, view, &name).unwrap();
            rivals.wait_for_holder();
            (rivals, fate)
        });
        accident(&mut self.datacenter);
        // A session that isn't renewed lasts for twice its ttl.
        sleep_until(Instant::now() + self.ttl * 2 + Duration::from_secs(1));
        all.iter_mut().for_each(|(rivals, _)| rivals.let_holder_end());
        for (rivals, fate) in all {
            rivals.assert_fate(Accident::Killed(Role::Follower), fate);
        }
    }
}

impl Cluster for Agents<'_> {
    fn members(&self) -> usize {
        self.known.len()
    }

    fn lock(&self, members: &[usize], name: &str) -> Option<Vec<String>> {
        let mut nodes: Vec<usize> = members.iter().map(|member| self.known[*member]).collect();
        if self.datacenter.servers == 1 && nodes[0] == 0 {
            // Nothing works without the only server.
            nodes.truncate(1);
        }
        let hosts: Vec<_> = nodes
            .iter()
            .map(|n| format!("127.0.0.1:{}", self.datacenter.nodes[*n].http))
            .collect();
        let url = format!("consul://{}/{name}", hosts.join(","));
        Some(
            ["--lock", &url]
                .iter()
                .chain(self.options)
                .map(ToString::to_string)
                .collect(),
        )
    }

    fn variables(&self) -> Vec<(String, String)> {
        vec![("CONSUL_HTTP_TOKEN".into(), Consul::MASTER.into())]
    }

    fn ttl(&self) -> Duration {
        self.ttl
    }

    fn suffer(&mut self, accident: Accident) {
        let leader = self.datacenter.leader();
        let hits_follower =
            [Accident::Killed, Accident::Frozen, Accident::CutOff].map(|kind| kind(Role::Follower));
        self.victim = (leader + usize::from(hits_follower.contains(&accident))) % 3;
        self.accident = Some(accident);
        let nodes = &self.datacenter.nodes;
        match accident {
            Accident::Killed(_) => self.datacenter.kill(self.victim),
            Accident::Frozen(_) => self.datacenter.signal(self.victim, libc::SIGSTOP),
            Accident::CutOff(_) => {
                for other in [1, 2].map(|step| (self.victim + step) % 3) {
                    for (from, to) in [(self.victim, other), (other, self.victim)] {
                        let packets =
                            format!("ip saddr {} ip daddr {}", nodes[from].address, nodes[to].address);
                        self.namespace.unwrap().drop_packets(&packets);
                    }
                }
            }
            Accident::NewLeader => self.datacenter.leave(leader),
            Accident::LoginChanged => {
                let policy = Consul::order("PUT", "/v1/acl/policy").body(r#"{"Name": "other"}"#);
                policy.send(nodes[leader].http).assert_ok();
            }
        }
    }

    fn fate(&self, _accident: Accident, members: &[usize]) -> Fate {
        match members.iter().all(|member| self.known[*member] == self.victim) {
            true => Fate::MayEnd,
            false => Fate::Survives,
        }
    }

    fn heal(&mut self) {
        match self.accident.take() {
            Some(Accident::Frozen(_)) => self.datacenter.signal(self.victim, libc::SIGCONT),
            Some(Accident::CutOff(_)) => {
                let deleted = Command::new("/usr/sbin/nft")
                    .arg("delete table inet test")
                    .status();
                assert!(deleted.unwrap().success());
            }
            Some(Accident::NewLeader) => self.datacenter.kill(self.victim),
            _ => {}
        }
        self.datacenter.run_all();
    }
}
