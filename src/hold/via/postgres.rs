//! PostgreSQL: puts the token into the options of the startup packet. The local side has no TLS.

use std::io;

use super::Port;
use super::opening::{Endpoint, NO_TLS, NotOpened, client_left};
use crate::wire::postgres::{FirstPacket, HEADER, SSL_REQUEST, first_packet_len, header, message};

/// Connects to the gate, and sends the client's startup packet or its cancel request.
pub(super) async fn open(client: &mut Endpoint, port: &Port) -> Result<Endpoint, NotOpened> {
    loop {
        let len = first_packet_len(client.peek(4).await.map_err(client_left)?)?;
        let packet = client.take(len).await.map_err(client_left)?;
        match FirstPacket::parse(&packet)? {
            FirstPacket::Ssl | FirstPacket::Gss => client.send(b"N").await.map_err(client_left)?,
            FirstPacket::Cancel => return Ok(connect(port, &packet).await?),
            FirstPacket::Startup(mut startup) => {
                startup.set(port.token_name("fencegate.token"), &port.token.to_string());
                let mut gate = connect(port, &startup.to_bytes()).await?;
                hide_channel_binding(client, &mut gate).await?;
                return Ok(gate);
            }
        }
    }
}

async fn connect(port: &Port, first_packet: &[u8]) -> io::Result<Endpoint> {
    let url = &port.via.gate;
    let mut gate = Endpoint::new(url.connect().await?);
    if url.has_tls() {
        gate.send(&SSL_REQUEST).await?;
        if gate.take(1).await? != b"S" {
            return Err(io::Error::other(NO_TLS));
        }
        gate = Endpoint::new(url.start_tls(gate.stream).await?);
    }
    gate.send(first_packet).await?;
    Ok(gate)
}

/// Forwards the gate's messages up to its first request for a password. A client without TLS would give up if
/// that request offered channel binding.
async fn hide_channel_binding(client: &mut Endpoint, gate: &mut Endpoint) -> Result<(), NotOpened> {
    // A message about the protocol's version or a notice may come first.
    while let Ok(Some((kind @ (b'v' | b'N' | b'R'), len))) = header(gate.peek(HEADER).await?) {
        let mut bytes = gate.take(len).await?;
        if let (b'R', Some(offered)) = (kind, bytes[HEADER..].strip_prefix(SASL)) {
            let mechanisms = offered.split_inclusive(|byte| *byte == 0);
            let kept: Vec<_> = mechanisms.filter(|name| !name.ends_with(b"-PLUS\0")).collect();
            bytes = message(b'R', &[SASL, &kept.concat()].concat());
        }
        client.send(&bytes).await.map_err(client_left)?;
        if kind == b'R' {
            break;
        }
    }
    Ok(())
}

/// The start of an Authentication message that lists SASL mechanisms.
const SASL: &[u8] = &[0, 0, 0, 10];
