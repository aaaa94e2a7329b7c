//! The first phase of a connection from the user's command to a local port of `hold`: connecting to the gate, and the
//! login of a database.
//!
//! In this phase `hold` reads whole messages from both sides through a [`RelaySocket`]. If the phase fails, the client gets an
//! error in its own protocol. Otherwise `relay.rs` takes over.

use std::io;
use std::time::Duration;

use tokio::time::timeout;

use super::{LocalPort, PortPurpose, outage};
use crate::base::{ByteBuf, Reason};
use crate::endpoint::UrlProtocol;
use crate::hold::say::say;
use crate::hold::term::ElectionTimeoutError;
use crate::hold::verdict::{PortEvent, RequestFailure};
use crate::net::{AsyncIoAdapter, DeadlineTimer, NetStream, TlsFailure, linger};
use crate::report::RefusalKind;
use crate::wire::MalformedError;

/// A connection to the client or to the gate, with a buffer for received bytes.
pub(super) struct RelaySocket {
    pub(super) stream: NetStream,
    inbox: ByteBuf,
}

/// Why a client's connection can't be relayed to the gate.
#[derive(Debug, thiserror::Error)]
pub(super) enum RelayOpenError {
    #[error("the client has left")]
    ClientLeft,
    /// The client breaks its protocol.
    #[error(transparent)]
    Malformed(#[from] MalformedError),
    /// The connection to the gate failed.
    #[error(transparent)]
    Unreachable(#[from] io::Error),
    #[error(transparent)]
    ElectionTimeout(#[from] ElectionTimeoutError),
}

impl RelayOpenError {
    /// The failure to record for the exit code. `None` if the client has left by itself.
    pub(super) fn failure(&self, port: &LocalPort) -> Option<RequestFailure> {
        let why = match self {
            RelayOpenError::ClientLeft => return None,
            RelayOpenError::Unreachable(error) => outage::explain(&port.gate, error),
            RelayOpenError::Malformed(_) | RelayOpenError::ElectionTimeout(_) => self.to_string(),
        };
        Some(RequestFailure::new(RefusalKind::Temporary, &why))
    }

    /// Whether to close without an error reply. Redis and MySQL libraries reconnect after a lost connection, not
    /// after an error.
    fn closes_without_reply(&self, port: &LocalPort) -> bool {
        matches!(self, RelayOpenError::Unreachable(error) if outage::is_unavailable(error) || TlsFailure::is_denial(error))
            && matches!(port.gate.protocol, UrlProtocol::Redis | UrlProtocol::Mysql)
            && !port.is_own()
    }
}

impl RelaySocket {
    pub(super) fn new(stream: NetStream) -> RelaySocket {
        let inbox = ByteBuf::default();
        RelaySocket { stream, inbox }
    }

    pub(super) fn of_client(socket: tokio::net::TcpStream) -> RelaySocket {
        // Without this, the second part of a response could wait 40 ms for an acknowledgement.
        let _best_effort = socket.set_nodelay(true);
        let mut stream = NetStream::tcp(socket);
        stream.reset_on_drop();
        RelaySocket::new(stream)
    }

    /// Waits for the next `len` bytes, and leaves them in the buffer. This is cancel safe.
    pub(super) async fn peek(&mut self, len: usize) -> io::Result<&[u8]> {
        if len > MESSAGE_MAX {
            return Err(io::Error::other("it speaks another protocol"));
        }
        self.stream.fill(&mut self.inbox, len).await
    }

    /// Waits for the next `len` bytes, and removes them from the buffer.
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
    pub(super) async fn bytes_before_close(&mut self) -> &[u8] {
        let _has_ended = self.peek(MESSAGE_MAX).await;
        self.inbox.filled()
    }

    /// The bytes that a client sends right after connecting. `None` if it leaves without a byte.
    pub(super) async fn first_bytes(&mut self) -> Option<&[u8]> {
        if let Ok(Err(_has_left)) = timeout(FIRST_BYTE_TIMEOUT, self.peek(1)).await {
            return None;
        }
        let _sends_no_more = timeout(FURTHER_BYTES_TIMEOUT, self.peek(MESSAGE_MAX)).await;
        Some(self.inbox.filled())
    }

    /// Tells the client why its connection is not relayed, and closes it. `response` encodes the error in the
    /// client's protocol.
    pub(super) async fn refuse(
        mut self,
        why: RelayOpenError,
        port: &LocalPort,
        response: impl FnOnce(Reason, &str) -> Vec<u8>,
    ) {
        let closes_without_reply = why.closes_without_reply(port);
        let (reason, message) = match why {
            RelayOpenError::ClientLeft => return,
            RelayOpenError::Malformed(malformed) => (Reason::BadRequest, malformed.to_string()),
            RelayOpenError::Unreachable(error) => {
                let message = outage::explain(&port.gate, &error);
                *port.connect_error.lock() = Some(error);
                (Reason::UpstreamUnreachable, message)
            }
            RelayOpenError::ElectionTimeout(error) => (Reason::StoreUnavailable, error.to_string()),
        };
        // An unreachable node of a cluster is not reported, because its clients also try nodes that are down.
        if reason == Reason::UpstreamUnreachable && port.purpose != PortPurpose::FromReply {
            port.report(PortEvent::Unreachable { why: message.clone() });
        }
        if !port.warnings.is_silent() {
            say!("{message}");
        }
        let response = response(reason, &format!("fencegate hold: {message}"));
        // Plain TCP has no error response. Dropping the socket sends a reset, which shows that something is wrong.
        if response.is_empty() {
            return;
        }
        if !closes_without_reply {
            let _client_has_left = self.send(&response).await;
        }
        close(self.stream).await;
    }

    pub(super) fn into_duplex(self) -> AsyncIoAdapter {
        AsyncIoAdapter::new(self.stream, self.inbox)
    }
}

/// Converts an I/O error of the client's connection. An I/O error that doesn't pass through here counts as the gate's.
pub(super) fn client_left(_: io::Error) -> RelayOpenError {
    RelayOpenError::ClientLeft
}

/// Connects to the gate, for a protocol whose URL has only one host. It waits a few seconds for a restarting gate.
pub(super) async fn connect(port: &LocalPort, client: &RelaySocket) -> Result<RelaySocket, RelayOpenError> {
    let reaching = port.connect_with_retries(|| client.has_left(), || port.gate.hosts[0].connect());
    Ok(RelaySocket::new(reaching.await?))
}

/// Closes a connection so that the client gets everything that was sent to it.
pub(super) async fn close(client: NetStream) {
    client.close_on_drop();
    linger::close(client, &mut DeadlineTimer::default()).await;
}

/// How long a gate may take for its first response, if the URL has another host to try.
pub(super) const PER_HOST_TIMEOUT: Duration = Duration::from_secs(5);
/// The most bytes that [`RelaySocket::peek`] buffers.
const MESSAGE_MAX: usize = 256 * 1024;
/// How long [`RelaySocket::first_bytes`] waits for the first byte, and then for more.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(1);
const FURTHER_BYTES_TIMEOUT: Duration = Duration::from_millis(20);
