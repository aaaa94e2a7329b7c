//! Terminates TLS at a local port of `hold`, for database clients that insist on TLS but check no certificate. The
//! certificate is self-signed, is generated anew in each process, and names no host.

use std::io;
use std::sync::{Arc, LazyLock};

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ServerConfig, ServerConnection};
use socket2::SockRef;
use tokio::net::TcpStream;

use super::opening::RelaySocket;
use crate::net::{NetStream, PROVIDER, TlsSession};

/// Runs the TLS handshake with a client that has asked for it, and replaces `client` with the encrypted connection.
pub(super) async fn accept(client: &mut RelaySocket) -> io::Result<()> {
    static CONFIG: LazyLock<Option<Arc<ServerConfig>>> = LazyLock::new(server_config);
    let config = CONFIG.clone().ok_or(io::ErrorKind::Unsupported)?;
    let tls = ServerConnection::new(config).map_err(io::Error::other)?;
    // A second descriptor, so that the caller still has its client after a failure.
    let socket = client.stream.tcp_socket().ok_or(io::ErrorKind::Unsupported)?;
    let socket = TcpStream::from_std(SockRef::from(socket).try_clone()?.into())?;
    *client = RelaySocket::new(NetStream::tls(TlsSession::open(socket, tls.into()).await?));
    Ok(())
}

fn server_config() -> Option<Arc<ServerConfig>> {
    let key = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).ok()?;
    let certificate = self_signed(&Ed25519KeyPair::from_pkcs8(key.as_ref()).ok()?);
    let key = PrivatePkcs8KeyDer::from(key.as_ref().to_vec());
    let builder = ServerConfig::builder_with_provider(Arc::clone(&PROVIDER));
    let builder = builder
        .with_safe_default_protocol_versions()
        .ok()?
        .with_no_client_auth();
    let mut config = builder
        .with_single_cert(vec![certificate.into()], key.into())
        .ok()?;
    // libpq needs this ALPN protocol for `sslnegotiation=direct`. MariaDB's programs send no ALPN.
    config.alpn_protocols = vec![b"postgresql".into()];
    Some(Arc::new(config))
}

/// Builds a minimal self-signed X.509 certificate (RFC 5280), in DER.
fn self_signed(key: &Ed25519KeyPair) -> Vec<u8> {
    const VERSION_3_SERIAL_1: &[u8] = b"\xA0\x03\x02\x01\x02\x02\x01\x01";
    const ED25519: &[u8] = b"\x30\x05\x06\x03\x2B\x65\x70";
    const NAME: &[u8] = b"\x30\x0F\x31\x0D\x30\x0B\x06\x03\x55\x04\x03\x0C\x04hold";
    const FOR_EVER: &[u8] = b"\x30\x20\x17\x0D700101000000Z\x18\x0F99991231235959Z";
    let sequence = |parts: &[&[u8]]| element(0x30, &parts.concat());
    let bits = |bytes: &[u8]| element(0x03, &[&[0], bytes].concat());
    let public = sequence(&[ED25519, &bits(key.public_key().as_ref())]);
    let signed = sequence(&[VERSION_3_SERIAL_1, ED25519, NAME, FOR_EVER, NAME, &public]);
    sequence(&[&signed, ED25519, &bits(key.sign(&signed).as_ref())])
}

fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    match u8::try_from(content.len()).expect("the certificate is short") {
        len @ ..0x80 => [&[tag, len], content].concat(),
        len => [&[tag, 0x81, len], content].concat(),
    }
}
