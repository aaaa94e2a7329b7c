//! A store that pauses reading keeps its connection, and one that acknowledges nothing loses it. Bytes that
//! wait in the gate's kernel never arrive after a new holder's (S6).

use std::io::{BufReader, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread::{self, sleep};
use std::time::Duration;

use rustls::{ServerConnection, StreamOwned};
use socket2::SockRef;

use crate::harness::backends::Namespace;
use crate::harness::etcd::Etcd;
use crate::harness::gate::sessions::{BY_TLV, Backend, Manners, assert_reset, session, tcp, wait_for_metric};
use crate::harness::gate::{
    Gate, OK, Pki, RULE, RawBackend, Setup, TIMEOUT, ask, pattern, put, read_head, read_rest, rule_with,
    wait_until,
};
use crate::harness::redis::{self, Client, Server, written};

/// More than all buffers on the way hold.
const LARGE: usize = 24 << 20;
/// More than a store's kernel takes at first, and less than the gate's kernel takes.
const MEDIUM: usize = 600 << 10;
/// Well above the `settle_after` of these tests.
const PAUSE: Duration = Duration::from_millis(2500);

/// Runs the test with the marks in a file, and at the same time with the marks in etcd.
fn with_both_stores(setup: &Setup, test: impl Fn(&dyn Fn(u16) -> Gate) + Sync) {
    let setup = setup.clone().settle_after("1s");
    thread::scope(|scope| {
        scope.spawn(|| test(&|port| setup.clone().start(port)));
        let etcd = Etcd::one();
        test(&|port| active(instance(&setup, &etcd, "60s", port)));
    });
}

fn instance(setup: &Setup, etcd: &Etcd, owner_ttl: &str, port: u16) -> Gate {
    let store = format!(
        "{{ kind: etcd, endpoints: {:?}, owner_ttl: {owner_ttl} }}",
        etcd.endpoints()
    );
    Setup {
        store,
        ..setup.clone()
    }
    .start(port)
}

fn active(gate: Gate) -> Gate {
    wait_until("the owner", || {
        ask("GET", "/readyz").send(gate.admin).status == 200
    });
    gate
}

/// Bytes that repeat with an odd period, so that a lost or doubled piece is noticed.
fn bytes_of(len: usize) -> Vec<u8> {
    const PERIOD: usize = 10_007;
    let mut bytes = pattern(PERIOD).repeat(len.div_ceil(PERIOD));
    bytes.truncate(len);
    bytes
}

/// Writes until every buffer on the way is full.
fn fill(client: &mut TcpStream) {
    client
        .set_write_timeout(Some(Duration::from_millis(300)))
        .unwrap();
    while client.write(&[b'o'; 64 << 10]).is_ok() {}
}

#[test]
fn http_upload_outlasts_two_pauses() {
    with_both_stores(&Setup::default(), |start| {
        let backend = RawBackend::start(|_, mut reader, mut writer| {
            let request = read_head(&mut reader).unwrap().unwrap();
            let mut body = vec![0; request.field("content-length").unwrap().parse().unwrap()];
            let (most, end) = body.split_at_mut(LARGE - MEDIUM);
            for part in [most, end] {
                sleep(PAUSE);
                reader.read_exact(part).unwrap();
            }
            assert!(body == bytes_of(LARGE));
            writer.write_all(OK).unwrap();
        });
        start(backend.port)
            .send(put("/a/x", 1).body(bytes_of(LARGE)))
            .assert_ok();
    });
}

#[test]
fn upload_with_tls_outlasts_a_pause() {
    let pki = Pki::new();
    let setup = Setup::default()
        .url("https://localhost:{port}")
        .upstream(&pki.upstream());
    with_both_stores(&setup.upstream("commit_point: first_byte"), |start| {
        let config = pki.server("server", false);
        let backend = RawBackend::start(move |_, _, socket| {
            let tls = ServerConnection::new(Arc::clone(&config)).unwrap();
            let mut reader = BufReader::new(StreamOwned::new(tls, socket));
            // The gate's probe at its start sends no request.
            if let Ok(Some(request)) = read_head(&mut reader) {
                sleep(PAUSE);
                assert!(read_rest(&mut reader, &request).unwrap() == bytes_of(2 * MEDIUM));
                reader.get_mut().write_all(OK).unwrap();
            }
        });
        start(backend.port)
            .send(put("/a/x", 1).body(bytes_of(2 * MEDIUM)))
            .assert_ok();
    });
}

#[test]
fn tcp_session_outlasts_a_pause_even_after_the_end_of_its_client() {
    with_both_stores(&tcp(BY_TLV), |start| {
        let backend = RawBackend::start(|_, mut reader, mut writer| {
            sleep(PAUSE);
            let mut bytes = Vec::new();
            reader.read_to_end(&mut bytes).unwrap();
            assert!(bytes == bytes_of(bytes.len()));
            write!(writer, "{}", bytes.len()).unwrap();
        });
        let gate = start(backend.port);
        thread::scope(|scope| {
            for len in [MEDIUM, LARGE] {
                let mut client = session(&gate, "a", 1, b"");
                scope.spawn(move || {
                    client.write_all(&bytes_of(len)).unwrap();
                    client.shutdown(Shutdown::Write).unwrap();
                    assert_eq!(std::io::read_to_string(client).unwrap(), len.to_string());
                });
            }
        });
    });
}

#[test]
fn redis_pipeline_outlasts_a_pause() {
    with_both_stores(&redis::setup(redis::RULES), |start| {
        let server = Server::start();
        let gate = start(server.port);
        let mut client = Client::holder(&gate, 1);
        assert_eq!(client.ask("SET orders:1 x"), "+OK");
        server.pause();
        thread::scope(|scope| {
            scope.spawn(|| {
                sleep(PAUSE);
                server.go_on();
            });
            client.send_bytes(&written(&[b"SET", b"orders:1", &[b'x'; 64 << 10]]).repeat(100));
        });
        assert_eq!(client.replies(100), ["+OK"; 100]);
    });
}

#[test]
fn store_that_acknowledges_nothing_is_given_up_and_gets_nothing_later() {
    Namespace::run(|namespace| {
        with_both_stores(&tcp(BY_TLV), |start| {
            let backend = Backend::start(Manners::default());
            let gate = start(backend.port);
            let mut old = session(&gate, "a", 1, b"old");
            backend.wait_for(0, b"old");
            namespace.drop_packets(&format!("tcp dport {}", backend.port));
            old.write_all(b"late").unwrap();
            assert_reset(&mut old);
            let sockets = std::fs::read_to_string("/proc/net/tcp").unwrap();
            let to_backend = format!("0100007F:{:04X}", backend.port);
            let mut peers = sockets.lines().filter_map(|line| line.split_whitespace().nth(2));
            assert!(
                peers.all(|peer| peer != to_backend),
                "the kernel still sends: {sockets}"
            );
        });
    });
}

#[test]
fn store_that_falls_silent_during_its_pause_is_given_up() {
    Namespace::run(|namespace| {
        with_both_stores(&tcp(BY_TLV), |start| {
            let backend = Backend::start(Manners {
                waits: true,
                ..Manners::default()
            });
            let gate = start(backend.port);
            let mut client = session(&gate, "a", 1, b"");
            fill(&mut client);
            namespace.drop_packets(&format!("tcp dport {}", backend.port));
            assert_reset(&mut client);
        });
    });
}

#[test]
fn session_in_doubt_leaves_no_bytes_in_the_kernel() {
    let (go_on, told) = signal();
    let (sender, received) = channel();
    let backend = RawBackend::start(move |_, mut reader, writer| {
        writer.shutdown(Shutdown::Write).unwrap();
        told.lock().unwrap().recv().unwrap();
        let mut bytes = Vec::new();
        let _may_be_reset = reader.read_to_end(&mut bytes);
        sender.send(bytes.len()).unwrap();
    });
    let gate = tcp(BY_TLV).settle_after("2s").start(backend.port);
    let mut client = session(&gate, "a", 1, b"");
    assert_eq!(client.read(&mut [0]).unwrap(), 0);
    client.write_all(&bytes_of(MEDIUM)).unwrap();
    client.shutdown(Shutdown::Write).unwrap();
    wait_for_metric(&gate, "fencegate_in_doubt_writes", &[], 1.0);
    gate.raise("a", 2);
    go_on.send(()).unwrap();
    assert!(received.recv_timeout(TIMEOUT).unwrap() < MEDIUM);
}

#[test]
fn end_of_a_store_that_has_not_got_everything_settles_nothing() {
    let (go_on, told) = signal();
    let backend = RawBackend::start(move |_, _, writer| {
        told.lock().unwrap().recv().unwrap();
        writer.shutdown(Shutdown::Write).unwrap();
        let _until_the_test_ends = told.lock().unwrap().recv();
    });
    let gate = tcp(BY_TLV).settle_after("10m").start(backend.port);
    let mut client = session(&gate, "a", 1, &bytes_of(MEDIUM));
    client.shutdown(Shutdown::Write).unwrap();
    sleep(Duration::from_millis(500));
    go_on.send(()).unwrap();
    assert_eq!(client.read(&mut [0]).unwrap(), 0);
    wait_for_metric(&gate, "fencegate_in_doubt_writes", &[], 1.0);
}

/// The store takes the old write slowly, so no timeout of the kernel would stop it.
#[test]
fn stopped_owner_leaves_no_committed_byte_in_its_kernel() {
    let (go_on, told) = signal();
    let (sender, received) = channel();
    let backend = RawBackend::start(move |_, mut reader, mut writer| {
        let request = read_head(&mut reader).unwrap().unwrap();
        if request.token == Some(2) {
            read_rest(&mut reader, &request).unwrap();
            return writer.write_all(OK).unwrap();
        }
        SockRef::from(&writer).set_recv_buffer_size(64 << 10).unwrap();
        sender.send(0).unwrap();
        let (mut len, mut piece) = (0, vec![0; 64 << 10]);
        while told
            .lock()
            .unwrap()
            .recv_timeout(Duration::from_millis(500))
            .is_err()
        {
            len += reader.read(&mut piece).unwrap();
        }
        writer.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
        while let Ok(read @ 1..) = reader.read(&mut piece) {
            len += read;
        }
        sender.send(len).unwrap();
    });
    let rules = rule_with(RULE, "drain_timeout: 15s");
    let (etcd, setup) = (Etcd::one(), Setup::rules(&rules).settle_after("2s"));
    // The end of a process would empty its kernel's buffers.
    let first = active(instance(&setup.clone().embedded(), &etcd, "3s", backend.port));
    let second = instance(&setup, &etcd, "3s", backend.port);
    let body_len = 3 * MEDIUM;
    let _old = put("/a/x", 1).body(bytes_of(body_len)).spawn(first.port);
    received.recv_timeout(TIMEOUT).unwrap();
    // The gate gives its kernel all that it wants to.
    sleep(Duration::from_millis(500));
    first.signal(libc::SIGSTOP);
    active(second).send(put("/a/x", 2)).assert_ok();
    go_on.send(()).unwrap();
    assert!(received.recv_timeout(TIMEOUT).unwrap() < body_len);
}

/// A signal from the test to its backend.
fn signal() -> (Sender<()>, Arc<Mutex<Receiver<()>>>) {
    let (sender, receiver) = channel();
    (sender, Arc::new(Mutex::new(receiver)))
}
