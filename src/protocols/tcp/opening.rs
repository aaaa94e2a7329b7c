//! Reads what a raw TCP client sends before the session's own bytes: the PROXY header, the TLS handshake, and the *preface*,
//! a first line `FENCE RESOURCE TOKEN`. The header or the preface carries the token. Together they may take `header_timeout`.

use smallvec::SmallVec;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use super::TcpGate;
use crate::base::{ByteBuf, ClientCert, Reason, TokenLabels};
use crate::decide::rules;
use crate::gate::admission::Refusal;
use crate::gate::{ClientOrigin, read_proxy_header};
use crate::net::NetStream;
use crate::observe::CutReason;
use crate::wire::destination::PrefaceDestination;
use crate::wire::preface::{self, Preface, PrefaceStatus};
use crate::wire::proxy::{ProxyAddresses, ProxyHeader};

/// A session that was opened, and that its rule has not judged yet.
#[derive(Debug)]
pub(crate) struct OpenedConnection {
    pub(crate) client: NetStream,
    /// The names in the client's certificate.
    pub(crate) cert: Option<ClientCert>,
    /// The whole PROXY header; empty where none is expected.
    header: Vec<u8>,
    /// The bytes of the session that have come. The preface is at the front.
    inbox: ByteBuf,
    /// The length of the preface.
    preface: usize,
    /// `max_header_bytes`.
    max: usize,
    addresses: ProxyAddresses,
}

/// Why a session was not opened.
#[derive(Debug)]
pub(crate) enum OpeningError {
    /// The client left before it had sent anything.
    Ended,
    /// TLS's handshake failed, for this reason.
    Handshake(String),
    /// The client has sent something wrong, or nothing in time.
    Refused(NetStream, Refusal),
}

const HEADER_TIMEOUT_TEXT: &str = "the PROXY header or the preface did not arrive within header_timeout";

impl OpenedConnection {
    /// Reads the opening of a new connection. It adds the client's address to `origin` as soon as a PROXY header tells it.
    pub(crate) async fn read(
        gate: &TcpGate,
        socket: TcpStream,
        origin: &mut ClientOrigin,
    ) -> Result<OpenedConnection, OpeningError> {
        let limits = &gate.settings.keys.limits;
        let rule = &gate.settings.rule;
        let max = limits.max_header_bytes;
        let deadline = Instant::now() + limits.header_timeout;
        let mut addresses = ProxyAddresses {
            source: origin.peer,
            destination: socket.local_addr().unwrap_or(origin.peer),
        };
        let mut header = Vec::new();
        if gate.settings.accept_proxy {
            let read = timeout_at(deadline, read_proxy_header(&socket, max, &mut header)).await;
            match read.unwrap_or(Err(Some(HEADER_TIMEOUT_TEXT))) {
                Ok(Some(announced)) => {
                    origin.announced = Some(announced.source);
                    addresses = announced;
                }
                Ok(None) => {}
                Err(what) => return Err(OpeningError::new(NetStream::tcp(socket), what)),
            }
        }
        let client = match &gate.listener.tls {
            None => NetStream::tcp(socket),
            Some(tls) => match timeout_at(deadline, tls.accept(socket)).await {
                Ok(accepted) => accepted.map_err(|error| OpeningError::Handshake(error.to_string()))?,
                Err(_elapsed) => {
                    CutReason::LateHandshake.log(&gate.listener.name, origin.client());
                    return Err(OpeningError::Handshake(
                        "the handshake did not finish within header_timeout".into(),
                    ));
                }
            },
        };
        let mut opening = OpenedConnection {
            cert: client.peer_names(),
            client,
            header,
            inbox: ByteBuf::default(),
            preface: 0,
            max,
            addresses,
        };
        if rule.reads_preface() {
            let reading = read_preface(&mut opening.client, max, &mut opening.inbox);
            match timeout_at(deadline, reading).await {
                Ok(Ok(len)) => opening.preface = len,
                Ok(Err(what)) => return Err(OpeningError::new(opening.client, what)),
                // A client that waits for the server to speak first sends no preface. That is allowed if the rule lets
                // a session pass without a token.
                Err(_elapsed) if rule.may_pass_without_token() && opening.inbox.is_empty() => {}
                Err(_elapsed) => return Err(OpeningError::new(opening.client, Some(HEADER_TIMEOUT_TEXT))),
            }
        }
        Ok(opening)
    }

    /// Calls `inspect` with what the client has announced: the TLVs, the preface and its labels.
    pub(crate) fn judge<T>(&self, inspect: impl FnOnce(&rules::SessionOpening<'_>, TokenLabels) -> T) -> T {
        let header = ProxyHeader::parse(&self.header, self.max).ok().flatten();
        let tlvs: SmallVec<(u8, &[u8]), 8> = header.iter().flat_map(|(header, _)| header.tlvs()).collect();
        let (preface, labels) = match self.preface() {
            Some(line) => (Some((line.resource, line.token)), line.labels),
            None => (None, TokenLabels::default()),
        };
        inspect(&rules::SessionOpening { tlvs: &tlvs, preface }, labels)
    }

    /// The node that the preface asks for.
    pub(super) fn destination(&self) -> Option<PrefaceDestination> {
        self.preface()?.destination
    }

    fn preface(&self) -> Option<Preface<'_>> {
        match preface::parse(&self.inbox.filled()[..self.preface], self.max).ok()? {
            PrefaceStatus::Whole(line, _) => Some(line),
            PrefaceStatus::Incomplete | PrefaceStatus::Absent => None,
        }
    }

    /// Returns the client's stream, the addresses of both ends, and the session's own bytes that have come so far.
    pub(crate) fn begin(mut self) -> (NetStream, ProxyAddresses, ByteBuf) {
        self.inbox.consume(self.preface);
        (self.client, self.addresses, self.inbox)
    }
}

impl OpeningError {
    /// `what` describes the client's mistake. `None` means that the client has left.
    fn new(client: NetStream, what: Option<&'static str>) -> OpeningError {
        match what {
            Some(what) => OpeningError::Refused(client, Refusal::new(Reason::BadRequest, what)),
            None => OpeningError::Ended,
        }
    }
}

/// Reads until it is clear whether there is a preface, and returns its length. `Err(None)`: the client has
/// left.
async fn read_preface(
    client: &mut NetStream,
    max: usize,
    inbox: &mut ByteBuf,
) -> Result<usize, Option<&'static str>> {
    loop {
        match preface::parse(inbox.filled(), max).map_err(|malformed| Some(malformed.0))? {
            PrefaceStatus::Whole(_, len) => return Ok(len),
            PrefaceStatus::Absent => return Ok(0),
            PrefaceStatus::Incomplete => {}
        }
        match client.read(inbox).await {
            Ok(1..) => {}
            Ok(0) if !inbox.is_empty() => return Err(Some("the connection ended within its preface")),
            Ok(_) | Err(_) => return Err(None),
        }
    }
}
