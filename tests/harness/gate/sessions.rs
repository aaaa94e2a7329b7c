//! Raw TCP on both sides of the gate: clients that send PROXY headers, and a backend that records each
//! connection.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::Duration;

use socket2::SockRef;

use super::{Front, Gate, Setup, TIMEOUT, ends_by_reset};
use crate::harness::ports::incoming;

/// The rule of most tests: resource and token come in TLVs of the PROXY header.
pub const BY_TLV: &str = r#"
      - name: by-tlv
        resource: { proxy_tlv: 0xE0 }
        token: { proxy_tlv: 0xE1 }
"#;

/// Resource and token come in the first line that the client sends.
pub const BY_PREFACE: &str = r#"
      - name: by-preface
        resource: { preface: true }
        token: { preface: true }
"#;

/// All sessions have one resource.
pub const FIXED: &str = r#"
      - name: fixed
        resource: cluster
        token: { preface: true }
"#;

/// The setup of a gate with these `destinations`.
pub fn cluster(nodes: &str) -> Setup {
    tcp(FIXED).url("").upstream(&format!("destinations: [{nodes}]"))
}

/// The setup of a gate for `postgres` or `mysql`, with one resource and the usual place for the token.
pub fn database(protocol: &str) -> Setup {
    let token = match protocol {
        "postgres" => "startup_option: fencegate.token",
        _ => "connection_attribute: fencing_token",
    };
    database_with(protocol, token)
}

pub fn database_with(protocol: &str, token: &str) -> Setup {
    Setup::rules(&format!(
        " [{{ name: all, resource: db, token: {{ {token} }} }}]\n"
    ))
    .listener(&format!("protocol: {protocol}"))
    .url("tcp://{host}:{port}")
    .front(Front::Http1)
}

/// The setup of a gate for raw TCP.
pub fn tcp(rules: &str) -> Setup {
    Setup::rules(rules)
        .listener("protocol: tcp")
        .url("tcp://{host}:{port}")
        .front(Front::Http1)
}

/// How a connection to the backend has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    /// The peer closed its side for writing.
    Eof,
    Reset,
}

/// What the backend received on one connection.
#[derive(Clone, Default, Debug)]
pub struct Came {
    pub bytes: Vec<u8>,
    pub end: Option<End>,
}

/// How the backend behaves.
#[derive(Clone, Copy, Default, Debug)]
pub struct Manners {
    /// Sends these bytes first.
    pub greets: &'static [u8],
    /// Sends back what it reads.
    pub echoes: bool,
    /// Reads nothing until [`Backend::release`].
    pub waits: bool,
    /// When the peer has closed its side, keeps its own side open until [`Backend::release`].
    pub clings: bool,
    /// Resets each connection after its first bytes.
    pub resets: bool,
    /// Closes its own side after the first bytes, but reads on.
    pub ends_first: bool,
}

#[derive(Default)]
struct State {
    came: Vec<Came>,
    released: bool,
}

pub struct Backend {
    pub port: u16,
    shared: Arc<(Mutex<State>, Condvar)>,
}

impl Backend {
    pub fn start(manners: Manners) -> Backend {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let shared = Arc::<(Mutex<State>, Condvar)>::default();
        let for_acceptor = Arc::clone(&shared);
        let callers = incoming(listener);
        thread::spawn(move || {
            for stream in callers {
                let shared = Arc::clone(&for_acceptor);
                thread::spawn(move || serve(stream, manners, &shared));
            }
        });
        Backend { port, shared }
    }

    /// Waits until `what` is true for the list of connections.
    #[track_caller]
    pub fn wait(&self, what: impl Fn(&[Came]) -> bool) {
        let state = self.shared.0.lock().unwrap();
        let (state, late) = self
            .shared
            .1
            .wait_timeout_while(state, TIMEOUT, |state| !what(&state.came))
            .unwrap();
        assert!(
            !late.timed_out(),
            "the backend did not receive what the test expects: {:?}",
            state.came
        );
    }

    pub fn came(&self) -> Vec<Came> {
        self.shared.0.lock().unwrap().came.clone()
    }

    /// Lets the connections go on that wait because of `waits` or `clings`.
    pub fn release(&self) {
        self.shared.0.lock().unwrap().released = true;
        self.shared.1.notify_all();
    }

    /// Waits until this connection has sent exactly these bytes.
    #[track_caller]
    pub fn wait_for(&self, number: usize, bytes: &[u8]) {
        self.wait(|came| came.get(number).is_some_and(|came| came.bytes == bytes));
    }

    #[track_caller]
    pub fn wait_for_end(&self, number: usize, end: End) {
        self.wait(|came| came.get(number).is_some_and(|came| came.end == Some(end)));
    }
}

fn serve(mut stream: TcpStream, manners: Manners, shared: &(Mutex<State>, Condvar)) {
    let number = {
        let mut state = shared.0.lock().unwrap();
        state.came.push(Came::default());
        shared.1.notify_all();
        state.came.len() - 1
    };
    let released = || {
        let state = shared.0.lock().unwrap();
        drop(shared.1.wait_while(state, |state| !state.released).unwrap());
    };
    let note = |change: &dyn Fn(&mut Came)| {
        change(&mut shared.0.lock().unwrap().came[number]);
        shared.1.notify_all();
    };
    stream.write_all(manners.greets).unwrap();
    if manners.waits {
        released();
    }
    let mut room = [0; 64 * 1024];
    loop {
        match stream.read(&mut room) {
            Ok(0) => break note(&|came| came.end = Some(End::Eof)),
            Ok(read) => {
                note(&|came| came.bytes.extend_from_slice(&room[..read]));
                if manners.echoes && stream.write_all(&room[..read]).is_err() {
                    return note(&|came| came.end = Some(End::Reset));
                }
                if manners.resets {
                    SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
                    return;
                }
                if manners.ends_first {
                    // This runs after each read. Later calls can fail because both sides have closed.
                    let _ended_already = stream.shutdown(Shutdown::Write);
                }
            }
            Err(_) => return note(&|came| came.end = Some(End::Reset)),
        }
    }
    if manners.clings {
        // Wait until the connection is reset or the test releases it.
        let mut state = shared.0.lock().unwrap();
        loop {
            if state.released {
                return;
            }
            if stream.take_error().unwrap().is_some() {
                state.came[number].end = Some(End::Reset);
                shared.1.notify_all();
                return;
            }
            state = shared.1.wait_timeout(state, Duration::from_millis(5)).unwrap().0;
        }
    }
}

/// A PROXY header of version 2 with these TLVs. Its client address is 192.0.2.7:4711.
pub fn header(tlvs: &[(u8, &[u8])]) -> Vec<u8> {
    let mut block = vec![192, 0, 2, 7, 198, 51, 100, 1, 0x12, 0x67, 0, 80];
    for (kind, value) in tlvs {
        block.push(*kind);
        block.extend_from_slice(&u16::try_from(value.len()).unwrap().to_be_bytes());
        block.extend_from_slice(value);
    }
    let mut header = b"\r\n\r\n\0\r\nQUIT\n\x21\x11".to_vec();
    header.extend_from_slice(&u16::try_from(block.len()).unwrap().to_be_bytes());
    header.extend_from_slice(&block);
    header
}

/// The PROXY header for a holder of this token.
pub fn holder(resource: &str, token: u64) -> Vec<u8> {
    header(&[(0xe0, resource.as_bytes()), (0xe1, token.to_string().as_bytes())])
}

/// Opens a connection and sends these bytes.
pub fn open(gate: &Gate, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(("127.0.0.1", gate.port)).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.set_nodelay(true).unwrap();
    // The gate may have refused the connection already. The test sees that when it reads.
    let _sent = stream.write_all(bytes);
    stream
}

/// Opens a connection as a holder of this token, and sends these bytes.
pub fn session(gate: &Gate, resource: &str, token: u64, bytes: &[u8]) -> TcpStream {
    open(gate, &[&holder(resource, token)[..], bytes].concat())
}

#[track_caller]
pub fn assert_reads(stream: &mut TcpStream, wanted: &[u8]) {
    let mut came = vec![0; wanted.len()];
    stream.read_exact(&mut came).unwrap();
    assert_eq!(came, wanted);
}

#[track_caller]
pub fn assert_reset(stream: &mut TcpStream) {
    assert!(ends_by_reset(stream), "the connection was closed, not reset");
}

/// Waits until the metric has this value.
#[track_caller]
pub fn wait_for_metric(gate: &Gate, name: &str, parts: &[&str], value: f64) {
    super::wait_until(&format!("{name} {value}"), || {
        (gate.metric(name, parts) - value).abs() <= 0.1
    });
}
