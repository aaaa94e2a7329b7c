//! Commands that are unblocked while the server has paused its writes. Redis 6.2 and 7.0 answer them with an error, and
//! run them after the pause. Later versions drop them, and the newest ones don't unblock them.

use std::thread;
use std::time::Duration;

use super::version_6::redis_6;
use crate::harness::backends::free_port;
use crate::harness::gate::Gate;
use crate::harness::redis::{
    Client, RULES, Server, assert_contains, fences, newer_server, setup, until, waiting,
};

fn servers() -> impl Iterator<Item = Server> {
    let newer = ["redis-server", "valkey-server"]
        .into_iter()
        .filter_map(newer_server);
    let newer = newer.map(|program| Server::of(&program, free_port(), &[]));
    [Server::start()].into_iter().chain(redis_6(&[])).chain(newer)
}

fn patient_gate(server: &Server) -> Gate {
    setup(RULES).settle_after("10m").start(server.port)
}

fn wait_until_blocked(server: &Server) {
    until(|| server.client().ask("INFO clients").contains("blocked_clients:1"));
}

/// Pauses the writes, and lets the client's command wait for the end of that.
fn send_in_pause(server: &Server, client: &mut Client, command: &str) {
    assert_eq!(server.client().ask("CLIENT PAUSE 600000 WRITE"), "+OK");
    client.send(command);
    wait_until_blocked(server);
}

/// Ends the pause after a new holder has begun this read, and has had time to finish it. Returns its reply.
fn read_across_pause(server: &Server, gate: &Gate, read: &str) -> String {
    let mut new = Client::holder(gate, 34);
    new.send(read);
    until(|| waiting(gate) == 1 || fences(gate)[0].to_string().contains("34"));
    thread::sleep(Duration::from_millis(300));
    assert_eq!(server.client().ask("CLIENT UNPAUSE"), "+OK");
    new.reply()
}

/// Whether the server has unblocked the client.
fn unblock(server: &Server, id: &str) -> bool {
    server.client().ask(&format!("CLIENT UNBLOCK {} ERROR", &id[1..])) == ":1"
}

/// Unblocks a paused write at the server itself, and checks whether that write still takes effect.
fn drops_unblocked_commands(server: &Server) -> bool {
    let mut client = server.client();
    let id = client.ask("CLIENT ID");
    send_in_pause(server, &mut client, "SET tried 1");
    unblock(server, &id);
    assert_eq!(server.client().ask("CLIENT UNPAUSE"), "+OK");
    server.client().ask("EXISTS tried") == ":0"
}

#[test]
fn a_new_holder_waits_for_the_pop_and_the_old_one_gets_its_element() {
    for server in servers() {
        let gate = patient_gate(&server);
        let mut old = Client::holder(&gate, 33);
        assert_eq!(old.ask("RPUSH orders:1 a b"), ":2");
        send_in_pause(&server, &mut old, "BLPOP orders:1 0");
        let seen = read_across_pause(&server, &gate, "LLEN orders:1");
        let popped = old.reply();
        assert_eq!(seen, server.client().ask("LLEN orders:1"), "a late write");
        // Redis 7.2 to 8.0 drop the command.
        assert_contains(
            &popped,
            &[if seen == ":1" {
                "[orders:1 a]"
            } else {
                "stale token"
            }],
        );
        assert_eq!(old.ask("ECHO next"), "next");
    }
}

#[test]
fn a_pop_that_begins_to_block_after_the_pause_is_ended_then() {
    for server in servers() {
        let gate = patient_gate(&server);
        let mut old = Client::holder(&gate, 33);
        assert_eq!(old.ask("DEL orders:1"), ":0");
        send_in_pause(&server, &mut old, "BLMOVE orders:1 orders:1:done LEFT LEFT 0");
        assert_eq!(read_across_pause(&server, &gate, "LLEN orders:1"), ":0");
        assert_eq!(Client::holder(&gate, 34).ask("RPUSH orders:1 new"), ":1");
        assert_eq!(server.client().ask("LLEN orders:1"), ":1", "a late write");
        assert_contains(&old.reply(), &["stale token"]);
        assert_eq!(old.ask("ECHO next"), "next");
    }
}

#[test]
fn a_worker_without_a_token_gets_one_element_for_its_pop() {
    for server in servers() {
        // A dropped pop is sent again, after the new holder's read.
        let seen = if drops_unblocked_commands(&server) {
            ":2"
        } else {
            ":1"
        };
        let gate = setup(RULES).start(server.port);
        let mut worker = Client::of(gate.port);
        assert_eq!(worker.ask("RPUSH free:l a b"), ":2");
        send_in_pause(&server, &mut worker, "BLPOP free:l 0");
        assert_eq!(read_across_pause(&server, &gate, "LLEN free:l"), seen);
        assert_eq!([worker.reply(), worker.ask("LLEN free:l")], ["[free:l a]", ":1"]);
    }
}

#[test]
fn another_clients_unblock_is_no_proof_either() {
    for write in ["BLPOP orders:1 0", "LPOP orders:1"] {
        for server in servers() {
            let is_dropped = drops_unblocked_commands(&server);
            let gate = patient_gate(&server);
            let mut old = Client::holder(&gate, 33);
            assert_eq!(old.ask("RPUSH orders:1 a b"), ":2");
            let id = old.ask("CLIENT ID");
            send_in_pause(&server, &mut old, write);
            let is_unblocked = unblock(&server, &id);
            let seen = read_across_pause(&server, &gate, "LLEN orders:1");
            assert_eq!(seen, server.client().ask("LLEN orders:1"), "a late write");
            let reply = match write {
                "BLPOP orders:1 0" if !is_dropped => "[orders:1 a]",
                _ if is_unblocked => "-UNBLOCKED",
                _ => "a",
            };
            let got = old.reply();
            assert!(got.starts_with(reply), "{write}: {got}");
        }
    }
}

#[test]
fn without_a_pause_another_clients_unblock_works_as_at_the_server() {
    let server = Server::with(&["user default on nopass ~* +@all -ping -echo"]);
    let gate = patient_gate(&server);
    let mut client = Client::holder(&gate, 33);
    let id = client.ask("CLIENT ID");
    client.send_all(&["BLPOP orders:1 0", "RPUSH orders:1 a"]);
    wait_until_blocked(&server);
    assert!(unblock(&server, &id));
    assert_eq!(
        client.replies(2),
        ["-UNBLOCKED client unblocked via CLIENT UNBLOCK", ":1"]
    );
    assert_eq!(Client::holder(&gate, 34).ask("LLEN orders:1"), ":1");
}
