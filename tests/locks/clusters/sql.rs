//! PostgreSQL and MariaDB, each as a primary with replicas. The test promotes a replica, as a tool for
//! failovers would.

use std::time::Duration;

use super::{ALL, Accident, Cluster, Fate, Role, assert_keeps_its_word};
use crate::harness::etcd::{Forwarder, Mode};
use crate::harness::locks::{Database, Kind, PASSWORD};
use crate::locks::sql::{Hold, wait_for_waiters};

#[test]
fn a_lock_follows_the_primary_of_postgres() {
    assert_follows_the_primary(Kind::Postgres);
}

#[test]
#[ignore = "repeats the scene of PostgreSQL"]
fn a_lock_follows_the_primary_of_mariadb() {
    assert_follows_the_primary(Kind::Mysql);
}

#[test]
#[ignore = "takes minutes"]
fn postgres_keeps_its_word_in_all_accidents() {
    assert_keeps_its_word(&mut Replicated::start(Kind::Postgres, 3), &ALL);
}

#[test]
#[ignore = "takes minutes"]
fn mariadb_keeps_its_word_in_all_accidents() {
    assert_keeps_its_word(&mut Replicated::start(Kind::Mysql, 3), &ALL);
}

#[test]
fn a_lease_outlasts_a_failover_of_postgres() {
    assert_lease_outlasts_a_failover(Kind::Postgres);
}

#[test]
#[ignore = "repeats the scene of PostgreSQL"]
fn a_lease_outlasts_a_failover_of_mariadb() {
    assert_lease_outlasts_a_failover(Kind::Mysql);
}

#[test]
#[ignore = "takes minutes"]
fn leases_in_postgres_keep_their_word_in_all_accidents() {
    assert_keeps_its_word(&mut Replicated::with_leases(Kind::Postgres), &ALL);
}

#[test]
#[ignore = "takes minutes"]
fn leases_in_mariadb_keep_their_word_in_all_accidents() {
    assert_keeps_its_word(&mut Replicated::with_leases(Kind::Mysql), &ALL);
}

fn assert_lease_outlasts_a_failover(kind: Kind) {
    let mut cluster = Replicated::start(kind, 2);
    let url = cluster.url(&[0, 1]);
    let hold = Hold::named(&url).lease().ttl("60s");
    let holder = hold.start();
    cluster.all[1].wait_for("SELECT epoch FROM fencegate_locks", &holder.number.to_string());
    Hold::named(&cluster.url(&[1]))
        .lease()
        .assert_fails("is a replica");

    // The replica never hears of this lease.
    cluster.links[1].set(Mode::Hold);
    let unknown = Hold::of(&format!("{url}?lock=other")).lease().ttl("60s").start();
    cluster.suffer(Accident::Killed(Role::Leader));
    let (code, said) = unknown.end();
    assert!(
        code == 76 && said.contains("its lease has run out"),
        "{code} {said}"
    );
    hold.assert_busy(Some(holder.number));
    let before = holder.number;
    assert_eq!(holder.finish(), (0, String::new()));
    assert!(hold.number() > before);
}

fn assert_follows_the_primary(kind: Kind) {
    let mut cluster = Replicated::start(kind, 2);
    let url = cluster.url(&[1, 0]);
    let (original, named) = (Hold::of(&format!("{url}?lock=job")), Hold::named(&url));
    let holder = named.start();
    // The replica would give the lock.
    original.assert_busy(Some(holder.number));
    Hold::named(&cluster.url(&[1])).assert_fails("is a replica");
    assert_eq!(holder.finish().0, 0);
    let twice = format!("{},localhost:{}", cluster.all[0].address(), cluster.all[0].port());
    Hold::named(&url.replace(&cluster.all[0].address(), &twice)).number();

    assert_keeps_its_word(&mut cluster, &[Accident::Frozen(Role::Follower)]);
    cluster.all[1].service.signal(libc::SIGSTOP);
    original.number();
    cluster.all[1].service.signal(libc::SIGCONT);

    // The replica never hears of this holder's number, and the waiter never hears that its server is gone.
    cluster.links[1].set(Mode::Hold);
    let holder = named.ttl("6s").start();
    let waiter = named.ttl("6s").wait();
    wait_for_waiters(&cluster.all[0], 1);
    cluster.suffer(Accident::Frozen(Role::Leader));
    assert!(waiter.number() > holder.number);
    assert_eq!(holder.end().0, 76);

    cluster.all[0].service.signal(libc::SIGCONT);
    // A server that is still busy with its old connections would count as silent.
    cluster.all[0].sql("SELECT 1");
    named.assert_fails("both take writes");
    original.assert_fails("both take writes");
}

struct Replicated {
    all: Vec<Database>,
    /// Each replica's way to the primary.
    links: Vec<Forwarder>,
    primary: usize,
    /// These members must follow the primary anew.
    broken: Vec<usize>,
    uses_leases: bool,
}

impl Replicated {
    fn start(kind: Kind, members: usize) -> Replicated {
        let mut all = vec![Database::primary(kind)];
        let links: Vec<_> = (0..members).map(|_| Forwarder::before(all[0].port())).collect();
        for link in &links[1..] {
            all.push(Database::replica(&all[0], port_of(link)));
        }
        Replicated {
            all,
            links,
            primary: 0,
            broken: Vec::new(),
            uses_leases: false,
        }
    }

    fn with_leases(kind: Kind) -> Replicated {
        Replicated {
            uses_leases: true,
            ..Replicated::start(kind, 3)
        }
    }

    fn url(&self, members: &[usize]) -> String {
        let hosts: Vec<String> = members.iter().map(|at| self.all[*at].address()).collect();
        format!("{}://me@{}/app", self.all[0].scheme(), hosts.join(","))
    }

    fn follower(&self) -> usize {
        (self.primary + 1) % self.all.len()
    }

    fn fail_over(&mut self) {
        self.primary = self.follower();
        self.all[self.primary].promote();
        self.broken = (0..self.all.len()).filter(|at| *at != self.primary).collect();
    }
}

impl Cluster for Replicated {
    fn members(&self) -> usize {
        self.all.len()
    }

    fn lock(&self, members: &[usize], name: &str) -> Option<Vec<String>> {
        let mut arguments = Vec::from(["--lock", &self.url(members), "--name", name].map(str::to_owned));
        arguments.extend(self.uses_leases.then(|| "--lease".into()));
        members.contains(&self.primary).then_some(arguments)
    }

    fn variables(&self) -> Vec<(String, String)> {
        ["PGPASSWORD", "MYSQL_PWD"]
            .map(|name| (name.into(), PASSWORD.into()))
            .into()
    }

    fn ttl(&self) -> Duration {
        Duration::from_secs(if self.uses_leases { 20 } else { 6 })
    }

    fn suffer(&mut self, accident: Accident) {
        let (primary, follower) = (&self.all[self.primary], self.follower());
        match (accident, primary.kind) {
            (Accident::Killed(Role::Follower), _) => {
                self.all[follower].kill();
                self.broken.push(follower);
            }
            (Accident::Frozen(Role::Follower), _) => self.all[follower].service.signal(libc::SIGSTOP),
            (Accident::CutOff(Role::Follower), _) => self.links[follower].set(Mode::Hold),
            (Accident::Killed(Role::Leader), _) => primary.kill(),
            (Accident::Frozen(Role::Leader), _) => primary.service.signal(libc::SIGSTOP),
            (Accident::CutOff(Role::Leader), _) => self.links.iter().for_each(|link| link.set(Mode::Hold)),
            (Accident::NewLeader, Kind::Postgres) => primary.service.signal(libc::SIGINT),
            (Accident::NewLeader, Kind::Mysql) => drop(primary.sql("SET GLOBAL read_only = ON")),
            (Accident::LoginChanged, Kind::Postgres) => {
                primary.sql(&format!(
                    "CREATE USER other; ALTER USER me PASSWORD '{PASSWORD}'; SELECT pg_reload_conf()"
                ));
            }
            (Accident::LoginChanged, Kind::Mysql) => {
                primary.sql(&format!(
                    "CREATE USER other; ALTER USER me IDENTIFIED BY '{PASSWORD}'; FLUSH PRIVILEGES"
                ));
            }
        }
        if is_failover(accident) {
            self.fail_over();
        }
    }

    fn fate(&self, accident: Accident, members: &[usize]) -> Fate {
        // A primary that is cut off goes on renewing, and the replica never hears of it.
        let keeps_renewals = self.uses_leases && accident != Accident::CutOff(Role::Leader);
        match is_failover(accident) {
            true if keeps_renewals && members.len() > 1 => Fate::Survives,
            true if keeps_renewals => Fate::MayEnd,
            true => Fate::MayOverlap("a failover of PostgreSQL or MySQL"),
            false => Fate::Survives,
        }
    }

    fn heal(&mut self) {
        self.links.iter().for_each(|link| link.set(Mode::Pass));
        for at in std::mem::take(&mut self.broken) {
            let [member, primary] = self.all.get_disjoint_mut([at, self.primary]).unwrap();
            self.links[at] = Forwarder::before(primary.port());
            member.follow(primary, port_of(&self.links[at]));
        }
        self.all
            .iter()
            .for_each(|member| member.service.signal(libc::SIGCONT));
    }
}

fn is_failover(accident: Accident) -> bool {
    use Accident::{CutOff, Frozen, Killed, NewLeader};
    matches!(
        accident,
        Killed(Role::Leader) | Frozen(Role::Leader) | CutOff(Role::Leader) | NewLeader
    )
}

fn port_of(link: &Forwarder) -> u16 {
    link.endpoint().rsplit(':').next().unwrap().parse().unwrap()
}
