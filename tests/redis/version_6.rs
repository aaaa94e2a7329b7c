//! Redis 6.2, whose table of commands says less than that of later versions.

use std::path::Path;

use super::unknown_keys::ORDERS;
use crate::harness::backends::free_port;
use crate::harness::programs::has_from_conda;
use crate::harness::redis::{Client, RULES, Server, assert_contains, setup, until};

/// `None` if it is not installed. Then this says that the test is skipped.
pub(super) fn redis_6(lines: &[&str]) -> Option<Server> {
    const PROGRAM: &str = "redis-6/bin/redis-server";
    let program = Path::new(env!("CARGO_TARGET_TMPDIR")).join(PROGRAM);
    has_from_conda(&[PROGRAM]).then(|| Server::of(&program, free_port(), lines))
}

#[test]
fn a_new_holder_ends_each_idle_pop() {
    let Some(server) = redis_6(&[]) else { return };
    let gate = setup(RULES).settle_after("10m").start(server.port);
    let pops = [
        "BLPOP orders:1 0",
        "BRPOP orders:1 orders:1:other 0",
        "BRPOPLPUSH orders:1 orders:1:other 0",
        "BLMOVE orders:1 orders:1:other LEFT LEFT 0",
        "BZPOPMIN orders:1 0",
        "BZPOPMAX orders:1 0",
    ];
    for (pop, token) in pops.into_iter().zip(1..) {
        let mut old = Client::holder(&gate, token);
        old.send(pop);
        until(|| server.client().ask("INFO clients").contains("blocked_clients:1"));
        assert_eq!(Client::holder(&gate, token + 1).ask("DEL orders:1"), ":0");
        assert_contains(&old.reply(), &["stale token"]);
    }
}

#[test]
fn a_stale_write_with_movable_keys_is_refused() {
    let Some(server) = redis_6(&["rename-command ZDIFFSTORE difference"]) else {
        return;
    };
    let gate = setup(ORDERS)
        .listener("unmatched: { writes: pass }")
        .start(server.port);
    server.client().ask("ZADD source 1 old");
    let mut new = Client::holder(&gate, 34);
    assert_eq!(new.ask("SET orders:1 new"), "+OK");
    let mut old = Client::holder(&gate, 33);
    for write in [
        "ZUNIONSTORE orders:1 1 source",
        "ZINTERSTORE orders:1 1 source WEIGHTS 2",
        "DIFFERENCE orders:1 1 source",
        "SORT source ALPHA STORE orders:1",
        "GEORADIUS source 0 0 1 km STORE orders:1",
        "XREADGROUP GROUP group me STREAMS orders:1 >",
        "EVAL return(redis.call('DEL',KEYS[1])) 1 orders:1",
    ] {
        assert_contains(&old.ask(write), &["stale token"]);
    }
    assert_eq!(server.client().ask("GET orders:1"), "new");
    assert_eq!(old.ask("ZUNIONSTORE other 1 source"), ":1");
    assert_eq!(new.ask("ZUNIONSTORE orders:1 1 source"), ":1");
}

#[test]
fn the_keys_of_a_read_count_too() {
    let Some(server) = redis_6(&[]) else { return };
    let gate = setup(RULES).start(server.port);
    assert_eq!(Client::holder(&gate, 34).ask("ZUNION 1 orders:1"), "[]");
    assert_contains(
        &Client::holder(&gate, 33).ask("SET orders:1 old"),
        &["stale token"],
    );
}
