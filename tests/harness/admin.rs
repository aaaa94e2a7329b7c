//! A gate with an admin address, in front of a small backend, and a client for both addresses.

use std::io::{BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use super::backends::free_port;
use super::gate::{Conn, read_head, read_rest};
use super::poll::{poll, wait_for_start};
use super::ports::incoming;
use super::preload::failing_disk_library;
use super::processes::send_signal;

/// Every wait ends after this time, so that a test that hangs fails. All steps of these tests are faster.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// A complete answer.
#[derive(Debug)]
pub struct Response {
    pub status: u16,
    pub head: String,
    pub body: String,
}

impl Response {
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

/// A backend that answers 200 to every complete request. If the path contains `slow`, it answers only after
/// the test has sent a message to `release`.
pub struct Backend {
    pub address: SocketAddr,
    /// The path of each request whose head has arrived.
    pub arrived: Receiver<String>,
    /// The path of each request whose body has arrived, too.
    pub whole: Receiver<String>,
    /// Each message lets the backend answer one slow request.
    pub release: Sender<()>,
}

impl Backend {
    pub fn start() -> Backend {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let (arrived_tx, arrived) = channel();
        let (whole_tx, whole) = channel();
        let (release, released) = channel();
        let released = Arc::new(Mutex::new(released));
        let callers = incoming(listener);
        std::thread::spawn(move || {
            for stream in callers {
                let (arrived, whole) = (arrived_tx.clone(), whole_tx.clone());
                let released = Arc::clone(&released);
                std::thread::spawn(move || answer_requests(stream, &arrived, &whole, &released));
            }
        });
        Backend {
            address,
            arrived,
            whole,
            release,
        }
    }

    /// Waits until the head of a request to this path has arrived.
    pub fn wait_for(&self, path: &str) {
        while self.arrived.recv_timeout(TIMEOUT).expect("no request arrived") != path {}
    }
}

fn answer_requests(
    mut stream: TcpStream,
    arrived: &Sender<String>,
    whole: &Sender<String>,
    released: &Mutex<Receiver<()>>,
) {
    let mut reader = BufReader::new(stream.try_clone().unwrap());
    while let Ok(Some(request)) = read_head(&mut reader) {
        let _test_has_ended = arrived.send(request.target.clone());
        if read_rest(&mut reader, &request).is_err() {
            return;
        }
        let _test_has_ended = whole.send(request.target.clone());
        if request.target.contains("slow") && released.lock().unwrap().recv().is_err() {
            return;
        }
        let response = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";
        if stream.write_all(response).is_err() {
            return;
        }
    }
}

/// A connection that can carry several requests.
pub struct Connection {
    pub conn: Conn,
}

impl Connection {
    pub fn open(address: SocketAddr) -> Connection {
        let mut conn = Conn::of(TcpStream::connect(address).unwrap());
        conn.timeout(TIMEOUT);
        Connection { conn }
    }

    /// Sends a head and `body`. If `body` is shorter than `length`, the request stays incomplete.
    pub fn send(&mut self, method: &str, path: &str, fields: &[(&str, &str)], length: usize, body: &[u8]) {
        let mut head = format!("{method} {path} HTTP/1.1\r\nContent-Length: {length}\r\n");
        if !fields.iter().any(|(name, _)| *name == "Host") {
            head.push_str("Host: localhost\r\n");
        }
        for (name, value) in fields {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        head.push_str("\r\n");
        self.conn.send([head.as_bytes(), body].concat());
    }

    pub fn answer(&mut self) -> Response {
        let reply = self.conn.reply();
        Response {
            status: reply.status,
            head: reply.head,
            body: String::from_utf8_lossy(&reply.body).into_owned(),
        }
    }

    pub fn ask(&mut self, method: &str, path: &str, fields: &[(&str, &str)], body: &str) -> Response {
        self.send(method, path, fields, body.len(), body.as_bytes());
        self.answer()
    }
}

/// A running gate. It is killed when it is dropped.
pub struct Gate {
    child: Child,
    pub listen: SocketAddr,
    pub admin: SocketAddr,
    pub folder: TempDir,
}

/// One rule for objects.
pub const OBJECTS: &str = "{ name: object, match: { path: \"/{*key}\", methods: [PUT] }, \
     resource: \"object/{key}\", token: { header: Fencing-Token } }";

impl Gate {
    /// A gate with this store and these rules.
    pub fn start(backend: &Backend, store: &str, rules: &[&str]) -> Gate {
        let folder = tempfile::tempdir().unwrap();
        let [listen, admin] = [(); 2].map(|()| SocketAddr::from(([127, 0, 0, 1], free_port())));
        let path = folder.path().display();
        let text = format!(
            "store: {{ kind: {store}{} }}\nadmin: {{ bind: \"{admin}\" }}\nlog: {{ level: warn }}\ndrain_delay: 0s\n\
             shutdown_timeout: 10s\nlisteners:\n  - name: objects\n    bind: \"{listen}\"\n    \
             upstream: {{ url: \"http://{}\", settle_after: 60s, response_timeout: 60s }}\n    rules:\n{}",
            if store == "file" {
                format!(", path: \"{path}/marks\"")
            } else {
                String::new()
            },
            backend.address,
            rules
                .iter()
                .map(|rule| format!("      - {rule}\n"))
                .collect::<String>(),
        );
        std::fs::write(folder.path().join("gate.yaml"), text).unwrap();
        // `failing_disk.c` reads this file. While it is empty, no call fails.
        let faults = folder.path().join("faults");
        std::fs::write(&faults, "").unwrap();
        let child = serve(folder.path());
        let mut gate = Gate {
            child,
            listen,
            admin,
            folder,
        };
        gate.wait_until_ready();
        gate
    }

    fn wait_until_ready(&mut self) {
        wait_for_start("the gate", || {
            assert_eq!(self.child.try_wait().unwrap(), None, "the gate exited");
            TcpStream::connect(self.admin).is_ok() && self.get("/readyz").status == 200
        });
    }

    /// From now on, every fsync of the store fails (`true`) or succeeds (`false`).
    pub fn let_the_store_fail(&self, fails: bool) {
        let letter = if fails { "S" } else { "" };
        std::fs::write(self.folder.path().join("faults"), letter).unwrap();
    }

    /// Sends the signal, and waits until the process has exited.
    pub fn end(&mut self, signal: libc::c_int) -> ExitStatus {
        send_signal(self.child.id().cast_signed(), signal);
        self.child.wait().unwrap()
    }

    /// Starts the gate again in the same folder.
    pub fn start_again(&mut self) {
        self.child = serve(self.folder.path());
        self.wait_until_ready();
    }

    pub fn get(&self, path: &str) -> Response {
        Connection::open(self.admin).ask("GET", path, &[], "")
    }

    pub fn post(&self, path: &str, body: &Value) -> Response {
        let kind = [("Content-Type", "application/json")];
        Connection::open(self.admin).ask("POST", path, &kind, &body.to_string())
    }

    pub fn put(&self, path: &str, token: &str) -> Response {
        Connection::open(self.listen).ask("PUT", path, &[("Fencing-Token", token)], "text")
    }

    /// The fence of a resource, as the admin address shows it. `encoded` is the percent-encoded resource.
    pub fn fence(&self, encoded: &str) -> Value {
        self.get(&format!("/api/v1/fences?resource={encoded}")).json()["fences"][0].clone()
    }

    /// Reads the fence again and again until `wanted` accepts it.
    #[track_caller]
    pub fn wait_for_fence(&self, encoded: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        poll("a state of the fence", TIMEOUT, || {
            Some(self.fence(encoded)).filter(&wanted)
        })
    }

    /// Waits until `/readyz` reports this state of the store.
    pub fn wait_for_store(&self, state: &str) {
        poll(state, TIMEOUT, || {
            (self.get("/readyz").json()["store"] == state).then_some(())
        });
    }

    /// Runs `fencegate fences …` against this gate, without a terminal.
    pub fn fences(&self, arguments: &[&str]) -> Output {
        Command::new(env!("CARGO_BIN_EXE_fencegate"))
            .arg("fences")
            .args(["--admin", &self.admin.to_string()])
            .args(arguments)
            .stdin(Stdio::null())
            .output()
            .unwrap()
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        let _ended = self.child.kill();
        let _ended = self.child.wait();
    }
}

fn serve(folder: &Path) -> Child {
    Command::new(env!("CARGO_BIN_EXE_fencegate"))
        .args(["serve", "-c"])
        .arg(folder.join("gate.yaml"))
        .env("LD_PRELOAD", failing_disk_library())
        .env("FENCEGATE_FOLDER", folder.join("marks"))
        .env("FENCEGATE_SHIM", folder.join("faults"))
        .stdin(Stdio::null())
        .spawn()
        .unwrap()
}
