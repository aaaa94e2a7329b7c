//! Writes whose keys the server doesn't tell the gate, under `unmatched.writes: pass`.

use super::version_6::redis_6;
use crate::harness::backends::free_port;
use crate::harness::gate::Gate;
use crate::harness::redis::{Client, Server, assert_contains, newer_server, setup};

pub(super) const ORDERS: &str = r#"
      - { name: orders, match: { keys: "orders:{id}" }, resource: "orders/{id}", token: { connection: true } }
"#;
const RENAMED: &str = "rename-command ZUNIONSTORE union";
const WRITE: &str = "UNION orders:1 1 source";
/// The gate may read the table, and ask nothing else about commands.
const NO_INFO: &str = "user default on nopass ~* +@all -command|info";

/// The usual server may be Redis 6.2, which can't deny a subcommand and describes no keys.
fn redis_8(lines: &[&str]) -> Option<Server> {
    newer_server("redis-server").map(|program| Server::of(&program, free_port(), lines))
}

fn gate(rules: &str, server: &Server) -> Gate {
    setup(rules)
        .listener("unmatched: { writes: pass }")
        .start(server.port)
}

#[test]
fn such_a_write_does_not_pass_as_unmatched() {
    let Some(server) = redis_8(&[RENAMED, NO_INFO]) else {
        return;
    };
    let gate = gate(ORDERS, &server);
    assert_eq!(Client::holder(&gate, 34).ask("SET orders:1 new"), "+OK");
    let mut old = Client::holder(&gate, 33);
    let refusal = ["-FENCED unmatched write", "doesn't say which keys", "+command"];
    assert_contains(&old.ask(WRITE), &refusal);
    assert_contains(
        &gate.explain(&["--", "UNION", "orders:1", "1", "source"]),
        &refusal[1..],
    );
    old.send_all(&["MULTI", WRITE, "EXEC"]);
    assert_contains(&old.replies(3)[2], &["-EXECABORT"]);
    assert_eq!(server.client().ask("GET orders:1"), "new");
}

#[test]
fn nor_does_it_pass_if_the_server_finds_no_keys_that_the_table_promises() {
    let Some(server) = redis_6(&[]) else { return };
    let gate = gate(ORDERS, &server);
    let reply = Client::holder(&gate, 33).ask("ZUNIONSTORE orders:1 2 source");
    assert_contains(&reply, &["-FENCED unmatched write", "check its arguments"]);
}

#[test]
fn a_later_rule_for_all_commands_does_not_take_it() {
    let Some(server) = redis_8(&[RENAMED, NO_INFO]) else {
        return;
    };
    let rest = "      - { name: rest, match: {}, resource: rest, token: { connection: true } }\n";
    let gate = gate(&format!("{ORDERS}{rest}"), &server);
    assert_contains(&Client::holder(&gate, 33).ask(WRITE), &["doesn't say which keys"]);
}

#[test]
fn it_passes_where_no_rule_needs_its_keys() {
    let Some(server) = redis_8(&[RENAMED, NO_INFO]) else {
        return;
    };
    let rule = |keys| {
        format!("      - {{ name: all, match: {keys}, resource: all, token: {{ connection: true }} }}\n")
    };
    for rules in [
        format!("\n{}", rule("{}")),
        format!("{ORDERS}{}", rule("{ undeclared_keys: true }")),
        ORDERS.replace("token:", "mode: observe, token:"),
    ] {
        assert_eq!(
            Client::holder(&gate(&rules, &server), 33).ask(WRITE),
            ":0",
            "{rules}"
        );
    }
}

#[test]
fn a_malformed_or_unknown_command_gets_the_servers_own_error() {
    let Some(server) = redis_8(&[]) else { return };
    let gate = gate(ORDERS, &server);
    for command in [
        "ZUNIONSTORE orders:1 2 source",
        "LMPOP many orders:1 LEFT",
        "NOTHING orders:1",
    ] {
        assert_eq!(
            Client::holder(&gate, 33).ask(command),
            server.client().ask(command)
        );
    }
}

#[test]
fn so_does_a_command_with_too_few_words_in_each_version() {
    for server in [redis_6(&[]), Some(Server::start()), redis_8(&[])]
        .into_iter()
        .flatten()
    {
        let gate = gate(ORDERS, &server);
        let mut client = Client::holder(&gate, 33);
        for name in "LMPOP BLMPOP ZMPOP BZMPOP ZUNIONSTORE ZDIFFSTORE XREADGROUP MIGRATE".split(' ') {
            for command in [name.into(), format!("{name} 1"), format!("{name} 1 other")] {
                assert_eq!(client.ask(&command), server.client().ask(&command));
            }
        }
    }
}
