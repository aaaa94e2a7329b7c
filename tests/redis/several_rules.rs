//! Commands and transactions whose keys fall under several rules that name one resource.

use crate::harness::gate::Gate;
use crate::harness::redis::{Client, Server, assert_contains, setup, start_with};

/// Rules for `KEY:ID` with these further keys. All name the resource `thing/ID`.
fn start(rules: &[(&str, &str)]) -> (Server, Gate) {
    let rule = |(key, more): &(&str, &str)| {
        format!(
            "\n      - {{ name: {key}, match: {{ keys: '{key}:{{id}}' }}, resource: 'thing/{{id}}', {more} }}"
        )
    };
    start_with(setup(&rules.iter().map(rule).collect::<String>()))
}

const STRICT: (&str, &str) = (
    "strict",
    "token: { connection: true }, missing: pass_until_fenced",
);
const LAX: (&str, &str) = ("lax", "token: { connection: true }, missing: pass");

fn transaction(client: &mut Client, commands: &[&str]) -> String {
    client.send_all(&[&["MULTI"], commands, &["EXEC"]].concat());
    client.replies(commands.len() + 2).pop().unwrap()
}

#[test]
fn the_strictest_missing_wins_in_any_order_of_the_keys() {
    let (server, gate) = start(&[STRICT, LAX]);
    gate.raise("thing/1", 34);
    let mut client = Client::of(gate.port);
    for command in ["MSET strict:1 a lax:1 b", "MSET lax:1 b strict:1 a"] {
        assert_contains(&client.ask(command), &["-FENCED missing token", "rule=strict"]);
        let explained = gate.explain(&command.split(' ').collect::<Vec<_>>());
        assert_contains(&explained, &["until its resource has seen one"]);
    }
    assert_eq!(server.client().ask("DBSIZE"), ":0");
    assert_eq!(client.ask("MSET lax:1 b strict:2 a"), "+OK");
}

#[test]
fn a_transaction_may_name_one_resource_by_two_rules() {
    let (_server, gate) = start(&[STRICT, LAX]);
    let both = ["SET strict:1 a", "SET lax:1 b"];
    assert_eq!(transaction(&mut Client::of(gate.port), &both), "[+OK +OK]");
    assert_eq!(transaction(&mut Client::holder(&gate, 34), &both), "[+OK +OK]");
    assert_contains(
        &transaction(&mut Client::holder(&gate, 33), &both),
        &["-EXECABORT"],
    );
}

#[test]
fn the_older_of_two_tokens_in_one_transaction_is_stale() {
    let (server, gate) = start(&[STRICT, LAX]);
    for (first, second) in [(34, 35), (35, 34)] {
        let commands = ["SET strict:1 a", &format!("FENCE {second}"), "SET lax:1 b"];
        let reply = transaction(&mut Client::holder(&gate, first), &commands);
        assert_contains(&reply, &["-FENCED stale token 34 < 35 resource=thing/1"]);
    }
    let reply = transaction(
        &mut Client::of(gate.port),
        &["SET strict:1 a", "FENCE 34", "SET lax:1 b"],
    );
    assert_contains(&reply, &["-FENCED missing token"]);
    assert_eq!(server.client().ask("DBSIZE"), ":0");
}

#[test]
fn the_smallest_max_step_wins_in_a_command_and_in_a_transaction() {
    let (_server, gate) = start(&[LAX, ("small", "token: { connection: true, max_step: 5 }")]);
    gate.raise("thing/1", 34);
    let mut client = Client::holder(&gate, 100);
    for command in ["MSET small:1 a lax:1 b", "MSET lax:1 b small:1 a"] {
        assert_contains(&client.ask(command), &["-FENCED step too large"]);
    }
    assert_contains(
        &transaction(&mut client, &["SET lax:1 b", "SET small:1 a"]),
        &["-EXECABORT"],
    );
}

#[test]
fn an_old_name_keeps_the_strictest_missing_of_its_keys() {
    let (server, mut gate) = start(&[STRICT, LAX]);
    gate.raise("thing/1", 34);
    gate.setup.rules = gate.setup.rules.replace("thing/", "new/");
    gate.reload();
    for command in ["MSET strict:1 a lax:1 b", "MSET lax:1 b strict:1 a"] {
        assert_contains(
            &Client::of(gate.port).ask(command),
            &["-FENCED missing token resource=thing/1"],
        );
    }
    assert_eq!(server.client().ask("DBSIZE"), ":0");
}

#[test]
fn each_observing_rule_counts_a_command_once() {
    let observes = "token: { connection: true }, mode: observe";
    let (_server, gate) = start(&[("a", observes), ("b", observes)]);
    assert_eq!(Client::of(gate.port).ask("MSET a:1 x a:2 x b:1 x"), "+OK");
    assert_eq!(
        [gate.decided("a", "missing"), gate.decided("b", "missing")],
        [1.0; 2]
    );
}

#[test]
fn a_rule_takes_a_command_that_changes_no_key_if_it_names_it() {
    let rules = "
      - { name: admin, match: { commands: [CONFIG SET, ACL] }, action: deny }
      - { name: news, match: { commands: [PUBLISH] }, resource: news, token: { connection: true } }
";
    let (_server, gate) = start_with(setup(rules));
    gate.raise("news", 34);
    let mut old = Client::holder(&gate, 33);
    for command in ["CONFIG SET timeout 0", "ACL SETUSER other"] {
        assert_contains(&old.ask(command), &["-FENCED not allowed rule=admin"]);
    }
    assert_contains(&old.ask("PUBLISH channel late"), &["-FENCED stale token 33 < 34"]);
    assert_eq!(
        [old.ask("ACL WHOAMI"), old.ask("CONFIG GET timeout")],
        ["default", "[timeout 0]"]
    );
}

#[test]
fn a_blocking_command_without_a_token_adds_nothing_to_its_transaction() {
    let (_server, gate) = start(&[LAX]);
    let reply = transaction(&mut Client::of(gate.port), &["RPUSH lax:1 a", "BLPOP lax:1 0"]);
    assert_eq!(reply, "[:1 [lax:1 a]]");
}
