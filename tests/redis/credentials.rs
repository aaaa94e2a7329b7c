//! `upstream.credentials` with a Redis that has ACLs: clients work as the gate's user without its password.

use crate::harness::gate::{Gate, Setup};
use crate::harness::redis::{Client, RULES, Server, assert_contains, setup, until};
use crate::harness::secrets::{Secrets, assert_hidden};

const USER: &str = "user gate on >hush-1 ~* &* +@all";

fn key(secrets: &Secrets, more: &str) -> String {
    let file = secrets.put("password", "hush-1");
    format!("credentials: {{ username: gate, password_file: {file}, {more} }}")
}

fn start(setup: Setup, lines: &[&str]) -> (Secrets, Server, Gate) {
    let (secrets, server) = (Secrets::folder(), Server::with(lines));
    let gate = setup.upstream(&key(&secrets, "")).start(server.port);
    (secrets, server, gate)
}

#[test]
fn clients_are_the_gates_user_whatever_login_they_send() {
    let (_secrets, server, gate) = start(
        setup(RULES),
        &[USER, "user default off", "user other on >pw +@all"],
    );
    assert_contains(&server.client().ask("SET orders:1 x"), &["NOAUTH"]);
    let mut client = Client::of(gate.port);
    for (login, reply) in [
        ("PING", "+PONG"),
        ("AUTH other pw", "+OK"),
        ("AUTH wrong", "+OK"),
        ("AUTH a b c", "-ERR"),
        ("HELLO 3 AUTH other pw SETNAME a", "proto :3"),
        ("HELLO 3 AUTH other pw ODD", "-ERR"),
        ("RESET", "+RESET"),
    ] {
        client.send_all(&["FENCE 2", login, "ACL WHOAMI", "FENCE 2", "SET orders:1 x"]);
        let replies = client.replies(5);
        assert_contains(&replies[1], &[reply]);
        assert_eq!(replies[2..], ["gate", "+OK", "+OK"], "{login}");
    }
    assert_contains(&Client::holder(&gate, 1).ask("SET orders:1 y"), &["stale token"]);
    assert_hidden(&gate, "hush");
}

#[test]
fn a_token_in_the_users_name_counts() {
    let rules = RULES.replace("connection: true", r"connection: true, pattern: 'job-(\d+)'");
    let (_secrets, _server, gate) = start(setup(&rules), &[USER]);
    for (login, reply) in [
        ("AUTH job-5 x", "+OK"),
        ("HELLO 2 AUTH job-4 x", "stale token 4 < 5"),
    ] {
        let mut client = Client::of(gate.port);
        client.ask(login);
        assert_contains(&client.ask("SET orders:1 x"), &[reply]);
    }
}

#[test]
fn commands_about_passwords_are_refused() {
    let (_secrets, _server, gate) = start(setup(RULES), &[USER, "requirepass hush-2"]);
    let mut client = Client::holder(&gate, 1);
    let streamed = format!("CONFIG GET {} requirepass", "a".repeat(400_000));
    for command in [
        "config get RequirePass",
        "CONFIG GET port *",
        "CONFIG SET requirepass x",
        "CONFIG\0a GET *",
        "ACL LIST",
        "ACL SETUSER me on nopass +@all",
        "MONITOR",
        "REPLICAOF 127.0.0.1 1",
        &streamed,
    ] {
        assert_contains(&client.ask(command), &["-FENCED not allowed", "passwords"]);
    }
    assert_eq!(client.ask("CONFIG GET databases"), "[databases 16]");
}

#[test]
fn with_a_wrong_password_nothing_runs_until_the_file_changes() {
    let (secrets, server, gate) = start(setup(RULES), &[USER]);
    let mut early = Client::of(gate.port);
    assert_eq!(early.ask("PING"), "+PONG");
    assert_eq!(server.client().ask("ACL SETUSER gate resetpass >hush-2"), "+OK");
    early.send_all(&["RESET", "SET free:1 x"]);
    assert_eq!(early.replies(2), ["+RESET", "END"]);
    assert_contains(
        &Client::of(gate.port).ask("SET free:1 x"),
        &["upstream unreachable", "WRONGPASS"],
    );
    assert_eq!(server.client().ask("GET free:1"), "nil");
    secrets.put("password", "hush-2");
    gate.wait_for_log("the gate uses the new ones");
    assert_eq!(Client::of(gate.port).ask("SET free:1 x"), "+OK");
}

#[test]
fn a_server_that_repeats_the_password_is_not_quoted() {
    let (_secrets, _server, gate) = start(setup(RULES), &["rename-command AUTH \"\""]);
    // A client gets the cause of an outage only if it asks, as `hold` does.
    let mut client = Client::of(gate.port);
    client.send_all(&["FENCE REPORT OUTAGES", "GET a"]);
    let mut replies = Vec::new();
    client.read_to_end(&mut replies);
    let replies = String::from_utf8(replies).unwrap();
    assert!(
        replies.contains("refuses AUTH") && !replies.contains("hush"),
        "{replies}"
    );
    gate.wait_for_log("can't log in");
    assert_hidden(&gate, "hush");
}

#[test]
fn a_rules_allow_covers_commands_without_a_token() {
    let rules = RULES.replace(
        "missing: pass",
        "missing: pass, mode: observe, allow: { cidr: [10.0.0.0/8] }",
    );
    let (_secrets, _server, gate) = start(setup(&rules), &[USER]);
    let mut client = Client::of(gate.port);
    for command in ["SET free:1 x", "GET free:1"] {
        assert_contains(&client.ask(command), &["-FENCED not allowed"]);
    }
}

#[test]
fn a_reload_takes_the_login_from_open_connections() {
    for keeps_credentials in [true, false] {
        let (secrets, _server, mut gate) = start(setup(RULES), &[USER, "user default off"]);
        let mut client = Client::of(gate.port);
        assert_eq!(client.ask("PING"), "+PONG");
        let narrow = key(&secrets, "allow: { cidr: [10.0.0.0/8] }");
        gate.setup.upstream = keeps_credentials.then_some(narrow).into_iter().collect();
        gate.reload();
        until(|| client.ask("PING") == "END");
        let refusal = if keeps_credentials {
            "-FENCED not allowed"
        } else {
            "NOAUTH"
        };
        until(|| Client::of(gate.port).ask("PING").contains(refusal));
        assert_eq!(gate.explain(&["PING"]).contains("not-allowed"), keeps_credentials);
    }
}
