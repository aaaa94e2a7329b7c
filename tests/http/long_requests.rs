//! The gate waits for a store that works long on one request.

use std::sync::mpsc::channel;

use serde_json::json;

use crate::harness::backends::Namespace;
use crate::harness::gate::{
    Conn, Front, RULE, RawBackend, Setup, TIMEOUT, api, ask, ends_by_reset, put, read_request, rule_with,
    start_with, wait_until,
};

fn setup() -> Setup {
    Setup::default().front(Front::Http1)
}

#[test]
fn the_defaults_of_the_two_times_follow_each_other_also_at_a_reload() {
    let (_stub, mut gate) = start_with(setup());
    for (written, expected, warns) in [
        (["", ""], ["1h", "60s"], false),
        (["7s", ""], ["7s", "7s"], false),
        (["", "90s"], ["1h", "90s"], false),
        (["", "7s"], ["1h", "7s"], true),
        (["100s", "90s"], ["100s", "90s"], true),
    ] {
        gate.setup = setup().settle_after(written[1]);
        let timeout = (!written[0].is_empty()).then(|| format!("response_timeout: {}", written[0]));
        gate.setup.upstream.extend(timeout);
        gate.reload();
        let config = api(&gate, "config");
        let upstream = &config["listeners"][0]["upstream"];
        assert_eq!(
            json!([upstream["response_timeout"], upstream["settle_after"]]),
            json!(expected)
        );
        let (_, said) = gate.command("check");
        assert_eq!(said.contains("settle_after is less"), warns, "{said}");
    }
}

/// The defaults are the subject, so this takes more than a minute.
#[test]
fn a_write_of_over_a_minute_gets_its_response_and_no_new_holder_passes_before() {
    let rules = rule_with(RULE, "drain_timeout: 2s");
    let (stub, gate) = start_with(Setup { rules, ..setup() }.settle_after("1s"));
    let mut old = Conn::open(gate.port);
    old.send(put("/items/1", 33).field("x-stub-delay", 65).bytes());
    stub.wait_for_head(33);
    while gate.send(put("/items/1", 34)).reason() == "draining" {}
    old.reply().assert_ok();
    assert_eq!(stub.tokens(), [33, 34]);
}

#[test]
fn a_read_ends_when_its_client_leaves() {
    for begun in ["", "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n"] {
        let (tell, events) = channel();
        let store = RawBackend::start(move |_, mut reader, mut writer| {
            if let Ok(Some(_)) = read_request(&mut reader) {
                std::io::Write::write_all(&mut writer, begun.as_bytes()).unwrap();
                tell.send(false).unwrap();
                tell.send(ends_by_reset(&mut reader)).unwrap();
            }
        });
        let gate = setup().start(store.port);
        let mut client = Conn::open(gate.port);
        client.send(ask("GET", "/items/1").bytes());
        assert_eq!(events.recv_timeout(TIMEOUT), Ok(false));
        if !begun.is_empty() {
            client.read_head().unwrap();
        }
        drop(client);
        assert_eq!(events.recv_timeout(TIMEOUT), Ok(true));
    }
}

#[test]
fn a_reader_that_stays_and_a_writer_that_has_ended_its_side_get_their_slow_answers() {
    let (_stub, gate) = start_with(setup());
    gate.send(put("/items/1", 33)).assert_ok();
    let (mut reader, mut writer) = (Conn::open(gate.port), Conn::open(gate.port));
    reader.send(ask("GET", "/items/1").field("x-stub-answer-delay", 7).bytes());
    writer
        .send(put("/items/2", 33).field("x-stub-delay", 7).bytes())
        .end();
    reader.send(ask("GET", "/items/1").bytes());
    reader.reply().assert_ok();
    reader.reply().assert_ok();
    writer.reply().assert_ok();
}

#[test]
fn a_host_that_dies_after_it_has_acknowledged_a_write_is_noticed() {
    Namespace::run(|network| {
        let (stub, gate) = start_with(setup());
        let mut client = Conn::open(gate.port);
        client.send(put("/items/1", 33).field("x-stub-answer-hold", "ever").bytes());
        stub.wait_for_effect(33);
        wait_until("the acknowledgement of all bytes", || {
            let sockets = std::fs::read_to_string("/proc/net/tcp").unwrap();
            sockets
                .lines()
                .skip(1)
                .all(|line| line.split_whitespace().nth(4).unwrap().starts_with("00000000"))
        });
        network.drop_packets(&format!("tcp dport {}", stub.port));
        assert_eq!(
            client.reply().assert_status(502, "upstream-failed").json()["applied"],
            "unknown"
        );
    });
}
