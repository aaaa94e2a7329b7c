//! Sessions that can't follow a reload: those of plain TCP, of a removed listener, and of a listener with another
//! backend. They are ended if they could write past a rule that now enforces, and only then.

use std::io::Write;
use std::net::TcpStream;
use std::process::Command;

use crate::harness::gate::sessions::{self, BY_TLV, Backend, End, Manners};
use crate::harness::gate::{Conn, Front, Gate, Setup, Stub, program, put, rule_with};
use crate::harness::ports::free_port;
use crate::harness::redis::{self, Client, assert_contains};
use crate::http::merges::{assert_raise_waits, send_sighup};
use crate::http::reload::{change, reload_ok};

fn echo_behind(line: &str) -> (Backend, Gate) {
    let backend = Backend::start(Manners {
        echoes: true,
        ..Manners::default()
    });
    // A needless doubt would outlast the test.
    let gate = sessions::tcp(&rule_with(BY_TLV, line))
        .settle_after("10m")
        .start(backend.port);
    (backend, gate)
}

#[track_caller]
fn echoes(mut session: TcpStream) -> TcpStream {
    session.write_all(b"x").unwrap();
    sessions::assert_reads(&mut session, b"x");
    session
}

fn holder(gate: &Gate, token: u64) -> TcpStream {
    echoes(sessions::session(gate, "db", token, b""))
}

#[track_caller]
fn assert_reload_ends(gate: &Gate, count: usize) {
    let report = reload_ok(gate);
    let ended = report
        .lines()
        .find_map(|line| line.strip_prefix("ended ")?.split(' ').next()?.parse().ok());
    assert_eq!(ended.unwrap_or(0), count, "{report}");
}

#[test]
fn a_tcp_session_that_was_only_observed_ends_when_its_rule_enforces() {
    let (backend, gate) = echo_behind("mode: observe");
    let old = holder(&gate, 33);
    assert_reload_ends(&gate, 0);
    let mut old = echoes(old);
    let folder = gate.folder.path();
    std::fs::copy(folder.join("fencegate.yaml"), folder.join("old.yaml")).unwrap();
    change(&gate, "observe", "enforce");
    let mut check = Command::new(program());
    check
        .args(["check", "-c", "fencegate.yaml", "--against", "old.yaml"])
        .current_dir(folder);
    assert_contains(
        &String::from_utf8(check.output().unwrap().stdout).unwrap(),
        &["ends the open sessions"],
    );
    assert_reload_ends(&gate, 1);
    sessions::assert_reset(&mut old);
    backend.wait_for_end(0, End::Reset);
    let new = holder(&gate, 34);
    assert_reload_ends(&gate, 0);
    echoes(new);
}

#[test]
fn a_stricter_missing_ends_only_the_tcp_sessions_without_a_token() {
    let (backend, gate) = echo_behind("missing: pass");
    let with_token = holder(&gate, 33);
    let mut without = echoes(sessions::open(&gate, &sessions::header(&[(0xe0, b"db")])));
    change(&gate, "missing: pass", "missing: deny");
    assert_reload_ends(&gate, 1);
    sessions::assert_reset(&mut without);
    backend.wait_for_end(1, End::Eof);
    echoes(with_token);
    holder(&gate, 34);
}

#[test]
fn a_tcp_session_ends_when_allow_or_its_resource_changes() {
    for (from, to) in [
        ("127.0.0.0/8", "10.0.0.0/8"),
        ("resource: { proxy_tlv: 0xE0 }", "resource: fixed"),
    ] {
        let (_backend, gate) = echo_behind("allow: { cidr: [127.0.0.0/8] }");
        let session = holder(&gate, 33);
        change(&gate, "127.0.0.0/8]", "127.0.0.0/8, 192.168.0.0/16]");
        assert_reload_ends(&gate, 0);
        let mut session = echoes(session);
        change(&gate, from, to);
        assert_reload_ends(&gate, 1);
        sessions::assert_reset(&mut session);
    }
}

#[test]
fn a_tcp_client_that_connected_before_the_reload_gets_no_session_under_the_old_rule() {
    let (backend, gate) = echo_behind("mode: observe");
    let header = sessions::holder("db", 33);
    let mut late = sessions::open(&gate, &header[..4]);
    drop(holder(&gate, 1));
    change(&gate, "observe", "enforce");
    reload_ok(&gate);
    holder(&gate, 34);
    late.write_all(&[&header[4..], b"stale"].concat()).unwrap();
    sessions::assert_reset(&mut late);
    assert!(backend.came().iter().all(|came| came.bytes != b"stale"));
}

const ORDERS: &str = r#"
      - { name: orders, match: { keys: "orders:{id}" }, resource: "orders/{id}", token: { connection: true }, mode: observe }
"#;

#[test]
fn a_redis_connection_to_an_earlier_backend_ends_only_when_the_rules_get_stricter() {
    let (server, gate) = redis::start_with(redis::setup(ORDERS));
    let (mut idle, mut blocked) = (Client::holder(&gate, 33), Client::holder(&gate, 33));
    blocked.send("BLPOP orders:list 0");
    redis::until(|| server.client().ask("INFO clients").contains("blocked_clients:1"));
    change(&gate, "tcp://127.0.0.1", "tcp://localhost");
    assert_reload_ends(&gate, 0);
    assert_eq!(idle.ask("SET orders:1 33"), "+OK");
    change(&gate, "observe", "enforce");
    assert_reload_ends(&gate, 2);
    assert_eq!(Client::holder(&gate, 34).ask("SET orders:1 34"), "+OK");
    assert_eq!([idle.ask("SET orders:1 33"), blocked.reply()], ["END"; 2]);
    assert_eq!(server.client().ask("GET orders:1"), "34");
}

#[test]
fn a_redis_transaction_that_was_only_observed_does_not_pass_a_rule_that_enforces() {
    let (server, gate) = redis::start_with(redis::setup(ORDERS));
    let mut old = Client::holder(&gate, 33);
    assert_eq!([old.ask("MULTI"), old.ask("SET orders:1 33")], ["+OK", "+QUEUED"]);
    change(&gate, "observe", "enforce");
    assert_reload_ends(&gate, 0);
    assert_eq!(Client::holder(&gate, 34).ask("SET orders:1 34"), "+OK");
    assert_contains(&old.ask("EXEC"), &["-FENCED draining", "send it again"]);
    assert_contains(&old.ask("SET orders:1 33"), &["stale token 33 < 34"]);
    assert_eq!(server.client().ask("GET orders:1"), "34");
}

#[test]
fn a_redis_transaction_does_not_pass_a_fence_that_a_reload_has_added() {
    let (server, gate) = redis::start_with(redis::setup(&ORDERS.replace("observe", "enforce")));
    let mut old = Client::holder(&gate, 33);
    assert_eq!([old.ask("MULTI"), old.ask("SET orders:1 33")], ["+OK", "+QUEUED"]);
    change(&gate, "orders/", "new/");
    reload_ok(&gate);
    gate.raise("new/1", 34);
    assert_contains(&old.ask("EXEC"), &["-FENCED draining"]);
    assert_eq!(server.client().ask("DBSIZE"), ":0");
}

fn has_blocked_clients(server: &redis::Server, count: u8) -> bool {
    let info = server.client().ask("INFO clients");
    info.contains(&format!("\nblocked_clients:{count}"))
}

#[test]
fn a_redis_command_that_blocks_under_an_observing_rule_takes_nothing_from_a_new_holder() {
    let (server, gate) = redis::start_with(redis::setup(ORDERS));
    let mut old = Client::holder(&gate, 33);
    old.send("BLPOP orders:1 0");
    redis::until(|| has_blocked_clients(&server, 1));
    reload_ok(&gate);
    assert!(has_blocked_clients(&server, 1));
    change(&gate, "observe", "enforce");
    reload_ok(&gate);
    assert_eq!(Client::holder(&gate, 34).ask("RPUSH orders:1 34"), ":1");
    assert_contains(&old.reply(), &["stale token 33 < 34"]);
    assert_eq!(server.client().ask("LLEN orders:1"), ":1");
}

#[test]
fn a_reload_warns_if_the_server_has_not_ended_an_observed_blocking_command() {
    let (server, gate) = redis::start_with(redis::setup(ORDERS));
    let mut old = Client::holder(&gate, 33);
    old.send("BLPOP orders:1 0");
    redis::until(|| has_blocked_clients(&server, 1));
    server.pause();
    change(&gate, "observe", "enforce");
    assert_contains(&reload_ok(&gate), &["still works for 1 session"]);
    server.go_on();
    assert!(!reload_ok(&gate).contains("still works"));
    assert_eq!(Client::holder(&gate, 34).ask("RPUSH orders:1 34"), ":1");
    assert_contains(&old.reply(), &["stale token 33 < 34"]);
    assert_eq!(server.client().ask("LLEN orders:1"), ":1");
}

#[test]
fn an_observed_blocking_command_is_ended_also_behind_replies_that_its_client_does_not_read() {
    let (server, gate) = redis::start_with(redis::setup(ORDERS));
    server.client().ask("SETRANGE large 3000000 x");
    let mut old = Client::holder(&gate, 33);
    old.send_all(&[&["GET large"; 12][..], &["BLPOP orders:1 0"]].concat());
    redis::until(|| has_blocked_clients(&server, 1));
    change(&gate, "observe", "enforce");
    reload_ok(&gate);
    redis::until(|| has_blocked_clients(&server, 0));
}

/// Sends most of a large `SET`. Returns the rest when the server has got a part of it.
fn begin_large_set(client: &mut Client, server: &redis::Server) -> Vec<u8> {
    let mut command = redis::written(&[b"SET", b"orders:1", &vec![b'x'; 400_000]]);
    let rest = command.split_off(300_000);
    client.send_bytes(&command);
    redis::until(|| {
        let clients = server.client().ask("CLIENT LIST");
        let mut buffers = clients.split(' ').filter_map(|field| field.strip_prefix("qbuf="));
        buffers.any(|len| len.parse::<usize>().unwrap() > 200_000)
    });
    rest
}

#[test]
fn a_large_redis_command_goes_on_through_a_reload_and_the_next_one_has_the_new_rules() {
    let (server, gate) = redis::start_with(redis::setup(&ORDERS.replace("observe", "enforce")));
    let mut client = Client::holder(&gate, 33);
    let rest = begin_large_set(&mut client, &server);
    change(&gate, "orders/", "new/");
    send_sighup(&gate);
    gate.raise("new/2", 34);
    client.send_bytes(&[rest, redis::written(&[b"SET", b"orders:2", b"33"])].concat());
    assert_eq!(client.reply(), "+OK");
    assert_contains(&client.reply(), &["stale token 33 < 34"]);
    assert_eq!(server.client().ask("STRLEN orders:1"), ":400000");
}

#[test]
fn a_large_redis_command_that_was_only_observed_does_not_pass_a_rule_that_enforces() {
    let (server, gate) = redis::start_with(redis::setup(ORDERS));
    let mut old = Client::holder(&gate, 33);
    let rest = begin_large_set(&mut old, &server);
    change(&gate, "observe", "enforce");
    reload_ok(&gate);
    assert_eq!(Client::holder(&gate, 34).ask("SET orders:1 34"), "+OK");
    old.send_bytes(&rest);
    assert_contains(&old.reply(), &["-FENCED draining", "send it again"]);
    assert_eq!(server.client().ask("GET orders:1"), "34");
}

/// Adds a listener before the gate's own one. Returns its port and its text.
fn add_listener(gate: &Gate, protocol: &str, url: &str, rules: &str) -> (u16, String) {
    let added = write_listener(gate, protocol, url, rules);
    assert_reload_ends(gate, 0);
    added
}

/// The same without a reload.
fn write_listener(gate: &Gate, protocol: &str, url: &str, rules: &str) -> (u16, String) {
    let port = free_port();
    let text = format!(
        "  - name: second\n    bind: \"127.0.0.1:{port}\"\n    protocol: {protocol}\n    upstream: {{ url: \"{url}\" }}\n    rules:{rules}"
    );
    change(gate, "listeners:\n", &format!("listeners:\n{text}"));
    (port, text)
}

#[test]
fn a_connection_to_a_removed_listener_ends_if_another_listener_enforces_more() {
    for (mode, ended) in [("enforce", 0), ("observe", 1)] {
        let (server, gate) = redis::start_with(redis::setup(&ORDERS.replace("observe", "enforce")));
        let rules = match mode {
            "observe" => ORDERS.replace("orders/", "seen/"),
            _ => ORDERS.replace("observe", mode),
        };
        let (port, text) = add_listener(
            &gate,
            "redis",
            &format!("tcp://localhost:{}", server.port),
            &rules,
        );
        let mut old = Client::of(port);
        assert_eq!([old.ask("FENCE 33"), old.ask("SET orders:1 33")], ["+OK"; 2]);
        change(&gate, &text, "");
        assert_reload_ends(&gate, ended);
        assert_eq!(old.ask("SET orders:1 33"), ["+OK", "END"][ended]);
    }
}

#[test]
fn a_tcp_session_ends_when_a_listener_of_another_protocol_takes_its_place() {
    let (server, gate) = redis::start_with(redis::setup(&ORDERS.replace("observe", "enforce")));
    let (port, text) = add_listener(
        &gate,
        "tcp",
        &format!("tcp://127.0.0.1:{}", server.port),
        "\n      - { name: all, resource: all, token: { preface: true } }\n",
    );
    let mut old = Client::of(port);
    old.send_bytes(b"FENCE all 33\n");
    assert_eq!(old.ask("SET orders:1 33"), "+OK");
    change(&gate, &text, "");
    assert_reload_ends(&gate, 1);
    assert_eq!(old.ask("SET orders:1 33"), "END");
}

fn http_rule(folder: &str, resource: &str, more: &str) -> String {
    format!(
        "\n      - {{ name: {resource}, match: {{ path: '/{folder}/{{*key}}' }}, resource: {resource}, token: {{ header: Fencing-Token }}, {more} }}\n"
    )
}

#[test]
fn a_kept_connection_to_a_removed_http_listener_writes_no_more_past_the_rules() {
    let stub = Stub::start();
    let gate = Setup::default().front(Front::Http1).start(stub.port);
    let url = format!("http://127.0.0.1:{}", stub.port);
    let (port, text) = add_listener(&gate, "http", &url, &http_rule("b", "seen", "mode: observe"));
    let write = "PUT /b/k HTTP/1.1\r\nHost: a\r\nFencing-Token: 33\r\nContent-Length: 1\r\n\r\nx";
    let mut kept = Conn::open(port);
    kept.send(write).reply().assert_ok();
    change(&gate, &text, "");
    reload_ok(&gate);
    gate.send(put("/b/k", 34)).assert_ok();
    kept.send(write).reply().assert_status(503, "draining");
    assert_eq!(stub.tokens(), [33, 34]);
}

#[test]
fn old_names_survive_when_listeners_are_merged_or_a_rule_moves() {
    let moved = http_rule("b", "second", "");
    for is_removed in [true, false] {
        let stub = Stub::start();
        let first = http_rule("a", "first", "");
        let gate = Setup::rules(&first).start(stub.port);
        let url = format!("http://127.0.0.1:{}", stub.port);
        let (port, text) = add_listener(&gate, "http", &url, &(http_rule("c", "third", "") + &moved));
        gate.send(put("/a/k", 34)).assert_ok();
        put("/b/k", 44).send(port).assert_ok();
        change(&gate, if is_removed { &text } else { &moved }, "");
        change(
            &gate,
            &first,
            &(http_rule("a", "new-a", "") + &http_rule("b", "new-b", "")),
        );
        assert_contains(
            &reload_ok(&gate),
            &["listener store: some resources have new names"],
        );
        gate.send(put("/a/k", 33)).assert_status(412, "stale-token");
        gate.send(put("/b/k", 43)).assert_status(412, "stale-token");
        gate.send(put("/a/k", 34)).assert_ok();
        gate.send(put("/b/k", 44)).assert_ok();
    }
}

#[test]
fn a_listener_that_comes_back_has_its_old_names_and_their_doubts() {
    let (stub, other) = (Stub::start(), Stub::start());
    let gate = Setup::default().start(other.port);
    let url = format!("http://127.0.0.1:{}", stub.port);
    let (port, text) = add_listener(&gate, "http", &url, &http_rule("b", "old", ""));
    put("/b/k", 34)
        .field("x-stub-drop", "never")
        .send(port)
        .assert_status(502, "upstream-failed");
    change(&gate, &text, "");
    reload_ok(&gate);
    let (port, _) = write_listener(&gate, "http", &url, &http_rule("b", "new", ""));
    send_sighup(&gate);
    gate.wait_for_log(&format!("bind=127.0.0.1:{port} "));
    put("/b/k", 33).send(port).assert_status(412, "stale-token");
    put("/b/k", 34).send(port).assert_ok();
    assert_raise_waits(&gate, "new", 35);
}

#[test]
fn a_listener_gets_its_old_names_back_from_another_one_of_its_store() {
    let stub = Stub::start();
    let gate = Setup::default().start(stub.port);
    let url = format!("http://127.0.0.1:{}", stub.port);
    let (port, text) = add_listener(&gate, "http", &url, &http_rule("b", "old", ""));
    put("/b/k", 34).send(port).assert_ok();
    change(&gate, &text, "");
    reload_ok(&gate);
    let (port, _) = add_listener(&gate, "http", &url, &http_rule("b", "new", ""));
    put("/b/k", 33).send(port).assert_status(412, "stale-token");
}
