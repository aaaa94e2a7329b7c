//! A token belongs to its lock: the preface can say which lock that is.

use std::io::Write;

use crate::harness::gate::sessions::{BY_PREFACE, Backend, Manners, assert_reads, assert_reset, open, tcp};

const LOCKS: &str = r#"locks: [{ name: tables, lock: "tables/{table}", resource: "table/{table}" }]"#;

fn echo() -> Backend {
    Backend::start(Manners {
        echoes: true,
        ..Manners::default()
    })
}

#[test]
fn a_session_needs_the_token_of_its_resources_lock() {
    let backend = echo();
    let gate = tcp(BY_PREFACE).top(LOCKS).start(backend.port);
    let session = |line: &str| open(&gate, format!("FENCE {line}\nhello").as_bytes());
    for line in [
        "table/a 20 LOCK tables/b HOLDER host=a,pid=1",
        "table/a by-lock TOKENS tables/b=20",
        "other by-lock TOKENS tables/a=20",
        "table/a by-lock",
        "table/a 20 LOCK tables/a,tables/b",
        "table/a 20 NAME tables/a",
    ] {
        assert_reset(&mut session(line));
    }
    for part in ["wrong-lock", "tables/b", "host=a,pid=1"] {
        gate.wait_for_log(part);
    }
    for line in [
        "table/a 10 LOCK tables/a",
        "table/a by-lock TOKENS tables/b=20,tables/a=10 HOLDER me",
        "table/a 10",
        "other 1 LOCK tables/a",
    ] {
        assert_reads(&mut session(line), b"hello");
    }
    assert_reset(&mut session("table/a by-lock TOKENS tables/b=20,tables/a=9"));
    let explained = gate.explain(&["--resource", "table/a", "--tokens", "tables/b=1"]);
    assert!(explained.contains("refused (wrong-lock)"), "{explained}");
}

#[test]
fn a_reload_of_the_locks_ends_only_the_sessions_that_it_would_refuse() {
    let backend = echo();
    let mut gate = tcp(BY_PREFACE).start(backend.port);
    let [mut own, mut unnamed, mut foreign] = [" LOCK tables/a", "", " LOCK tables/b"].map(|labels| {
        let mut client = open(&gate, format!("FENCE table/a 5{labels}\nhello").as_bytes());
        assert_reads(&mut client, b"hello");
        client
    });
    gate.setup.top.push(LOCKS.into());
    gate.reload();
    assert_reset(&mut foreign);
    for client in [&mut own, &mut unnamed] {
        client.write_all(b"more").unwrap();
        assert_reads(client, b"more");
    }
}
