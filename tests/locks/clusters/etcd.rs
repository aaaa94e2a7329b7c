//! Three members of etcd, with logins by JWT.

use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::rivals::Rivals;
use super::{ALL, Accident, Cluster, Fate, Role, assert_keeps_its_word};
use crate::harness::etcd::{Etcd, Forwarder, Mode, PASSWORD, Setup};
use crate::harness::gate::sleep_until;
use crate::locks::etcd::busy_machine;

#[test]
fn jobs_survive_a_leader_that_is_paused_and_wakes_up() {
    let mut members = Members::start(12);
    members.options = busy_machine();
    assert_keeps_its_word(&mut members, &[Accident::Frozen(Role::Leader)]);
}

#[test]
#[ignore = "takes minutes"]
fn all_accidents() {
    assert_keeps_its_word(&mut Members::start(15), &ALL);
}

/// The time for a renewal is shorter than the two seconds that a silent member could cost.
#[test]
#[ignore = "takes minutes"]
fn all_accidents_with_a_short_ttl() {
    assert_keeps_its_word(&mut Members::start(6), &ALL);
    // This ttl outlasts no election. Without a pre-vote, a follower that was cut off forces one when it returns.
    let setup = Setup::members(3).flag("--pre-vote=true");
    assert_keeps_its_word(&mut Members::start_with(setup, 3), &ALL[..3]);
}

/// A leader wakes from a pause, and answers a keep-alive before it hears of its successor. Then the holder
/// loses its network. The successor counts the lease from its election, not from that keep-alive.
#[test]
#[ignore = "takes minutes"]
fn a_keep_alive_of_a_replaced_leader_renews_nothing() {
    let mut members = Members::start(30);
    let leader = members.etcd.leader();
    let network = Forwarder::before(members.ports[leader]);
    members.ports[leader] = network.endpoint().rsplit(':').next().unwrap().parse().unwrap();
    let mut rivals = Rivals::start(&members, vec![leader], "job").unwrap();
    rivals.wait_for_holder();
    let began = Instant::now();
    let at = |ms| sleep_until(began + Duration::from_millis(ms));
    members.etcd.stop(leader);
    members.etcd.cut_off(Some(leader));
    network.set(Mode::HoldResponses);
    // The holder renews after 10 s.
    at(10_100);
    members.etcd.resume(leader);
    at(10_250);
    members.etcd.cut_off(None);
    at(11_300);
    network.set(Mode::Pass);
    at(14_000);
    network.set(Mode::Cut);
    rivals.assert_fate(Accident::Frozen(Role::Leader), Fate::MayEnd);
}

struct Members {
    etcd: Etcd,
    ports: Vec<u16>,
    ttl: Duration,
    options: &'static [&'static str],
    victim: usize,
    is_killed: bool,
    _keys: TempDir,
}

impl Members {
    fn start(ttl_seconds: u64) -> Members {
        Members::start_with(Setup::members(3), ttl_seconds)
    }

    fn start_with(setup: Setup, ttl_seconds: u64) -> Members {
        let keys = tempfile::tempdir().unwrap();
        let mut etcd = setup.jwt(&keys, "5m").with_network().start();
        etcd.require_login();
        Members {
            ports: etcd.members.iter().map(|member| member.client_port).collect(),
            etcd,
            ttl: Duration::from_secs(ttl_seconds),
            options: &[],
            victim: 0,
            is_killed: false,
            _keys: keys,
        }
    }
}

impl Cluster for Members {
    fn members(&self) -> usize {
        3
    }

    fn lock(&self, members: &[usize], name: &str) -> Option<Vec<String>> {
        let hosts: Vec<_> = members
            .iter()
            .map(|n| format!("127.0.0.1:{}", self.ports[*n]))
            .collect();
        let url = format!("etcd://{}/{name}", hosts.join(","));
        Some(
            ["--lock", &url]
                .iter()
                .chain(self.options)
                .map(ToString::to_string)
                .collect(),
        )
    }

    fn variables(&self) -> Vec<(String, String)> {
        vec![("ETCDCTL_USER".into(), format!("job:{PASSWORD}"))]
    }

    fn ttl(&self) -> Duration {
        self.ttl
    }

    fn suffer(&mut self, accident: Accident) {
        let leader = self.etcd.leader();
        let follower = (leader + 1) % 3;
        if let Accident::Killed(role) | Accident::Frozen(role) | Accident::CutOff(role) = accident {
            self.victim = if role == Role::Leader { leader } else { follower };
        }
        self.is_killed = matches!(accident, Accident::Killed(_));
        match accident {
            Accident::Killed(_) => self.etcd.kill(self.victim),
            Accident::Frozen(_) => self.etcd.stop(self.victim),
            Accident::CutOff(_) => self.etcd.cut_off(Some(self.victim)),
            Accident::NewLeader => {
                let status = self
                    .etcd
                    .control_of(follower)
                    .must(async |mut client| client.status().await);
                let id = status.header().unwrap().member_id();
                self.etcd
                    .control_of(leader)
                    .must(async |mut client| client.move_leader(id).await);
            }
            Accident::LoginChanged => self.etcd.add_role(),
        }
    }

    fn fate(&self, accident: Accident, members: &[usize]) -> Fate {
        match accident {
            Accident::NewLeader | Accident::LoginChanged => Fate::Survives,
            _ if members == [self.victim] => Fate::MayEnd,
            _ => Fate::Survives,
        }
    }

    fn heal(&mut self) {
        match self.is_killed {
            true => self.etcd.run(self.victim),
            false => self.etcd.resume(self.victim),
        }
        self.etcd.cut_off(None);
        self.etcd.wait_until_ready();
        // A leader that wakes up looks for leases that have run out twice a second.
        sleep_until(Instant::now() + Duration::from_secs(1));
    }
}
