//! The option `redisson=true`, and the rules of `config/redisson.yaml`.

mod java;

use std::process::Command;

use super::{Job, assert_ends, assert_guards, gate, hold, write};
use crate::harness::backends::python_with;
use crate::harness::gate::{Gate, wait_until};
use crate::harness::pages::page;
use crate::harness::redis::{self, Client, Server, assert_contains};

/// Holders with and without the option exclude each other, and a gate knows both.
pub fn assert_layouts_share_a_lock(plain: &str, gate: &Gate) {
    let hash = &*format!("{plain}/?redisson=true");
    for (holder, other) in [(hash, plain), (plain, hash), (hash, hash)] {
        let job = Job::start(&mut hold(holder, "mixed"));
        assert_ends(hold(other, "mixed").arg("--try"), 75, &[&job.number.to_string()]);
        job.finish();
    }
    assert_guards(gate, "mixed", Job::start(&mut hold(hash, "mixed")));
}

#[test]
fn the_option_gives_the_lock_the_keys_that_redisson_expects() {
    let server = Server::start();
    let plain = format!("redis://127.0.0.1:{}", server.port);
    let url = format!("{plain}/?redisson=true");
    let (_stub, gate) = gate(&url, "");
    assert_layouts_share_a_lock(&plain, &gate);
    assert_ends(
        &mut hold(&url.replace("true", "ture"), "a"),
        125,
        &["true or false"],
    );

    let (mut client, mut waiter) = (server.client(), server.client());
    client.ask("SET redisson_lock_token:{a} 8000000000000000");
    waiter.ask("SUBSCRIBE redisson_lock__channel:{a}");
    let job = Job::start(hold(&url, "a").args(["--ttl", "6s", "--grace", "100ms"]));
    assert_eq!(job.number, 8_000_000_000_000_001);
    assert_eq!(client.ask("GET redisson_lock_token:{a}"), job.number.to_string());
    assert_eq!(client.ask("HGET a mode"), "write");
    assert_eq!(client.ask("PERSIST a"), ":1");
    wait_until("a renewal", || client.ask("PTTL a") != ":-1");
    let script =
        format!("import redis; assert not redis.from_url('{plain}').lock('a').acquire(blocking=False)");
    assert!(
        Command::new(python_with(&["redis"]))
            .args(["-c", &script])
            .status()
            .unwrap()
            .success()
    );
    let last = job.finish();
    assert!(waiter.reply().contains("message"));

    client.ask("HSET a 8743c9c0-0795-4907-87fd-6c719a6b4586:1 1");
    assert_ends(hold(&url, "a").arg("--try"), 75, &[]);
    assert_eq!(write(&gate, "a", last), 503);
}

#[test]
fn a_user_who_lacks_a_right_leaves_no_lock_behind() {
    let server = Server::start();
    let url = format!("redis://me:pw@127.0.0.1:{}/?redisson=true", server.port);
    for (right, code) in [("-hget", 125), ("-hset", 125), ("-pexpire", 125), ("-@pubsub", 0)] {
        assert_eq!(
            server
                .client()
                .ask(&format!("ACL SETUSER me on >pw ~* +@all {right}")),
            "+OK"
        );
        let said = assert_ends(hold(&url, "a").arg("--try"), code, &[]);
        assert_eq!(said.contains("+hget +hset"), code != 0, "{said}");
        assert_eq!(server.client().ask("EXISTS a"), ":0", "{right}");
    }
}

#[test]
fn the_rules_fence_each_helper_key_with_its_object() {
    let (_server, gate) = start_example();
    let (mut holder, mut stale) = (Client::holder(&gate, 34), Client::holder(&gate, 33));
    for key in KEYS.split(' ') {
        for name in ["orders:7", "orders:7:items", "orders:7:a:b"] {
            let set = format!("SET {} x", key.replace("NAME", name));
            assert_eq!(holder.ask(&set), "+OK", "{set}");
            assert_contains(&stale.ask(&set), &["stale token", "resource=orders/7 "]);
            assert_eq!(stale.ask(&set.replace("orders:7", "orders:70")), "+OK", "{set}");
        }
    }
    for client in [&mut holder, &mut stale, &mut Client::of(gate.port)] {
        assert_eq!(client.ask("EVAL return(1) 2 test1 test2"), ":1");
    }
    for command in [
        "FLUSHALL",
        "EVAL return(1) 0",
        "SET redisson__timeout__set:{users:7} x",
    ] {
        assert!(holder.ask(command).starts_with("-FENCED"), "{command}");
    }
}

fn start_example() -> (Server, Gate) {
    let example = page("config/redisson.yaml");
    redis::start_with(redis::setup(example.split_once("\n    rules:").unwrap().1))
}

/// Keys that Redisson names in its commands.
const KEYS: &str = "NAME redisson__timeout__set:{NAME} redisson__idle__set:{NAME} {NAME}:redisson_options \
    redisson__map_cache__last_access__set:{NAME} redisson_map_cache_created:{NAME} {NAME}:redisson_temp \
    redisson_delay_queue_timeout:{NAME} {NAME}:config {NAME}:redisson_set_multimap_ttl \
    redisson_lock__channel:redisson_sortedset_lock:{NAME} redisson_countdownlatch__channel__{NAME} \
    redisson_unlock_latch:{NAME}:5f0c9e1d {NAME}:8743c9c0-0795:1:rwlock_timeout";
