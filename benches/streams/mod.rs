//! HTTP/2 clients that make the gate use as much memory as possible. Each client has the largest allowed
//! number of open streams.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use h2::client::{Builder, SendRequest};
use http::Request;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

const STREAMS: usize = 128;

/// The behaviour of each stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Behaviour {
    /// Requests a large answer and doesn't read it.
    ReadsNothing,
    /// Sends an endless body, in frames of this size.
    Sends(usize),
}

/// Starts a client that runs until the program ends.
pub fn start(port: u16, behaviour: Behaviour, token: &'static str) {
    thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.unwrap().block_on(run_client(port, behaviour, token));
    });
}

async fn run_client(port: u16, behaviour: Behaviour, token: &'static str) {
    let socket = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    let mut builder = Builder::new();
    builder
        .initial_window_size(1 << 30)
        .initial_connection_window_size(1 << 30);
    let (sender, connection) = builder.handshake::<_, Bytes>(socket).await.unwrap();
    let mut connection = pin!(connection);
    let mut streams = JoinSet::new();
    for _ in 0..STREAMS {
        streams.spawn(stream(sender.clone(), behaviour, token));
    }
    if behaviour == Behaviour::ReadsNothing {
        // During this time all requests are sent. After it, the socket stays open, but the client doesn't
        // read.
        let _over = tokio::time::timeout(Duration::from_millis(20), &mut connection).await;
    } else {
        let _over = connection.as_mut().await;
    }
    pending().await
}

async fn stream(mut sender: SendRequest<Bytes>, behaviour: Behaviour, token: &'static str) {
    let request = Request::builder()
        .uri("http://h/a")
        .header("fencing-token", token);
    let Behaviour::Sends(len) = behaviour else {
        let request = request.body(()).unwrap();
        let _response = sender.send_request(request, true).unwrap();
        return pending().await;
    };
    let request = request.method("PUT").header("content-length", "99999999999");
    let (_response, mut body) = sender.send_request(request.body(()).unwrap(), false).unwrap();
    loop {
        body.reserve_capacity(len);
        match poll_fn(|cx| body.poll_capacity(cx)).await {
            Some(Ok(room)) => {
                let piece = Bytes::from(vec![b'a'; room.min(len)]);
                if body.send_data(piece, false).is_err() {
                    return pending().await;
                }
            }
            Some(Err(_)) | None => return pending().await,
        }
    }
}
