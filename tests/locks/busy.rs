//! The exit code 75 needs a holder. `sql/blocked.rs` has the same for the databases.

use serde_json::json;

use crate::harness::etcd::Etcd;
use crate::harness::gate::{ask, wait_until};
use crate::harness::locks::{Consul, RedisMember, Sentinels, Service};
use crate::harness::redis::lacks_before_7;
use crate::locks::etcd::{Job, assert_says};

/// With `--try` and with `--wait`.
fn assert_both_say(url: &str, code: i32, words: &str) {
    std::thread::scope(|scope| {
        scope.spawn(|| assert_says(&["--lock", url, "--try"], code, words));
        assert_says(&["--lock", url, "--wait", "3s"], code, words);
    });
}

#[test]
fn a_service_that_falls_silent_during_the_wait_is_not_busy() {
    let etcd = Etcd::one();
    let url = etcd.endpoint(0).replace("http", "etcd") + "/job";
    let mut holder = Job::start(&["--lock", &url]);
    holder.token();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            assert_says(
                &["--lock", &url, "--ttl", "10m", "--wait", "8s"],
                125,
                "no answer",
            )
        });
        wait_until("the waiter", || etcd.control().count("job/") == 2);
        etcd.stop(0);
    });
    etcd.resume(0);
}

#[test]
fn a_frozen_zookeeper_is_not_busy() {
    let service = Service::zookeeper();
    service.signal(libc::SIGSTOP);
    assert_both_say(
        &format!("zookeeper://127.0.0.1:{}/job", service.port),
        125,
        "can't be taken",
    );
    service.signal(libc::SIGCONT);
}

#[test]
fn a_try_outwaits_the_lock_delay_of_consul() {
    let Some(consul) = Consul::start() else { return };
    let put = |path: &str, body: &str| ask("PUT", path).body(body.to_owned()).send(consul.port).json();
    let url = |key: &str| format!("consul://127.0.0.1:{}/{key}", consul.port);
    for delay in ["60s", "5s"] {
        let session = put("/v1/session/create", &json!({ "LockDelay": delay }).to_string());
        let session = session["ID"].as_str().unwrap();
        assert_eq!(put(&format!("/v1/kv/{delay}?acquire={session}"), ""), true);
        assert_both_say(&url(delay), 75, "another process");
        put(&format!("/v1/session/destroy/{session}"), "");
    }
    assert_says(&["--lock", &url("5s"), "--try"], 0, "");
    assert_says(&["--lock", &url("60s"), "--wait", "2s"], 125, "lock delay");
}

#[test]
fn a_redis_that_takes_no_writes_is_busy_only_with_a_holder() {
    let server = RedisMember::new(RedisMember::debian(), &[]);
    let url = |key: &str| format!("redis://{}/{key}", server.address());
    server.ask("SET held other");
    // A wait that ends before the first response.
    assert_says(&["--lock", &url("held"), "--wait", "1ms"], 75, "another process");
    assert_says(&["--lock", &url("free"), "--wait", "1ms"], 0, "");
    server.ask("CONFIG SET min-replicas-to-write 1");
    assert_both_say(&url("held"), 75, "another process");
    if !lacks_before_7("min-replicas-to-write for scripts") {
        assert_both_say(&url("free"), 125, "NOREPLICAS");
    }
    server.freeze();
    assert_both_say(&url("held"), 125, "can't be taken");
}

#[test]
fn redlock_without_a_majority_is_not_busy() {
    let mut servers = [(); 3].map(|()| RedisMember::new(RedisMember::debian(), &[]));
    let url = format!(
        "redis://{}/job",
        servers.each_ref().map(RedisMember::address).join(",")
    );
    servers[0].ask("SET job other");
    servers[1].ask("SET job other");
    servers[2].kill();
    assert_both_say(&url, 75, "another process");
    // Two clients have split the votes.
    servers[1].ask("SET job third");
    assert_both_say(&url, 125, "majority");
    servers[1].ask("DEL job");
    assert_both_say(&url, 125, "majority");
    servers[1].kill();
    assert_both_say(&url, 125, "can't be taken");
}

#[test]
fn a_waiter_at_an_unconfirmed_primary_is_no_holder() {
    let mut all = Sentinels::start(RedisMember::debian());
    let url = all.url(&[0, 1, 2]);
    all.sentinels[1..].iter_mut().for_each(RedisMember::kill);
    all.servers[2].kill();
    let _waiter = Job::start(&["--lock", &url, "--name", "job"]);
    wait_until("the waiter's key", || all.servers[0].ask("EXISTS job") == ":1");
    for how in ["--try", "--wait=3s"] {
        assert_says(&["--lock", &url, "--name", "job", how], 125, "sentinels");
    }
}

#[test]
fn a_command_that_cannot_tell_is_not_busy() {
    assert_both_say("exec:exit 1", 75, "another process");
    assert_both_say("exec:exit 75", 125, "can't tell who leads");
}
