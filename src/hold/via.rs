//! Local ports that forward to a gate and add the token, as the gate takes it for each protocol. Only
//! processes of the same user can use them.

mod http;
mod mysql;
mod opening;
mod peer;
mod postgres;
mod redis;

use std::future::pending;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use memchr::memmem;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf, split};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::mysql::Handshake;
use self::opening::{Endpoint, NotOpened};
use self::peer::Guard;
use super::gate::{GATES, GateUrl, Protocol};
use super::say::say;
use super::{DEFAULT_HEADER, SILENT_MAX};
use crate::base::Reason;
use crate::locks::Number;
use crate::net::{Alarm, Duplex, Stream, linger};
use crate::wire::postgres::fatal;

/// `NAME=URL`: a variable of the command, and the gate to which it leads.
#[derive(Clone)]
pub(super) struct Via {
    pub(super) variable: String,
    gate: Arc<GateUrl>,
}

/// The open ports.
pub(super) struct Ports {
    ports: Vec<Arc<Port>>,
    /// A task for each port, which accepts connections.
    accepting: JoinSet<()>,
    /// A task for each connection.
    connections: Arc<Mutex<JoinSet<()>>>,
    /// True when the command has ended.
    finishing: watch::Sender<bool>,
}

struct Port {
    number: u16,
    via: Via,
    token: Number,
    /// The header field for the token, in HTTP.
    header: String,
    guard: Arc<Guard>,
    is_used: AtomicBool,
    has_warned: AtomicBool,
}

impl Via {
    pub(super) fn read(text: &str) -> Result<Via, String> {
        let (name, url) = text
            .split_once('=')
            .filter(|(name, _)| !name.contains("://"))
            .ok_or("--via is not NAME=URL, as STORE=http://gate:8080")?;
        let is_word = name
            .bytes()
            .all(|byte| byte == b'_' || byte.is_ascii_alphanumeric());
        if !is_word || name.is_empty() || name.starts_with(|first: char| first.is_ascii_digit()) {
            return Err(format!("--via {name:?} is not the name of a variable"));
        }
        if name == "FENCING_TOKEN" {
            return Err("--via FENCING_TOKEN: this variable has the lock's number".into());
        }
        let gate = GateUrl::read(url)?;
        if gate.protocol == Protocol::Tcp && gate.resource().is_empty() {
            return Err(format!(
                "--via {name} lacks the resource, as tcp://gate:7000/orders"
            ));
        }
        Ok(Via {
            variable: name.to_owned(),
            gate: Arc::new(gate),
        })
    }
}

impl Ports {
    pub(super) fn open(vias: &[Via], token: Number, header: &str) -> io::Result<Ports> {
        let mut ports = Ports {
            ports: Vec::new(),
            accepting: JoinSet::new(),
            connections: Arc::default(),
            finishing: watch::Sender::new(false),
        };
        let guard = Arc::new(Guard::new(token.to_string()));
        for via in vias {
            let listener = listen()?;
            let port = Arc::new(Port {
                number: listener.local_addr()?.port(),
                via: via.clone(),
                token,
                header: header.to_owned(),
                guard: Arc::clone(&guard),
                is_used: AtomicBool::new(false),
                has_warned: AtomicBool::new(false),
            });
            ports.ports.push(Arc::clone(&port));
            let connections = Arc::clone(&ports.connections);
            let finishing = ports.finishing.subscribe();
            ports
                .accepting
                .spawn(accept(listener, port, connections, finishing));
        }
        Ok(ports)
    }

    /// The variables for the command: the URL of each local port, and the gates behind the ports for a `hold`
    /// inside the command.
    pub(super) fn variables(&self) -> Vec<(String, String)> {
        let mut variables = Vec::new();
        let mut gates = String::new();
        for Port { number, via, .. } in self.ports.iter().map(|port| &**port) {
            variables.push((via.variable.clone(), via.gate.local(*number)));
            gates += &format!("{number}={} ", via.gate.origin());
        }
        // This process may run inside another `hold` itself.
        gates += &std::env::var(GATES).unwrap_or_default();
        variables.push((GATES.to_owned(), gates));
        variables
    }

    /// Warns of ports without a connection: the command may write to the store directly.
    pub(super) fn warn_of_unused(&self) {
        for port in &self.ports {
            if !port.is_used.load(Ordering::Relaxed) {
                let name = &port.via.variable;
                say!(
                    "warning: the command has sent nothing to ${name}; its writes to other addresses are not protected"
                );
            }
        }
    }

    /// Accepts no new connections, and waits until the gates have got everything that the command has sent.
    pub(super) async fn finish(&mut self) {
        self.finishing.send_replace(true);
        while self.accepting.join_next().await.is_some() {}
        let mut connections = std::mem::take(&mut *self.connections.lock());
        let mut ended = pin!(async { while connections.join_next().await.is_some() {} });
        if timeout(SILENT_MAX, &mut ended).await.is_ok() {
            return;
        }
        say!("the command has ended; waiting until the gate has got all its writes");
        if timeout(FINISH_MAX, ended).await.is_err() {
            say!("the gate has not ended its connections, although the command has; they are closed now");
        }
    }

    /// Closes the ports and resets all connections.
    pub(super) async fn close(&mut self) {
        self.accepting.shutdown().await;
        let mut connections = std::mem::take(&mut *self.connections.lock());
        connections.shutdown().await;
    }
}

/// Opens a local port. Hundreds of clients may connect at once.
fn listen() -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v4()?;
    socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
    socket.listen(1024)
}

/// Accepts connections until the command has ended.
async fn accept(
    listener: TcpListener,
    port: Arc<Port>,
    connections: Arc<Mutex<JoinSet<()>>>,
    mut finishing: watch::Receiver<bool>,
) {
    loop {
        let accepted = tokio::select! {
            // The command may have connected and sent a request just before its end.
            biased;
            accepted = listener.accept() => accepted,
            _ = finishing.wait_for(|finishing| *finishing) => return,
        };
        let Ok((client, peer)) = accepted else {
            // The process has too many open files. Other connections may end meanwhile.
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        let (port, finishing) = (Arc::clone(&port), finishing.clone());
        let mut connections = connections.lock();
        connections.spawn(async move {
            tokio::select! {
                () = port.serve(client, peer) => {}
                () = left_by_daemon(peer, port.number, finishing) => {}
            }
        });
        while connections.try_join_next().is_some() {}
    }
}

/// Waits for the end of the command. Returns only if the client still has its connection then: it is a
/// daemon, and not waited for.
async fn left_by_daemon(peer: SocketAddr, port: u16, mut finishing: watch::Receiver<bool>) {
    let has_ended = finishing.wait_for(|finishing| *finishing).await.is_ok();
    if !has_ended || !peer::is_open(peer, port) {
        pending().await
    }
}

impl Port {
    /// Serves a connection until either side ends it.
    async fn serve(&self, client: TcpStream, peer: SocketAddr) {
        // Without this, the second part of an answer could wait 40 ms for an acknowledgement.
        let _best_effort = client.set_nodelay(true);
        let mut client = Stream::tcp(client);
        client.reset_on_drop();
        let port = self.number;
        if let Err(reason) = self.guard.admit(peer, port) {
            return say!("a connection to the local port {port} was refused: {reason}");
        }
        self.is_used.store(true, Ordering::Relaxed);
        let (mut client, mut handshake) = (Endpoint::new(client), Handshake::default());
        let (reason, message) = match self.open(&mut client, &mut handshake).await {
            Ok(gate) => return self.forward(client, gate, &handshake).await,
            Err(NotOpened::ClientLeft) => return,
            Err(NotOpened::Malformed(malformed)) => (Reason::BadRequest, malformed.to_string()),
            Err(NotOpened::Unreachable(error)) => (
                Reason::UpstreamUnreachable,
                format!("the gate at {} can't be reached: {error}", self.via.gate.host),
            ),
        };
        self.refuse(client, &handshake, reason, &message).await;
    }

    /// Connects to the gate. Only MySQL uses `handshake`.
    async fn open(&self, client: &mut Endpoint, handshake: &mut Handshake) -> Result<Endpoint, NotOpened> {
        match self.via.gate.protocol {
            Protocol::Postgres => postgres::open(client, self).await,
            Protocol::Mysql => handshake.open(client, self).await,
            Protocol::Http | Protocol::Redis | Protocol::Tcp => {
                Ok(Endpoint::new(self.via.gate.connect().await?))
            }
        }
    }

    /// Tells the client why its connection is not forwarded, if its protocol has a way to say that.
    async fn refuse(&self, mut client: Endpoint, handshake: &Handshake, reason: Reason, message: &str) {
        say!("{message}");
        let text = format!("fencegate hold: {message}");
        let answer = match self.via.gate.protocol {
            Protocol::Http => http::bad_gateway(message).into_bytes(),
            Protocol::Redis => format!("-ERR {text}\r\n").into_bytes(),
            Protocol::Postgres => fatal(reason, &text),
            Protocol::Mysql => handshake.error(&text),
            Protocol::Tcp => return,
        };
        let _client_has_left = client.send(&answer).await;
        close(client.stream).await;
    }

    async fn forward(&self, client: Endpoint, gate: Endpoint, handshake: &Handshake) {
        let (from_client, to_client) = split(client.into_duplex());
        let (from_gate, to_gate) = split(gate.into_duplex());
        let mut requests = OneWay::new(from_client, to_gate);
        let mut answers = OneWay::new(from_gate, to_client);
        let all_is_sent = AtomicBool::new(false);
        let has_gate_ended = tokio::select! {
            () = self.forward_requests(&mut requests, handshake, &all_is_sent) => false,
            has_ended = self.forward_answers(&mut answers, &all_is_sent) => has_ended,
        };
        if has_gate_ended {
            // The client gets everything that the gate has sent, even if the client is still sending.
            close(requests.from.unsplit(answers.to).into_stream()).await;
            answers.from.unsplit(requests.to).into_stream().forgive();
        }
    }

    /// Forwards the client's requests, with the token. Returns only if the client's connection breaks.
    async fn forward_requests(&self, requests: &mut OneWay, handshake: &Handshake, all_is_sent: &AtomicBool) {
        let gate = &self.via.gate;
        let ended = match gate.protocol {
            Protocol::Http => http::forward(requests, self).await,
            Protocol::Redis => redis::forward(requests, self.token).await,
            Protocol::Postgres => requests.pass_all().await,
            Protocol::Mysql => handshake.forward(requests, self).await,
            Protocol::Tcp => {
                requests.received = format!("FENCE {} {}\n", gate.resource(), self.token).into_bytes();
                requests.pass_all().await
            }
        };
        match ended {
            Ok(()) => {
                let _gate_has_left = requests.to.shutdown().await;
                all_is_sent.store(true, Ordering::Relaxed);
            }
            // The gate may have sent an answer before it ended the connection.
            Err(Broken::Receiver) => {}
            Err(Broken::Sender) => return,
        }
        pending().await
    }

    /// Forwards the gate's answers. True if the gate has ended the connection, false if the client has.
    async fn forward_answers(&self, answers: &mut OneWay, all_is_sent: &AtomicBool) -> bool {
        loop {
            match answers.receive().await {
                Ok(true) => {}
                Ok(false) => return true,
                Err(_) => {
                    self.warn_once(
                        "the gate broke a connection; it may have refused a write, or received only a part of it",
                    );
                    return true;
                }
            }
            self.warn_of_refusal(&answers.received);
            // A client may leave before it has read the answers. If it had sent everything, its requests
            // still have to reach the gate.
            if answers.pass(answers.received.len()).await.is_err() && !all_is_sent.load(Ordering::Relaxed) {
                return false;
            }
        }
    }

    /// Warns if the gate refuses a request. The command may not show it, or even report success.
    fn warn_of_refusal(&self, answer: &[u8]) {
        let head = &answer[..answer.len().min(HEAD_SHOWN_MAX)];
        // The error of a database is its last message.
        let tail = &answer[answer.len() - head.len()..];
        let reason = match self.via.gate.protocol {
            Protocol::Http if head.starts_with(b"HTTP/1.1 4") || head.starts_with(b"HTTP/1.1 5") => {
                after(head, REASON)
            }
            Protocol::Redis => head.strip_prefix(b"-FENCED "),
            Protocol::Postgres => after(tail, b"\0Mfencegate: "),
            Protocol::Mysql => after(tail, b"#45000fencegate: "),
            Protocol::Http | Protocol::Tcp => None,
        };
        if let Some(reason) = reason.and_then(|reason| reason.split(|byte| matches!(byte, b'\r' | 0)).next())
        {
            let reason = String::from_utf8_lossy(reason);
            self.warn_once(&format!("the gate refuses a request: {reason}"));
        }
    }

    /// The name of the token in a login: the protocol's `usual` name, unless `--header` gives another.
    fn token_name<'n>(&'n self, usual: &'n str) -> &'n str {
        if self.header.eq_ignore_ascii_case(DEFAULT_HEADER) {
            usual
        } else {
            &self.header
        }
    }

    fn warn_once(&self, message: &str) {
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            say!("${}: {message}", self.via.variable);
        }
    }
}

/// One direction of a forwarded connection.
struct OneWay {
    from: ReadHalf<Duplex>,
    to: WriteHalf<Duplex>,
    /// Bytes that were not passed on yet.
    received: Vec<u8>,
}

/// The side whose connection broke.
enum Broken {
    Sender,
    Receiver,
}

impl OneWay {
    fn new(from: ReadHalf<Duplex>, to: WriteHalf<Duplex>) -> OneWay {
        let received = Vec::new();
        OneWay { from, to, received }
    }

    /// Waits for more bytes. False if the sender has ended its side.
    async fn receive(&mut self) -> Result<bool, Broken> {
        self.received.reserve(BUF_BYTES);
        let len = self.from.read_buf(&mut self.received).await;
        len.map(|len| len > 0).map_err(|_| Broken::Sender)
    }

    /// Waits until `len` bytes are there. False if the sender ends its side before.
    async fn fill(&mut self, len: usize) -> Result<bool, Broken> {
        while self.received.len() < len && self.receive().await? {}
        Ok(self.received.len() >= len)
    }

    /// Passes on the next `left` bytes as they come, or fewer if the sender ends its side.
    async fn pass_next(&mut self, mut left: usize) -> Result<(), Broken> {
        while left > 0 && self.fill(1).await? {
            let len = left.min(self.received.len());
            self.pass(len).await?;
            left -= len;
        }
        Ok(())
    }

    /// Passes on the first `len` received bytes.
    async fn pass(&mut self, len: usize) -> Result<(), Broken> {
        let sent = send(&mut self.to, &self.received[..len]).await;
        self.received.drain(..len);
        sent
    }

    /// Passes on everything, until the sender ends its side.
    async fn pass_all(&mut self) -> Result<(), Broken> {
        loop {
            self.pass(self.received.len()).await?;
            if !self.receive().await? {
                return Ok(());
            }
        }
    }
}

async fn send(to: &mut WriteHalf<Duplex>, bytes: &[u8]) -> Result<(), Broken> {
    to.write_all(bytes).await.map_err(|_| Broken::Receiver)?;
    to.flush().await.map_err(|_| Broken::Receiver)
}

/// The bytes after the first `marker`.
fn after<'b>(bytes: &'b [u8], marker: &[u8]) -> Option<&'b [u8]> {
    memmem::find(bytes, marker).map(|at| &bytes[at + marker.len()..])
}

/// Closes a connection so that the client gets everything that was sent to it.
async fn close(client: Stream) {
    client.forgive();
    linger::close(client, &mut Alarm::default()).await;
}

const BUF_BYTES: usize = 64 * 1024;
/// Some gates don't end a connection after its client has.
const FINISH_MAX: Duration = Duration::from_secs(30);
/// The part of an answer in which the reason is searched.
const HEAD_SHOWN_MAX: usize = 2048;
const REASON: &[u8] = b"\r\nFencegate-Reason: ";
