//! TLS at the local port, for Go's lib/pq. By default it insists on TLS, and checks no certificate.
//!
//! Other clients get none. With TLS they would tell the server that they could bind their login to it, and a server
//! that has TLS itself takes that for an attack. Nor can the job's URL turn TLS off: scripts append their own query.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, LazyLock};

use memchr::memmem;
use parking_lot::Mutex;
use ring::rand::SystemRandom;
use ring::signature::{Ed25519KeyPair, KeyPair};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ServerConfig, ServerConnection};
use tokio::task::spawn_blocking;

use super::opening::Link;
use super::{Port, peer};
use crate::net::{Session, Stream};
use crate::wire::postgres::SSL_REQUEST;

/// Makes the handshake if the client asks for it and has lib/pq. Other clients come back unchanged.
pub(super) async fn offer_tls(mut client: Link, port: &Port) -> io::Result<Link> {
    static CONFIG: LazyLock<Option<Arc<ServerConfig>>> = LazyLock::new(server_config);
    // A caught client believes that its TLS reaches the store.
    // The length is compared first, because a shorter packet would never give 8 bytes.
    if port.is_caught() || client.peek(4).await? != &SSL_REQUEST[..4] || client.peek(8).await? != SSL_REQUEST
    {
        return Ok(client);
    }
    let peer = client.stream.peer_address();
    let number = port.id.number;
    let is_wanted = spawn_blocking(move || has_lib_pq(&peer::program(peer?, number)?).ok()).await?;
    let Some(config) = (is_wanted == Some(true)).then(|| CONFIG.clone()).flatten() else {
        return Ok(client);
    };
    client.send(b"S").await?;
    let socket = client.stream.into_tcp().ok_or(io::ErrorKind::Unsupported)?;
    let tls = ServerConnection::new(config).map_err(io::Error::other)?;
    let session = Session::open(socket, tls.into()).await;
    let session =
        session.inspect_err(|_| port.warn_of_tls("a client wants a certificate that it can check"))?;
    Ok(Link::new(Stream::tls(session)))
}

fn has_lib_pq(program: &File) -> io::Result<bool> {
    static KNOWN: Mutex<BTreeMap<(u64, u64, i64), bool>> = Mutex::new(BTreeMap::new());
    let file = program.metadata()?;
    let mut known = KNOWN.lock();
    let key = (file.dev(), file.ino(), file.ctime_nsec());
    if let Some(found) = known.get(&key) {
        return Ok(*found);
    }
    // The error that the driver would give. This program itself must not contain it in one piece.
    let error = "pq:_SSL_is_not_enabled_on_the_server".replace('_', " ");
    Ok(*known.entry(key).or_insert(contains(program, error.as_bytes())?))
}

fn contains(file: &File, text: &[u8]) -> io::Result<bool> {
    let mut window = Vec::new();
    while file.take(1 << 20).read_to_end(&mut window)? > 0 {
        if memmem::find(&window, text).is_some() {
            return Ok(true);
        }
        window.drain(..window.len().saturating_sub(text.len()));
    }
    Ok(false)
}

fn server_config() -> Option<Arc<ServerConfig>> {
    let key = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).ok()?;
    let certificate = self_signed(&Ed25519KeyPair::from_pkcs8(key.as_ref()).ok()?);
    let key = PrivatePkcs8KeyDer::from(key.as_ref().to_vec());
    let builder = ServerConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
    let builder = builder
        .with_safe_default_protocol_versions()
        .ok()?
        .with_no_client_auth();
    builder
        .with_single_cert(vec![certificate.into()], key.into())
        .ok()
        .map(Arc::new)
}

/// The smallest certificate of RFC 5280, in DER.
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
