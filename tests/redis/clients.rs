//! `clients`: a connection does nothing before the gate has checked its login. Also the rule for a whole server.

use crate::harness::gate::{Gate, fences};
use crate::harness::redis::{Client, Server, assert_contains, lacks_before_7, setup, start_with, until};
use crate::harness::secrets::{Secrets, assert_hidden};

const ALL: &str = "\n      - { name: all, match: {}, resource: all, token: { connection: true } }\n";

fn clients(secrets: &Secrets) -> String {
    let file = secrets.put("password", "hush");
    format!(
        "clients: [{{ name: nightly, password_file: {file} }}, {{ name: viewer, username: reader, password_file: {file}, read_only: true }}]"
    )
}

/// The server lets each of its users do anything.
fn start(secrets: &Secrets, lends: bool) -> (Server, Gate) {
    let server = Server::with(&[
        "requirepass hush",
        "user reader on >hush ~* &* +@all",
        "user other on >hush ~* +@all",
    ]);
    let own = format!("password_file: {}", secrets.put("own", "hush"));
    let upstream = if lends {
        format!("credentials: {{ {own} }}")
    } else {
        own
    };
    let gate = setup(ALL)
        .listener(&clients(secrets))
        .upstream(&upstream)
        .start(server.port);
    (server, gate)
}

#[test]
fn a_stranger_gets_the_errors_of_redis_and_moves_no_mark() {
    let secrets = Secrets::folder();
    for lends in [true, false] {
        let (_server, gate) = start(&secrets, lends);
        let mut client = Client::of(gate.port);
        for login in ["AUTH hush", "HELLO 2 SETNAME a AUTH default hush"] {
            client.send_all(&["FENCE 5", login, "SET a 1", "AUTH typo", "GET a", "RESET"]);
            let replies = client.replies(6);
            assert_eq!([&replies[2], &replies[4]], ["+OK", "1"], "{replies:?}");
            for (command, error) in [
                ("PING", "-NOAUTH"),
                ("HELLO 3", "-NOAUTH"),
                ("MULTI", "-NOAUTH"),
                ("SYNC", "-NOAUTH"),
                ("FENCE REPORT PROOF", "-NOAUTH"),
                ("FENCE REPORT WRITE set a", "magnitude%22%3Anull"),
                ("AUTH hush-not", "-WRONGPASS"),
                ("AUTH other hush", "-WRONGPASS"),
                ("HELLO 3 AUTH default hush AUTH other hush", "-WRONGPASS"),
                (&format!("SET a {}", "x".repeat(400_000)), "-NOAUTH"),
            ] {
                client.send_all(&["FENCE 99", command, "SET a 2", "GET a"]);
                let replies = client.replies(4);
                assert_contains(&replies[1], &[error]);
                assert_eq!(replies[2..], ["-NOAUTH Authentication required."; 2]);
            }
        }
        assert_eq!(fences(&gate)[0]["highest"], "5");
        assert_eq!(gate.metric("fencegate_failed_logins_total", &["wrong"]), 8.0);
        gate.wait_for_log("drained_ms");
        assert!(
            gate.log()
                .lines()
                .any(|line| line.contains("drained_ms") && line.contains("nightly"))
        );
        assert_hidden(&gate, "hush");
    }
}

#[test]
fn a_reader_changes_nothing() {
    let secrets = Secrets::folder();
    for lends in [true, false] {
        let (_server, gate) = start(&secrets, lends);
        let mut client = Client::holder(&gate, 99);
        client.send_all(&[
            "AUTH hush",
            "AUTH reader hush",
            "GET a",
            "MULTI",
            "GET a",
            "EXEC",
            "INFO server",
            "SCAN 0",
            "CLIENT ID",
        ]);
        assert!(client.replies(9).iter().all(|reply| !reply.starts_with('-')));
        for command in [
            "SET a 1",
            "FLUSHDB",
            "EVAL return 0",
            "PUBLISH a b",
            "CLIENT PAUSE 9",
            "SCRIPT FLUSH",
            "SAVE",
            "MONITOR",
            "SYNC",
            "ODD",
        ] {
            assert_contains(&client.ask(command), &["-FENCED not allowed"]);
        }
        assert!(fences(&gate).is_empty());
    }
}

#[test]
fn a_reload_ends_only_the_connections_that_would_not_get_in_now() {
    let secrets = Secrets::folder();
    let (_server, mut gate) = start(&secrets, true);
    gate.setup.listener.pop();
    gate.reload();
    let mut stranger = Client::of(gate.port);
    assert_contains(&stranger.ask("SUBSCRIBE news"), &["news"]);
    gate.setup.listener.push(clients(&secrets));
    gate.reload();
    assert_eq!(stranger.reply(), "END");
    let [mut job, mut reader] = ["AUTH hush", "AUTH reader hush"].map(|login| {
        let mut client = Client::of(gate.port);
        assert_eq!(client.ask(login), "+OK");
        client
    });
    *gate.setup.listener.last_mut().unwrap() = clients(&secrets).replace("reader", "other");
    gate.reload();
    until(|| reader.ask("PING") == "END");
    assert_eq!(job.ask("PING"), "+PONG");
}

#[test]
fn a_rule_for_the_whole_server_fences_writes_without_a_key_also_after_a_restart() {
    let (_server, mut gate) = start_with(setup(ALL));
    for _run in 0..2 {
        for command in [
            "FLUSHDB",
            "FLUSHALL",
            "SWAPDB 1 2",
            "FUNCTION FLUSH",
            "EVAL return 0",
            "SET a 1",
        ] {
            if command.starts_with("FUNCTION") && lacks_before_7("functions") {
                continue;
            }
            assert!(
                !Client::holder(&gate, 2).ask(command).starts_with('-'),
                "{command}"
            );
            assert_contains(&Client::holder(&gate, 1).ask(command), &["stale token"]);
            assert_contains(&Client::of(gate.port).ask(command), &["missing token"]);
        }
        gate.stop();
        gate.start();
    }
}
