//! A client that reads slowly is not idle, and the log has each cut.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use socket2::SockRef;

use crate::harness::gate::TIMEOUT;
use crate::harness::redis::{Client, RULES, setup, start, start_with, until};

#[test]
fn a_slow_reader_is_not_idle_and_an_idle_client_is_logged() {
    const PIECE: usize = 16 << 10;
    const PIECES: usize = 64;
    let (server, gate) = start_with(setup(RULES).listener("limits: { idle_timeout: 2s }"));
    // With its length and its line ends, the reply fills the pieces.
    let value = "v".repeat(PIECES * PIECE - "$1048564\r\n\r\n".len());
    server.client().ask(&format!("SET large {value}"));
    let mut client = TcpStream::connect(("127.0.0.1", gate.port)).unwrap();
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    SockRef::from(&client).set_recv_buffer_size(4 * PIECE).unwrap();
    client.write_all(b"GET large\r\n").unwrap();
    for _ in 0..PIECES {
        std::thread::sleep(Duration::from_millis(50));
        client.read_exact(&mut [0; PIECE]).unwrap();
    }
    client.write_all(b"PING\r\n").unwrap();
    let mut rest = String::new();
    client.read_to_string(&mut rest).unwrap();
    assert_eq!(rest, "+PONG\r\n");
    gate.wait_for_log("limits.idle_timeout");
}

#[test]
fn a_client_that_is_cut_for_a_new_holder_is_logged() {
    let (server, gate) = start();
    server.client().ask("SETRANGE orders:1 30000000 v");
    let mut old = Client::holder(&gate, 5);
    old.send("GETSET orders:1 a");
    until(|| server.client().ask("STRLEN orders:1") == ":1");
    assert_eq!(Client::holder(&gate, 6).ask("SET orders:1 b"), "+OK");
    gate.wait_for_log("too slowly for a new holder");
}
