//! Requests to cancel a statement. Each one needs a connection of its own to the server that has the session.
//! It doesn't count towards `max_connections`, because it must not wait for the session that it stops.

use std::collections::HashMap;
use std::io;
use std::sync::LazyLock;

use parking_lot::Mutex;

use crate::base::Buf;
use crate::config::Upstream;
use crate::observe::paced;
use crate::upstream::{self, Conn};
use crate::wire::postgres::{FirstPacket, SSL_REQUEST};

/// The server of each open session, by the packet that cancels its statement. A name may lead to several
/// servers, and a reload may change `upstream.url`.
static SERVERS: LazyLock<Mutex<HashMap<Vec<u8>, Upstream>>> = LazyLock::new(Mutex::default);

/// The key of one session. While it lives, the session's client can use it too.
pub struct CancelKey {
    packet: Vec<u8>,
    server: Upstream,
}

impl CancelKey {
    /// `key` is the body of the BackendKeyData that came on `conn`.
    pub fn new(key: &[u8], conn: &Conn, upstream: &Upstream) -> CancelKey {
        let (packet, server) = (FirstPacket::cancel(key), conn.same_server(upstream));
        SERVERS.lock().insert(packet.clone(), server.clone());
        CancelKey { packet, server }
    }

    /// Cancels the session's present statement. The caller has to limit the time.
    pub async fn cancel(&self) {
        send(&self.packet, &self.server).await;
    }
}

impl Drop for CancelKey {
    fn drop(&mut self) {
        SERVERS.lock().remove(&self.packet);
    }
}

impl std::fmt::Debug for CancelKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "a key for {}", self.server)
    }
}

/// Passes a client's request on. An unknown key goes to `upstream`: its session may be on another instance.
pub async fn forward(packet: &[u8], upstream: &Upstream) {
    let known = SERVERS.lock().get(packet).cloned();
    send(packet, known.as_ref().unwrap_or(upstream)).await;
}

async fn send(packet: &[u8], server: &Upstream) {
    if let Err(error) = try_send(packet, server).await {
        paced!(warn, %server, %error, "a request to cancel a statement did not reach the server");
    }
}

async fn try_send(packet: &[u8], server: &Upstream) -> io::Result<()> {
    let mut stream = upstream::connect(&server.without_tls()).await?;
    if let Some(tls) = &server.tls {
        stream.write_all(&SSL_REQUEST).await?;
        if stream.fill(&mut Buf::default(), 1).await? != b"S" {
            return Err(io::Error::other("the server does not offer TLS"));
        }
        stream = tls.upgrade(stream).await?;
    }
    stream.write_all(packet).await?;
    // The server closes the connection when it has acted. A client waits for that before its next statement.
    let _has_closed = stream.read(&mut Buf::default()).await;
    Ok(())
}
