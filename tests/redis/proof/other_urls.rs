//! A server is known by what it says of itself, whatever URL leads to it.

use std::sync::atomic::Ordering;

use super::{NO_KILL, Trap, assert_waits, findings, lose_a_write, patient};
use crate::harness::backends::free_port;
use crate::harness::gate::Gate;
use crate::harness::redis::{Client, RULES, Server, setup, until};

fn listener_for(server: &Server) -> String {
    format!(
        "\n  - name: second\n    protocol: redis\n    bind: 127.0.0.1:{}\n    \
         upstream: {{ url: \"tcp://localhost:{}\", settle_after: 100ms }}\n    rules:{RULES}",
        free_port(),
        server.port
    )
}

/// A gate that was killed before it could end the session of a lost write.
fn killed(server: &Server, trap: &Trap) -> Gate {
    let mut gate = patient().start(trap.port);
    assert_eq!(
        server.client().ask(&format!("ACL SETUSER default {NO_KILL}")),
        "+OK"
    );
    lose_a_write(Client::holder(&gate, 1));
    gate.kill();
    assert_eq!(server.client().ask("ACL SETUSER default +client|kill"), "+OK");
    gate
}

#[test]
fn only_the_sessions_own_server_gives_proof_under_another_url() {
    let (server, other) = (Server::start(), Server::start());
    let trap = Trap::before(&server);
    let mut gate = killed(&server, &trap);
    gate.setup.url = format!("tcp://127.0.0.1:{}", other.port);
    gate.start();
    gate.wait_for_log("the gate needs a listener that leads to it");
    assert_waits(&gate, Client::holder(&gate, 2));
    assert!(!other.client().ask("INFO commandstats").contains("client|kill"));
    gate.setup.url = format!("tcp://localhost:{}", server.port);
    gate.reload();
    assert_eq!(Client::holder(&gate, 2).ask("SET orders:1 new"), "+OK");
    trap.deliver(&server);
    assert_eq!(server.client().ask("GET orders:1"), "new");
}

#[test]
fn if_the_recorded_url_leads_elsewhere_another_listener_finds_the_session() {
    let (server, other) = (Server::start(), Server::start());
    let trap = Trap::before(&server);
    let mut gate = killed(&server, &trap);
    trap.server.store(other.port, Ordering::SeqCst);
    gate.setup.rules += &listener_for(&server);
    gate.start();
    gate.raise("orders/1", 2);
    trap.deliver(&server);
    assert_eq!(server.client().ask("GET orders:1"), "nil");
    assert!(!other.client().ask("INFO commandstats").contains("client|kill"));
}

#[test]
fn after_a_restart_of_the_server_a_script_at_another_one_holds_nobody_back() {
    let (before, after) = (Server::start(), Server::start());
    let (busy, trap) = (Server::with(&["lua-time-limit 10"]), Trap::before(&before));
    let rules = format!("{RULES}{}", listener_for(&busy));
    let gate = setup(&rules).settle_after("300ms").start(trap.port);
    let (mut old, mut runner, mut admin) = (Client::holder(&gate, 1), busy.client(), busy.client());
    assert_eq!(old.ask("SET orders:1 a"), "+OK");
    runner.send("EVAL while(true)do\tend 0");
    until(|| admin.ask("PING").starts_with("-BUSY"));
    trap.server.store(after.port, Ordering::SeqCst);
    lose_a_write(old);
    assert_eq!(Client::holder(&gate, 2).ask("SET orders:1 new"), "+OK");
    assert_eq!(findings(&gate, "alive"), 0.0);
    assert_eq!(admin.ask("SCRIPT KILL"), "+OK");
}
