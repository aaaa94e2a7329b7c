//! Tests whether a backend is reachable, without sending it any data. The result only informs the operator.
//!
//! With plain TCP the server doesn't even get a connection to accept. The probe holds back the last packet of TCP's
//! handshake, and sends a reset in its place.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use tokio::net::TcpSocket;

use super::connect::{connect, resetting_socket};
use crate::config::{UpstreamConfig, UpstreamTarget};
use crate::net::dial_with;

/// Why a backend can't be used, with a hint for the operator.
#[derive(Debug, thiserror::Error)]
#[error("{problem}{advice}")]
pub struct UpstreamProbeError {
    /// The problem that was found.
    pub(crate) problem: Box<dyn Error + Send + Sync>,
    /// The hint, which is appended to the problem's text. Empty if that text has a hint already.
    pub(crate) advice: &'static str,
}

/// Tests that something listens at the backend's address. If the gate speaks TLS to the backend, its certificate
/// must be valid too.
///
/// # Errors
/// [`UpstreamProbeError`].
pub(crate) async fn probe(upstream: &UpstreamConfig) -> Result<(), UpstreamProbeError> {
    let found = match (&upstream.url.target, &upstream.tls) {
        (UpstreamTarget::Unix { path }, _) => is_socket(path),
        (UpstreamTarget::Tcp { host, port }, None) => {
            let connected = dial_with((&**host, *port), upstream.connect_timeout, try_connect);
            let connected = tokio::time::timeout(upstream.connect_timeout, connected).await;
            connected.unwrap_or_else(|_elapsed| Err(io::ErrorKind::TimedOut.into()))
        }
        (UpstreamTarget::Tcp { .. }, Some(_)) => connect(upstream).await.map(|stream| {
            stream.close_on_drop();
            stream.close();
        }),
    };
    found.map_err(|error| UpstreamProbeError::unreachable(error, upstream.tls.is_some()))
}

impl UpstreamProbeError {
    /// The error for a backend that can't be connected. `uses_tls` says that the gate speaks TLS to it.
    #[must_use]
    pub(crate) fn unreachable(error: io::Error, uses_tls: bool) -> UpstreamProbeError {
        let advice = match error.kind() {
            io::ErrorKind::ConnectionRefused => {
                "; nothing listens there: start the store, or correct upstream.url"
            }
            io::ErrorKind::TimedOut if uses_tls => {
                "; is it a port for TLS? If so, correct upstream.url, or allow the connection in the firewall"
            }
            io::ErrorKind::TimedOut => {
                "; nobody answers there within connect_timeout: correct upstream.url, or allow the connection in the firewall"
            }
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof if uses_tls => {
                "; is it a port for TLS, and is its certificate signed by upstream.tls.ca_file and valid for upstream.tls.server_name?"
            }
            _ => "; check upstream.url and the network path to the store",
        };
        UpstreamProbeError {
            problem: error.into(),
            advice,
        }
    }
}

/// Checks only that the file is a socket. Testing whether a server listens there would need a connection.
fn is_socket(path: &Path) -> io::Result<()> {
    match path.metadata()?.file_type().is_socket() {
        true => Ok(()),
        false => Err(io::Error::other("the file at this path is not a socket")),
    }
}

async fn try_connect(address: SocketAddr) -> io::Result<()> {
    let socket = resetting_socket(address)?;
    // The kernel then delays the handshake's last packet to send it with data. The drop below sends a reset instead.
    socket.set_tcp_quickack(false)?;
    let connected = TcpSocket::from_std_stream(socket.into()).connect(address).await;
    connected.map(drop)
}
