//! The accept loop and the HTTP/1 connections of the admin address, which is the server for operators.
//!
//! The number of connections is limited. At the limit a new connection replaces an idle one, so that idle clients
//! can't block a health check.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::response::Response;
use axum::{Extension, Router};
use http_body_util::BodyExt;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};

use super::{AdminState, router};
use crate::base::ByteBuf;
use crate::net::{AsyncIoAdapter, NetStream, ServerTls};
use crate::observe::{NO_LISTENER, paced};

/// The address that a request comes from.
#[derive(Clone, Copy, Debug)]
pub(super) struct AdminPeer(pub(super) SocketAddr);

/// Signals that the admin address stops. Endless responses, such as the event stream, must end then.
#[derive(Clone, Debug)]
pub(super) struct AdminShutdown(pub(super) watch::Receiver<()>);

/// How long a TLS handshake and the head of a request may take, and how long a connection may be idle.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// The size limit of a request's head, and of the part of a response that is buffered for a slow client.
const BUF_BYTES_MAX: usize = 64 * 1024;
/// The kernel's send buffer for a client that reads slowly. The kernel counts its own overhead towards it too.
const SEND_BUFFER_BYTES: usize = 64 * 1024;
/// How long to wait after `accept` has failed. Most likely the process has run out of files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves the admin address until `stop` is ready. Requests that are under way may still finish.
pub(crate) async fn serve(
    listener: TcpListener,
    admin: AdminState,
    stop: impl Future<Output = ()> + Send + 'static,
) {
    let tls = admin.tls.clone().map(|tls| AdminTls {
        tls,
        failures: admin.metrics.tls.handshake_failures(NO_LISTENER),
    });
    let connections_max = admin.connections_max;
    let router = router(admin);
    let mut connections = JoinSet::new();
    let mut open: Vec<(AbortHandle, ConnectionActivity)> = Vec::new();
    let (closing, closed) = watch::channel(());
    tokio::pin!(stop);
    loop {
        // No branch loses anything if another one wins.
        tokio::select! {
            () = &mut stop => break,
            Some(_ended) = connections.join_next() => {}
            accepted = listener.accept() => match accepted {
                Ok((stream, peer)) => {
                    // Without this limit, the kernel would buffer megabytes for a client that doesn't read its events.
                    let _best_effort = SockRef::from(&stream).set_send_buffer_size(SEND_BUFFER_BYTES);
                    make_room(&mut open, connections_max);
                    let activity = ConnectionActivity::default();
                    let serving = connection(
                        stream,
                        peer,
                        tls.clone(),
                        router.clone(),
                        activity.clone(),
                        closed.clone(),
                    );
                    open.push((connections.spawn(serving), activity));
                }
                Err(error) => {
                    paced!(warn, %error, "the admin address can't accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
    drop(closing);
    while connections.join_next().await.is_some() {}
}

/// Makes room for a new connection. At the limit, it closes the connection that has been idle for the longest
/// time. If none is idle, it closes the connection whose request has taken the longest time.
fn make_room(open: &mut Vec<(AbortHandle, ConnectionActivity)>, connections_max: usize) {
    open.retain(|(task, _)| !task.is_finished());
    if open.len() >= connections_max
        && let Some(at) = (0..open.len()).min_by_key(|at| open[*at].1.state())
    {
        open.swap_remove(at).0.abort();
    }
}

/// Tracks whether a connection is idle: the number of its requests under way, and when that number last changed.
#[derive(Clone, Debug)]
struct ConnectionActivity(Arc<Mutex<(usize, Instant)>>);

impl Default for ConnectionActivity {
    fn default() -> ConnectionActivity {
        ConnectionActivity(Arc::new(Mutex::new((0, Instant::now()))))
    }
}

impl ConnectionActivity {
    /// A request is under way until the result is dropped.
    fn begin(&self) -> ActiveRequestGuard {
        let mut state = self.0.lock();
        *state = (state.0 + 1, Instant::now());
        drop(state);
        ActiveRequestGuard(self.clone())
    }

    /// Whether a request is under way, and since when the connection is in this state.
    fn state(&self) -> (bool, Instant) {
        let (requests, since) = *self.0.lock();
        (requests > 0, since)
    }
}

/// A request that is under way.
struct ActiveRequestGuard(ConnectionActivity);

impl Drop for ActiveRequestGuard {
    fn drop(&mut self) {
        let mut state = self.0.0.lock();
        *state = (state.0 - 1, Instant::now());
    }
}

/// The TLS settings, and the counter of failed handshakes.
#[derive(Clone)]
struct AdminTls {
    tls: Arc<ServerTls>,
    failures: Counter,
}

impl AdminTls {
    /// Makes the TLS handshake, with a timeout.
    async fn open(&self, socket: TcpStream) -> io::Result<NetStream> {
        let opened = tokio::time::timeout(HEAD_TIMEOUT, self.tls.accept(socket)).await;
        let opened = opened.unwrap_or_else(|late| Err(late.into()));
        if opened.is_err() {
            self.failures.inc();
        }
        opened
    }
}

async fn connection(
    socket: TcpStream,
    peer: SocketAddr,
    tls: Option<AdminTls>,
    router: Router,
    activity: ConnectionActivity,
    mut closed: watch::Receiver<()>,
) {
    let opened = match &tls {
        None => Ok(NetStream::tcp(socket)),
        // No request has come yet, so a stop can end the handshake.
        Some(tls) => tokio::select! {
            opened = tls.open(socket) => opened,
            _ = closed.changed() => return,
        },
    };
    let stream = match opened {
        Ok(stream) => AsyncIoAdapter::new(stream, ByteBuf::default()),
        Err(error) => {
            tracing::debug!(%peer, %error, "a TLS handshake of the admin address failed");
            return;
        }
    };
    let router = router.layer(Extension(AdminPeer(peer)));
    let router = TowerToHyperService::new(router.layer(Extension(AdminShutdown(closed.clone()))));
    let service = service_fn(move |request| {
        let under_way = activity.begin();
        let response = router.call(request);
        async move {
            let response: Response = response.await?;
            // The request is under way until the whole response was sent, or the client is gone.
            Ok::<_, Infallible>(response.map(|body| {
                body.map_frame(move |frame| {
                    let _until_dropped = &under_way;
                    frame
                })
            }))
        }
    });
    let serving = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(BUF_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    tokio::pin!(serving);
    let ended = tokio::select! {
        ended = serving.as_mut() => ended,
        _ = closed.changed() => {
            serving.as_mut().graceful_shutdown();
            serving.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%peer, %error, "a connection of the admin address broke");
    }
}
