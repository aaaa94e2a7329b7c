//! Warns if a ZooKeeper server is older than the supported versions. A session can't query the version, so this uses
//! `srvr`, the only four-letter command that a server allows by default.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::clients::versions::ServerVersion;
use crate::clients::warnings::check_version_once;

pub(super) fn check(address: SocketAddr) {
    check_version_once(&address.to_string(), || fetch_version(address));
}

async fn fetch_version(address: SocketAddr) -> Option<ServerVersion> {
    let mut socket = TcpStream::connect(address).await.ok()?;
    socket.write_all(b"srvr").await.ok()?;
    let mut response = Vec::new();
    socket
        .take(RESPONSE_BYTES_MAX)
        .read_to_end(&mut response)
        .await
        .ok()?;
    ServerVersion::of_zookeeper(&String::from_utf8_lossy(&response))
}

const RESPONSE_BYTES_MAX: u64 = 4096;
