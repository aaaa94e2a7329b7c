//! A real Redis, and a client that writes its commands by hand.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use tempfile::TempDir;

pub use crate::harness::gate::{fences, waiting};

use crate::harness::backends::{free_port, installed, run};
use crate::harness::gate::{Front, Gate, Pki, Setup, TIMEOUT, wait_until};
use crate::harness::poll::wait_for_start;
use crate::harness::processes::send_signal;
use crate::harness::programs::{chosen_server, has_from_conda};
use crate::harness::skip;

/// The rules of most tests.
pub const RULES: &str = r#"
      - { name: orders, match: { keys: "orders:{id}*" }, resource: "orders/{id}", token: { connection: true }, drain_timeout: 10s }
      - { name: free, match: { keys: "free:*" }, resource: "free", token: { connection: true }, missing: pass }
      - { name: flush, match: { commands: [FLUSHALL] }, resource: "everything", token: { connection: true } }
      - { name: scripts, match: { undeclared_keys: true }, action: deny }
"#;

/// A running redis-server. It is killed when this is dropped.
pub struct Server {
    pub folder: TempDir,
    pub port: u16,
    child: Child,
}

impl Server {
    pub fn start() -> Server {
        Server::with(&[])
    }

    /// Starts a server with these additional lines in its configuration.
    pub fn with(lines: &[&str]) -> Server {
        Server::at(free_port(), lines)
    }

    /// Starts a server that also listens with TLS. Returns the TLS port, too.
    pub fn behind_tls(pki: &Pki) -> (Server, u16) {
        let port = free_port();
        let lines = [
            format!("tls-port {port}"),
            format!("tls-cert-file {}", pki.show("server.pem")),
            format!("tls-key-file {}", pki.show("server.key")),
            "tls-auth-clients no".into(),
        ];
        let server = Server::with(&lines.each_ref().map(String::as_str));
        (server, port)
    }

    pub fn at(port: u16, lines: &[&str]) -> Server {
        Server::of(Path::new("/usr/bin/redis-server"), port, lines)
    }

    /// Starts another program than Debian's Redis.
    pub fn of(program: &Path, port: u16, lines: &[&str]) -> Server {
        let folder = tempfile::tempdir().unwrap();
        let config = folder.path().join("redis.conf");
        let program = installed(program.to_str().unwrap());
        let debug = match major_version(program) {
            ..7 => "",
            _ => "enable-debug-command yes\nenable-module-command yes",
        };
        let text = format!(
            "port {port}\nbind 127.0.0.1\nsave \"\"\ndir {}\n{debug}\n{}\n",
            folder.path().display(),
            lines.join("\n")
        );
        fs::write(&config, text).unwrap();
        let child = Command::new(program)
            .arg(&config)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let server = Server { folder, port, child };
        wait_for_start("redis-server", || TcpStream::connect(("127.0.0.1", port)).is_ok());
        server
    }

    /// A client that is connected to Redis directly, not to the gate.
    pub fn client(&self) -> Client {
        Client::of(self.port)
    }

    /// Stops the process until [`Server::go_on`]. Its connections stay open.
    pub fn pause(&self) {
        self.signal(libc::SIGSTOP);
    }

    pub fn go_on(&self) {
        self.signal(libc::SIGCONT);
    }

    fn signal(&self, signal: i32) {
        send_signal(self.child.id().cast_signed(), signal);
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

/// Whether the usual server is Redis 6, which lacks this feature. Then this says that the test is skipped.
pub fn lacks_before_7(feature: &str) -> bool {
    let is_older = major_version(installed("/usr/bin/redis-server")) < 7;
    if is_older {
        skip(&format!("Redis before 7.0 lacks {feature}"));
    }
    is_older
}

/// Whether the usual server is Valkey. Then this says that the test is skipped.
pub fn aborts_at_misplaced_commands() -> bool {
    let is_valkey = chosen_server("valkey-server").is_some();
    if is_valkey {
        skip("Valkey aborts a transaction that has MULTI or WATCH in it");
    }
    is_valkey
}

/// The command that gives the first, second or third node its third of the slots. Redis 6 has no `ADDSLOTSRANGE`.
pub fn add_slots_command(node: usize) -> String {
    let slots = [0..=5460, 5461..=10922, 10923..=16383][node].clone();
    let slots: Vec<_> = slots.map(|slot| slot.to_string()).collect();
    format!("CLUSTER ADDSLOTS {}", slots.join(" "))
}

fn major_version(program: &str) -> u32 {
    static KNOWN: Mutex<BTreeMap<String, u32>> = Mutex::new(BTreeMap::new());
    *KNOWN.lock().unwrap().entry(program.into()).or_insert_with(|| {
        let printed = run(Command::new(program).arg("--version")).out;
        let version = printed.split_once(" v=").expect("it prints its version").1;
        version.split('.').next().unwrap().parse().unwrap()
    })
}

/// The program `redis-server` or `valkey-server` that `.ci/setup` has installed from conda-forge. If it is
/// missing, this says that the test is skipped.
pub fn newer_server(name: &str) -> Option<PathBuf> {
    let program = format!("{name}/bin/{name}");
    has_from_conda(&[&program]).then(|| Path::new(env!("CARGO_TARGET_TMPDIR")).join(program))
}

/// The setup of a gate for Redis.
pub fn setup(rules: &str) -> Setup {
    Setup::rules(rules)
        .url("tcp://{host}:{port}")
        .listener("protocol: redis")
        .front(Front::Http1)
}

pub fn start() -> (Server, Gate) {
    start_with(setup(RULES))
}

pub fn start_with(setup: Setup) -> (Server, Gate) {
    let server = Server::start();
    let gate = setup.start(server.port);
    (server, gate)
}

/// A connection to the gate or to Redis.
pub struct Client {
    reader: BufReader<TcpStream>,
}

impl Client {
    pub fn of(port: u16) -> Client {
        let socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket.set_nodelay(true).unwrap();
        Client {
            reader: BufReader::new(socket),
        }
    }

    /// A connection to the gate that has sent `FENCE` with this token.
    pub fn holder(gate: &Gate, token: u64) -> Client {
        let mut client = Client::of(gate.port);
        assert_eq!(client.ask(&format!("FENCE {token}")), "+OK");
        client
    }

    /// Sends a command and returns its reply. The command is split at spaces.
    pub fn ask(&mut self, command: &str) -> String {
        self.send(command);
        self.reply()
    }

    pub fn send(&mut self, command: &str) {
        let bytes = written(&command.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        self.send_bytes(&bytes);
    }

    pub fn send_bytes(&mut self, bytes: &[u8]) {
        // If the connection has ended, the next read shows it.
        let _sent = self.reader.get_mut().write_all(bytes);
    }

    /// Writes once, and returns how many bytes the socket took. Fails if it takes none for the time that
    /// [`Client::give_up_sending_after`] sets.
    pub fn try_send(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.reader.get_mut().write(bytes)
    }

    /// For a thread that sends while this one reads.
    pub fn sender(&self) -> TcpStream {
        self.reader.get_ref().try_clone().unwrap()
    }

    pub fn give_up_sending_after(&self, timeout: Duration) {
        self.reader.get_ref().set_write_timeout(Some(timeout)).unwrap();
    }

    /// Sends several commands in one write.
    pub fn send_all(&mut self, commands: &[&str]) {
        let mut bytes = Vec::new();
        for command in commands {
            bytes.extend(written(
                &command.split(' ').map(str::as_bytes).collect::<Vec<_>>(),
            ));
        }
        self.send_bytes(&bytes);
    }

    pub fn replies(&mut self, count: usize) -> Vec<String> {
        (0..count).map(|_| self.reply()).collect()
    }

    /// Reads until the connection ends.
    pub fn read_to_end(&mut self, bytes: &mut Vec<u8>) {
        self.reader.read_to_end(bytes).unwrap();
    }

    /// The next line as received, or `END` if the connection has ended.
    pub fn line(&mut self) -> String {
        let mut line = Vec::new();
        match self.reader.read_until(b'\n', &mut line) {
            Ok(0) => "END".into(),
            Ok(_) => String::from_utf8_lossy(&line).trim_end().to_owned(),
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => "END".into(),
            Err(error) => panic!("no reply: {error}"),
        }
    }

    /// The next reply as text: `+OK`, `-ERR …`, `:1`, a string without quotes, `nil`, `[a b]`, `>[a b]` or
    /// `{a b}`. It is `END` if the connection has ended.
    pub fn reply(&mut self) -> String {
        let line = self.line();
        if line == "END" {
            return line;
        }
        let (kind, rest) = line.split_at(1);
        let each = |client: &mut Client, count: usize| client.replies(count).join(" ");
        match kind {
            "$" | "=" if rest == "-1" => "nil".into(),
            "$" | "=" => {
                let mut text = vec![0; rest.parse::<usize>().unwrap() + 2];
                self.reader.read_exact(&mut text).unwrap();
                text.truncate(text.len() - 2);
                String::from_utf8_lossy(&text).into_owned()
            }
            "*" if rest == "-1" => "nil".into(),
            "*" | "~" => format!("[{}]", each(self, rest.parse().unwrap())),
            ">" => format!(">[{}]", each(self, rest.parse().unwrap())),
            "%" => format!("{{{}}}", each(self, 2 * rest.parse::<usize>().unwrap())),
            "_" => "nil".into(),
            _ => line,
        }
    }
}

/// Asserts that the reply contains all these words.
#[track_caller]
pub fn assert_contains(reply: &str, words: &[&str]) {
    for word in words {
        assert!(reply.contains(word), "{word:?} is missing in {reply:?}");
    }
}

/// The bytes of a command in RESP.
pub fn written(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend(format!("${}\r\n", word.len()).bytes());
        bytes.extend_from_slice(word);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

/// Calls `ask` again and again until it returns true.
#[track_caller]
pub fn until(ask: impl FnMut() -> bool) {
    wait_until("the expected state", ask);
}
