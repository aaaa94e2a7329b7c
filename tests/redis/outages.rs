//! A client sees an outage as a lost connection. `tests/pools/restarts.py` has real workers.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::{fs, thread};

use super::queues::wait_for_blocked;
use crate::harness::etcd::Etcd;
use crate::harness::gate::{Gate, Setup};
use crate::harness::ports::free_port;
use crate::harness::redis::{self, Client, RULES, Server, assert_contains, start_with, until, written};

fn setup() -> Setup {
    redis::setup(RULES).top("shutdown_timeout: 10m")
}

fn begin_stop(gate: &Gate) {
    gate.signal(libc::SIGTERM);
    until(|| TcpStream::connect(("127.0.0.1", gate.port)).is_err());
}

#[test]
fn no_command_gets_an_error_while_redis_is_down_and_the_log_has_the_cause() {
    let port = free_port();
    let gate = setup().start(port);
    for command in [
        "PING",
        "SET orders:1 a",
        "AUTH secret",
        "HELLO 3",
        "MULTI",
        "SUBSCRIBE news",
        "BLPOP free:l 0",
    ] {
        let mut client = Client::of(gate.port);
        client.send_all(&["FENCE 5", command, "FENCE 5"]);
        assert_eq!(client.replies(2), ["+OK", "END"], "{command}");
    }
    gate.wait_for_log("upstream-unreachable");
    let _server = Server::at(port, &[]);
    assert_eq!(Client::holder(&gate, 5).ask("SET orders:1 a"), "+OK");
    let mut stale = Client::holder(&gate, 4);
    assert_contains(&stale.ask("SET orders:1 b"), &["-FENCED stale token"]);
    assert_eq!(stale.ask("PING"), "+PONG");
}

#[test]
fn a_redis_that_hangs_is_an_outage_and_a_wrong_password_of_the_gate_is_none() {
    let server = Server::with(&["requirepass secret"]);
    let file = server.folder.path().join("password");
    fs::write(&file, "wrong").unwrap();
    let credentials = format!(
        "credentials: {{ password_file: {}, allow: {{ cidr: [127.0.0.0/8] }} }}",
        file.display()
    );
    let gate = setup()
        .upstream(&credentials)
        .upstream("response_timeout: 2s")
        .start(server.port);
    assert_contains(&Client::of(gate.port).ask("AUTH any"), &["-FENCED", "WRONGPASS"]);
    server.pause();
    assert_eq!(Client::of(gate.port).ask("AUTH any"), "END");
}

#[test]
fn a_stub_that_is_still_loading_and_has_no_command_table_is_an_outage() {
    let stub = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = stub.local_addr().unwrap().port();
    let answer_all = |socket: TcpStream| {
        let lines = BufReader::new(&socket).lines().map_while(Result::ok);
        for _command in lines.filter(|line| line.starts_with('*')) {
            let _has_left = (&socket).write_all(b"-LOADING Redis is loading the dataset in memory\r\n");
        }
    };
    thread::spawn(move || {
        for socket in stub.incoming().flatten() {
            thread::spawn(move || answer_all(socket));
        }
    });
    let gate = setup().start(port);
    assert_eq!(Client::holder(&gate, 5).ask("SET orders:1 a"), "END");
}

#[test]
fn a_standby_answers_the_earlier_commands_and_runs_no_later_one() {
    let etcd = Etcd::one();
    let store = format!("{{ kind: etcd, endpoints: [{:?}] }}", etcd.endpoint(0));
    let shared = || Setup {
        store: store.clone(),
        ..setup()
    };
    let (server, active) = start_with(shared());
    until(|| Client::holder(&active, 5).ask("SET orders:1 a") == "+OK");
    let standby = shared().start(server.port);
    let mut client = Client::holder(&standby, 5);
    client.send_all(&["PING", "SET orders:1 b", "PING"]);
    assert_eq!(client.replies(2), ["+PONG", "END"]);
    standby.wait_for_log("not-owner");
    assert_eq!(server.client().ask("GET orders:1"), "a");
}

#[test]
fn the_wait_after_a_crash_is_an_outage_but_our_libraries_get_its_reason() {
    let impatient = redis::setup(&RULES.replace("10s", "50ms"));
    let (server, mut gate) = start_with(impatient.settle_after("10m").upstream("proof: false"));
    until(|| Client::holder(&gate, 5).ask("SET orders:1 a") == "+OK");
    gate.start_on_its_ports();
    assert_eq!(Client::holder(&gate, 6).ask("SET orders:1 b"), "END");
    for (fence, last) in [("FENCE 6", "END"), ("FENCE ENFORCED 6", "-FENCED draining")] {
        let mut client = Client::of(gate.port);
        client.send_all(&["MULTI", fence, "SET orders:1 b", "EXEC"]);
        let replies = client.replies(4);
        assert_eq!(replies[..3], ["+OK", "+QUEUED", "+QUEUED"]);
        assert_contains(&replies[3], &[last]);
    }
    assert_eq!(server.client().ask("GET orders:1"), "a");
}

#[test]
fn a_stop_waits_for_an_open_transaction() {
    let (server, mut gate) = start_with(setup());
    let mut client = Client::holder(&gate, 5);
    client.ask("MULTI");
    assert_eq!(client.ask("SET orders:1 a"), "+QUEUED");
    gate.begin_patient_stop();
    assert_contains(&client.ask("EXEC"), &["OK"]);
    assert!(gate.wait().success());
    assert_eq!(server.client().ask("GET orders:1"), "a");
}

#[test]
fn a_stop_disconnects_waiting_clients_and_waits_for_none() {
    let (server, mut gate) = start_with(setup().listener("unmatched: { writes: pass }"));
    let mut clients = Vec::new();
    for command in ["PING", "SUBSCRIBE quiet"] {
        clients.push_mut(Client::holder(&gate, 5)).ask(command);
    }
    for command in [
        "BLPOP orders:1 0",
        "BLPOP other 0",
        "XREAD BLOCK 0 STREAMS free:s $",
    ] {
        clients.push_mut(Client::holder(&gate, 5)).send(command);
    }
    clients.push_mut(Client::of(gate.port)).send("BLPOP free:l 0");
    wait_for_blocked(&server, 4);
    let mut not_reading = Client::of(gate.port);
    not_reading.ask("SUBSCRIBE loud");
    server
        .client()
        .ask(&format!("PUBLISH loud {}", "x".repeat(12 << 20)));
    assert_eq!(gate.stop(), Some(0));
    for mut client in clients {
        assert_eq!(client.reply(), "END");
    }
}

#[test]
fn a_stop_delivers_a_popped_element_to_a_client_that_reads_late_and_sends_on() {
    let (server, mut gate) = start_with(setup());
    let element = "x".repeat(500_000);
    server.client().ask(&format!("RPUSH orders:1 {element}"));
    let mut client = Client::holder(&gate, 5);
    client.send("LPOP orders:1");
    until(|| server.client().ask("LLEN orders:1") == ":0");
    begin_stop(&gate);
    // By now a gate that doesn't wait has closed its socket, so the next command causes a reset.
    thread::sleep(std::time::Duration::from_millis(700));
    client.send("PING");
    assert!(client.reply() == element);
    assert_eq!(gate.wait().code(), Some(0));
}

#[test]
fn a_stop_ends_an_endless_pipeline_and_answers_each_write_that_has_run() {
    let (server, mut gate) = start_with(setup());
    let mut socket = TcpStream::connect(("127.0.0.1", gate.port)).unwrap();
    let replies = BufReader::new(socket.try_clone().unwrap()).lines();
    let reader = thread::spawn(|| replies.map_while(Result::ok).last());
    socket.write_all(b"FENCE 5\r\n").unwrap();
    let commands = written(&[b"INCR", b"orders:1"]).repeat(100);
    thread::spawn(move || while socket.write_all(&commands).is_ok() {});
    until(|| server.client().ask("EXISTS orders:1") == ":1");
    assert_eq!(gate.stop(), Some(0));
    assert_eq!(
        reader.join().unwrap(),
        Some(server.client().ask("INCRBY orders:1 0"))
    );
}
