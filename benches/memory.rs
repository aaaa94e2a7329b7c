//! Measures the memory that the gate needs for a client that doesn't read, for each protocol: `cargo bench
//! --bench memory`. Needs redis-server.
//!
//! The result is the growth of the gate's resident memory between 100 and 1,000 such clients, divided by
//! their number. Each client behaves as badly as possible: it requests more than it reads, or sends more than
//! the backend reads. There are fewer HTTP/2 clients, because each of them has 128 streams. Words after `--`
//! select the cases whose names contain them, and `FENCEGATE_BINARY` selects another build.

#[allow(dead_code, reason = "this bench uses only a part of the module")]
#[path = "peers/process.rs"]
mod process;
mod streams;

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use process::{Process, free_port};
use streams::Behaviour;
use tempfile::TempDir;

const FEW: usize = 100;
const MANY: usize = 1000;

fn main() {
    let chosen: Vec<String> = std::env::args()
        .skip(1)
        .filter(|word| !word.starts_with('-'))
        .collect();
    println!("{:<28} {:>8}", "clients that don't read", "KiB each");
    for case in CASES {
        if chosen.is_empty() || chosen.iter().any(|word| case.name.contains(word.as_str())) {
            println!("{:<28} {:>8.0}", case.name, memory_per_client(case));
        }
    }
    for (name, behaviour, backend, token) in STREAMS {
        if chosen.is_empty() || chosen.iter().any(|word| name.contains(word.as_str())) {
            println!(
                "{name:<28} {:>8.0}",
                memory_per_http2_client(*behaviour, *backend, token)
            );
        }
    }
}

struct Case {
    name: &'static str,
    listener: &'static str,
    backend: Backend,
    /// Each client sends `first` once, and then `again` until the gate accepts no more.
    first: &'static str,
    again: &'static str,
}

#[derive(Clone, Copy, PartialEq)]
enum Backend {
    /// Sends an endless answer after its first read.
    SendsEndlessly,
    /// Reads only the first bytes.
    StopsReading,
    Redis,
}

const HTTP: &str = "    upstream: { url: \"http://127.0.0.1:BACKEND\", max_connections: 2000 }\n    rules:\n      - { name: r, match: { path: \"/{name}\" }, resource: \"{name}\", token: { header: Fencing-Token } }\n";
const TCP: &str = "    protocol: tcp\n    upstream: { url: \"tcp://127.0.0.1:BACKEND\", max_connections: 2000 }\n    rules:\n      - { name: r, resource: r, token: { preface: true }, missing: pass }\n";
const REDIS: &str = "    protocol: redis\n    upstream: { url: \"tcp://127.0.0.1:BACKEND\", max_connections: 2000 }\n    rules:\n      - { name: r, match: { keys: \"k:*\" }, resource: r, token: { connection: true } }\n";

const CASES: &[Case] = &[
    Case {
        name: "http-download",
        listener: HTTP,
        backend: Backend::SendsEndlessly,
        first: "GET /a HTTP/1.1\r\nHost: h\r\n\r\n",
        again: "",
    },
    Case {
        name: "http-upload",
        listener: HTTP,
        backend: Backend::StopsReading,
        first: "PUT /a HTTP/1.1\r\nHost: h\r\nFencing-Token: 1\r\nContent-Length: 99999999999\r\n\r\n",
        again: "0123456789abcdef",
    },
    Case {
        name: "http-pipeline",
        listener: HTTP,
        backend: Backend::SendsEndlessly,
        first: "",
        again: "GET /a HTTP/1.1\r\nHost: h\r\n\r\n",
    },
    Case {
        name: "tcp-download",
        listener: TCP,
        backend: Backend::SendsEndlessly,
        first: "FENCE r 1\nhello",
        again: "",
    },
    Case {
        name: "tcp-upload",
        listener: TCP,
        backend: Backend::StopsReading,
        first: "FENCE r 1\nhello",
        again: "0123456789abcdef",
    },
    Case {
        name: "redis-replies",
        listener: REDIS,
        backend: Backend::Redis,
        first: "",
        again: "GET large\r\n",
    },
    Case {
        name: "redis-small-replies",
        listener: REDIS,
        backend: Backend::Redis,
        first: "FENCE 1\r\n",
        again: "*3\r\n$3\r\nSET\r\n$3\r\nk:1\r\n$1\r\nv\r\n",
    },
    Case {
        name: "redis-refusals",
        listener: REDIS,
        backend: Backend::Redis,
        first: "",
        again: "*3\r\n$3\r\nSET\r\n$3\r\nk:1\r\n$1\r\nv\r\n",
    },
    Case {
        name: "redis-half-a-value",
        listener: REDIS,
        backend: Backend::Redis,
        first: "FENCE 1\r\n*3\r\n$3\r\nSET\r\n$3\r\nk:1\r\n$500000000\r\n",
        again: "0123456789abcdef",
    },
];

/// The cases with HTTP/2 clients: their behaviour, the backend and their token. Token 2 waits for an older
/// write that never gets a response.
const STREAMS: &[(&str, Behaviour, Backend, &str)] = &[
    (
        "h2-downloads",
        Behaviour::ReadsNothing,
        Backend::SendsEndlessly,
        "1",
    ),
    (
        "h2-uploads",
        Behaviour::Sends(16 * 1024),
        Backend::StopsReading,
        "1",
    ),
    (
        "h2-uploads-that-wait",
        Behaviour::Sends(16 * 1024),
        Backend::StopsReading,
        "2",
    ),
    ("h2-small-frames", Behaviour::Sends(1), Backend::StopsReading, "1"),
    (
        "h2-small-frames-that-wait",
        Behaviour::Sends(1),
        Backend::StopsReading,
        "2",
    ),
];
const HTTP2: &str = "    limits: { max_waiting: 10000 }\n    upstream: { url: \"http://127.0.0.1:BACKEND\", max_connections: 4000, response_timeout: 5m }\n    rules:\n      - { name: r, match: { path: \"/{name}\" }, resource: \"{name}\", token: { header: Fencing-Token }, drain_timeout: 6m }\n";

/// The memory for a client with many streams, in KiB.
fn memory_per_http2_client(behaviour: Behaviour, backend: Backend, token: &'static str) -> f64 {
    let (port, gate, _folder) = start(HTTP2, serve(backend));
    let mut older = TcpStream::connect(("127.0.0.1", port)).unwrap();
    older
        .write_all(b"PUT /a HTTP/1.1\r\nHost: h\r\nFencing-Token: 1\r\nContent-Length: 1\r\n\r\na")
        .unwrap();
    thread::sleep(Duration::from_millis(200));
    let resident_with = |clients: usize| {
        (0..clients).for_each(|_| streams::start(port, behaviour, token));
        thread::sleep(Duration::from_secs(5));
        gate.resident_kib()
    };
    let few = resident_with(2);
    (resident_with(8) - few) / 8.0
}

/// The memory for a client, in KiB.
fn memory_per_client(case: &Case) -> f64 {
    let (backend, _redis) = match case.backend {
        Backend::Redis => redis(),
        other => (serve(other), None),
    };
    let [few, many] = [FEW, MANY].map(|count| {
        let (port, gate, _folder) = start(case.listener, backend);
        let mut clients: Vec<Client> = (0..count).map(|_| client(port, case)).collect();
        settled_kib(&gate, &mut clients, case)
    });
    (many - few) / (MANY - FEW) as f64
}

/// Starts a gate with this listener in front of this backend.
fn start(listener: &str, backend: u16) -> (u16, Process, TempDir) {
    let folder = tempfile::tempdir().unwrap();
    let (port, config) = (free_port(), folder.path().join("fencegate.yaml"));
    let text = format!(
        "max_pipeline_bytes: 1MiB\nstore: {{ kind: memory }}\nadmin: {{ bind: \"127.0.0.1:{}\" }}\nlisteners:\n  - name: l\n    bind: \"127.0.0.1:{port}\"\n{}",
        free_port(),
        listener.replace("BACKEND", &backend.to_string())
    );
    fs::write(&config, text).unwrap();
    let binary = std::env::var("FENCEGATE_BINARY").unwrap_or_else(|_| env!("CARGO_BIN_EXE_fencegate").into());
    let gate = Process::listening(Command::new(binary).args(["serve", "-c"]).arg(&config), port);
    (port, gate, folder)
}

struct Client {
    socket: TcpStream,
    /// The position in the repeated bytes.
    at: usize,
}

fn client(port: u16, case: &Case) -> Client {
    let mut socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
    socket.write_all(case.first.as_bytes()).unwrap();
    socket.set_nonblocking(true).unwrap();
    Client { socket, at: 0 }
}

/// Sends until the gate accepts no more and its memory has stopped growing. Returns the peak of its resident memory.
fn settled_kib(gate: &Process, clients: &mut [Client], case: &Case) -> f64 {
    let piece = case.again.repeat(64 * 1024 / case.again.len().max(1));
    let (mut last, mut since) = (0.0, Instant::now());
    let end = Instant::now() + Duration::from_secs(40);
    while since.elapsed() < Duration::from_secs(2) && Instant::now() < end {
        for client in clients.iter_mut().filter(|_| !piece.is_empty()) {
            match client.socket.write(&piece.as_bytes()[client.at..]) {
                Ok(taken) => client.at = (client.at + taken) % piece.len(),
                // The budget for pipelines is full.
                Err(_) if matches!(case.backend, Backend::Redis) => {}
                Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock, "{error}"),
            }
        }
        thread::sleep(Duration::from_millis(50));
        let now = gate.resident_kib();
        if now > last * 1.005 {
            (last, since) = (now, Instant::now());
        }
    }
    gate.resident_kib().max(last)
}

fn redis() -> (u16, Option<Process>) {
    let port = free_port();
    let server = Process::listening(
        Command::new("redis-server").args(["--save", "", "--port", &port.to_string()]),
        port,
    );
    let mut client = TcpStream::connect(("127.0.0.1", port)).unwrap();
    let value = "v".repeat(100_000);
    write!(client, "SET large {value}\r\n").unwrap();
    client.read_exact(&mut [0; 5]).unwrap();
    (port, Some(server))
}

fn serve(backend: Backend) -> u16 {
    let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        for mut socket in listener.incoming().flatten() {
            let work = move || {
                let mut room = [0; 4096];
                if !matches!(socket.read(&mut room), Ok(1..)) {
                    return;
                }
                if backend == Backend::StopsReading {
                    thread::sleep(Duration::from_secs(300));
                    return;
                }
                let mut sent = socket.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 99999999999\r\n\r\n");
                while sent.is_ok() {
                    sent = socket.write_all(&[b'a'; 64 * 1024]);
                }
            };
            thread::Builder::new().stack_size(256 * 1024).spawn(work).unwrap();
        }
    });
    port
}
