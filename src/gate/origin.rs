//! The addresses of a client connection. The *peer* is the other end of the TCP connection. If the peer is a proxy,
//! it can announce the real client in a header of HAProxy's PROXY protocol, which this module reads.

use std::io;
use std::net::{IpAddr, SocketAddr};

use tokio::net::TcpStream;

use crate::wire::proxy::{self, ProxyAddresses, ProxyHeader};

/// Where a session comes from.
#[derive(Clone, Copy, Debug)]
pub struct ClientOrigin {
    /// The address from which the connection comes.
    pub(crate) peer: SocketAddr,
    /// The client's address in the PROXY header.
    pub(crate) announced: Option<SocketAddr>,
}

impl ClientOrigin {
    /// A connection from this address, before any PROXY header.
    #[must_use]
    pub(crate) fn at(peer: SocketAddr) -> ClientOrigin {
        ClientOrigin {
            peer,
            announced: None,
        }
    }

    /// The address from which the connection comes.
    #[must_use]
    pub(crate) fn peer(&self) -> IpAddr {
        self.peer.ip().to_canonical()
    }

    /// The client's address, for logs. The rules use [`ClientOrigin::peer`], because a PROXY header proves nothing.
    #[must_use]
    pub(crate) fn client(&self) -> IpAddr {
        self.announced
            .map_or(self.peer(), |announced| announced.ip().to_canonical())
    }

    /// The address of a proxy that connects for the client.
    #[must_use]
    pub(crate) fn via(&self) -> Option<IpAddr> {
        Some(self.peer()).filter(|peer| *peer != self.client())
    }
}

/// Reads the PROXY header and no byte more, because the following bytes may belong to the TLS handshake.
/// `Err(None)` means that the client has disconnected.
pub(crate) async fn read_proxy_header(
    socket: &TcpStream,
    max: usize,
    header: &mut Vec<u8>,
) -> Result<Option<ProxyAddresses>, Option<&'static str>> {
    let mut buffer = [0; 4096];
    loop {
        if let Some((whole, _)) = ProxyHeader::parse(header, max).map_err(|malformed| Some(malformed.0))? {
            return Ok(whole.addresses);
        }
        let wanted = proxy::wanted(header).min(buffer.len());
        match socket.try_read(&mut buffer[..wanted]) {
            Ok(0) if header.is_empty() => return Err(None),
            Ok(0) => return Err(Some("the connection ended within its PROXY header")),
            Ok(read) => header.extend_from_slice(&buffer[..read]),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                socket.readable().await.map_err(|_| None)?;
            }
            Err(_) => return Err(None),
        }
    }
}
