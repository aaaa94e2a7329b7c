//! Commands without a token under `missing: pass`, while new holders come. `tests/pools/queues.py` has real workers.

use std::thread;
use std::time::Duration;

use crate::harness::gate::{Gate, wait_until};
use crate::harness::ports::free_port;
use crate::harness::redis::{
    Client, RULES, Server, assert_contains, lacks_before_7, newer_server, setup, start, start_with, until,
    waiting, written,
};

/// Each blocking write with `SECONDS` or `MS` as its timeout, and a command that gives it an element.
const POPS: [(&str, &str); 9] = [
    ("BLPOP free:none free:l SECONDS", "RPUSH free:l job"),
    ("BRPOP free:l SECONDS", "RPUSH free:l job"),
    ("BRPOPLPUSH free:l free:to SECONDS", "RPUSH free:l job"),
    ("BLMOVE free:l free:to LEFT RIGHT SECONDS", "RPUSH free:l job"),
    ("BLMPOP SECONDS 1 free:l LEFT", "RPUSH free:l job"),
    ("BZPOPMIN free:z SECONDS", "ZADD free:z 1 job"),
    ("BZPOPMAX free:z SECONDS", "ZADD free:z 1 job"),
    ("BZMPOP SECONDS 1 free:z MIN", "ZADD free:z 1 job"),
    (
        "XREADGROUP GROUP block streams BLOCK MS STREAMS free:s >",
        "XADD free:s * job 1",
    ),
];

fn known_pops() -> impl Iterator<Item = (&'static str, &'static str)> {
    let is_known = |(pop, _): &(&str, &str)| !(pop.contains("MPOP") && lacks_before_7("BLMPOP and BZMPOP"));
    POPS.into_iter().filter(is_known)
}

fn with_timeout(pop: &str, ms: u32) -> String {
    pop.replace("SECONDS", &(f64::from(ms) / 1000.0).to_string())
        .replace(" MS ", &format!(" {ms} "))
}

pub(super) fn wait_for_blocked(server: &Server, count: u8) {
    until(|| {
        server
            .client()
            .ask("INFO clients")
            .contains(&format!("\nblocked_clients:{count}"))
    });
}

fn blocked(server: &Server, gate: &Gate, commands: &[&str]) -> Client {
    let mut worker = Client::of(gate.port);
    worker.send_all(commands);
    wait_for_blocked(server, 1);
    worker
}

#[test]
fn each_blocking_pop_waits_on_and_gets_the_new_holders_element() {
    let newer = ["redis-server", "valkey-server"]
        .into_iter()
        .filter_map(newer_server);
    for server in newer
        .map(|program| Server::of(&program, free_port(), &[]))
        .chain([Server::start()])
    {
        let (gate, mut tokens) = (setup(RULES).start(server.port), 1..);
        server.client().ask("XGROUP CREATE free:s block $ MKSTREAM");
        for (hello, ms) in [("HELLO 2", 0), ("HELLO 3", 600_000)] {
            for ((pop, push), token) in known_pops().zip(&mut tokens) {
                let mut worker = blocked(&server, &gate, &[hello, &with_timeout(pop, ms), "PING"]);
                Client::holder(&gate, token).ask(push);
                let replies = worker.replies(3);
                assert!(
                    replies[1].contains("job") && replies[2] == "+PONG",
                    "{pop}: {replies:?}"
                );
            }
        }
        assert_eq!(server.client().ask("EXISTS free:l free:z"), ":0");
        assert_eq!(gate.decided("free", "missing"), 0.0);
    }
}

#[test]
fn a_timeout_ends_as_at_the_server_however_many_holders_come() {
    let (server, gate) = start();
    server.client().ask("XGROUP CREATE free:s block $ MKSTREAM");
    let mut workers = Vec::new();
    for (hello, (pop, _)) in ["HELLO 2", "HELLO 3"]
        .into_iter()
        .flat_map(|hello| known_pops().map(move |pop| (hello, pop)))
    {
        let clients = [server.client(), Client::of(gate.port)];
        workers.push(thread::spawn(move || {
            let [direct, gated] = clients.map(|mut client| {
                client.ask(hello);
                client.send(&with_timeout(pop, 500));
                client.line()
            });
            assert_eq!(direct, gated, "{pop}");
        }));
    }
    let mut tokens = 1..;
    wait_until("all timeouts", || {
        gate.raise("free", tokens.next().unwrap());
        workers.iter().all(|worker| worker.is_finished())
    });
    workers.into_iter().for_each(|worker| worker.join().unwrap());
}

#[test]
fn no_element_is_lost_or_doubled_when_raises_race_with_pushes_and_pops() {
    let (server, gate) = start();
    let run = |commands: fn(u32) -> Vec<String>| {
        let mut client = Client::of(gate.port);
        thread::spawn(move || {
            for command in (0..500).flat_map(commands) {
                let reply = client.ask(&command);
                assert!(!reply.starts_with('-'), "{command}: {reply}");
            }
        })
    };
    let clients = [
        run(|_| vec!["BLMOVE free:l free:done LEFT RIGHT 0".into()]),
        run(|n| vec!["MULTI".into(), format!("RPUSH free:l {n}"), "EXEC".into()]),
    ];
    for token in (1..).take_while(|_| !clients.iter().all(|client| client.is_finished())) {
        gate.raise("free", token);
    }
    clients.into_iter().for_each(|client| client.join().unwrap());
    assert_eq!(server.client().ask("LRANGE free:done 0 -1"), numbers(500));
}

fn numbers(count: usize) -> String {
    format!(
        "[{}]",
        (0..count).map(|n| n.to_string()).collect::<Vec<_>>().join(" ")
    )
}

#[test]
fn pushes_that_a_slow_server_has_not_got_yet_follow_the_raise_in_their_order() {
    let (server, gate) = start();
    let mut client = Client::of(gate.port);
    assert_eq!(client.ask("SET free:1 x"), "+OK");
    server.pause();
    client.give_up_sending_after(Duration::from_millis(300));
    let filler = written(&[b"EXISTS", &vec![b'x'; 60_000]]);
    let (mut count, mut rest) = (0, Vec::new());
    while rest.is_empty() {
        rest = [
            &filler[..],
            &written(&[b"RPUSH", b"free:l", count.to_string().as_bytes()]),
        ]
        .concat();
        let sent = client.try_send(&rest).unwrap_or(0);
        rest.drain(..sent);
        count += 1;
    }
    gate.try_raise("free", 1, "10ms");
    server.go_on();
    client.give_up_sending_after(Duration::from_secs(60));
    client.send_bytes(&rest);
    assert_eq!(
        client
            .replies(2 * count)
            .iter()
            .find(|reply| !reply.starts_with(':')),
        None
    );
    assert_eq!(server.client().ask("LRANGE free:l 0 -1"), numbers(count));
}

#[test]
fn a_pop_outwaits_drain_timeout_and_takes_nothing_for_a_client_that_has_left() {
    let (server, gate) = start_with(setup(
        &RULES.replace("missing: pass", "missing: pass, drain_timeout: 100ms"),
    ));
    let mut old = Client::holder(&gate, 1);
    assert_eq!(old.ask("RPUSH free:l a b"), ":2");
    server.client().ask("CLIENT PAUSE 600000 WRITE");
    old.send("SET free:1 x");
    wait_for_blocked(&server, 1);
    gate.try_raise("free", 2, "10ms");
    let [mut patient, mut hasty, mut leaving] = [(); 3].map(|()| Client::of(gate.port));
    leaving.send("BLPOP free:l 0");
    until(|| waiting(&gate) > 0);
    drop(leaving);
    patient.send("BLPOP free:l 0");
    assert_eq!(hasty.ask("BLPOP free:l 0.5"), "nil");
    server.client().ask("CLIENT UNPAUSE");
    assert_eq!(patient.reply(), "[free:l a]");
    assert_eq!(patient.ask("LRANGE free:l 0 -1"), "[b]");
}

#[test]
fn a_pop_that_goes_on_still_gets_no_reply_after_client_reply_skip() {
    let (server, gate) = start();
    let mut worker = blocked(
        &server,
        &gate,
        &["CLIENT REPLY SKIP", "BLPOP free:l 0", "LLEN free:l"],
    );
    Client::holder(&gate, 1).ask("RPUSH free:l a b");
    assert_eq!(worker.reply(), ":1");
}

#[test]
fn a_pop_is_refused_only_when_its_own_rule_no_longer_allows_it() {
    let (server, mut gate) = start();
    let mut worker = blocked(&server, &gate, &["BLPOP free:l 0", "BLPOP free:l 0"]);
    gate.setup = setup(&RULES.replace("missing: pass", "missing: pass_until_fenced"));
    gate.reload();
    server.client().ask("RPUSH free:l a");
    assert_eq!(worker.reply(), "[free:l a]");
    wait_for_blocked(&server, 1);
    Client::holder(&gate, 1).ask("RPUSH free:l b");
    assert_contains(&worker.reply(), &["-FENCED missing token"]);
    assert_eq!(server.client().ask("LLEN free:l"), ":1");
}

#[test]
fn a_stop_closes_a_workers_connection_without_an_error() {
    let (server, mut gate) = start();
    let mut worker = blocked(&server, &gate, &["BLPOP free:l 0"]);
    assert_eq!(gate.stop(), Some(0));
    assert_eq!(worker.reply(), "END");
}
