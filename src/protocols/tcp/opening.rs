//! Reads what a client sends before the session's own bytes: the PROXY header, TLS's handshake, and the
//! preface. Together they may take `header_timeout`.

use smallvec::SmallVec;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use super::Gate;
use crate::base::{Buf, ClientCert, Labels, Reason};
use crate::decide::rules;
use crate::gate::admission::Refusal;
use crate::gate::{Origin, read_proxy_header};
use crate::net::Stream;
use crate::observe::CutReason;
use crate::wire::destination::Destination;
use crate::wire::preface::{self, Begins};
use crate::wire::proxy::{Addresses, Header};

/// A session that was opened, and that its rule has not judged yet.
#[derive(Debug)]
pub struct Opening {
    pub client: Stream,
    /// The names in the client's certificate.
    pub cert: Option<ClientCert>,
    /// The whole PROXY header; empty where none is expected.
    header: Vec<u8>,
    /// The bytes of the session that have come. The preface is at the front.
    inbox: Buf,
    /// The length of the preface.
    preface: usize,
    max: usize,
    addresses: Addresses,
}

/// Why a session was not opened.
#[derive(Debug)]
pub enum Failed {
    /// The client left before it had sent anything.
    Ended,
    /// TLS's handshake failed, for this reason.
    Handshake(String),
    /// The client has sent something wrong, or nothing in time.
    Refused(Stream, Refusal),
}

const LATE: &str = "the PROXY header or the preface did not arrive within header_timeout";

impl Opening {
    /// Reads it from a new connection, and adds the client's address to `who` as soon as a PROXY header tells
    /// it.
    pub async fn read(gate: &Gate, socket: TcpStream, who: &mut Origin) -> Result<Opening, Failed> {
        let (limits, rule) = (&gate.settings.keys.limits, &gate.settings.rule);
        let max = limits.max_header_bytes;
        let deadline = Instant::now() + limits.header_timeout;
        let mut addresses = Addresses {
            source: who.peer,
            destination: socket.local_addr().unwrap_or(who.peer),
        };
        let mut header = Vec::new();
        if gate.settings.accept_proxy {
            let read = timeout_at(deadline, read_proxy_header(&socket, max, &mut header)).await;
            match read.unwrap_or(Err(Some(LATE))) {
                Ok(Some(announced)) => {
                    who.announced = Some(announced.source);
                    addresses = announced;
                }
                Ok(None) => {}
                Err(what) => return Err(Failed::new(Stream::tcp(socket), what)),
            }
        }
        let client = match &gate.listener.tls {
            None => Stream::tcp(socket),
            Some(tls) => match timeout_at(deadline, tls.accept(socket)).await {
                Ok(accepted) => accepted.map_err(|error| Failed::Handshake(error.to_string()))?,
                Err(_elapsed) => {
                    CutReason::LateHandshake.log(&gate.listener.name, who.client());
                    return Err(Failed::Handshake(
                        "the handshake did not finish within header_timeout".into(),
                    ));
                }
            },
        };
        let mut opening = Opening {
            cert: client.peer_names(),
            client,
            header,
            inbox: Buf::default(),
            preface: 0,
            max,
            addresses,
        };
        if rule.reads_preface() {
            let reading = read_preface(&mut opening.client, max, &mut opening.inbox);
            match timeout_at(deadline, reading).await {
                Ok(Ok(len)) => opening.preface = len,
                Ok(Err(what)) => return Err(Failed::new(opening.client, what)),
                // A client that waits for the server to speak first sends no preface. That is right where the
                // token may be missing.
                Err(_elapsed) if rule.may_pass_without_token() && opening.inbox.is_empty() => {}
                Err(_elapsed) => return Err(Failed::new(opening.client, Some(LATE))),
            }
        }
        Ok(opening)
    }

    /// Shows the rule what the client has announced.
    pub fn judge<T>(&self, look: impl FnOnce(&rules::Opening<'_>, Labels) -> T) -> T {
        let header = Header::parse(&self.header, self.max).ok().flatten();
        let tlvs: SmallVec<[(u8, &[u8]); 8]> = header.iter().flat_map(|(header, _)| header.tlvs()).collect();
        let line = &self.inbox.filled()[..self.preface];
        let (preface, labels) = match preface::parse_with_rest(line, self.max) {
            Ok((Begins::With(line, _), rest)) => (Some((line.resource, line.token)), rest.labels),
            Ok((Begins::Unclear | Begins::Otherwise, _)) | Err(_) => (None, Labels::default()),
        };
        look(&rules::Opening { tlvs: &tlvs, preface }, labels)
    }

    /// The node that the preface asks for.
    pub(super) fn destination(&self) -> Option<Destination> {
        let line = &self.inbox.filled()[..self.preface];
        preface::parse_with_rest(line, self.max).ok()?.1.destination
    }

    /// The client, its address and the one that it has connected to, and the bytes of its session that have
    /// come.
    pub fn begin(mut self) -> (Stream, Addresses, Buf) {
        self.inbox.consume(self.preface);
        (self.client, self.addresses, self.inbox)
    }
}

impl Failed {
    /// `what` is wrong; `None` says that the client has left.
    fn new(client: Stream, what: Option<&'static str>) -> Failed {
        match what {
            Some(what) => Failed::Refused(client, Refusal::new(Reason::BadRequest, what)),
            None => Failed::Ended,
        }
    }
}

/// Reads until it is clear whether there is a preface, and returns its length. `Err(None)`: the client has
/// left.
async fn read_preface(
    client: &mut Stream,
    max: usize,
    inbox: &mut Buf,
) -> Result<usize, Option<&'static str>> {
    loop {
        match preface::parse_with_rest(inbox.filled(), max)
            .map_err(|malformed| Some(malformed.0))?
            .0
        {
            Begins::With(_, len) => return Ok(len),
            Begins::Otherwise => return Ok(0),
            Begins::Unclear => {}
        }
        match client.read(inbox).await {
            Ok(1..) => {}
            Ok(0) if !inbox.is_empty() => return Err(Some("the connection ended within its preface")),
            Ok(_) | Err(_) => return Err(None),
        }
    }
}
