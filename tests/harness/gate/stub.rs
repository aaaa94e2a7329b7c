//! A store that records in a journal which writes took effect, in their order. Header fields of a request
//! control how the store treats it:
//!
//! - `x-stub-delay: SECONDS`: apply the request only after this time.
//! - `x-stub-hold: NAME`: apply the request only after the test has released NAME.
//! - `x-stub-answer-delay`, `x-stub-answer-hold`: apply the request at once, and delay only the response.
//! - `x-stub-body-hold: NAME`: send half of the response's body, and the rest after NAME has been released.
//! - `x-stub-answer-size: BYTES`: send a body of this size.
//! - `x-stub-drop: late`: close the connection at once, and apply the request after the delay or the hold.
//! - `x-stub-drop: never`: close the connection at once, and never apply the request.
//! - `x-stub-status: CODE`: answer with this status.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::io::{self, BufReader, Read, Write};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::TIMEOUT;
use super::raw::{Request, read_head, read_rest};
use crate::harness::ports::incoming;

/// A write that took effect.
#[derive(Clone, Debug)]
pub struct Applied {
    pub target: String,
    pub token: Option<u64>,
    /// The token of the second resource, which is the last segment of the path.
    pub other_token: Option<u64>,
    /// The first 64 bytes of the body.
    pub start: String,
    pub len: usize,
}

impl Applied {
    /// The first segment of its path.
    pub fn resource(&self) -> &str {
        self.target.split('/').nth(1).unwrap_or("")
    }

    /// The last segment of its path.
    pub fn other_resource(&self) -> &str {
        self.target.rsplit('/').next().unwrap_or("")
    }
}

/// What the store has recorded.
#[derive(Debug, Default)]
pub struct State {
    pub journal: Vec<Applied>,
    /// The heads of all requests.
    pub arrived: Vec<Request>,
    /// Requests whose body did not arrive completely, and whether their connection was reset.
    pub incomplete: Vec<(Request, bool)>,
    pub store: HashMap<String, Vec<u8>>,
    pub connections: usize,
    released: HashSet<String>,
}

impl State {
    pub fn tokens(&self) -> Vec<u64> {
        self.journal.iter().filter_map(|applied| applied.token).collect()
    }
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

/// The running store.
#[derive(Debug)]
pub struct Stub {
    pub port: u16,
    shared: Arc<Shared>,
}

/// Where the store listens, and whether it speaks TLS.
pub enum ListenOn {
    Tcp(IpAddr),
    Tls(IpAddr, Arc<ServerConfig>),
    Unix(PathBuf),
}

impl Stub {
    pub fn start() -> Stub {
        Stub::start_on(ListenOn::Tcp(Ipv4Addr::LOCALHOST.into()))
    }

    pub fn start_on(address: ListenOn) -> Stub {
        let shared = Arc::new(Shared::default());
        let for_acceptor = Arc::clone(&shared);
        let (ip, tls) = match address {
            ListenOn::Tcp(ip) => (ip, None),
            ListenOn::Tls(ip, config) => (ip, Some(config)),
            ListenOn::Unix(path) => {
                let listener = UnixListener::bind(path).unwrap();
                std::thread::spawn(move || {
                    for stream in listener.incoming().flatten() {
                        let shared = Arc::clone(&for_acceptor);
                        shared.change(|state| state.connections += 1);
                        let reader = stream.try_clone().unwrap();
                        std::thread::spawn(move || serve(reader, stream, &shared));
                    }
                });
                return Stub { port: 0, shared };
            }
        };
        let listener = TcpListener::bind((ip, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let callers = incoming(listener);
        std::thread::spawn(move || {
            for stream in callers {
                let (shared, tls) = (Arc::clone(&for_acceptor), tls.clone());
                shared.change(|state| state.connections += 1);
                std::thread::spawn(move || match tls {
                    None => serve(stream.try_clone().unwrap(), stream, &shared),
                    Some(config) => {
                        let tls = ServerConnection::new(config).unwrap();
                        let tls = SharedTls(Rc::new(RefCell::new(StreamOwned::new(tls, stream))));
                        serve(tls.clone(), tls, &shared);
                    }
                });
            }
        });
        Stub { port, shared }
    }

    /// Reads the current state.
    pub fn look<T>(&self, look: impl FnOnce(&State) -> T) -> T {
        look(&self.shared.state.lock().unwrap())
    }

    /// Waits until `what` is true for the state.
    #[track_caller]
    pub fn wait(&self, what: impl Fn(&State) -> bool) {
        let state = self.shared.state.lock().unwrap();
        let (state, timeout) = self
            .shared
            .changed
            .wait_timeout_while(state, TIMEOUT, |state| !what(state))
            .unwrap();
        assert!(
            !timeout.timed_out(),
            "the store did not reach the expected state: {state:#?}"
        );
    }

    /// Waits until the head of a request with that token has arrived.
    #[track_caller]
    pub fn wait_for_head(&self, token: u64) {
        self.wait(|state| state.arrived.iter().any(|r| r.token == Some(token)));
    }

    /// Waits until a write with that token has taken effect.
    #[track_caller]
    pub fn wait_for_effect(&self, token: u64) {
        self.wait(|state| state.tokens().contains(&token));
    }

    /// Lets the requests go on that wait for this name.
    pub fn release(&self, name: &str) {
        self.shared.change(|state| state.released.insert(name.into()));
    }

    pub fn tokens(&self) -> Vec<u64> {
        self.look(State::tokens)
    }

    pub fn journal(&self) -> Vec<Applied> {
        self.look(|state| state.journal.clone())
    }

    pub fn content(&self, target: &str) -> Option<String> {
        self.look(|state| {
            let body = state.store.get(target)?;
            Some(String::from_utf8_lossy(body).into_owned())
        })
    }
}

impl Shared {
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.state.lock().unwrap());
        self.changed.notify_all();
        result
    }

    /// Waits until the test has released the name. There is a time limit, so that the test program can end.
    fn hold(&self, name: &str) {
        let state = self.state.lock().unwrap();
        drop(
            self.changed
                .wait_timeout_while(state, super::HOLD_MAX, |state| !state.released.contains(name)),
        );
    }

    fn pause(&self, request: &Request, delay: &str, hold: &str) {
        if let Some(seconds) = request.field(delay) {
            std::thread::sleep(Duration::from_secs_f64(seconds.parse().unwrap()));
        }
        if let Some(name) = request.field(hold) {
            self.hold(name);
        }
    }

    fn apply(&self, request: &Request, body: &[u8]) -> Vec<u8> {
        self.change(|state| {
            if matches!(request.method.as_str(), "GET" | "HEAD" | "OPTIONS" | "PROPFIND") {
                return state.store.get(&request.target).cloned().unwrap_or_default();
            }
            state.journal.push(Applied {
                target: request.target.clone(),
                token: request.token,
                other_token: request.field("other-token").and_then(|value| value.parse().ok()),
                start: String::from_utf8_lossy(&body[..body.len().min(64)]).into_owned(),
                len: body.len(),
            });
            if request.method == "DELETE" {
                state.store.remove(&request.target);
            } else {
                state.store.insert(request.target.clone(), body.to_vec());
            }
            Vec::new()
        })
    }
}

/// A TLS connection, shared by the code that reads and the code that writes.
#[derive(Clone)]
struct SharedTls(Rc<RefCell<StreamOwned<ServerConnection, TcpStream>>>);

impl Read for SharedTls {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.0.borrow_mut().read(bytes)
    }
}

impl Write for SharedTls {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.borrow_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.borrow_mut().flush()
    }
}

fn serve(reader: impl Read, mut writer: impl Write, shared: &Arc<Shared>) {
    let mut reader = BufReader::with_capacity(64 * 1024, reader);
    while let Ok(Some(request)) = read_head(&mut reader) {
        shared.change(|state| state.arrived.push(request.clone()));
        let invited = match request.field("expect") {
            Some(_) => writer.write_all(b"HTTP/1.1 100 Continue\r\n\r\n"),
            None => Ok(()),
        };
        let body = match invited.and_then(|()| read_rest(&mut reader, &request)) {
            Ok(body) => body,
            Err(error) => {
                let reset = error.kind() == io::ErrorKind::ConnectionReset;
                shared.change(|state| state.incomplete.push((request, reset)));
                return;
            }
        };
        match request.field("x-stub-drop") {
            Some("late") => {
                drop((reader, writer));
                shared.pause(&request, "x-stub-delay", "x-stub-hold");
                shared.apply(&request, &body);
                return;
            }
            Some(_) => return,
            None => {}
        }
        shared.pause(&request, "x-stub-delay", "x-stub-hold");
        let response = shared.apply(&request, &body);
        shared.pause(&request, "x-stub-answer-delay", "x-stub-answer-hold");
        if send(&mut writer, shared, &request, response).is_err()
            || request.field("connection") == Some("close")
        {
            return;
        }
    }
}

fn send(writer: &mut impl Write, shared: &Shared, request: &Request, mut body: Vec<u8>) -> io::Result<()> {
    if let Some(size) = request.field("x-stub-answer-size") {
        body = vec![b'a'; size.parse().unwrap()];
    }
    let status = request.field("x-stub-status").unwrap_or("200");
    let head = format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n", body.len());
    if request.method == "HEAD" {
        return writer.write_all(head.as_bytes());
    }
    let Some(name) = request.field("x-stub-body-hold") else {
        // A small answer goes out in one write, and a huge one is not copied.
        let (start, rest) = body.split_at(body.len().min(1 << 20));
        writer.write_all(&[head.as_bytes(), start].concat())?;
        return writer.write_all(rest);
    };
    let (first, second) = body.split_at(body.len() / 2);
    writer.write_all(head.as_bytes())?;
    writer.write_all(first)?;
    shared.hold(name);
    writer.write_all(second)
}
