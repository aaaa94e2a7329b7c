//! Answers a PostgreSQL client's requests for encryption at a local port of `hold`, and keeps SCRAM's channel binding
//! from breaking the login. The client belongs to the job, which is the user's command that `hold` runs.
//!
//! Most clients get no TLS. With TLS they would tell the server that they support channel binding, and a server
//! that has TLS itself takes that for a downgrade attack. Two kinds of clients do get TLS:
//!
//! - A program with Go's lib/pq. By default that driver insists on TLS, and checks no certificate.
//! - A client with `sslnegotiation=direct`, which can't go on without TLS.
//!
//! `hold` can't simply turn TLS off for lib/pq. Scripts append their own query to the job's URL, and `PGSSLMODE` would
//! turn it off for the job's other servers too.

use std::io;
use std::net::IpAddr;

use super::direct;
use crate::endpoint::EndpointHost;
use crate::endpoint::tls::DatabaseTlsMode;
use crate::hold::verdict::JobRequest;
use crate::hold::via::driver::TlsOnlyDriver;
use crate::hold::via::fallback::{TlsAttempt, record_plaintext_client};
use crate::hold::via::opening::{RelayOpenError, RelaySocket, client_left};
use crate::hold::via::session::RelaySession;
use crate::hold::via::{LocalPort, local_tls};
use crate::wire::postgres::{FirstPacket, HEADER, header, message};

/// A client that is about to send its first packet.
pub(super) struct NegotiatedClient<'p> {
    pub(super) client: RelaySocket,
    /// Set only if the client has got TLS.
    pub(super) tls: Option<TlsAttempt<'p>>,
}

/// Answers the client's requests for TLS and GSS encryption. `None` if the client has left.
pub(super) async fn negotiate(mut client: RelaySocket, port: &LocalPort) -> Option<NegotiatedClient<'_>> {
    if client.stream.begins_with_tls().await {
        return accept_direct(client, port).await;
    }
    let mut has_asked = false;
    while let Some(request) = take_request(&mut client).await {
        if request == FirstPacket::Gss || std::mem::replace(&mut has_asked, true) {
            client.send(b"N").await.ok()?;
            continue;
        }
        let tls = TlsAttempt::begin(&client, port).await;
        // Under `--catch`, the client believes that its TLS reaches the store.
        let gets_tls = direct::is_in_environment() && may_terminate_tls(port)
            || !port.is_caught() && TlsOnlyDriver::LibPq.is_in(tls.process()).await;
        let failure = if gets_tls {
            client.send(b"S").await.ok()?;
            if local_tls::accept(&mut client).await.is_ok() {
                let tls = Some(tls);
                return Some(NegotiatedClient { client, tls });
            }
            CHECKS_CERTIFICATE
        } else {
            client.send(b"N").await.ok()?;
            if client.peek(1).await.is_ok() {
                continue;
            }
            "a client has asked for TLS, and has left"
        };
        end_tls_attempt(client, tls, port, failure).await;
        return None;
    }
    if !has_asked {
        record_plaintext_client(&client, port).await;
    }
    Some(NegotiatedClient { client, tls: None })
}

/// Serves a client that begins with a TLS handshake (`sslnegotiation=direct`).
async fn accept_direct(mut client: RelaySocket, port: &LocalPort) -> Option<NegotiatedClient<'_>> {
    let tls = TlsAttempt::begin(&client, port).await;
    let failure = if !may_terminate_tls(port) {
        "a caught client begins with TLS, and the gate's URL doesn't demand TLS"
    } else if local_tls::accept(&mut client).await.is_ok() {
        let tls = Some(tls);
        return Some(NegotiatedClient { client, tls });
    } else {
        CHECKS_CERTIFICATE
    };
    end_tls_attempt(client, tls, port, failure).await;
    None
}

/// Whether `hold` may terminate the client's TLS. A client under `--catch` doesn't know of the local port, so its bytes
/// must not leave this host unencrypted.
fn may_terminate_tls(port: &LocalPort) -> bool {
    !port.is_caught() || port.gate.hosts.iter().all(is_private)
}

/// Whether the connection to this gate has TLS, or stays on this host.
fn is_private(place: &EndpointHost) -> bool {
    let (host, _) = place.host_and_port();
    let is_loopback = host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    place.tls_mode == DatabaseTlsMode::Require || is_loopback || matches!(&*host, "" | "localhost")
}

async fn end_tls_attempt(client: RelaySocket, tls: TlsAttempt<'_>, port: &LocalPort, failure: &str) {
    let peer = tls.peer();
    drop(client);
    let session = RelaySession::open(port, peer);
    session.begin_request(JobRequest::setup_request("the login"), ());
    tls.end(failure, &session).await;
}

/// Consumes the client's next packet if it is a request for encryption. Any other packet stays in the buffer.
async fn take_request(client: &mut RelaySocket) -> Option<FirstPacket> {
    // The length is compared first, because a shorter packet would never give 8 bytes.
    if client.peek(4).await.ok()? != 8_u32.to_be_bytes() {
        return None;
    }
    let request = FirstPacket::parse(client.peek(8).await.ok()?).ok()?;
    client.take(8).await.ok().map(|_| request)
}

/// Forwards the gate's messages up to its first authentication request, and removes the channel binding mechanisms from
/// that request. A client without TLS would give up if they were offered. Returns whether the request is for SASL.
pub(super) async fn hide_channel_binding(
    client: &mut RelaySocket,
    gate: &mut RelaySocket,
) -> Result<bool, RelayOpenError> {
    // A message about the protocol's version or a notice may come first.
    while let Ok(Some((kind @ (b'v' | b'N' | b'R'), len))) = header(gate.peek(HEADER).await?) {
        let mut bytes = gate.take(len).await?;
        let mut is_sasl = false;
        if let (b'R', Some(offered)) = (kind, bytes[HEADER..].strip_prefix(SASL)) {
            let mechanisms = offered.split_inclusive(|byte| *byte == 0);
            let kept: Vec<_> = mechanisms.filter(|name| !name.ends_with(b"-PLUS\0")).collect();
            bytes = message(b'R', &[SASL, &kept.concat()].concat());
            is_sasl = true;
        }
        client.send(&bytes).await.map_err(client_left)?;
        if kind == b'R' {
            return Ok(is_sasl);
        }
    }
    Ok(false)
}

/// Detects a client that has got TLS by mistake: its program contains lib/pq, but connects with another driver.
/// Its first SASL message then says that it supports channel binding. This forwards that message, and returns the
/// error that comes back. All other messages stay in their buffers.
pub(super) async fn refusal_of_binding(client: &mut RelaySocket, gate: &mut RelaySocket) -> Option<Vec<u8>> {
    let first = peek_message(client, b'p').await.ok()??;
    let (_mechanism, rest) = first[HEADER..].split_at(memchr::memchr(0, &first[HEADER..])?);
    // The channel binding flag follows the mechanism's NUL and a length of four bytes.
    if rest.get(5) != Some(&b'y') {
        return None;
    }
    let len = first.len();
    let first = client.take(len).await.ok()?;
    gate.send(&first).await.ok()?;
    let len = peek_message(gate, b'E').await.ok()??.len();
    gate.take(len).await.ok()
}

/// Peeks at the next whole message. `None` if it has another type than `kind`.
async fn peek_message(socket: &mut RelaySocket, kind: u8) -> io::Result<Option<&[u8]>> {
    match header(socket.peek(HEADER).await?) {
        Ok(Some((found, len))) if found == kind => socket.peek(len).await.map(Some),
        _ => Ok(None),
    }
}

const CHECKS_CERTIFICATE: &str = "a client wants a certificate that it can check";
/// The start of an Authentication message that lists SASL mechanisms.
const SASL: &[u8] = &[0, 0, 0, 10];
