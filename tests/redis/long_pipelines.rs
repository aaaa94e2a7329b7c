//! Pipelines of many thousand commands: their round trips, their memory, and new holders in their middle.

use std::io::Write;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crate::harness::backends::python_with;
use crate::harness::gate::{Gate, Setup};
use crate::harness::redis::{
    Client, RULES, Server, assert_contains, setup, start, start_with, until, waiting, written,
};
use crate::harness::round_trips::RoundTrips;

/// The rule that `init` writes.
const ALL_KEYS: &str = "\n      - { name: job, match: {}, resource: job, token: { connection: true } }\n";
const VALUE_BYTES: usize = 10_000;

fn commands(count: usize, command: impl Fn(usize) -> String) -> Vec<u8> {
    let written = |n| written(&command(n).split(' ').map(str::as_bytes).collect::<Vec<_>>());
    (0..count).flat_map(written).collect()
}

/// Pairs of a large reply and a large write. A few hundred fill the sockets in both directions.
fn pairs(server: &Server, count: usize) -> Vec<u8> {
    let value = "v".repeat(VALUE_BYTES);
    server.client().ask(&format!("SET large {value}"));
    commands(2 * count, |n| match n % 2 {
        0 => "GET large".into(),
        _ => format!("RPUSH list {value}"),
    })
}

/// A holder that has not read a reply which is larger than all buffers. So its next commands stay at the gate.
fn stalled(server: &Server, gate: &Gate) -> Client {
    server.client().ask("SETRANGE huge 16000000 v");
    let mut client = Client::holder(gate, 5);
    client.send("GET huge");
    client.sender().peek(&mut [0]).unwrap();
    thread::sleep(Duration::from_millis(300));
    client
}

fn pushed(server: &Server) -> usize {
    server.client().ask("LLEN list")[1..].parse().unwrap()
}

fn with_budget(size: &str) -> Setup {
    setup(ALL_KEYS).top(&format!("max_pipeline_bytes: {size}"))
}

/// Runs a pipeline of redis-py with 4,000 pairs, and an `INCR` before them.
fn redis_py(gate: &Gate) -> String {
    let script = "
import sys, redis
pipeline = redis.Redis(port=int(sys.argv[1]), client_name='fencing-token=5').pipeline(transaction=False)
pipeline.incr('runs').set('large', 'v' * 10_000).setrange('huge', 16_000_000, 'v').get('huge')
for n in range(4000):
    pipeline.get('large').set('other', 'w' * 10_000)
try:
    print(len(pipeline.execute()))
except redis.ResponseError as error:
    print(str(error)[-300:])
";
    let mut python = Command::new(python_with(&["redis"]));
    let output = python
        .args(["-c", script, &gate.port.to_string()])
        .output()
        .unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
fn redis_py_sends_its_whole_pipeline_before_it_reads() {
    let (server, gate) = start_with(setup(ALL_KEYS));
    assert_eq!(redis_py(&gate), "8004\n");
    assert_eq!(server.client().ask("GET runs"), "1");
}

#[test]
fn past_the_budget_redis_py_gets_an_error_and_repeats_nothing() {
    let (server, gate) = start_with(with_budget("2MiB"));
    assert_contains(
        &redis_py(&gate),
        &["FENCED overloaded", "max_pipeline_bytes (2MiB)"],
    );
    assert_eq!(server.client().ask("GET runs"), "1");
    gate.wait_for_log("have filled max_pipeline_bytes");
}

#[test]
fn the_connection_that_holds_most_ends_and_each_of_its_replies_is_true() {
    let (server, gate) = start_with(with_budget("48MiB"));
    let (mut larger, mut smaller) = (stalled(&server, &gate), stalled(&server, &gate));
    larger.send_bytes(&pairs(&server, 4500));
    smaller.send_bytes(&pairs(&server, 3000));
    let done = |replies: &[String]| replies.iter().filter(|reply| reply.starts_with(':')).count();
    assert_eq!(done(&smaller.replies(6001)), 3000);

    let replies = larger.replies(9001);
    let first_error = replies.iter().position(|reply| reply.starts_with('-')).unwrap();
    assert!(
        replies[first_error..]
            .iter()
            .all(|reply| reply.starts_with("-FENCED overloaded"))
    );
    assert_eq!(larger.reply(), "END");
    assert_eq!(pushed(&server), 3000 + done(&replies));
}

#[test]
fn the_end_of_a_pipeline_gets_its_errors_although_it_comes_after_the_earlier_ones_were_read() {
    let (server, gate) = start_with(with_budget("1MiB"));
    let has_all_errors = || {
        let mut client = stalled(&server, &gate);
        let (mut sender, is_read) = (client.sender(), AtomicBool::new(false));
        client.send_bytes(&pairs(&server, 4500));
        let late = thread::scope(|scope| {
            let sending = scope.spawn(|| {
                let mut late = 0;
                while !is_read.load(Ordering::Relaxed) && sender.write_all(b"INCR late\r\n").is_ok() {
                    thread::sleep(Duration::from_millis(20));
                    late += 1;
                }
                late
            });
            client.replies(9001);
            thread::sleep(Duration::from_millis(200));
            is_read.store(true, Ordering::Relaxed);
            sending.join().unwrap()
        });
        let errors = client.replies(late);
        errors.iter().all(|reply| reply.contains("overloaded")) && client.reply() == "END"
    };
    // On a busy machine, one of the pauses can be too long.
    assert!((0..5).any(|_| has_all_errors()));
}

#[test]
fn a_client_that_never_reads_loses_its_connection_past_the_budget() {
    let (server, gate) = start_with(with_budget("1MiB"));
    let (mut client, bytes) = (Client::holder(&gate, 5).sender(), pairs(&server, 100));
    until(|| client.write_all(&bytes).is_err());
    assert_eq!(Client::holder(&gate, 6).ask("SET a b"), "+OK");
}

#[test]
fn a_client_that_reads_while_it_sends_needs_no_budget() {
    let (server, gate) = start_with(with_budget("1MiB"));
    let mut client = Client::holder(&gate, 5);
    let (bytes, mut sender) = (pairs(&server, 3000), client.sender());
    let sending = thread::spawn(move || sender.write_all(&bytes).unwrap());
    for _ in 0..6 {
        thread::sleep(Duration::from_millis(100));
        client.replies(1000);
    }
    sending.join().unwrap();
    assert_eq!(pushed(&server), 3000);
}

#[test]
fn commands_in_the_backlog_hold_up_no_new_holder_and_never_reach_the_server() {
    let (server, gate) = start_with(setup(ALL_KEYS));
    let mut old = Client::holder(&gate, 5);
    old.send_bytes(&pairs(&server, 4000));
    assert_eq!(Client::holder(&gate, 6).ask("DEL list"), ":1");
    old.send("QUIT");
    while old.line() != "END" {}
    assert_eq!(pushed(&server), 0);
}

#[test]
fn a_reload_lets_a_pipeline_that_is_not_read_finish() {
    let (server, gate) = start_with(setup(ALL_KEYS));
    let mut client = Client::holder(&gate, 5);
    let bytes = pairs(&server, 2000);
    client.send_bytes(&bytes);
    gate.reload();
    client.send_bytes(&bytes);
    assert_eq!(client.replies(8000).last().unwrap(), ":4000");
}

#[test]
fn a_new_holder_in_the_middle_splits_a_pipeline_exactly() {
    for token in 1..=2 {
        let (server, gate) = start_with(setup(ALL_KEYS));
        let mut old = Client::holder(&gate, token);
        let mut new = Client::holder(&gate, token);
        assert_eq!(old.ask("RPUSH list first"), ":1");
        assert_eq!(new.ask("SET a b"), "+OK");
        // The server's socket fills, so that runs of commands wait at the gate, and one is sent in part.
        server.pause();
        let (count, value) = (10_000, "v".repeat(100 * token as usize + 1000));
        let (bytes, mut sender) = (commands(count, |_| format!("RPUSH list {value}")), old.sender());
        let sending = thread::spawn(move || sender.write_all(&bytes));
        until(|| gate.decided("job", "admitted") > 2000.0);
        assert_eq!(new.ask(&format!("FENCE {}", token + 1)), "+OK");
        new.send("RPUSH list new");
        until(|| waiting(&gate) == 1);
        server.go_on();

        let replies: Vec<String> = (0..count)
            .map(|_| old.reply())
            .take_while(|reply| reply != "END")
            .collect();
        let done = replies.iter().take_while(|reply| reply.starts_with(':')).count();
        assert!(
            done < count
                && replies[done..]
                    .iter()
                    .all(|reply| reply.starts_with("-FENCED stale"))
        );
        assert_eq!(new.reply(), format!(":{}", done + 2));
        assert_eq!(pushed(&server), done + 2);
        drop(old);
        let _may_be_cut = sending.join().unwrap();
    }
}

#[test]
fn replies_of_all_sizes_keep_their_order_in_a_long_pipeline() {
    let (server, gate) = start_with(setup(ALL_KEYS));
    server.client().ask("RPUSH list a b");
    let mut client = Client::holder(&gate, 5);
    let cases = [
        ("SET a 1", "+OK"),
        ("INCR list", "-WRONGTYPE"),
        ("LPOP other 2", "nil"),
        ("SPOP set 2", "[]"),
        ("GET a", "1"),
        ("LRANGE list 0 -1", "[a b]"),
    ];
    let case = |n: usize| cases[if n % 500 < 300 { n % 4 } else { 4 + n % 2 }];
    client.send_bytes(&commands(5000, |n| case(n).0.into()));
    for (n, reply) in client.replies(5000).iter().enumerate() {
        assert!(reply.starts_with(case(n).1), "{n}: {reply}");
    }
    until(|| gate.metric("fencegate_in_flight", &[]) == 0.0);
}

#[test]
fn ten_thousand_commands_take_few_round_trips() {
    let server = Server::start();
    let trips = RoundTrips::to(server.port);
    for (rules, command, expected) in [(ALL_KEYS, "SET", 1), (RULES, "SET", 1), (RULES, "GETRANGE", 2)] {
        let gate = setup(rules).start(trips.port);
        let bytes = commands(10_000, |n| match command {
            "SET" => format!("SET orders:{} a", n % 7),
            _ => format!("GETRANGE orders:{} 0 1", n % 7),
        });
        // A busy machine needs several tries, and each gets a new connection.
        let mut clients: Vec<Client> = (0..10).map(|_| Client::holder(&gate, 5)).collect();
        for client in &mut clients {
            client.send_bytes(&commands(7, |n| format!("SET orders:{n} a")));
            client.replies(7);
        }
        trips.assert_at_most(expected, command, || {
            let mut client = clients.pop().unwrap();
            client.send_bytes(&bytes);
            assert!(client.replies(10_000).iter().all(|reply| !reply.starts_with('-')));
        });
    }
}

#[test]
fn a_long_transaction_takes_two_round_trips() {
    let server = Server::start();
    let trips = RoundTrips::to(server.port);
    let gate = setup(ALL_KEYS).start(trips.port);
    let mut client = Client::holder(&gate, 5);
    assert_eq!(client.ask("SET a b"), "+OK");
    let sets = commands(3000, |n| format!("SET key:{n} a"));
    trips.assert_at_most(2, "a transaction", || {
        client.send_bytes(&[&b"MULTI\r\n"[..], &sets, b"EXEC\r\n"].concat());
        assert!(
            client
                .replies(3002)
                .iter()
                .all(|reply| reply.starts_with(['+', '[']))
        );
    });
}

#[test]
fn a_command_with_keys_beyond_16_mib_passes_if_no_rule_needs_them() {
    let (keys, value) = (
        (0..100_000).map(|n| format!("orders:1:{n}")).collect::<Vec<_>>(),
        [b'v'; 200],
    );
    let pairs = keys.iter().flat_map(|key| [key.as_bytes(), &value]);
    let mset = written(&[&b"MSET"[..]].into_iter().chain(pairs).collect::<Vec<_>>());
    let send = |gate: &Gate, token| {
        let mut client = Client::holder(gate, token);
        client.send_bytes(&mset);
        client.reply()
    };
    let (server, gate) = start_with(setup(ALL_KEYS));
    assert_eq!(send(&gate, 5), "+OK");
    assert_eq!(server.client().ask("DBSIZE"), ":100000");
    assert_contains(&send(&gate, 4), &["FENCED stale token 4 < 5"]);

    let (_server, gate) = start();
    assert_contains(&send(&gate, 5), &["16 MiB", "a rule needs them"]);
}
