//! Slow and hung connections, passing states of a server, and settings that can lose a lock.

use std::io::Write;
use std::net::TcpListener;
use std::time::Duration;

use super::{Job, assert_ends, assert_guards, gate, hold};
use crate::harness::etcd::{Forwarder, Mode};
use crate::harness::gate::wait_until;
use crate::harness::locks::RedisMember;
use crate::harness::redis::{Server, lacks_before_7};
use crate::harness::relay::{Relay, Way};

#[test]
fn a_round_trip_of_one_second_works() {
    let server = Server::with(&["requirepass secret"]);
    let far = Forwarder::before(server.port);
    far.set(Mode::LateResponses(Duration::from_secs(1)));
    let url = far.endpoint().replace("http://", "redis://:secret@") + "/1";
    let (_stub, gate) = gate(&url, "");
    let job = Job::start(hold(&url, "docs").args(["--ttl", "6s", "--grace", "500ms"]));
    assert_ends(hold(&url, "docs").arg("--try"), 75, &[&job.number.to_string()]);
    // Time is the subject: the first lease has to run out.
    std::thread::sleep(Duration::from_secs(3));
    assert_guards(&gate, "docs", job);
}

#[test]
fn a_hung_connection_ends_no_job_and_fails_no_release() {
    let (server, long) = (Server::start(), Duration::from_secs(60));
    let relay = Relay::before(server.port, 1, long);
    let url = format!("redis://127.0.0.1:{}", relay.port);
    let job = Job::start(hold(&url, "docs").args(["--ttl", "6s"]));
    relay.hold_open(Way::Down, long, 1);
    // Time is the subject: without a renewal, the job would have been ended.
    std::thread::sleep(Duration::from_secs(6));
    relay.hold_open(Way::Up, long, 1);
    job.finish();
    assert_eq!(server.client().ask("EXISTS docs"), ":0");
}

#[test]
fn a_state_of_the_server_is_told_as_what_it_is() {
    let server = RedisMember::new(RedisMember::debian(), &["lua-time-limit 10".into()]);
    let url = format!("redis://{}", server.address());
    for (begin, end, words) in [
        (
            "CONFIG SET maxmemory 1",
            "CONFIG SET maxmemory 0",
            "out of memory",
        ),
        (
            "CONFIG SET min-replicas-to-write 1",
            "CONFIG SET min-replicas-to-write 0",
            "fewer replicas",
        ),
        (
            &*format!("REPLICAOF 127.0.0.1 {}", server.port),
            "REPLICAOF NO ONE",
            "read-only replica",
        ),
        (
            "SET {job}:fencing-token x",
            "DEL {job}:fencing-token",
            "last token",
        ),
        (
            "SET {job}:fencing-token 9007199254740992",
            "DEL {job}:fencing-token",
            "last token",
        ),
    ] {
        if begin.contains("min-replicas") && lacks_before_7("min-replicas-to-write for scripts") {
            continue;
        }
        server.ask(begin);
        assert_ends(hold(&url, "job").arg("--try"), 125, &[words]);
        server.ask(end);
    }
    std::thread::scope(|scope| {
        scope.spawn(|| server.ask_words(&["EVAL", "while true do end", "0"]));
        wait_until("the script", || server.ask("PING").starts_with("-BUSY"));
        let (code, said) = super::run(hold(&url, "job").arg("--try"));
        server.ask("SCRIPT KILL");
        assert!(code == 125 && said.contains("long script"), "{said}");
    });
}

/// A real server says this only to a client that is not on loopback.
#[test]
fn a_stub_in_protected_mode_is_a_refusal() {
    let stub = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("redis://{}", stub.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut client in stub.incoming().flatten() {
            client
                .write_all(b"-DENIED Redis is running in protected mode\r\n")
                .unwrap();
        }
    });
    assert_ends(
        hold(&url, "job").args(["--wait", "20s"]),
        125,
        &["protected-mode no"],
    );
}

#[test]
fn each_setting_that_can_lose_a_lock_gets_one_line() {
    let server = Server::with(&[
        "appendonly yes\nappendfsync always\nmaxmemory 100mb\nrepl-diskless-sync-delay 0",
        "user plain on nopass ~* +@all -config",
    ]);
    let url = format!("redis://plain@127.0.0.1:{}", server.port);
    let admin = url.replace("plain@", "");
    assert_eq!(assert_ends(&mut hold(&admin, "job"), 0, &[]), "");
    for (url, name, risky, safe) in [
        (&url, "maxmemory-policy", "volatile-lru", "noeviction"),
        (&url, "maxmemory-policy", "allkeys-random", "noeviction"),
        (&admin, "appendfsync", "everysec", "always"),
        (&url, "appendonly", "no", "no"),
    ] {
        server.client().ask(&format!("CONFIG SET {name} {risky}"));
        let said = assert_ends(&mut hold(url, "job"), 0, &["warning", &format!("{name} {risky}")]);
        assert_eq!(said.lines().count(), 1, "{said}");
        server.client().ask(&format!("CONFIG SET {name} {safe}"));
    }
    let _replica = Server::with(&[&format!("replicaof 127.0.0.1 {}", server.port)]);
    wait_until("the replica", || {
        server.client().ask("INFO").contains("state=online")
    });
    assert_ends(hold(&url, "job").arg("--try"), 0, &["min-replicas-to-write 0"]);
    server.client().ask("CONFIG SET maxmemory-policy volatile-ttl");
    let (_stub, gate) = gate(&url, "");
    for words in ["volatile-ttl", "appendonly no", "min-replicas-to-write 0"] {
        gate.wait_for_log(words);
    }
}
