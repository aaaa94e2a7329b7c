//! One listener for the nodes of a cluster.

use std::io::{Read, Write};

use crate::harness::gate::sessions::{
    BY_PREFACE, Backend, End, FIXED, Manners, assert_reads, assert_reset, cluster, open, tcp, wait_for_metric,
};
use crate::harness::gate::{Gate, RULE, fences};

#[track_caller]
fn assert_refused(gate: &Gate, words: &str, why: &str) {
    let mut response = String::new();
    open(gate, format!("FENCE - {words}\nwrite").as_bytes())
        .read_to_string(&mut response)
        .unwrap();
    assert!(
        response.starts_with("FENCE REFUSED ") && response.contains(why),
        "{response}"
    );
}

#[test]
fn a_newer_holder_at_one_node_waits_for_the_older_session_at_another() {
    let one = Backend::start(Manners {
        clings: true,
        ..Manners::default()
    });
    let other = Backend::start(Manners {
        greets: b"hello",
        ..Manners::default()
    });
    let gate = cluster(&format!("127.0.0.1:{}, localhost:{}", one.port, other.port))
        .settle_after("60s")
        .start(0);
    let mut old = open(
        &gate,
        format!("FENCE - 1 TO [::ffff:0.0.0.0]:{}\nold", one.port).as_bytes(),
    );
    assert_reads(&mut old, b"FENCE OK\n");
    one.wait_for(0, b"old");
    let mut new = open(
        &gate,
        format!("FENCE - 2 HOLDER me TO 127.0.0.1:{}\r\nnew", other.port).as_bytes(),
    );
    assert_reset(&mut old);
    one.wait_for_end(0, End::Eof);
    assert!(other.came().is_empty());
    one.release();
    assert_reads(&mut new, b"FENCE OK\nhello");
    other.wait_for(0, b"new");
    assert_refused(&gate, &format!("1 TO 127.0.0.1:{}", one.port), "stale-token");
    assert_refused(&gate, &format!("TO 127.0.0.1:{}", one.port), "malformed-token");
}

#[test]
fn an_address_that_is_not_listed_is_refused_and_raises_nothing() {
    let [in_network, unlisted] = [(); 2].map(|()| Backend::start(Manners::default()));
    let mut gate = cluster(&format!("127.0.0.0/8:{}", in_network.port)).start(0);
    for words in [
        format!("TO 127.0.0.1:{}", in_network.port),
        format!("ONLY 127.0.0.1:{}", unlisted.port),
    ] {
        assert_refused(&gate, &format!("9 {words}"), "not in upstream.destinations");
    }
    assert_reset(&mut open(&gate, b"FENCE - 9\nwrite"));
    gate.wait_for_log("names no node");
    gate.setup = cluster(&format!("127.0.0.1:{}", gate.admin));
    gate.reload();
    assert_refused(&gate, &format!("9 TO 0.0.0.0:{}", gate.admin), "the gate itself");
    assert!(fences(&gate).is_empty() && in_network.came().is_empty() && unlisted.came().is_empty());
}

#[test]
fn a_listener_with_one_backend_does_not_ignore_the_address() {
    let [backend, other] = [(); 2].map(|()| Backend::start(Manners::default()));
    let gate = tcp(BY_PREFACE).start(backend.port);
    assert_refused(
        &gate,
        &format!("9 TO 127.0.0.1:{}", other.port),
        "needs upstream.destinations",
    );
    for (at, (word, port, response)) in [("TO", backend.port, "OK"), ("ONLY", other.port, "ELSEWHERE")]
        .iter()
        .enumerate()
    {
        let mut client = open(&gate, format!("FENCE - 1 {word} 127.0.0.1:{port}\n").as_bytes());
        assert_reads(&mut client, format!("FENCE {response}\n").as_bytes());
        client.write_all(b"write").unwrap();
        backend.wait_for(at, b"write");
    }
    assert!(other.came().is_empty());
}

#[test]
fn check_refuses_an_open_relay_and_a_rule_that_would_not_fence_all_nodes() {
    let by_tlv = FIXED.replace("preface: true", "proxy_tlv: 0xE1");
    let passing = format!("{FIXED}        missing: pass\n");
    for (upstream, rule, is_valid, text) in [
        ("destinations: ['10.0.0.0/24:1']", FIXED, true, "the key allow"),
        ("destinations: ['127.0.0.0/8:1']", FIXED, true, "has no effect"),
        ("destinations: ['0.0.0.0/0:1']", FIXED, false, "every host"),
        ("destinations: ['::ffff:0:0/96:1']", FIXED, false, "every host"),
        ("destinations: ['*:1']", FIXED, false, "every host"),
        ("destinations: [node]", FIXED, false, "HOST:PORT or CIDR:PORT"),
        ("destinations: []", FIXED, false, "empty"),
        ("destinations: ['127.0.0.1:7000']", FIXED, false, "own address"),
        (
            "destinations: ['a:1'], url: 'tcp://a:1'",
            FIXED,
            false,
            "keep one of them",
        ),
        ("destinations: ['a:1'], tls: {}", FIXED, false, "keep one of them"),
        ("destinations: ['a:1']", BY_PREFACE, false, "one fixed name"),
        ("destinations: ['a:1']", &by_tlv, false, "preface: true"),
        ("destinations: ['a:1']", &passing, false, "be deny"),
        ("settle_after: 1s", FIXED, false, "lacks the key \"url\""),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("gate.yaml");
        let head = "listeners:\n  - name: a\n    protocol: tcp\n    bind: 127.0.0.1:7000\n";
        std::fs::write(
            &file,
            format!("{head}    upstream: {{ {upstream} }}\n    rules:{rule}"),
        )
        .unwrap();
        let mut check = std::process::Command::new(crate::harness::gate::program());
        let output = check.args(["check", "--config"]).arg(file).output().unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(
            output.status.success() == is_valid && printed.contains(text),
            "{upstream}: {printed}"
        );
    }
}

#[test]
fn with_after_close_in_doubt_a_closed_session_lets_no_newer_holder_in() {
    for (after_close, doubts) in [("settled", 0.0), ("in_doubt", 1.0)] {
        let node = Backend::start(Manners::default());
        let setup = cluster(&format!("127.0.0.1:{}", node.port)).settle_after("10m");
        let gate = setup.upstream(&format!("after_close: {after_close}")).start(0);
        for number in 0..2 {
            let mut old = open(
                &gate,
                format!("FENCE - 1 TO 127.0.0.1:{}\nold", node.port).as_bytes(),
            );
            node.wait_for(number, b"old");
            old.shutdown(std::net::Shutdown::Write).unwrap();
            old.read_to_end(&mut Vec::new()).unwrap();
        }
        wait_for_metric(&gate, "fencegate_in_doubt_writes", &[], 2.0 * doubts);
        match after_close {
            "settled" => gate.raise("cluster", 2),
            _ => assert_ne!(gate.try_raise("cluster", 2, "500ms").status, 200),
        }
    }
}

#[test]
fn a_reload_that_adds_a_node_keeps_the_sessions() {
    let [node, added] = [(); 2].map(|()| Backend::start(Manners::default()));
    let [bind, store] = [(); 2].map(|()| crate::harness::ports::free_port());
    let rules = format!(
        "{FIXED}  - name: other\n    bind: 127.0.0.1:{bind}\n    upstream: {{ url: 'http://127.0.0.1:{store}' }}\n    rules:{RULE}"
    );
    let setup = |more: &str| {
        tcp(&rules)
            .url("")
            .upstream(&format!("destinations: [127.0.0.1:{}{more}]", node.port))
    };
    let mut gate = setup("").start(0);
    let mut old = open(
        &gate,
        format!("FENCE - 1 TO 127.0.0.1:{}\na", node.port).as_bytes(),
    );
    node.wait_for(0, b"a");
    gate.setup = setup(&format!(", 127.0.0.1:{}", added.port));
    gate.reload();
    old.write_all(b"b").unwrap();
    node.wait_for(0, b"ab");
    let mut new = open(
        &gate,
        format!("FENCE - 2 TO 127.0.0.1:{}\n", added.port).as_bytes(),
    );
    assert_reads(&mut new, b"FENCE OK\n");
    node.wait_for_end(0, End::Eof);
}
