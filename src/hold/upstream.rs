//! Checks whether a gate forwards to a given server. When it is queried, a gate describes itself in a [`GateReport`],
//! which has an id for each of its upstream servers. The gate may know a server under another name or address, so
//! several spellings are tried.

use std::net::{SocketAddr, UdpSocket};

use tokio::net::lookup_host;

use crate::endpoint::Endpoint;
use crate::report::{GateReport, server_id};

/// Whether `server`, a `HOST:PORT`, is an upstream of the gate that has sent this report.
pub(crate) async fn leads_to(gate: &Endpoint, report: &GateReport, server: &str) -> bool {
    let addresses = resolved(server).await;
    let of_gate = resolved(&gate.address()).await;
    // If the gate runs on another machine, its loopback address is not ours.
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
