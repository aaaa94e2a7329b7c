//! ZooKeeper with three voters.

use std::time::Duration;

use super::{ALL, Accident, Cluster, Fate, Role, assert_keeps_its_word};
use crate::harness::etcd::Mode;
use crate::harness::gate::wait_until;
use crate::harness::locks::zookeeper::{Zookeeper, ZookeeperClient};
use crate::locks::etcd::busy_machine;
use crate::locks::services::{Holder, Lock};
use crate::locks::zookeeper::{Guard, hold, run};

#[test]
#[ignore = "starts three servers, for one of the accidents below"]
fn zookeeper_keeps_its_word_with_a_follower_that_is_cut_off() {
    // The follower serves its clients for thirty seconds more.
    let mut cluster = Ensemble::start(0, "tickTime=2000\ninitLimit=10\nsyncLimit=15\n", 12);
    // The move to another member has to fit between a renewal and the start of the grace.
    cluster.options = busy_machine();
    assert_keeps_its_word(&mut cluster, &[Accident::CutOff(Role::Follower)]);
    cluster.assert_a_frozen_follower_stops_nothing();
}

#[test]
#[ignore = "takes minutes"]
fn zookeeper_keeps_its_word_in_all_accidents() {
    // The others give up a silent leader after syncLimit ticks. The ttl must outlast that and the election.
    let settings = "tickTime=500\ninitLimit=10\nsyncLimit=4\nmaxSessionTimeout=60000\n";
    assert_keeps_its_word(&mut Ensemble::start(0, settings, 20), &ALL);
}

#[test]
#[ignore = "takes minutes"]
fn zookeeper_with_its_usual_settings_keeps_its_word_at_the_shortest_and_the_default_ttl() {
    let mut cluster = Ensemble::start(0, USUAL, 2);
    cluster.survives_leader = false;
    for ttl in [2, 15] {
        cluster.ttl = Duration::from_secs(ttl);
        assert_keeps_its_word(&mut cluster, &ALL[..6]);
    }
}

#[test]
#[ignore = "takes minutes"]
fn zookeeper_keeps_its_word_with_an_observer_local_sessions_and_read_only_members() {
    let settings = "tickTime=2000\ninitLimit=10\nsyncLimit=2\nlocalSessionsEnabled=true\n\
        localSessionsUpgradingEnabled=true\nreadonlymode.enabled=true\n";
    let mut cluster = Ensemble::start(1, settings, 6);
    for follower in ["follower", "observer"] {
        cluster.follower = follower;
        assert_keeps_its_word(&mut cluster, &ALL[..3]);
        cluster.assert_a_frozen_follower_stops_nothing();
    }
}

#[test]
#[ignore = "takes minutes"]
fn a_member_of_zookeeper_that_is_cut_off_confirms_nobody() {
    let mut cluster = Ensemble::start(0, USUAL, 15);
    for (role, name) in [(Role::Follower, "a"), (Role::Leader, "b")] {
        let victim = cluster.find(role);
        let all = [victim, (victim + 1) % 3, (victim + 2) % 3];
        let [alone, whole] = [&all[..1], &all].map(|members| Guard::new(&cluster.url(members)));
        let mut kazoo = ZookeeperClient::kazoo(&cluster.servers.hosts(&all[1..]));
        kazoo.ask(&format!("(held := zk.Lock('/locks/{name}')).acquire()"));
        let number: u64 = kazoo.ask(&format!("oldest('/locks/{name}')")).parse().unwrap();
        for gate in [&alone, &whole] {
            gate.answered(name, number + 1)
                .assert_status(403, "unknown-token");
        }
        cluster.suffer(Accident::CutOff(role));
        // For all that this member knows, the holder may be a past one, and the next number the present one.
        alone.write(name, number).assert_status(503, "store-unavailable");
        alone
            .write(name, number + 1)
            .assert_status(503, "store-unavailable");
        whole.answered(name, number).assert_ok();
        kazoo.ask("zk.retry(held.release)");
        wait_until("the watch", || whole.mark(name) == Some(number + 1));
        cluster.heal();
        alone.answered(name, number).assert_status(403, "unknown-token");
    }
}

const USUAL: &str = "tickTime=2000\ninitLimit=10\nsyncLimit=5\n";

struct Ensemble {
    servers: Zookeeper,
    ttl: Duration,
    options: &'static [&'static str],
    /// Whether the ttl outlasts the change of a leader.
    survives_leader: bool,
    /// The mode of the member that suffers in place of a follower.
    follower: &'static str,
    /// The member that has suffered, and how.
    victim: Option<(usize, Accident)>,
}

impl Ensemble {
    fn start(observers: usize, settings: &str, ttl: u64) -> Ensemble {
        Ensemble {
            servers: Zookeeper::start(3, observers, settings),
            ttl: Duration::from_secs(ttl),
            options: &[],
            survives_leader: true,
            follower: "follower",
            victim: None,
        }
    }

    fn find(&self, role: Role) -> usize {
        self.servers.find(if role == Role::Leader {
            "leader"
        } else {
            self.follower
        })
    }

    fn url(&self, members: &[usize]) -> String {
        format!("zookeeper://{}", self.servers.hosts(members))
    }

    /// A job that runs gives its lock back, a new one starts, and the gate follows them.
    fn assert_a_frozen_follower_stops_nothing(&mut self) {
        let victim = self.find(Role::Follower);
        let url = self.url(&[victim, (victim + 1) % 3, (victim + 2) % 3]);
        let lock = Lock {
            url: format!("{url}/locks/job"),
            ttl: "15s",
            options: &[],
        };
        let (gate, holder) = (Guard::new(&url), Holder::start(&lock));
        let number = holder.words[0].parse().unwrap();
        gate.answered("job", number).assert_ok();
        self.suffer(Accident::Frozen(Role::Follower));
        let (code, printed) = run(hold(&lock.url).arg("--try"));
        assert_eq!(code, 75, "{printed}");
        assert_eq!(holder.finish(), 0);
        wait_until("the watch", || gate.mark("job") == Some(number + 1));
        let (code, printed) = run(hold(&lock.url).arg("--try"));
        assert_eq!(code, 0, "{printed}");
        self.heal();
    }
}

impl Cluster for Ensemble {
    fn members(&self) -> usize {
        self.servers.members.len()
    }

    fn lock(&self, members: &[usize], name: &str) -> Option<Vec<String>> {
        let url = format!("{}/jobs/{name}", self.url(members));
        Some(
            ["--lock", &url]
                .iter()
                .chain(self.options)
                .map(|word| (*word).to_owned())
                .collect(),
        )
    }

    fn variables(&self) -> Vec<(String, String)> {
        vec![("ZOOKEEPER_AUTH".into(), "me:déjà vu".into())]
    }

    fn ttl(&self) -> Duration {
        self.ttl
    }

    fn suffer(&mut self, accident: Accident) {
        let victim = match accident {
            Accident::Killed(role) | Accident::Frozen(role) | Accident::CutOff(role) => self.find(role),
            Accident::NewLeader | Accident::LoginChanged => self.find(Role::Leader),
        };
        match accident {
            Accident::Killed(_) => self.servers.members[victim].signal(libc::SIGKILL),
            Accident::Frozen(_) => self.servers.members[victim].signal(libc::SIGSTOP),
            Accident::CutOff(_) => self.servers.set_wires(victim, Mode::Hold),
            // ZooKeeper has no command for it.
            Accident::NewLeader => self.servers.members[victim].restart(),
            Accident::LoginChanged => {
                let users =
                    "[make_digest_acl(*user, all=True) for user in [('me', 'déjà vu'), ('new', 'x')]]";
                let change =
                    format!("[zk.set_acls('/jobs/' + job, {users}) for job in zk.get_children('/jobs')]");
                ZookeeperClient::kazoo(&self.servers.hosts(&[victim])).ask(&change);
            }
        }
        self.victim = Some((victim, accident));
    }

    fn fate(&self, accident: Accident, members: &[usize]) -> Fate {
        let knows_only_victim = self.victim.is_some_and(|(victim, _)| members == [victim]);
        let hits_leader = matches!(
            accident,
            Accident::Killed(Role::Leader) | Accident::Frozen(Role::Leader) | Accident::CutOff(Role::Leader)
        );
        match accident {
            Accident::LoginChanged => Fate::Survives,
            _ if knows_only_victim || hits_leader && !self.survives_leader => Fate::MayEnd,
            _ => Fate::Survives,
        }
    }

    fn heal(&mut self) {
        match self.victim.take() {
            Some((victim, Accident::Killed(_))) => self.servers.members[victim].restart(),
            Some((victim, Accident::Frozen(_))) => self.servers.members[victim].signal(libc::SIGCONT),
            Some((victim, Accident::CutOff(_))) => self.servers.set_wires(victim, Mode::Pass),
            _ => {}
        }
        // A member that was unavailable may not have noticed it yet.
        for member in 0..self.members() {
            let url = format!("{}/ready", self.url(&[member]));
            wait_until("the member", || run(hold(&url).args(["--wait", "5s"])).0 == 0);
        }
        self.servers.wait_until_ready();
    }
}
