//! A relay that makes a server seem far away.
//!
//! It delays each byte and each end of a stream, and doesn't limit the rate. It leaves out TCP's handshake, which on a
//! network is one more round trip for a new connection.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::{Instant, sleep, sleep_until};

use super::stores::serve;

pub const ROUND_TRIP: Duration = Duration::from_millis(100);

/// Bytes on their way, with the time of their arrival. A piece without bytes is the end of the stream.
type Pieces = UnboundedReceiver<(Instant, Vec<u8>)>;

/// Returns another port for the server, which is [`ROUND_TRIP`] away.
pub fn far_port(port: u16) -> u16 {
    port_at(port, ROUND_TRIP)
}

/// The same for another distance.
pub fn port_at(port: u16, round_trip: Duration) -> u16 {
    serve(move |client| relay(client, port, round_trip / 2))
}

async fn relay(client: TcpStream, port: u16, one_way: Duration) -> io::Result<()> {
    let (from_client, to_client) = client.into_split();
    let requests = pieces_of(from_client, one_way);
    // A server that speaks first must not hear of the connection sooner than of its first byte.
    sleep(one_way).await;
    let server = TcpStream::connect(("127.0.0.1", port)).await?;
    server.set_nodelay(true)?;
    let (from_server, to_server) = server.into_split();
    tokio::spawn(deliver(requests, to_server));
    deliver(pieces_of(from_server, one_way), to_client).await
}

fn pieces_of(mut input: OwnedReadHalf, one_way: Duration) -> Pieces {
    let (sender, pieces) = unbounded_channel();
    tokio::spawn(async move {
        let mut room = vec![0; 1 << 16];
        loop {
            let len = input.read(&mut room).await.unwrap_or(0);
            let piece = (Instant::now() + one_way, room[..len].to_vec());
            if sender.send(piece).is_err() || len == 0 {
                return;
            }
        }
    });
    pieces
}

/// The output is shut down when it is dropped.
async fn deliver(mut pieces: Pieces, mut output: OwnedWriteHalf) -> io::Result<()> {
    while let Some((arrival, bytes)) = pieces.recv().await {
        sleep_until(arrival).await;
        output.write_all(&bytes).await?;
    }
    Ok(())
}
