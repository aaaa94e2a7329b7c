//! Sends PostgreSQL's CancelRequest, for the gate itself or on behalf of a client. Each request needs its own connection to
//! the server that has the session. It doesn't count towards `max_connections`, because it must not wait for the session
//! that it stops.
//!
//! The server closes that connection when it has acted. Like libpq, the gate never closes it first, because
//! pgbouncer 1.18 then exits. So a request that was sent stays open, also if its caller gives up. A request that
//! was not sent by then is never sent, because it could hit a later statement.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::base::ByteBuf;
use crate::clients::postgres::offers_tls;
use crate::config::{ListenerConfig, UpstreamConfig};
use crate::gate::upstream::{self, UpstreamConn};
use crate::net::NetStream;
use crate::observe::paced;
use crate::wire::postgres::FirstPacket;

/// The route to each open session, by the packet that cancels its statement. A name may lead to several servers,
/// and a reload may change `upstream.url`.
static ROUTES: LazyLock<Mutex<HashMap<CancelPacket, CancelRoute>>> = LazyLock::new(Mutex::default);
/// Limits the open requests whose keys belong to no session of this instance.
static UNKNOWN_KEY_PERMITS: LazyLock<Arc<Semaphore>> =
    LazyLock::new(|| Arc::new(Semaphore::new(UNKNOWN_KEYS_MAX)));

/// The cancel key of one session. While this value lives, the gate also forwards the client's requests with that key.
pub(crate) struct CancelKey {
    packet: CancelPacket,
    route: CancelRoute,
}

type CancelPacket = Arc<[u8]>;

/// Where requests go.
#[derive(Clone)]
struct CancelRoute {
    server: Arc<UpstreamConfig>,
    /// Each open request holds a permit. A session's semaphore has one permit, so its requests never overlap.
    open: Arc<Semaphore>,
}

impl CancelKey {
    /// `key` is the body of the BackendKeyData that came on `conn`.
    pub(crate) fn new(key: &[u8], conn: &UpstreamConn, listener: &ListenerConfig) -> CancelKey {
        let packet = CancelPacket::from(FirstPacket::cancel(key));
        let server = conn.same_server(&listener.upstream);
        let fits = |other: &UpstreamConfig| other.can_share_connections_with(&server);
        let route = CancelRoute {
            server: listener.shared_values.find_or_add(fits, || server.clone()),
            open: Arc::new(Semaphore::new(1)),
        };
        ROUTES.lock().insert(Arc::clone(&packet), route.clone());
        CancelKey { packet, route }
    }

    /// Cancels the session's present statement. When it returns, the server has acted on this request and on all
    /// earlier ones, unless it can't be reached. The caller has to limit the time.
    pub(crate) async fn cancel(&self) {
        self.route.send(&self.packet).await;
    }

    /// Waits until no cancel request for this session is open, including the client's. The caller must limit the time.
    pub(crate) async fn requests_ended(&self) {
        let _none_is_open = self.route.open.acquire().await;
    }
}

impl Drop for CancelKey {
    fn drop(&mut self) {
        ROUTES.lock().remove(&self.packet);
    }
}

impl std::fmt::Debug for CancelKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "a key for {}", self.route.server)
    }
}

/// Passes a client's request on. An unknown key goes to `upstream`: its session may be on another instance.
pub(crate) async fn forward(packet: &[u8], upstream: &UpstreamConfig) {
    let known = ROUTES.lock().get(packet).cloned();
    let route = known.unwrap_or_else(|| CancelRoute {
        server: Arc::new(upstream.clone()),
        open: Arc::clone(&UNKNOWN_KEY_PERMITS),
    });
    route.send(packet).await;
}

impl CancelRoute {
    async fn send(&self, packet: &[u8]) {
        if let Err(error) = self.try_send(packet).await {
            paced!(warn, server = %self.server, %error, "a request to cancel a statement did not reach the server");
        }
    }

    async fn try_send(&self, packet: &[u8]) -> io::Result<()> {
        let permit = Arc::clone(&self.open)
            .acquire_owned()
            .await
            .map_err(io::Error::other)?;
        let mut stream = upstream::connect(&self.server.without_tls()).await?;
        if let Some(tls) = &self.server.tls {
            if offers_tls(&mut stream).await? != Some(true) {
                return Err(io::Error::other("the server does not offer TLS"));
            }
            stream = tls.upgrade(stream).await?;
        }
        stream.write_all(packet).await?;
        let closing = tokio::spawn(async move {
            let _is_open = permit;
            timeout(OPEN_MAX, closed(stream)).await
        });
        Ok(closing.await??)
    }
}

/// Waits until the server has closed the connection. It may send an error before.
async fn closed(mut stream: NetStream) {
    let mut waste = ByteBuf::default();
    while let Ok(1..) = stream.read(&mut waste).await {
        waste.clear();
        tokio::task::yield_now().await;
    }
}

/// After this time the server counts as unreachable. Newer versions of pgbouncer give a request up after 10 s.
const OPEN_MAX: Duration = Duration::from_secs(60);
const UNKNOWN_KEYS_MAX: usize = 16;
