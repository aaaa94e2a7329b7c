//! Sentinel, Cluster and Redlock. Their accidents are in `clusters/redis.rs`.

use super::redisson::assert_layouts_share_a_lock;
use super::{Job, assert_ends, assert_guards, gate, hold};
use crate::harness::gate::wait_until;
use crate::harness::locks::{RedisCluster, RedisMember, Sentinels};

#[test]
fn sentinels_lead_hold_and_the_gate_to_the_primary() {
    let mut all = Sentinels::start(RedisMember::debian());
    let hosts = |members: &[RedisMember]| {
        members
            .iter()
            .map(RedisMember::address)
            .collect::<Vec<_>>()
            .join(",")
    };
    let (sentinels, servers) = (hosts(&all.sentinels), hosts(&all.servers));
    let url = all.url(&[0, 1, 2]) + "/2";
    let (_stub, gate) = gate(&url, "");
    let job = Job::start(&mut hold(&url, "docs"));
    for (url, code, words) in [
        (format!("redis-sentinel://{sentinels}/2#main"), 75, "its token"),
        (format!("redis://{sentinels}/2?master_name=main"), 75, "its token"),
        (format!("redis://{}/2", all.servers[0].address()), 75, "its token"),
        (
            format!("sentinel://{sentinels}/other"),
            125,
            "no master \"other\"",
        ),
        (format!("redis://{sentinels}"), 125, "redis+sentinel://"),
        (format!("redis://{servers}"), 125, "independent primaries"),
        (format!("redis+sentinel://{servers}/main"), 125, "no sentinel"),
    ] {
        assert_ends(hold(&url, "docs").arg("--try"), code, &[words]);
    }
    assert_guards(&gate, "docs", job);
    assert_layouts_share_a_lock(&url, &gate);

    // The old primary still answers, and takes every lock for free.
    all.servers[0].cut_off(true);
    all.fail_over();
    assert_guards(&gate, "docs", Job::start(&mut hold(&url, "docs")));

    all.sentinels[1].kill();
    all.sentinels[2].kill();
    all.sentinels[0].ask("ACL SETUSER default >own");
    let url = all.url(&[0]);
    assert_ends(&mut hold(&url, "docs"), 125, &["NOAUTH", "sentinel_password"]);
    let mut alone = hold(&url, "docs");
    alone.arg("--try").env("REDIS_SENTINEL_PASSWORD", "own");
    assert_ends(&mut alone, 125, &["too few sentinels"]);
}

#[test]
fn any_node_of_a_cluster_leads_to_the_lock_even_while_its_slot_moves() {
    let cluster = RedisCluster::start(RedisMember::debian());
    let url = |at: usize| format!("redis://{}", cluster.nodes[at].address());
    let hosts: Vec<String> = cluster.nodes.iter().map(RedisMember::address).collect();
    let (_stub, gate) = gate(&url(3), "");
    let names = ["a", "b", "c", "{a}", "x{b}y", "a}b", "{}"];
    let jobs = names.map(|name| Job::start(&mut hold(&url(1), name)));
    let seeds = format!("redis+cluster://{}", hosts.join(","));
    for (name, job) in names.into_iter().zip(jobs) {
        assert_ends(hold(&seeds, name).arg("--try"), 75, &[&job.number.to_string()]);
        match name.len() {
            1 => assert_guards(&gate, name, job),
            _ => drop(job.finish()),
        }
    }
    assert_layouts_share_a_lock(&seeds, &gate);
    for name in names {
        Job::start(&mut hold(&format!("{seeds}/?redisson=true"), name)).finish();
    }
    let redlock = format!("redis://{}", hosts[..3].join(","));
    assert_ends(&mut hold(&redlock, "a"), 125, &["redis+cluster://"]);
    assert_ends(&mut hold(&(url(0) + "/1"), "a"), 125, &["only 0"]);

    let job = Job::start(hold(&url(0), "c").args(["--ttl", "4s", "--grace", "100ms"]));
    let (from, to) = (&cluster.nodes[1], &cluster.nodes[2]);
    let set_slot = |on: &RedisMember, how: &str, other: &RedisMember| {
        let command = format!("CLUSTER SETSLOT 7365 {how} {}", other.ask("CLUSTER MYID"));
        assert_eq!(on.ask(&command), "+OK");
    };
    let migrate = |key: &str| {
        assert_eq!(
            from.ask(&format!("MIGRATE 127.0.0.1 {} {key} 0 10000", to.port)),
            "+OK"
        )
    };
    set_slot(to, "IMPORTING", from);
    set_slot(from, "MIGRATING", to);
    to.ask("CONFIG RESETSTAT");
    migrate("c");
    wait_until("a renewal", || {
        to.ask("INFO commandstats").contains("cmdstat_pexpire")
    });
    assert_ends(hold(&url(0), "c").arg("--try"), 125, &["TRYAGAIN"]);
    migrate("{c}:fencing-token");
    assert_ends(hold(&url(0), "c").arg("--try"), 75, &[&job.number.to_string()]);
    set_slot(to, "NODE", to);
    set_slot(from, "NODE", to);
    assert_guards(&gate, "c", job);
}

#[test]
fn a_redlock_server_that_came_back_empty_stands_in_for_the_next_that_fails() {
    let mut servers = [(); 3].map(|()| RedisMember::new(RedisMember::debian(), &[]));
    let url = format!(
        "redis://{}",
        servers.each_ref().map(RedisMember::address).join(",")
    );
    let (_stub, gate) = gate(&url, "");
    assert_layouts_share_a_lock(&url, &gate);
    let job = Job::start(hold(&url, "docs").args(["--ttl", "4s", "--grace", "100ms"]));
    servers[0].kill();
    servers[0].revive(&[]);
    wait_until("the key", || servers[0].ask("EXISTS docs") == ":1");
    servers[1].freeze();
    servers[0].ask("CONFIG RESETSTAT");
    wait_until("a renewal", || {
        servers[0].ask("INFO commandstats").contains("cmdstat_pexpire")
    });
    assert_guards(&gate, "docs", job);
}
