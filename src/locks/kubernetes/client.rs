//! HTTP/1.1 to one API server. Connections are used again. The caller has to limit the time of a request.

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

/// The answer's body ends when the connection is dropped.
type ResponseAndConnection = (Response<Incoming>, HttpClient);

impl ApiServerClient {
    pub(super) fn new(server: Uri, tls: Option<Arc<ClientTls>>) -> ApiServerClient {
        let idle = Mutex::default();
        ApiServerClient { server, tls, idle }
    }

    /// `None` if no connection is idle, or if the server has closed it. All our requests may be sent twice.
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

    /// Takes back a connection whose answer has been read to its end.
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

/// A load balancer may forget an idle connection without a word.
const IDLE_MAX: Duration = Duration::from_secs(90);
