//! Pipelines that go on at the server after the gate has lost their connection, and that outlast `settle_after`.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use crate::harness::gate::Setup;
use crate::harness::ports::incoming;
use crate::harness::redis::{Client, RULES, Server, setup, until, written};
use crate::harness::round_trips::RoundTrips;

const MAY_NOT_KILL: &str = "user default on nopass ~* +@all -client +client|id +client|unblock";
/// It takes some milliseconds.
const SLOW: &[u8] = b"for i = 1, 1e6 do end return redis.call('RPUSH', KEYS[1], 'old')";

/// A proxy that ends the gate's side of a connection soon after a script. The server doesn't notice that: it still gets
/// all that the gate has sent, and then `RPUSH done`.
fn lossy_proxy(server: u16) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (port, callers) = (listener.local_addr().unwrap().port(), incoming(listener));
    thread::spawn(move || {
        for gate in callers {
            if let Ok(server) = TcpStream::connect(("127.0.0.1", server)) {
                thread::spawn(move || carry(gate, server));
            }
        }
    });
    port
}

fn carry(mut gate: TcpStream, mut server: TcpStream) -> io::Result<()> {
    let (mut from, mut to) = (server.try_clone()?, gate.try_clone()?);
    thread::spawn(move || io::copy(&mut from, &mut to).or_else(|_| io::copy(&mut from, &mut io::sink())));
    let mut bytes = vec![0; 1 << 20];
    loop {
        let len = gate.read(&mut bytes)?;
        if len == 0 {
            return server.shutdown(Shutdown::Both);
        }
        if bytes[..len].windows(SLOW.len()).any(|window| window == SLOW) {
            bytes.truncate(len);
            break;
        }
        server.write_all(&bytes[..len])?;
    }
    gate.set_read_timeout(Some(Duration::from_millis(300)))?;
    let _silent = gate.read_to_end(&mut bytes);
    gate.shutdown(Shutdown::Both)?;
    server.write_all(&[&bytes[..], b"DISCARD\r\nRPUSH done 1\r\n"].concat())
}

/// The old holder sends 200 such requests. The new holder's write must be the last one.
fn assert_no_late_write(server: &Server, setup: Setup, request: &[u8]) {
    assert_new_write_is_last(server, setup, &request.repeat(200));
}

fn assert_new_write_is_last(server: &Server, setup: Setup, pipeline: &[u8]) {
    let gate = setup.settle_after("200ms").start(lossy_proxy(server.port));
    let (mut old, mut new) = (Client::holder(&gate, 33), Client::holder(&gate, 34));
    assert_eq!(new.ask("SET orders:2 a"), "+OK");
    old.send_all(&["MULTI", "DEL orders:1", "EXEC"]);
    old.replies(3);
    old.send_bytes(pipeline);
    while old.reply() != "END" {}
    let mut place = String::new();
    while !place.starts_with(':') {
        place = new.ask("RPUSH orders:1 new");
        if place == "END" {
            // `drain_timeout` has ended the wait for the lost session.
            gate.wait_for_log("draining");
            new = Client::holder(&gate, 34);
        } else {
            assert!(
                place.starts_with(':') || place.starts_with("-FENCED draining"),
                "{place}"
            );
        }
    }
    until(|| server.client().ask("LLEN done") == ":1");
    assert_eq!(place, server.client().ask("LLEN orders:1"), "late writes");
    assert_eq!(
        server.client().ask("LREM orders:1 0 new"),
        ":1",
        "a refused write has landed"
    );
}

/// The server reads 16 KiB at once, so the size of the argument decides how many scripts it runs in one go.
fn script(key: &[u8], argument_bytes: usize) -> Vec<u8> {
    written(&[b"EVAL", SLOW, b"1", key, &vec![b'a'; argument_bytes]])
}

#[test]
fn no_script_follows_the_new_holder_if_the_gate_may_not_end_the_session() {
    assert_no_late_write(
        &Server::with(&[MAY_NOT_KILL]),
        setup(RULES),
        &script(b"orders:1", 3000),
    );
}

#[test]
fn no_transaction_follows_the_new_holder_without_proof() {
    let transaction = [
        written(&[b"MULTI"]),
        script(b"orders:1", 100),
        written(&[b"EXEC"]),
    ]
    .concat();
    assert_no_late_write(
        &Server::start(),
        setup(RULES).upstream("proof: false"),
        &transaction,
    );
}

#[test]
fn no_quick_write_behind_slow_unfenced_commands_follows_the_new_holder() {
    let unfenced = script(b"other", 3000);
    let pair = [unfenced, written(&[b"RPUSH", b"orders:1", b"old"])].concat();
    let setup = setup(RULES).listener("unmatched: { writes: pass }");
    assert_no_late_write(&Server::with(&[MAY_NOT_KILL]), setup, &pair);
}

/// The check for proof needs several responses, and each comes only after a script.
#[test]
fn no_script_follows_the_new_holder_if_the_server_is_too_busy_to_finish_the_check() {
    let lasting = b"local function now() local t = redis.call('TIME') return t[1] + t[2] / 1e6 end \
        local stop = now() + 2.5 for i = 1, 2e7 do if now() > stop then break end end \
        return redis.call('RPUSH', KEYS[1], 'old')";
    let lasting = written(&[b"EVAL", lasting, b"1", b"orders:1", &[b'a'; 16_500]]);
    let pipeline = [script(b"orders:1", 1), lasting.repeat(7)].concat();
    assert_new_write_is_last(&Server::start(), setup(RULES), &pipeline);
}

#[test]
fn only_a_session_that_the_gate_cannot_end_needs_a_round_trip_for_each_16_kb() {
    let pipeline = written(&[b"SET", b"orders:1", &[b'v'; 950]]).repeat(48);
    for (lines, most) in [(&[][..], 1), (&[MAY_NOT_KILL], 4)] {
        let server = Server::with(lines);
        let trips = RoundTrips::to(server.port);
        let gate = setup(RULES).start(trips.port);
        let mut client = Client::holder(&gate, 33);
        assert_eq!(client.ask("SET orders:1 a"), "+OK");
        trips.assert_at_most(most, "47 kB of writes", || {
            client.send_bytes(&pipeline);
            assert_eq!(client.replies(48), ["+OK"; 48]);
        });
    }
}

#[test]
fn such_a_session_takes_a_long_pipeline_with_large_commands_before_its_client_reads() {
    let server = Server::with(&[MAY_NOT_KILL]);
    let gate = setup(RULES).start(server.port);
    let pair = |len| {
        [
            written(&[b"SET", b"orders:1", &vec![b'v'; len]]),
            written(&[b"GET", b"orders:1"]),
        ]
        .concat()
    };
    let mut client = Client::holder(&gate, 33);
    client.send_bytes(&[pair(10), pair(20_000), pair(300_000)].concat().repeat(60));
    let lens: Vec<usize> = client.replies(360).iter().map(String::len).collect();
    assert_eq!(lens, [3, 10, 3, 20_000, 3, 300_000].repeat(60));
}
