//! An HTTP/1.1 client for one Kubernetes API server, with a pool of idle connections. It sets no timeouts, so the
//! caller has to.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Request, Response, Uri};
use http_body_util::Full;
use hyper::body::Incoming;
use parking_lot::Mutex;

use crate::net::{ClientTls, HttpClient, NetStream, dial};

pub(super) struct ApiServerClient {
    server: Uri,
    tls: Option<Arc<ClientTls>>,
    idle: Mutex<Vec<(HttpClient, Instant)>>,
}

/// A response with its connection. Dropping the connection would end the body.
type ResponseAndConnection = (Response<Incoming>, HttpClient);

impl ApiServerClient {
    pub(super) fn new(server: Uri, tls: Option<Arc<ClientTls>>) -> ApiServerClient {
        let idle = Mutex::default();
        ApiServerClient { server, tls, idle }
    }

    /// Sends the request on an idle connection. Returns `None` if there is none, or if the server has closed it. The
    /// caller may then send the request again: all our requests are safe to repeat.
    pub(super) async fn send_on_idle(&self, request: Request<Full<Bytes>>) -> Option<ResponseAndConnection> {
        let idle = self.idle.lock().pop();
        let (mut connection, _) = idle.filter(|(_, since)| since.elapsed() < IDLE_MAX)?;
        connection.ready().await.ok()?;
        Some((connection.send(request).await.ok()?, connection))
    }

    pub(super) async fn send_on_new(
        &self,
        request: Request<Full<Bytes>>,
    ) -> io::Result<ResponseAndConnection> {
        let mut connection = HttpClient::new(self.connect().await?).await?;
        Ok((connection.send(request).await?, connection))
    }

    /// Returns a connection to the pool. Its response must have been read to the end.
    pub(super) fn return_to_pool(&self, connection: HttpClient) {
        self.idle.lock().push((connection, Instant::now()));
    }

    pub(super) async fn connect(&self) -> io::Result<NetStream> {
        let host = self.server.host().unwrap_or_default().trim_matches(['[', ']']);
        let usual_port = if self.tls.is_some() { 443 } else { 80 };
        let socket = dial((host, self.server.port_u16().unwrap_or(usual_port))).await?;
        socket.set_nodelay(true)?;
        match &self.tls {
            Some(tls) => tls.for_host(host).connect(socket).await,
            None => Ok(NetStream::tcp(socket)),
        }
    }
}

/// How long an idle connection is reused. A load balancer may drop an idle connection silently.
const IDLE_MAX: Duration = Duration::from_secs(90);
