//! Opens one connection to a backend, by TCP, TLS or a Unix socket. The pool and the gate's own probes use this.
//!
//! A TCP socket is set up so that closing it sends a reset. Otherwise the kernel could still deliver the rest of
//! a write with a stale token after the gate has dropped the connection.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{TcpSocket, UnixStream};

use crate::config::{UpstreamConfig, UpstreamTarget};
use crate::net::{NetStream, dial_with};

/// Connects to the backend. Its name is resolved each time, and the first address that answers is used. The
/// connection counts towards no pool or limit, so it is not for the requests of clients.
///
/// # Errors
/// No address could be connected within `connect_timeout`.
pub(crate) async fn connect(upstream: &UpstreamConfig) -> io::Result<NetStream> {
    let attempt = async {
        match &upstream.url.target {
            UpstreamTarget::Unix { path } => Ok(NetStream::unix(UnixStream::connect(path).await?)),
            UpstreamTarget::Tcp { port: 0, .. } => {
                Err(io::Error::other("it is not known which of the servers is meant"))
            }
            UpstreamTarget::Tcp { host, port } => {
                let attempt = |address| connect_to(upstream, address);
                dial_with((&**host, *port), upstream.connect_timeout, attempt).await
            }
        }
    };
    let connected = tokio::time::timeout(upstream.connect_timeout, attempt).await;
    connected.unwrap_or_else(|_elapsed| {
        Err(io::Error::new(
            io::ErrorKind::TimedOut,
            "no connection within connect_timeout",
        ))
    })
}

async fn connect_to(upstream: &UpstreamConfig, address: SocketAddr) -> io::Result<NetStream> {
    let socket = resetting_socket(address)?;
    socket.set_tcp_nodelay(true)?;
    let socket = TcpSocket::from_std_stream(socket.into()).connect(address).await?;
    match &upstream.tls {
        None => Ok(NetStream::tcp(socket)),
        Some(tls) => tls.connect(socket).await,
    }
}

/// A socket for this address that is reset when it is closed, even by kill -9. The kernel then drops the bytes that
/// it has not sent. The option is set before the socket connects, so it holds from the first byte on.
pub(super) fn resetting_socket(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    socket.set_linger(Some(Duration::ZERO))?;
    Ok(socket)
}

/// Whether a new connection leads to the same server, with the same certificate, for as long as the
/// configuration stays.
pub(super) fn has_fixed_endpoint(upstream: &UpstreamConfig) -> bool {
    upstream.tls.is_none()
        && match &upstream.url.target {
            UpstreamTarget::Tcp { host, .. } => host.parse::<IpAddr>().is_ok(),
            UpstreamTarget::Unix { .. } => true,
        }
}
