//! The memory of commands that the gate holds until their last key has come, and of large transactions.

use std::thread;
use std::time::Duration;

use crate::harness::gate::{Gate, wait_until};
use crate::harness::redis::{Client, RULES, Server, assert_contains, setup, start_with, written};

const MIB: usize = 1024 * 1024;

fn with_budget(size: &str) -> (Server, Gate) {
    start_with(setup(RULES).top(&format!("max_pipeline_bytes: {size}")))
}

/// Its last key stands behind so many bytes.
fn mset(len: usize) -> Vec<u8> {
    written(&[b"MSET", b"orders:1", &vec![b'v'; len], b"orders:2", b"last"])
}

/// A holder that has sent all of a command but its last key.
fn unfinished(gate: &Gate, command: &[u8]) -> Client {
    let mut client = Client::holder(gate, 5);
    client.send_bytes(&command[..command.len() - REST_BYTES]);
    client
}

const REST_BYTES: usize = 20;

#[test]
fn forty_large_commands_succeed_within_the_budget() {
    let (_server, gate) = with_budget("64MiB");
    let (command, before) = (mset(15 * MIB), gate.memory_kib("VmHWM"));
    thread::scope(|scope| {
        for _ in 0..40 {
            scope.spawn(|| {
                let mut client = unfinished(&gate, &command);
                client
                    .sender()
                    .set_read_timeout(Some(Duration::from_secs(120)))
                    .unwrap();
                thread::sleep(Duration::from_millis(200));
                client.send_bytes(&command[command.len() - REST_BYTES..]);
                assert_eq!(client.reply(), "+OK");
            });
        }
    });
    let growth = gate.growth_kib("VmHWM", before) / 1024;
    assert!(growth < 200, "the gate has grown by {growth} MiB");
}

#[test]
fn commands_and_transactions_that_are_larger_than_the_budget_take_turns() {
    let (_server, gate) = with_budget("1MiB");
    let writes = (0..6000).flat_map(|id| written(&[b"SET", format!("orders:{id}").as_bytes(), b"v"]));
    let transaction = [
        written(&[b"MULTI"]),
        writes.collect(),
        mset(MIB),
        written(&[b"DISCARD"]),
    ]
    .concat();
    let pipeline = [mset(2 * MIB).repeat(3), transaction, mset(2 * MIB)].concat();
    thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                let mut client = Client::holder(&gate, 5);
                client.send_bytes(&pipeline);
                let replies = client.replies(6007);
                assert_eq!(replies.iter().find(|reply| !reply.starts_with('+')), None);
            });
        }
    });
}

#[test]
fn a_large_command_goes_on_while_an_earlier_reply_is_unread() {
    let (server, gate) = with_budget("1MiB");
    let (command, mut client) = (mset(15 * MIB), Client::holder(&gate, 5));
    client.send_bytes(&command);
    assert_eq!(client.reply(), "+OK");
    // So the reply comes in the middle of the command.
    assert_eq!(server.client().ask("CLIENT PAUSE 1000"), "+OK");
    client.send_bytes(&[b"GET orders:1\r\n", &command[..MIB]].concat());
    thread::sleep(Duration::from_secs(2));
    client.send_bytes(&command[MIB..]);
    assert!(client.reply().len() >= 15 * MIB);
    assert_eq!(client.reply(), "+OK");
}

#[test]
fn a_stalled_client_loses_its_memory_only_when_others_need_it() {
    let (server, gate) = with_budget("1MiB");
    let command = mset(4 * MIB);
    let mut slow = unfinished(&gate, &command);
    thread::sleep(Duration::from_secs(4));
    slow.send_bytes(&command[command.len() - REST_BYTES..]);
    assert_eq!(slow.reply(), "+OK");

    let mut stalled = unfinished(&gate, &mset(12 * MIB));
    assert_eq!(slow.ask("SET orders:1 small"), "+OK");
    slow.send_bytes(&command);
    assert_eq!(slow.reply(), "+OK");
    assert_contains(
        &stalled.reply(),
        &["-FENCED overloaded", "max_pipeline_bytes (1MiB)"],
    );
    assert_eq!(stalled.reply(), "END");
    assert_eq!(server.client().ask("STRLEN orders:1"), format!(":{}", 4 * MIB));
}

/// A holder in a transaction that has more resources than a budget of 1 MiB has room for.
fn in_large_transaction(gate: &Gate) -> Client {
    let mut client = Client::holder(gate, 5);
    let writes = (0..9000).flat_map(|id| written(&[b"SET", format!("orders:{id}").as_bytes(), b"v"]));
    client.send_bytes(&[written(&[b"MULTI"]), writes.collect()].concat());
    assert_eq!(client.replies(9001)[9000], "+QUEUED");
    client
}

#[test]
fn a_client_that_waits_for_a_slow_server_has_not_stalled() {
    let (server, gate) = with_budget("1MiB");
    let mut other = Client::holder(&gate, 5);
    assert_eq!(other.ask("MSET orders:1 v orders:2 v"), "+OK");
    let mut waiting = in_large_transaction(&gate);
    server.pause();
    waiting.send("SET orders:1 more");
    thread::scope(|scope| {
        scope.spawn(|| other.send_bytes(&mset(4 * MIB)));
        thread::sleep(Duration::from_secs(4));
        server.go_on();
        assert_eq!([waiting.reply(), waiting.ask("DISCARD")], ["+QUEUED", "+OK"]);
    });
    assert_eq!(other.reply(), "+OK");
}

#[test]
fn a_client_that_keeps_sending_to_the_same_resources_has_not_stalled() {
    let (_server, gate) = with_budget("1MiB");
    let mut other = Client::holder(&gate, 5);
    let mut busy = in_large_transaction(&gate);
    let write = written(&[b"SET", b"orders:1", &[b'v'; 32 * 1024]]);
    thread::scope(|scope| {
        scope.spawn(|| other.send_bytes(&mset(4 * MIB)));
        for _ in 0..200 {
            busy.send_bytes(&write);
            assert_eq!(busy.reply(), "+QUEUED");
            thread::sleep(Duration::from_millis(20));
        }
        assert_eq!(busy.ask("DISCARD"), "+OK");
    });
    assert_eq!(other.reply(), "+OK");
}

#[test]
fn a_few_bytes_now_and_then_keep_no_memory() {
    let (_server, gate) = with_budget("1MiB");
    let mut other = Client::holder(&gate, 5);
    let mut slow = in_large_transaction(&gate);
    thread::scope(|scope| {
        scope.spawn(|| other.send_bytes(&mset(4 * MIB)));
        wait_until("the end of the slow client", || {
            slow.ask("SET orders:1 more") != "+QUEUED"
        });
    });
    assert_eq!(other.reply(), "+OK");
}

#[test]
fn a_large_transaction_that_stays_open_loses_its_memory_too() {
    let (_server, gate) = with_budget("1MiB");
    let mut stalled = in_large_transaction(&gate);
    let mut other = Client::holder(&gate, 5);
    other.send_bytes(&mset(4 * MIB));
    assert_eq!(other.reply(), "+OK");
    assert_eq!(stalled.reply(), "END");
}

#[test]
fn a_pop_that_blocks_behind_a_large_command_keeps_no_memory() {
    let (_server, gate) = with_budget("1MiB");
    let mut worker = Client::holder(&gate, 5);
    worker.send_bytes(
        &[
            mset(4 * MIB),
            written(&[b"BLPOP", b"orders:3", b"0"]),
            b"PING\r\n".to_vec(),
        ]
        .concat(),
    );
    assert_eq!(worker.reply(), "+OK");
    let mut other = Client::holder(&gate, 5);
    other.send_bytes(&mset(4 * MIB));
    assert_eq!([other.reply(), other.ask("RPUSH orders:3 job")], ["+OK", ":1"]);
    assert_eq!(worker.replies(2), ["[orders:3 job]", "+PONG"]);
}
