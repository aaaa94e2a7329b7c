//! Locks that other libraries take on the same key.

use std::process::Command;

use super::{Job, assert_ends, assert_guards, gate, hold, write};
use crate::harness::backends::python_with;
use crate::harness::gate::wait_until;
use crate::harness::redis::Server;

#[test]
fn a_lock_of_another_library_is_busy_and_has_no_number() {
    let server = Server::start();
    let url = format!("redis://127.0.0.1:{}", server.port);
    let (_stub, gate) = gate(&url, "");
    let redis_py = |name: &str| {
        let script =
            format!("import redis; exit(not redis.from_url('{url}').lock('{name}').acquire(blocking=False))");
        Command::new(python_with(&["redis"]))
            .args(["-c", &script])
            .status()
            .unwrap()
            .success()
    };
    let job = Job::start(&mut hold(&url, "python"));
    assert!(!redis_py("python"));
    job.finish();
    // The others are the keys that Redisson and node-redlock write.
    for (name, taking) in [
        ("python", ""),
        ("java", "HSET java 8743c9c0-0795-4907-87fd-6c719a6b4586:1 1"),
        ("node", "SET node 5f0c9e1d7b3a48c2a6e4d8f01b2c3d4e"),
    ] {
        let last = Job::start(&mut hold(&url, name)).finish();
        wait_until("the free lock", || write(&gate, name, last) == 403);
        match taking {
            "" => assert!(redis_py(name)),
            command => assert!(!server.client().ask(command).starts_with('-')),
        }
        let said = assert_ends(hold(&url, name).args(["--wait", "2s"]), 75, &[]);
        assert!(!said.contains("its token") && !said.contains("answer"), "{said}");
        assert_eq!(write(&gate, name, last), 503, "{name}");
        assert_eq!(server.client().ask(&format!("DEL {name}")), ":1");
        assert_guards(&gate, name, Job::start(&mut hold(&url, name)));
    }
}

#[test]
fn a_holder_with_a_plain_value_that_has_raised_the_number_is_confirmed() {
    let server = Server::start();
    let url = format!("redis://127.0.0.1:{}", server.port);
    let (_stub, gate) = gate(&url, "");
    let number = Job::start(&mut hold(&url, "docs")).finish() + 1;
    wait_until("the free lock", || write(&gate, "docs", number) == 403);
    server
        .client()
        .ask(&format!("MSET docs mine {{docs}}:fencing-token {number}"));
    wait_until("the holder's write", || write(&gate, "docs", number) < 300);
}
