//! The start of a connection, in which `hold` reads whole messages of both sides.

use std::io;
use std::time::Duration;

use tokio::time::timeout;

use super::{Port, Purpose, absence};
use crate::base::{Buf, Reason};
use crate::endpoint::Protocol;
use crate::hold::say::say;
use crate::hold::term::Silence;
use crate::hold::verdict::{Failure, PortEvent};
use crate::net::{Alarm, Duplex, Stream, TlsFailure, linger};
use crate::report::RefusalKind;
use crate::wire::Malformed;

/// The connection to the client or to the gate.
pub(super) struct Link {
    pub(super) stream: Stream,
    inbox: Buf,
}

/// Why a connection is not forwarded.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotOpened {
    #[error("the client has left")]
    ClientLeft,
    /// The client breaks its protocol.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// The connection to the gate failed.
    #[error(transparent)]
    Unreachable(#[from] io::Error),
    #[error(transparent)]
    Unsettled(#[from] Silence),
}

impl NotOpened {
    /// `None` if the client has given up by itself.
    pub(super) fn failure(&self, port: &Port) -> Option<Failure> {
        let why = match self {
            NotOpened::ClientLeft => return None,
            NotOpened::Unreachable(error) => absence::explain(&port.gate, error),
            NotOpened::Malformed(_) | NotOpened::Unsettled(_) => self.to_string(),
        };
        Some(Failure::new(RefusalKind::Temporary, &why))
    }

    /// The libraries of Redis and MySQL connect again after a lost connection, but not after an error.
    fn is_shown_as_lost(&self, port: &Port) -> bool {
        matches!(self, NotOpened::Unreachable(error) if absence::is_away(error) || TlsFailure::is_denial(error))
            && matches!(port.gate.protocol, Protocol::Redis | Protocol::Mysql)
            && !port.is_own()
    }
}

impl Link {
    pub(super) fn new(stream: Stream) -> Link {
        let inbox = Buf::default();
        Link { stream, inbox }
    }

    pub(super) fn of_client(socket: tokio::net::TcpStream) -> Link {
        // Without this, the second part of an answer could wait 40 ms for an acknowledgement.
        let _best_effort = socket.set_nodelay(true);
        let mut stream = Stream::tcp(socket);
        stream.reset_on_drop();
        Link::new(stream)
    }

    /// The next `len` bytes. They stay in the inbox. If the caller gives up the wait, no byte is lost.
    pub(super) async fn peek(&mut self, len: usize) -> io::Result<&[u8]> {
        if len > MESSAGE_MAX {
            return Err(io::Error::other("it speaks another protocol"));
        }
        self.stream.fill(&mut self.inbox, len).await
    }

    /// As [`Link::peek`], but the bytes leave the inbox.
    pub(super) async fn take(&mut self, len: usize) -> io::Result<Vec<u8>> {
        let bytes = self.peek(len).await?.to_vec();
        self.inbox.consume(len);
        Ok(bytes)
    }

    pub(super) async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes).await
    }

    pub(super) fn has_left(&self) -> bool {
        self.stream.has_ended()
    }

    /// The start of what a client has sent before it has closed its connection.
    pub(super) async fn remains(&mut self) -> &[u8] {
        let _has_ended = self.peek(MESSAGE_MAX).await;
        self.inbox.filled()
    }

    /// What a client sends at once. `None` if it leaves without a byte.
    pub(super) async fn first_bytes(&mut self) -> Option<&[u8]> {
        if let Ok(Err(_has_left)) = timeout(FIRST_BYTE_MAX, self.peek(1)).await {
            return None;
        }
        let _sends_no_more = timeout(FURTHER_BYTES_MAX, self.peek(MESSAGE_MAX)).await;
        Some(self.inbox.filled())
    }

    /// Tells the client why its connection is not forwarded. `answer` writes that in its protocol.
    pub(super) async fn refuse(
        mut self,
        why: NotOpened,
        port: &Port,
        answer: impl FnOnce(Reason, &str) -> Vec<u8>,
    ) {
        let is_shown_as_lost = why.is_shown_as_lost(port);
        let (reason, message) = match why {
            NotOpened::ClientLeft => return,
            NotOpened::Malformed(malformed) => (Reason::BadRequest, malformed.to_string()),
            NotOpened::Unreachable(error) => {
                let message = absence::explain(&port.gate, &error);
                *port.connect_error.lock() = Some(error);
                (Reason::UpstreamUnreachable, message)
            }
            NotOpened::Unsettled(silence) => (Reason::StoreUnavailable, silence.to_string()),
        };
        // The clients of a cluster also try nodes that are down.
        if reason == Reason::UpstreamUnreachable && port.purpose != Purpose::FromReply {
            port.report(PortEvent::Unreachable { why: message.clone() });
        }
        if !port.warnings.is_silent() {
            say!("{message}");
        }
        let answer = answer(reason, &format!("fencegate hold: {message}"));
        // Without an answer, only a reset shows that something is wrong.
        if answer.is_empty() {
            return;
        }
        if !is_shown_as_lost {
            let _client_has_left = self.send(&answer).await;
        }
        close(self.stream).await;
    }

    pub(super) fn into_duplex(self) -> Duplex {
        Duplex::new(self.stream, self.inbox)
    }
}

/// Marks an error of the client's connection. All other errors count as the gate's.
pub(super) fn client_left(_: io::Error) -> NotOpened {
    NotOpened::ClientLeft
}

/// Connects to the gate of a URL that can have only one.
pub(super) async fn connect(port: &Port, client: &Link) -> Result<Link, NotOpened> {
    let reaching = port.reach(|| client.has_left(), || port.gate.places[0].connect());
    Ok(Link::new(reaching.await?))
}

/// Closes a connection so that the client gets everything that was sent to it.
pub(super) async fn close(client: Stream) {
    client.forgive();
    linger::close(client, &mut Alarm::default()).await;
}

/// How long a gate may take for its first answer, if the URL has another host to try.
pub(super) const HOST_MAX: Duration = Duration::from_secs(5);
const MESSAGE_MAX: usize = 256 * 1024;
const FIRST_BYTE_MAX: Duration = Duration::from_secs(1);
const FURTHER_BYTES_MAX: Duration = Duration::from_millis(20);
