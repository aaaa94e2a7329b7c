//! Refuses a connection from an address that the listener's `allow` doesn't include. The client gets an error in
//! its own protocol ([`Protocol::refuse_host`]), so that its user sees the reason and not just a closed connection.
//!
//! The response depends only on the client's address and its first bytes. No rule, token or store is involved, and
//! no TLS handshake is made. The time, the bytes and the number of these connections are bounded.

use std::future::{Future, ready};
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::{Gate, LoginFailure, Protocol};
use crate::wire::destination::PrefaceResponse;
use crate::wire::preface::{self, PrefaceStatus};
use crate::wire::refusal::HOST_NOT_ALLOWED;

/// The connection of a host that may not connect.
#[derive(Debug)]
pub struct RefusedHost {
    pub(crate) socket: TcpStream,
    /// Whether the listener has TLS.
    pub(crate) has_tls: bool,
    /// Why the host is refused, and what to do about it.
    pub(crate) detail: String,
}

impl<P: Protocol> Gate<P> {
    /// Counts, logs and refuses the connection.
    #[cold]
    pub(super) fn refuse_host(
        &self,
        socket: TcpStream,
        ip: IpAddr,
    ) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        self.record_failed_login(LoginFailure::HostNotAllowed, ip);
        let Ok(permit) = PERMITS.try_acquire() else {
            return Box::pin(ready(()));
        };
        let host = RefusedHost {
            socket,
            has_tls: self.listener.tls.is_some(),
            detail: format!(
                "the listener's allow does not include {ip}; add this address there, and reload the gate"
            ),
        };
        let refusing = P::refuse_host(&self.settings, host);
        Box::pin(async move {
            let _ends_either_way = timeout(REFUSAL_TIMEOUT, refusing).await;
            drop(permit);
        })
    }
}

impl RefusedHost {
    /// The reason and the detail in one line.
    pub(crate) fn text(&self) -> String {
        format!("{HOST_NOT_ALLOWED}: {}", self.detail)
    }

    /// Refuses a client of a protocol in which the client speaks first. `response` gets the client's first bytes. If it
    /// returns `None`, the connection is reset. On a listener with TLS, the client gets a TLS alert instead.
    pub(crate) async fn respond(
        mut self,
        response: impl FnOnce(&Self, &[u8]) -> Option<Vec<u8>>,
    ) -> io::Result<()> {
        let start = self.receive().await?;
        if self.has_tls {
            return self.send_tls_alert().await;
        }
        match response(&self, &start) {
            Some(response) => self.send_and_close(&response).await,
            None => socket2::SockRef::from(&self.socket).set_linger(Some(Duration::ZERO)),
        }
    }

    /// Refuses a client of an unknown protocol. It gets a response only if its first line is fencegate's own `FENCE`
    /// line (the preface), and names a destination. Any other client would mistake a response for the store's.
    pub(crate) async fn respond_to_preface(self) -> io::Result<()> {
        self.respond(|host, start| {
            let PrefaceStatus::Whole(line, _) = preface::parse(start, FIRST_READ_BYTES).ok()? else {
                return None;
            };
            line.destination?;
            Some(PrefaceResponse::Refused(host.text()).line().into())
        })
        .await
    }

    /// Reads the client's next bytes. The result is empty if the client waits for the server to speak first.
    pub(crate) async fn receive(&mut self) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(FIRST_READ_BYTES);
        timeout(REFUSAL_TIMEOUT / 2, self.socket.read_buf(&mut bytes))
            .await
            .unwrap_or(Ok(0))?;
        Ok(bytes)
    }

    /// Ends a TLS handshake that the client has begun.
    pub(crate) async fn send_tls_alert(self) -> io::Result<()> {
        self.send_and_close(&ACCESS_DENIED).await
    }

    pub(crate) async fn send_and_close(mut self, response: &[u8]) -> io::Result<()> {
        self.socket.write_all(response).await?;
        self.socket.shutdown().await?;
        // Unread bytes would turn the close into a reset, which can overtake the response.
        copy(&mut self.socket.take(DISCARDED_BYTES_MAX), &mut sink())
            .await
            .map(drop)
    }
}

/// Limits how many refusals run at once. Further connections are closed immediately, so that denied hosts can't use
/// up the open files of the process.
static PERMITS: Semaphore = Semaphore::const_new(16);
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(2);
const FIRST_READ_BYTES: usize = 2048;
const DISCARDED_BYTES_MAX: u64 = 256 << 10;
/// The fatal alert `access_denied` of TLS.
const ACCESS_DENIED: [u8; 7] = [21, 3, 3, 0, 2, 2, 49];
