//! Transactions that the gate sends without a wait for the replies to `MULTI` and `EXEC`.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use crate::harness::gate::Gate;
use crate::harness::ports::incoming;
use crate::harness::redis::{
    Client, RULES, Server, assert_contains, setup, start_with, until, waiting, written,
};
use crate::redis::transactions::{ORDERS, run};

const ALL_RIGHTS: &str = "ACL SETUSER app on nopass ~* +@all -getdel";

/// A connection on which the server has accepted a `MULTI`.
fn after_a_transaction(server: &Server, port: u16) -> Client {
    assert_eq!(server.client().ask(ALL_RIGHTS), "+OK");
    let mut client = Client::of(port);
    assert_eq!(run(&mut client, "AUTH app x; MULTI; EXEC"), "+OK; +OK; []");
    client
}

#[test]
fn a_pipeline_of_transactions_gets_the_replies_of_redis_itself() {
    let (server, gate) = start_with(setup(RULES));
    let twin = Server::start();
    let mut clients =
        [(&server, gate.port), (&twin, twin.port)].map(|(at, port)| after_a_transaction(at, port));
    clients[0].ask("FENCE 5");
    let whole = "MULTI; INCR orders:1; GET orders:1; EXEC";
    for odd in [
        "MULTI; INCR orders:1; SET orders:1; EXEC",
        "MULTI; INCR orders:1; GETDEL orders:1; EXEC",
        "MULTI; INCR orders:1; LPUSH orders:1 a; PING; EXEC",
        "MULTI; INCR orders:1; WATCH orders:1; EXEC",
        "MULTI; INCR orders:1; MULTI; EXEC",
        "MULTI; INCR orders:1; DISCARD; EXEC",
        "MULTI; INCR orders:1; EXEC now",
        "MULTI; BLPOP orders:2 0; INCR orders:1; EXEC",
        "MULTI now; INCR orders:1; EXEC",
        "WATCH orders:1; INCR orders:1; MULTI; INCR orders:1; EXEC",
        "WATCH orders:1; MULTI; INCR orders:1; EXEC; INCR orders:1",
        "MULTI; SELECT 1; EXEC; MULTI; EXEC",
    ] {
        let commands = [whole, odd, whole, odd, whole].join("; ");
        let [through_gate, direct] = clients.each_mut().map(|client| run(client, &commands));
        assert_eq!(through_gate, direct, "{odd}");
    }
}

#[test]
fn a_refused_order_leaves_its_neighbours_their_replies() {
    let (server, gate) = start_with(setup(ORDERS));
    gate.raise("orders/2", 9);
    let client = &mut after_a_transaction(&server, gate.port);
    let order = |id| format!("MULTI; FENCE 5; INCR orders:1; FENCE 5; INCR orders:{id}; EXEC");
    let replies = run(client, &[3, 2, 4].map(order).join("; "));
    let replies: Vec<&str> = replies.split("; ").collect();
    assert_contains(replies[11], &["-EXECABORT", "stale token 5 < 9"]);
    assert_eq!([replies[5], replies[17]], ["[+OK :1 +OK :1]", "[+OK :2 +OK :1]"]);
}

#[test]
fn no_write_is_unfenced_if_the_server_begins_to_refuse_multi() {
    let (server, gate) = start_with(setup(ORDERS));
    gate.raise("orders/taken", 9);
    // The first write to a resource has two possible replies. The next test has that case.
    let first = run(&mut Client::of(gate.port), "MULTI; FENCE 5; DEL orders:1; EXEC");
    assert_contains(&first, &["[+OK :0]"]);
    let not_sent = "-ERR the server has refused MULTI";
    for (commands, last, value) in [
        // Redis itself runs such a command too. Its token was compared.
        ("INCR orders:1; EXEC", ":1; -ERR EXEC without MULTI", "1"),
        ("INCR orders:1", not_sent, "nil"),
        ("INCR orders:1; INCR orders:taken; EXEC", "-EXECABORT", "nil"),
        ("INCR orders:1; BLPOP orders:2 0; EXEC", not_sent, "nil"),
    ] {
        let client = &mut after_a_transaction(&server, gate.port);
        assert_eq!(server.client().ask("ACL SETUSER app -multi"), "+OK");
        assert_contains(
            &run(client, &format!("MULTI; FENCE 5; {commands}")),
            &["-NOPERM", last],
        );
        assert_eq!(server.client().ask("GETDEL orders:1"), value, "{commands}");
        let again = run(client, "MULTI; FENCE 5; INCR orders:1; EXEC");
        assert_contains(&again, &["-NOPERM", "-FENCED missing token"]);
    }
}

/// Just after a resource's first raise, a write may get no flight at once. Then the gate doesn't send it.
#[test]
fn the_reply_to_a_first_write_behind_a_refused_multi_says_whether_it_has_run() {
    let (server, gate) = start_with(setup(ORDERS));
    let client = &mut after_a_transaction(&server, gate.port);
    assert_eq!(server.client().ask("ACL SETUSER app -multi"), "+OK");
    let replies = run(client, "MULTI; FENCE 5; INCR orders:1; EXEC");
    let reply = match &server.client().ask("GET orders:1")[..] {
        "nil" => "+QUEUED; -ERR the server has refused MULTI",
        _ => "+QUEUED; :1; -ERR EXEC without MULTI",
    };
    assert_contains(&replies, &["-NOPERM", reply]);
    let older = run(&mut Client::of(gate.port), "MULTI; FENCE 4; INCR orders:1; EXEC");
    assert_contains(&older, &["stale token 4 < 5"]);
}

#[test]
fn a_new_holder_waits_for_a_write_that_runs_because_multi_is_refused() {
    let (server, gate) = start_with(setup(ORDERS));
    let (old, new) = (
        &mut after_a_transaction(&server, gate.port),
        &mut Client::of(gate.port),
    );
    run(old, "MULTI; FENCE 5; SET orders:1 a; EXEC");
    run(new, "MULTI; FENCE 6; GET orders:1");
    assert_eq!(server.client().ask("ACL SETUSER app -multi"), "+OK");
    server.pause();
    old.send_all(&["MULTI", "FENCE 5", "SET orders:1 b", "EXEC"]);
    until(|| in_flight(&gate) == 2.0);
    new.send("EXEC");
    until(|| waiting(&gate) == 1);
    server.go_on();
    assert_eq!(new.reply(), "[+OK b]");
}

fn in_flight(gate: &Gate) -> f64 {
    gate.metric("fencegate_in_flight_writes", &[])
}

#[test]
fn a_raise_takes_whole_transactions_out_of_a_pipeline_that_waits_in_the_gate() {
    const PAIRS: usize = 100;
    let (server, gate) = start_with(setup(ORDERS));
    let (old, new) = (&mut Client::of(gate.port), &mut Client::of(gate.port));
    let small = "MULTI; FENCE 5; INCR orders:1:a; INCR orders:1:b; EXEC";
    let pair = format!(
        "{small}; MULTI; FENCE 5; SET orders:2 {}; EXEC",
        "v".repeat(100_000)
    );
    run(old, &pair);
    run(new, "MULTI; FENCE 6; MGET orders:1:a orders:1:b");
    let command = |command: &str| written(&command.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    let bytes = pair
        .split("; ")
        .flat_map(command)
        .collect::<Vec<u8>>()
        .repeat(PAIRS);
    server.pause();
    old.give_up_sending_after(Duration::from_secs(1));
    let mut rest = &bytes[..];
    while let Ok(len @ 1..) = old.try_send(rest) {
        rest = &rest[len..];
    }
    new.send("EXEC");
    until(|| waiting(&gate) == 1);
    server.go_on();
    old.give_up_sending_after(Duration::from_secs(60));
    old.send_bytes(rest);
    let mut done = 1;
    for _ in 0..PAIRS {
        let replies = old.replies(9);
        match replies[4].starts_with('[') {
            true => done += 1,
            false => assert_contains(&replies[4], &["stale token 5 < 6"]),
        }
        assert_eq!(replies[8], "[+OK +OK]");
    }
    assert!(done <= PAIRS);
    assert_eq!(new.reply(), format!("[+OK [{done} {done}]]"));
    assert_eq!(
        server.client().ask("MGET orders:1:a orders:1:b"),
        format!("[{done} {done}]")
    );
}

/// A stub before a real Redis that sends `PING` for each `EXEC`, and gives this error for its `QUEUED`. So the server
/// keeps the transaction, as old versions do. Nothing follows an error without a line end.
fn refusing_exec(server: &Server, error: &'static str) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (own, port) = (listener.local_addr().unwrap().port(), server.port);
    let pass = |from: TcpStream, mut to: TcpStream, mut change: Box<dyn FnMut(Vec<u8>) -> Vec<u8> + Send>| {
        std::thread::spawn(move || {
            let mut lines = BufReader::new(from).split(b'\n').map_while(Result::ok);
            lines.try_for_each(|line| to.write_all(&change([&line, &b"\n"[..]].concat())))
        })
    };
    let callers = incoming(listener);
    std::thread::spawn(move || {
        for gate in callers {
            let server = TcpStream::connect(("127.0.0.1", port)).unwrap();
            let requests = |line: Vec<u8>| {
                if line == b"EXEC\r\n" {
                    b"PING\r\n".into()
                } else {
                    line
                }
            };
            let mut queued = 0;
            let replies = move |line: Vec<u8>| {
                queued += usize::from(line == b"+QUEUED\r\n");
                if line == b"+QUEUED\r\n" && queued == 2 {
                    error.into()
                } else if queued >= 2 && !error.ends_with('\n') {
                    Vec::new()
                } else {
                    line
                }
            };
            pass(
                gate.try_clone().unwrap(),
                server.try_clone().unwrap(),
                Box::new(requests),
            );
            pass(server, gate, Box::new(replies));
        }
    });
    own
}

#[test]
fn a_transaction_that_a_stub_may_have_kept_is_discarded_or_in_doubt() {
    let server = Server::start();
    let gate = setup(ORDERS).start(refusing_exec(&server, "-LOADING wait\r\n"));
    let order = "MULTI; FENCE 5; INCR orders:1; EXEC";
    let client = &mut Client::of(gate.port);
    assert!(run(client, order).ends_with("-LOADING wait"));
    assert_eq!(client.ask("GET orders:1"), "nil");
    let replies = run(&mut Client::of(gate.port), &[order; 2].join("; "));
    assert!(
        replies.ends_with("END") && !replies.contains("LOADING"),
        "{replies}"
    );
    gate.wait_for_log("may still have its transaction");
}

#[test]
fn the_gate_does_not_wait_for_the_end_of_a_stubs_long_error_for_exec() {
    let server = Server::start();
    let without_end = "-LOADING Redis is loading the dataset in memory, and";
    let gate = setup(ORDERS).start(refusing_exec(&server, without_end));
    let orders = ["MULTI; FENCE 5; INCR orders:1; EXEC"; 2].join("; ");
    assert!(run(&mut Client::of(gate.port), &orders).ends_with("END"));
    gate.wait_for_log("may still have its transaction");
}
