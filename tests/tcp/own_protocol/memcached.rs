//! An example of an added protocol: `get` and `set` of memcached's text protocol. This file contains the
//! whole protocol. One line in a table of protocols makes it usable.
//!
//! A `set` is in flight from its last byte to its reply. A client sends its token with `fence N`, a command
//! that only the gate knows.

use std::future::pending;
use std::io::{Error, ErrorKind, Result as IoResult};
use std::iter;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fencegate::base::{ByteBuf, IdleFlag, Reason, Token, TokenFormat};
use fencegate::config::{
    CheckedListener, ConfigReader, ListenerConfig, ListenerKeys, Positive, TcpUrl, Text, UpstreamKeys,
};
use fencegate::decide::rules::{FormerRules, RenameEffect, RuleList, RuleScratch, RuleTerms};
use fencegate::gate::admission::{self, AdmissionTerms, Refusal};
use fencegate::gate::upstream::{ConnPurpose, SendOutcome, UpstreamConn, UpstreamPool};
use fencegate::gate::{CurrentGate, ExplainQuery, Gate, GateOnCore, Protocol};
use fencegate::marks::keeper::{FenceClaim, Flight};
use fencegate::net::DeadlineTimer;
use fencegate::observe::events::RaiseSource;
use fencegate::section;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

section! {
    /// A listener in front of a memcached.
    pub struct MemcachedKeys = "a listener" {
        ..listener: ListenerKeys,
        /// The server.
        upstream: MemcachedUpstreamKeys,
        /// The resource that all keys belong to.
        resource: Text = "cache",
    }
}

section! {
    /// The server.
    pub struct MemcachedUpstreamKeys = "an upstream" {
        /// The server's address: tcp://HOST:PORT or unix:/PATH.
        url: TcpUrl => "tcp://127.0.0.1:11211",
        /// How long a set whose reply was lost may still take effect.
        settle_after: Positive = "5s",
        ..shared: UpstreamKeys,
    }
}

/// The only rule of a listener.
#[derive(Debug)]
pub struct Rule {
    terms: RuleTerms,
    resource: String,
    former: FormerRules<Rule>,
}

impl RuleList for Rule {
    fn terms(&self) -> impl Iterator<Item = &RuleTerms> {
        iter::once(&self.terms)
    }

    fn former(&self) -> &FormerRules<Rule> {
        &self.former
    }

    /// After a reload, a real gate would also compare requests with the marks of renamed resources. This
    /// example doesn't.
    fn renaming(&self, _before: &Rule) -> RenameEffect {
        RenameEffect::Same
    }
}

#[derive(Debug)]
pub struct Memcached;

impl Protocol for Memcached {
    const WORD: &'static str = "memcached";
    const ABOUT: &'static str = "Clients speak memcached's text protocol.";
    type Keys = MemcachedKeys;
    type Settings = Arc<Rule>;
    type Rules = Rule;
    type Core = UpstreamPool;

    fn check(reader: &mut ConfigReader, keys: MemcachedKeys) -> Option<CheckedListener<Arc<Rule>>> {
        let backend = &keys.upstream;
        let (url, settle_after) = (&backend.url, backend.settle_after);
        let terms = RuleTerms {
            name: "set".into(),
            drain_timeout: Duration::from_secs(10),
            ..RuleTerms::default()
        };
        Some(CheckedListener {
            listener: keys
                .listener
                .listener(reader, &[], &backend.shared, url, settle_after)?,
            settings: Arc::new(Rule {
                terms,
                resource: keys.resource,
                former: FormerRules::default(),
            }),
            rules: 1,
            fences: Vec::new(),
        })
    }

    fn rules(rule: &Arc<Rule>) -> &Arc<Rule> {
        rule
    }

    fn max_waiting(_: &Arc<Rule>) -> usize {
        1024
    }

    fn explain(_: &ListenerConfig, rule: &Arc<Rule>, _: &ExplainQuery) -> Result<String, String> {
        Ok(format!(
            "a set is compared by the resource {}; a get passes\n",
            rule.resource
        ))
    }

    fn core(gate: &Gate<Self>) -> UpstreamPool {
        gate.pool()
    }

    async fn serve(
        current_gate: CurrentGate<Self>,
        socket: TcpStream,
        peer: SocketAddr,
        idle: Arc<IdleFlag>,
    ) {
        // An error of the client's connection ends only this connection.
        let _result = serve_requests(&current_gate, BufReader::new(socket), peer, &idle).await;
    }

    fn sweep(pool: &UpstreamPool) {
        pool.sweep();
    }

    fn end(pool: &UpstreamPool) {
        pool.close();
    }
}

const LINE_BYTES_MAX: u64 = 1024;
const VALUE_BYTES_MAX: usize = 64 * 1024;

/// Reads and answers requests, one by one.
async fn serve_requests(
    current_gate: &CurrentGate<Memcached>,
    mut client: BufReader<TcpStream>,
    peer: SocketAddr,
    idle: &IdleFlag,
) -> IoResult<()> {
    let mut token = None;
    loop {
        let mut line = String::new();
        // Between two requests, a graceful shutdown may end the connection.
        idle.set_idle();
        let read = (&mut client).take(LINE_BYTES_MAX).read_line(&mut line).await?;
        if read == 0 || !idle.begin_request() || current_gate.get().gate.phase.is_closed() {
            return Ok(());
        }
        let reply = match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["fence", number] => {
                token = TokenFormat::Integer.parse(number.as_bytes()).ok();
                b"OK\r\n".to_vec()
            }
            ["get", _key] => forward(current_gate, line.as_bytes(), b"END\r\n", None, peer).await,
            ["set", _key, _flags, _expires, length] => {
                let length = length.parse().unwrap_or(usize::MAX);
                if length > VALUE_BYTES_MAX {
                    return Err(Error::from(ErrorKind::InvalidData));
                }
                let mut request = line.into_bytes();
                let start = request.len();
                request.resize(start + length + 2, 0);
                client.read_exact(&mut request[start..]).await?;
                forward(current_gate, &request, b"\r\n", Some(token), peer).await
            }
            _ => b"ERROR\r\n".to_vec(),
        };
        client.get_mut().write_all(&reply).await?;
    }
}

/// Sends a request to the server and returns its reply, which ends with `end`. `set` is `None` for a `get`.
/// For a `set` it contains the client's token, if there is one.
async fn forward(
    current_gate: &CurrentGate<Memcached>,
    request: &[u8],
    end: &[u8],
    set: Option<Option<Token>>,
    peer: SocketAddr,
) -> Vec<u8> {
    // One request uses one configuration, even if a reload happens in between.
    match exchange(&current_gate.get(), request, end, set, peer).await {
        Ok(reply) => reply,
        Err(refusal) => {
            format!("SERVER_ERROR {} {}\r\n", refusal.reason.as_str(), refusal.detail).into_bytes()
        }
    }
}

async fn exchange(
    serving: &GateOnCore<Memcached>,
    request: &[u8],
    end: &[u8],
    set: Option<Option<Token>>,
    peer: SocketAddr,
) -> Result<Vec<u8>, Refusal> {
    let (gate, pool) = (&serving.gate, &serving.core);
    let keeper = gate.current_keeper.get();
    let rule = &gate.settings;
    let ask = |token| {
        FenceClaim::new(
            &rule.resource,
            token,
            rule.terms.missing,
            TokenFormat::Integer,
            None,
        )
    };
    let flight = match set {
        None => Flight::unfenced(),
        Some(None) => return Err(Refusal::new(Reason::MissingToken, "say fence N first")),
        Some(token) => {
            let terms = AdmissionTerms {
                rule: &rule.terms,
                decisions: gate.decisions(Some(0)),
                wait_limit: &gate.wait_limit,
                write: true,
                by: RaiseSource::Client(peer.ip()),
            };
            let mut alarm = DeadlineTimer::default();
            let entered = admission::admit(&keeper, &[ask(token)], &terms, &mut alarm, pending()).await?;
            entered.flight
        }
    };
    let mut flight = flight.settles_after(gate.listener.upstream.settle_after);
    let conn = match pool.take(ConnPurpose::of(&flight)) {
        Some(conn) => conn,
        None => admission::connect(pool, &flight, None, &RuleScratch::default(), &keeper).await?,
    };
    let (conn, reply) = send_and_read(conn, &mut flight, request, end)
        .await
        // The flight is dropped. If the request was sent, it is then in doubt.
        .map_err(|error| Refusal::new(Reason::UpstreamFailed, error.to_string()))?;
    flight.settle();
    pool.put(conn, Instant::now());
    Ok(reply)
}

async fn send_and_read(
    mut conn: UpstreamConn,
    flight: &mut Flight<'_>,
    request: &[u8],
    end: &[u8],
) -> IoResult<(UpstreamConn, Vec<u8>)> {
    let mut outbox = ByteBuf::default();
    outbox.end().extend_from_slice(request);
    loop {
        match conn.send(flight, &mut outbox, true, false) {
            SendOutcome::All => break,
            SendOutcome::Part => {}
            SendOutcome::Blocked => std::future::poll_fn(|cx| conn.stream().poll_write_ready(cx)).await,
            SendOutcome::Cut(_) => return Err(Error::other("a newer holder has raised the mark")),
            SendOutcome::Broken(error) => return Err(error),
        }
    }
    while !conn.inbox.filled().ends_with(end) {
        std::future::poll_fn(|cx| conn.stream().poll_read_ready(cx)).await;
        match conn.read() {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
    let reply = conn.inbox.filled().to_vec();
    conn.inbox.clear();
    Ok((conn, reply))
}
