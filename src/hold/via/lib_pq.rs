//! TLS at the local port, for Go's lib/pq. By default it insists on TLS, and checks no certificate.
//!
//! Other clients get none. With TLS they would tell the server that they could bind their login to it, and a server
//! that has TLS itself takes that for an attack. Nor can the job's URL turn TLS off: scripts append their own query.

use std::io;

use super::driver::Driver;
use super::opening::Link;
use super::{Port, local_tls};
use crate::wire::postgres::SSL_REQUEST;

/// Makes the handshake if the client asks for it and has lib/pq. Other clients come back unchanged.
pub(super) async fn offer_tls(mut client: Link, port: &Port) -> io::Result<Link> {
    // A caught client believes that its TLS reaches the store.
    // The length is compared first, because a shorter packet would never give 8 bytes.
    if port.is_caught() || client.peek(4).await? != &SSL_REQUEST[..4] || client.peek(8).await? != SSL_REQUEST
    {
        return Ok(client);
    }
    if Driver::LibPq.is_in(&client, port).await {
        client.send(b"S").await?;
        let accepted = local_tls::accept(&mut client).await;
        accepted.inspect_err(|_| port.warn_of_tls("a client wants a certificate that it can check"))?;
    }
    Ok(client)
}
