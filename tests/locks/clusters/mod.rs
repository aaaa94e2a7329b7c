//! One suite for every lock service, on a real cluster where the service has one. Members are killed, frozen
//! and cut off, the leader changes, and so do logins. Two jobs never run under one lock, and a job survives
//! if the service can still keep its lock.
//!
//! Each service has a short test, and a long one with all accidents: `cargo test locks:: -- --ignored`.

mod consul;
mod etcd;
mod redis;
mod rivals;
mod sql;
mod zookeeper;

use std::time::{Duration, Instant};

use self::rivals::Rivals;
use crate::harness::gate::sleep_until;

/// The members of a lock service.
pub trait Cluster {
    /// How many members there are.
    fn members(&self) -> usize;

    /// The arguments with which `hold` takes the lock `name` and knows these members, in this order. `None`
    /// if the service can't be used so.
    fn lock(&self, members: &[usize], name: &str) -> Option<Vec<String>>;

    /// The variables for `hold`, such as its login.
    fn variables(&self) -> Vec<(String, String)> {
        Vec::new()
    }

    /// A ttl that outlasts an election, also on a busy machine.
    fn ttl(&self) -> Duration;

    /// Makes the accident happen, and returns without a wait for its consequences.
    fn suffer(&mut self, accident: Accident);

    /// What the accident means for a holder that knows these members.
    fn fate(&self, accident: Accident, members: &[usize]) -> Fate;

    /// Undoes the accident, and waits until all members work.
    fn heal(&mut self);
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Accident {
    Killed(Role),
    /// SIGSTOP: connections stay open, and nothing answers.
    Frozen(Role),
    /// The member can't reach the others, but clients can reach it.
    CutOff(Role),
    /// An orderly change of the leader.
    NewLeader,
    /// Users, roles or passwords change. The holder's own login stays valid.
    LoginChanged,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    Leader,
    Follower,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    /// The job runs to its end.
    Survives,
    /// The job may be ended, but before another one begins.
    MayEnd,
    /// The job may still run when the next one begins. The manual of `hold` names the case with these words.
    MayOverlap(&'static str),
}

pub const ALL: [Accident; 8] = [
    Accident::Killed(Role::Follower),
    Accident::Frozen(Role::Follower),
    Accident::CutOff(Role::Follower),
    Accident::Killed(Role::Leader),
    Accident::Frozen(Role::Leader),
    Accident::CutOff(Role::Leader),
    Accident::NewLeader,
    Accident::LoginChanged,
];

/// Lets the accidents happen one after the other. For each one, new holders begin before it: for each member
/// one that asks this member first, and one that knows no other. Each holder has a rival that waits.
pub fn assert_keeps_its_word(cluster: &mut impl Cluster, accidents: &[Accident]) {
    for (round, &accident) in accidents.iter().enumerate() {
        let mut all: Vec<Rivals> = views(cluster.members())
            .into_iter()
            .enumerate()
            .filter_map(|(at, view)| Rivals::start(cluster, view, &format!("job-{round}-{at}")))
            .collect();
        assert!(!all.is_empty(), "no holder can use this cluster");
        for rivals in &mut all {
            rivals.wait_for_holder();
        }
        cluster.suffer(accident);
        // Time itself is the subject: every lease that isn't renewed must have run out.
        sleep_until(Instant::now() + cluster.ttl() * 2 + Duration::from_secs(1));
        let fates: Vec<Fate> = all
            .iter()
            .map(|rivals| cluster.fate(accident, &rivals.view))
            .collect();
        cluster.heal();
        for rivals in &mut all {
            rivals.let_holder_end();
        }
        for (rivals, fate) in all.into_iter().zip(fates) {
            rivals.assert_fate(accident, fate);
        }
    }
}

/// The lists of members that holders know.
fn views(members: usize) -> Vec<Vec<usize>> {
    let whole = (0..members).map(|first| (first..members).chain(0..first).collect());
    let single = (0..members).filter(|_| members > 1).map(|only| vec![only]);
    whole.chain(single).collect()
}
