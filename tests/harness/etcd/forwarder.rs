//! A TCP forwarder in front of one member of etcd. It can pass bytes on, hold them back, or cut connections.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use crate::harness::ports::incoming;

/// What the forwarder does with the bytes that it receives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    Pass,
    /// Holds back the bytes of both directions until the mode changes.
    Hold,
    /// Holds back only what etcd sends.
    HoldResponses,
    /// Delays what etcd sends by this time.
    LateResponses(Duration),
    /// Closes all connections, and new ones at once.
    Cut,
}

struct Shared {
    mode: Mutex<Mode>,
    changed: Condvar,
    open: Mutex<Vec<TcpStream>>,
}

pub struct Forwarder {
    address: SocketAddr,
    shared: Arc<Shared>,
}

impl Forwarder {
    pub fn before(port: u16) -> Forwarder {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let shared = Arc::new(Shared {
            mode: Mutex::new(Mode::Pass),
            changed: Condvar::new(),
            open: Mutex::default(),
        });
        let acceptor = shared.clone();
        let callers = incoming(listener);
        std::thread::spawn(move || {
            for client in callers {
                // Locked until the connection is listed, so that a cut finds it.
                let mode = acceptor.mode.lock().unwrap();
                if *mode == Mode::Cut {
                    continue;
                }
                if let Ok(server) = TcpStream::connect(("127.0.0.1", port)) {
                    acceptor.join(&client, &server);
                }
            }
        });
        Forwarder { address, shared }
    }

    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    pub fn set(&self, mode: Mode) {
        *self.shared.mode.lock().unwrap() = mode;
        self.shared.changed.notify_all();
        if mode == Mode::Cut {
            for stream in self.shared.open.lock().unwrap().drain(..) {
                let _ = stream.shutdown(Shutdown::Both);
            }
        }
    }
}

impl Shared {
    fn join(self: &Arc<Self>, client: &TcpStream, server: &TcpStream) {
        let streams = [client, server].map(|stream| stream.try_clone().unwrap());
        for stream in &streams {
            // Otherwise, each small frame waits for an acknowledgement.
            stream.set_nodelay(true).unwrap();
        }
        self.open.lock().unwrap().extend(streams);
        for (from, to, is_response) in [(client, server, false), (server, client, true)] {
            let (from, to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
            let shared = self.clone();
            std::thread::spawn(move || shared.copy(from, to, is_response));
        }
    }

    fn copy(&self, mut from: TcpStream, mut to: TcpStream, is_response: bool) {
        let mut bytes = [0; 16 * 1024];
        while let Ok(n) = from.read(&mut bytes) {
            if n == 0 {
                break;
            }
            let mode = *self.mode.lock().unwrap();
            if let (Mode::LateResponses(delay), true) = (mode, is_response) {
                std::thread::sleep(delay);
            }
            let held = |mode: &mut Mode| *mode == Mode::Hold || (*mode == Mode::HoldResponses && is_response);
            drop(self.changed.wait_while(self.mode.lock().unwrap(), held).unwrap());
            if to.write_all(&bytes[..n]).is_err() {
                break;
            }
        }
        let _ = from.shutdown(Shutdown::Both);
        let _ = to.shutdown(Shutdown::Both);
    }
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        self.set(Mode::Cut);
    }
}
