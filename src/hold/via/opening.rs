//! The start of a connection, in which `hold` reads whole messages of both sides.

use std::io;

use crate::base::Buf;
use crate::net::{Duplex, Stream};
use crate::wire::Malformed;

/// The connection to the client or to the gate.
pub(super) struct Endpoint {
    pub(super) stream: Stream,
    inbox: Buf,
}

/// Why a connection is not forwarded.
pub(super) enum NotOpened {
    ClientLeft,
    /// The client breaks its protocol.
    Malformed(Malformed),
    /// The connection to the gate failed.
    Unreachable(io::Error),
}

impl Endpoint {
    pub(super) fn new(stream: Stream) -> Endpoint {
        let inbox = Buf::default();
        Endpoint { stream, inbox }
    }

    /// The next `len` bytes. They stay in the inbox. If the caller gives up the wait, no byte is lost.
    pub(super) async fn peek(&mut self, len: usize) -> io::Result<&[u8]> {
        if len > MESSAGE_MAX {
            return Err(io::Error::other("it speaks another protocol"));
        }
        self.stream.fill(&mut self.inbox, len).await
    }

    /// As [`Endpoint::peek`], but the bytes leave the inbox.
    pub(super) async fn take(&mut self, len: usize) -> io::Result<Vec<u8>> {
        let bytes = self.peek(len).await?.to_vec();
        self.inbox.consume(len);
        Ok(bytes)
    }

    pub(super) async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes).await
    }

    pub(super) fn into_duplex(self) -> Duplex {
        Duplex::new(self.stream, self.inbox)
    }
}

impl From<io::Error> for NotOpened {
    fn from(error: io::Error) -> NotOpened {
        NotOpened::Unreachable(error)
    }
}

impl From<Malformed> for NotOpened {
    fn from(malformed: Malformed) -> NotOpened {
        NotOpened::Malformed(malformed)
    }
}

/// Marks an error of the client's connection. All other errors count as the gate's.
pub(super) fn client_left(_: io::Error) -> NotOpened {
    NotOpened::ClientLeft
}

pub(super) const NO_TLS: &str = "the URL asks for TLS, and the gate does not offer it";
const MESSAGE_MAX: usize = 256 * 1024;
