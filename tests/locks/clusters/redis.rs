//! Redlock, Sentinel and Cluster.

use std::time::Duration;

use super::{ALL, Accident, Cluster, Fate, Role, assert_keeps_its_word};
use crate::harness::gate::wait_until;
use crate::harness::locks::{RedisCluster, RedisMember, Sentinels};
use crate::harness::poll::wait_for_start;
use crate::harness::redis::newer_server;

#[test]
fn redlock_outlasts_a_frozen_server() {
    assert_keeps_its_word(&mut Redlock::start(), &[Accident::Frozen(Role::Follower)]);
}

#[test]
#[ignore = "takes minutes"]
fn redlock_outlasts_all_accidents() {
    // Its servers have no leader, and never talk to each other.
    let accidents = [ALL[0], ALL[1], ALL[3], ALL[4], Accident::LoginChanged];
    assert_keeps_its_word(&mut Redlock::start(), &accidents);
}

#[test]
fn a_lock_behind_sentinels_follows_a_new_primary_while_the_old_one_still_answers() {
    assert_keeps_its_word(
        &mut Sentinels::start(RedisMember::debian()),
        &[Accident::NewLeader],
    );
}

#[test]
#[ignore = "takes minutes"]
fn a_lock_behind_sentinels_outlasts_all_accidents() {
    assert_keeps_its_word(&mut Sentinels::start(RedisMember::debian()), &ALL);
}

#[test]
#[ignore = "takes minutes"]
fn a_lock_in_a_cluster_of_valkey_outlasts_all_accidents() {
    // Debian's Redis can't be told to drop all packets from other nodes.
    if let Some(valkey) = newer_server("valkey-server") {
        assert_keeps_its_word(&mut RedisCluster::start(&valkey), &ALL);
    }
}

/// A short grace leaves more of the ttl for a failover.
fn arguments(url: &str, name: &str) -> Option<Vec<String>> {
    Some(
        ["--lock", url, "--name", name, "--grace", "500ms"]
            .map(str::to_owned)
            .to_vec(),
    )
}

fn hosts<'m>(members: impl Iterator<Item = &'m RedisMember>) -> String {
    members.map(RedisMember::address).collect::<Vec<_>>().join(",")
}

/// Another user comes and goes, and all clients have to log in again.
fn change_logins(servers: &[RedisMember]) {
    for server in servers {
        assert_eq!(server.ask("ACL SETUSER other on >secret +@all"), "+OK");
        assert_eq!(server.ask("ACL DELUSER other"), ":1");
        server.ask("CLIENT KILL USER default");
    }
}

struct Redlock(Vec<RedisMember>);

impl Redlock {
    fn start() -> Redlock {
        Redlock(
            (0..3)
                .map(|_| RedisMember::new(RedisMember::debian(), &[]))
                .collect(),
        )
    }
}

impl Cluster for Redlock {
    fn members(&self) -> usize {
        3
    }

    fn lock(&self, members: &[usize], name: &str) -> Option<Vec<String>> {
        let url = format!("redis://{}", hosts(members.iter().map(|at| &self.0[*at])));
        arguments(&url, name).filter(|_| members.len() == 3)
    }

    fn ttl(&self) -> Duration {
        Duration::from_secs(6)
    }

    fn suffer(&mut self, accident: Accident) {
        match accident {
            Accident::Killed(role) => self.0[usize::from(role == Role::Follower)].kill(),
            Accident::Frozen(role) => self.0[usize::from(role == Role::Follower)].freeze(),
            Accident::LoginChanged => change_logins(&self.0),
            Accident::CutOff(_) | Accident::NewLeader => unreachable!("Redlock has no {accident:?}"),
        }
    }

    fn fate(&self, _: Accident, _: &[usize]) -> Fate {
        Fate::Survives
    }

    fn heal(&mut self) {
        self.0.iter_mut().for_each(|server| server.revive(&[]));
    }
}

/// An accident hits a server and the sentinel on its machine. A holder learns of the other sentinels.
impl Cluster for Sentinels {
    fn members(&self) -> usize {
        3
    }

    fn lock(&self, members: &[usize], name: &str) -> Option<Vec<String>> {
        arguments(&format!("{}/2", self.url(members)), name)
    }

    fn ttl(&self) -> Duration {
        Duration::from_secs(10)
    }

    fn suffer(&mut self, accident: Accident) {
        let primary = self.primary();
        let at = |role| (primary + usize::from(role == Role::Follower)) % 3;
        match accident {
            Accident::Killed(role) => {
                [&mut self.servers, &mut self.sentinels].map(|all| all[at(role)].kill())[0]
            }
            Accident::Frozen(role) => [&self.servers, &self.sentinels].map(|all| all[at(role)].freeze())[0],
            Accident::CutOff(role) => self.servers[at(role)].cut_off(true),
            Accident::NewLeader => wait_until("a failover", || {
                self.sentinels[0].ask("SENTINEL FAILOVER main") == "+OK"
            }),
            Accident::LoginChanged => [&self.servers, &self.sentinels].map(|all| change_logins(all))[0],
        }
    }

    fn fate(&self, _: Accident, _: &[usize]) -> Fate {
        Fate::Survives
    }

    fn heal(&mut self) {
        Sentinels::heal(self);
        // For 30 s after a pause, a sentinel is in TILT mode, and takes no server for down.
        wait_for_start("the end of TILT mode", || {
            let mut all = self.sentinels.iter();
            all.all(|sentinel| sentinel.ask("INFO sentinel").contains("sentinel_tilt:0"))
        });
    }
}

/// An accident of a follower hits the replica of the lock's primary, and the primary of other slots too.
impl Cluster for RedisCluster {
    fn members(&self) -> usize {
        4
    }

    fn lock(&self, members: &[usize], name: &str) -> Option<Vec<String>> {
        let scheme = if members.len() == 1 {
            "redis"
        } else {
            "redis+cluster"
        };
        let url = format!("{scheme}://{}", hosts(members.iter().map(|at| &self.nodes[*at])));
        arguments(&url, &format!("{{b}}{name}"))
    }

    fn ttl(&self) -> Duration {
        Duration::from_secs(12)
    }

    fn suffer(&mut self, accident: Accident) {
        let (primary, replica) = self.pair();
        let hit = |role| {
            if role == Role::Leader {
                vec![primary]
            } else {
                vec![replica, 1]
            }
        };
        match accident {
            Accident::Killed(role) => hit(role).into_iter().for_each(|at| self.nodes[at].kill()),
            Accident::Frozen(role) => hit(role).into_iter().for_each(|at| self.nodes[at].freeze()),
            Accident::CutOff(role) => hit(role)
                .into_iter()
                .for_each(|at| isolate(&self.nodes[at], true)),
            Accident::NewLeader => assert_eq!(self.nodes[replica].ask("CLUSTER FAILOVER"), "+OK"),
            Accident::LoginChanged => change_logins(&self.nodes),
        }
    }

    fn fate(&self, _: Accident, _: &[usize]) -> Fate {
        Fate::Survives
    }

    fn heal(&mut self) {
        for node in &mut self.nodes {
            node.revive(&[]);
            isolate(node, false);
        }
        self.wait_until_whole();
    }
}

fn isolate(node: &RedisMember, is_cut: bool) {
    let (packets, is_on) = if is_cut { (-2, 1) } else { (-1, 0) };
    assert_eq!(
        node.ask(&format!("DEBUG DROP-CLUSTER-PACKET-FILTER {packets}")),
        "+OK"
    );
    assert_eq!(
        node.ask(&format!("DEBUG DISABLE-CLUSTER-RECONNECTION {is_on}")),
        "+OK"
    );
    if is_cut {
        node.ask("DEBUG CLUSTERLINK KILL ALL ALL");
    }
    node.cut_off(is_cut);
}
