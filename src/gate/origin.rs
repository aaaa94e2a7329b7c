//! Where a session comes from: the peer, and the client that a PROXY header names.

use std::io;
use std::net::{IpAddr, SocketAddr};

use tokio::net::TcpStream;

use crate::wire::proxy::{self, ProxyAddresses, ProxyHeader};

/// The client of a session.
#[derive(Clone, Copy, Debug)]
pub struct ClientOrigin {
    /// The address from which the connection comes.
    pub peer: SocketAddr,
    /// The client's address in the PROXY header.
    pub announced: Option<SocketAddr>,
}

impl ClientOrigin {
    /// A connection from this address, before any PROXY header.
    #[must_use]
    pub fn at(peer: SocketAddr) -> ClientOrigin {
        ClientOrigin {
            peer,
            announced: None,
        }
    }

    /// The address from which the connection comes.
    #[must_use]
    pub fn peer(&self) -> IpAddr {
        self.peer.ip().to_canonical()
    }

    /// The client's address, for logs. The rules use [`ClientOrigin::peer`], because a PROXY header proves nothing.
    #[must_use]
    pub fn client(&self) -> IpAddr {
        self.announced
            .map_or(self.peer(), |announced| announced.ip().to_canonical())
    }

    /// The address of a proxy that connects for the client.
    #[must_use]
    pub fn via(&self) -> Option<IpAddr> {
        Some(self.peer()).filter(|peer| *peer != self.client())
    }
}

/// Reads exactly the header, because the bytes behind it may be TLS's. `Err(None)`: the client has left.
pub async fn read_proxy_header(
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
