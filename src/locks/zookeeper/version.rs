//! Asks a member for its version. A session can't, and `srvr` is the one command that a server allows by default.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::clients::versions::ServerVersion;
use crate::clients::warnings::ask_version_once;

pub(super) fn check(address: SocketAddr) {
    ask_version_once(&address.to_string(), || ask(address));
}

async fn ask(address: SocketAddr) -> Option<ServerVersion> {
    let mut socket = TcpStream::connect(address).await.ok()?;
    socket.write_all(b"srvr").await.ok()?;
    let mut answer = Vec::new();
    socket
        .take(ANSWER_BYTES_MAX)
        .read_to_end(&mut answer)
        .await
        .ok()?;
    ServerVersion::of_zookeeper(&String::from_utf8_lossy(&answer))
}

const ANSWER_BYTES_MAX: u64 = 4096;
