//! A Redis listener that only observes, and its report.

use super::{OBSERVE, adopt_suggestions, assert_shows, enforce, kinds, reasons, slowest_write_ms};
use crate::harness::gate::wait_until;
use crate::harness::redis::{self, Client, RULES, assert_contains};

#[test]
fn each_command_is_forwarded_and_gets_the_reason_of_an_enforcing_listener() {
    let setup = || redis::setup(RULES).listener("unmatched: { reads: deny }");
    let (_strict_server, enforcing) = redis::start_with(setup());
    let (_server, observing) = redis::start_with(setup().listener(OBSERVE));
    let sessions: &[&[&str]] = &[
        &["FENCE 5", "SET orders:1 a", "SET free:1 a"],
        &["FENCE 4", "SET orders:1 b", "MSET orders:2 b orders:1 b"],
        &[
            "SET orders:1 c",
            "SET other c",
            "GET other",
            "FLUSHDB",
            "EVAL return(1) 0",
        ],
        &["FENCE 9", "MSET orders:1 d other d"],
        &["CLIENT SETNAME fencing-token=five"],
        &["CLIENT SETNAME fencing_token=5"],
        // No refused command has raised a mark.
        &["FENCE 1", "SET orders:2 e"],
        &["FENCE 5", "SET orders:1 e"],
    ];
    let mut refused = 0;
    for session in sessions {
        let mut strict = Client::of(enforcing.port);
        let mut client = Client::of(observing.port);
        for command in *session {
            refused += usize::from(strict.ask(command).starts_with("-FENCED"));
            let reply = client.ask(command);
            assert!(!reply.starts_with('-'), "{command}: {reply}");
            assert_eq!(reasons(&observing), reasons(&enforcing), "{command}");
        }
    }
    assert_eq!((refused, reasons(&observing).len()), (10, 10));
    assert_shows(
        &observing,
        1,
        &[
            "1 MSET other - would refuse: unmatched-write",
            "SET orders:{id}* orders admits",
        ],
    );
}

#[test]
fn a_draft_leads_from_no_rules_to_a_refused_late_write() {
    let (_server, mut gate) = redis::start_with(redis::setup(" null\n").listener(OBSERVE));
    let writes = [
        "SET orders:17 a",
        "HSET orders:18:items a b",
        "SET {user:7}:cart a",
        "SET a*b a",
        "EVAL return(1) 0",
        "FLUSHDB",
    ];
    let mut client = Client::of(gate.port);
    assert_eq!(client.ask("CLIENT SETNAME fencing-token=3"), "+OK");
    client.send_all(&writes);
    client.send_all(&["MULTI", "SET orders:19 a", "EXEC", "GET cache:1", "GET cache:2"]);
    assert!(
        client
            .replies(writes.len() + 5)
            .iter()
            .all(|reply| !reply.starts_with('-'))
    );
    assert_shows(
        &gate,
        1,
        &[
            "2 SET orders:{id} - would refuse: unmatched-write",
            "2 GET cache:{id} - passes as a read",
        ],
    );
    let draft = adopt_suggestions(&mut gate);
    assert!(!draft.contains("pass") && !draft.contains("cache"), "{draft}");
    enforce(&mut gate);
    let mut holder = Client::holder(&gate, 5);
    for write in writes {
        assert!(!holder.ask(write).starts_with('-'), "{write}: {draft}");
    }
    assert_contains(&client.ask("SET orders:18 late"), &["stale token"]);
}

#[test]
fn an_enforcing_listener_names_the_written_keys_that_no_rule_matches() {
    let (_server, gate) = redis::start_with(redis::setup(RULES).listener("unmatched: { writes: pass }"));
    let mut client = Client::holder(&gate, 5);
    client.send_all(&["SET orders:1 a", "GET cache:1", "MSET orders:1 a jobs:1 a"]);
    client.replies(3);
    client.send_all(&["SET cache:1 a"; 200]);
    client.replies(200);
    assert_eq!(kinds(&gate).len(), 2);
    assert_shows(
        &gate,
        1,
        &[
            "200 SET cache:{id} - passes without a fence",
            "1 MSET jobs:{id} - passes without",
        ],
    );
}

#[test]
fn an_observed_write_is_timed_also_in_a_transaction_but_no_wait_for_a_list() {
    const SLOW: &str =
        "EVAL local\tt=redis.call('TIME')[1]\twhile\tredis.call('TIME')[1]-t<3\tdo\tend 1 orders:1";
    let (_server, gate) = redis::start_with(redis::setup(RULES).listener(OBSERVE));
    let mut client = Client::holder(&gate, 5);
    client.ask("BLPOP orders:1 0.1");
    assert_eq!(slowest_write_ms(&gate), None);
    client.ask("SET orders:1 a");
    wait_until("the time of the write", || slowest_write_ms(&gate).is_some());
    client.send_all(&["MULTI", SLOW, "EXEC"]);
    client.replies(3);
    wait_until("the time of the transaction", || {
        slowest_write_ms(&gate) >= Some(1000)
    });
}

#[test]
fn a_blocked_pop_of_a_holder_goes_on_when_the_listener_enforces() {
    let (server, mut gate) = redis::start_with(redis::setup(RULES).listener(OBSERVE));
    let mut worker = Client::holder(&gate, 5);
    worker.send("BLMOVE orders:1:todo orders:1:doing LEFT LEFT 0");
    redis::until(|| server.client().ask("INFO clients").contains("blocked_clients:1"));
    enforce(&mut gate);
    Client::holder(&gate, 5).ask("RPUSH orders:1:todo job");
    assert_contains(&worker.reply(), &["job"]);
}
