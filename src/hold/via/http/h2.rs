//! Serves clients that speak cleartext HTTP/2 from their first byte on, at a local port of `hold`. Each request is
//! converted to HTTP/1.1 and sent to the same local port again. So the code that adds the token needs only HTTP/1.1.

use std::error::Error;
use std::net::Ipv4Addr;

use hyper::body::Incoming;
use hyper::client::conn::http1::handshake;
use hyper::header::{COOKIE, HOST};
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper::{Request, Response, Version};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;

use crate::hold::via::opening::RelaySocket;

pub(super) async fn serve(client: RelaySocket, port: u16) {
    client.stream.close_on_drop();
    let service = service_fn(move |request| forward(request, port));
    let mut builder = Builder::new(TokioExecutor::new());
    // Raise hyper's limit. It would refuse a larger head by itself, and that failure would not count against the job.
    builder.max_header_list_size(HEAD_BYTES_MAX);
    let _client_has_left = builder
        .serve_connection(TokioIo::new(client.into_duplex()), service)
        .await;
}

async fn forward(
    request: Request<Incoming>,
    port: u16,
) -> Result<Response<Incoming>, Box<dyn Error + Send + Sync>> {
    let (mut head, body) = request.into_parts();
    if let Some(authority) = head.uri.authority() {
        head.headers.insert(HOST, authority.as_str().parse()?);
    }
    let cookies: Vec<&[u8]> = head.headers.get_all(COOKIE).iter().map(AsRef::as_ref).collect();
    if cookies.len() > 1 {
        let joined = cookies.join(&b"; "[..]);
        head.headers.insert(COOKIE, joined.try_into()?);
    }
    head.uri = head
        .uri
        .path_and_query()
        .ok_or("the request has no path")?
        .clone()
        .into();
    head.version = Version::HTTP_11;
    let socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
    socket.set_nodelay(true)?;
    let (mut sender, connection) = handshake(TokioIo::new(socket)).await?;
    // The task ends with the response's body, or when the port is closed.
    tokio::spawn(connection);
    Ok(sender.send_request(Request::from_parts(head, body)).await?)
}

/// The limit for a request's head. It is far more than a gate accepts.
const HEAD_BYTES_MAX: u32 = 64 << 20;
