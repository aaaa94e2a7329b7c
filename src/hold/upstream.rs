//! Recognises a server among those that a gate reports.

use std::net::{SocketAddr, UdpSocket};

use tokio::net::lookup_host;

use crate::endpoint::Endpoint;
use crate::report::{GateReport, server_id};

/// Whether the gate that has given this report has the server at this `HOST:PORT` as its upstream.
pub(crate) async fn leads_to(gate: &Endpoint, report: &GateReport, server: &str) -> bool {
    let addresses = resolved(server).await;
    let of_gate = resolved(&gate.address()).await;
    // A loopback address means another machine to a gate that runs elsewhere.
    if addresses.iter().any(|address| address.ip().is_loopback())
        && !of_gate
            .iter()
            .any(|address| UdpSocket::bind((address.ip(), 0)).is_ok())
    {
        return false;
    }
    let mut names = Vec::from_iter(
        addresses
            .iter()
            .map(SocketAddr::to_string)
            .chain([server.to_owned()]),
    );
    if let Some(beside) = addresses
        .iter()
        .find(|one| of_gate.iter().any(|other| other.ip() == one.ip()))
    {
        names.extend(["localhost", "127.0.0.1", "[::1]"].map(|host| format!("{host}:{}", beside.port())));
    }
    names.iter().any(|name| report.servers.contains(&server_id(name)))
}

async fn resolved(address: &str) -> Vec<SocketAddr> {
    lookup_host(address).await.into_iter().flatten().collect()
}
