//! A small HTTP/1.1 client for fencegate's own requests, such as those to an admin address. It proxies nothing.

use std::error::Error;
use std::{fmt, io};

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::task::JoinSet;

use super::{AsyncIoAdapter, FailureSlot, NetStream};
use crate::base::ByteBuf;

/// Sends the request and reads the response. The caller has to limit the time.
///
/// # Errors
/// The connection broke, the response is not HTTP, or it has more than `bytes_max` bytes.
pub(crate) async fn send_request(
    stream: NetStream,
    request: Request<Full<Bytes>>,
    bytes_max: usize,
) -> io::Result<Response<Bytes>> {
    HttpClient::new(stream).await?.request(request, bytes_max).await
}

/// One HTTP/1.1 connection. It is closed when this is dropped.
pub(crate) struct HttpClient {
    sender: SendRequest<Full<Bytes>>,
    failure: FailureSlot,
    /// The task that drives the connection. Its result is not read, because `sender` reports the same errors.
    _task: JoinSet<hyper::Result<()>>,
}

impl HttpClient {
    pub(crate) async fn new(mut stream: NetStream) -> io::Result<HttpClient> {
        let failure = stream.failure_slot();
        let stream = TokioIo::new(AsyncIoAdapter::new(stream, ByteBuf::default()));
        let (sender, connection) = handshake(stream).await.map_err(with_cause)?;
        let mut task = JoinSet::new();
        task.spawn(connection);
        Ok(HttpClient {
            sender,
            failure,
            _task: task,
        })
    }

    /// Waits until the connection can take another request.
    pub(crate) async fn ready(&mut self) -> io::Result<()> {
        self.sender.ready().await.map_err(|error| self.cause_of(error))
    }

    /// Sends a request, and waits only for the head of the response.
    pub(crate) async fn send(&mut self, request: Request<Full<Bytes>>) -> io::Result<Response<Incoming>> {
        self.sender
            .send_request(request)
            .await
            .map_err(|error| self.cause_of(error))
    }

    /// The TLS failure that lies behind hyper's error, if one was recorded. Otherwise that error itself.
    fn cause_of(&self, error: hyper::Error) -> io::Error {
        self.failure
            .get()
            .cloned()
            .map_or_else(|| with_cause(error), io::Error::other)
    }

    pub(crate) async fn request(
        &mut self,
        request: Request<Full<Bytes>>,
        bytes_max: usize,
    ) -> io::Result<Response<Bytes>> {
        let (head, body) = self.send(request).await?.into_parts();
        let body = Limited::new(body, bytes_max).collect().await;
        let body = body.map_err(with_cause)?;
        Ok(Response::from_parts(head, body.to_bytes()))
    }
}

/// An error of hyper or of a response's body. Its message includes the error's source, because hyper's own text is
/// short, and lacks a cause such as a refused certificate.
#[derive(Debug, thiserror::Error)]
struct HttpClientError(Box<dyn Error + Send + Sync>);

impl fmt::Display for HttpClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let error = &self.0;
        match error.source() {
            Some(cause) => write!(f, "{error}: {cause}"),
            None => write!(f, "{error}"),
        }
    }
}

fn with_cause(error: impl Into<Box<dyn Error + Send + Sync>>) -> io::Error {
    io::Error::other(HttpClientError(error.into()))
}
