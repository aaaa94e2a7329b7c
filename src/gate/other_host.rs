//! Refuses a connection from an address that the listener's `allow` doesn't include. The client gets an error in
//! its own protocol, so that its user sees the reason and not just a closed connection.
//!
//! The response depends only on the client's address and its first bytes. No rule, mark or store is involved, and
//! no TLS handshake is made. The time, the bytes and the number of these connections are bounded.

use std::future::{Future, ready};
use std::net::IpAddr;
use std::pin::Pin;
use std::time::Duration;

use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::{Gate, LoginFailure, Protocol};
use crate::base::Reason;
use crate::decide::rules::RuleList;
use crate::wire::destination::PrefaceResponse;
use crate::wire::postgres::{self, FirstPacket};
use crate::wire::refusal::OTHER_HOST;
use crate::wire::{mysql, preface};

/// The facts about the listener and the client that the refusal needs.
struct HostRefusal {
    protocol: &'static str,
    has_tls: bool,
    knows_s3: bool,
    detail: String,
}

impl<P: Protocol> Gate<P> {
    /// Counts, logs and refuses the connection.
    #[cold]
    pub(super) fn refuse_host(
        &self,
        mut socket: TcpStream,
        ip: IpAddr,
    ) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        self.record_failed_login(LoginFailure::HostNotAllowed, ip);
        let Ok(permit) = PERMITS.try_acquire() else {
            return Box::pin(ready(()));
        };
        let refusal = HostRefusal {
            protocol: P::WORD,
            has_tls: self.listener.tls.is_some(),
            knows_s3: P::rules(&self.settings).former().s3.is_some(),
            detail: format!(
                "the listener's allow does not include {ip}; add this address there, and reload the gate"
            ),
        };
        Box::pin(async move {
            let _ends_either_way = timeout(TIME_MAX, refusal.send(&mut socket)).await;
            drop(permit);
        })
    }
}

impl HostRefusal {
    async fn send(&self, socket: &mut TcpStream) -> std::io::Result<()> {
        let response = match self.protocol {
            // In MySQL the server sends the first packet, before any TLS.
            "mysql" => Some(mysql::error(0, &format!("fencegate: {}", self.text()))),
            "postgres" => Some(self.for_postgres(socket).await?),
            _ => self.for_first_bytes(&receive(socket).await?),
        };
        let Some(response) = response else {
            return socket2::SockRef::from(&*socket).set_linger(Some(Duration::ZERO));
        };
        socket.write_all(&response).await?;
        socket.shutdown().await?;
        // Unread bytes would turn the close into a reset, which can overtake the response.
        copy(&mut socket.take(DISCARDED_BYTES_MAX), &mut sink())
            .await
            .map(drop)
    }

    /// Answers the client's requests for encryption first, and then returns the error. libpq doesn't show an error that
    /// arrives in place of the response to such a request.
    async fn for_postgres(&self, socket: &mut TcpStream) -> std::io::Result<Vec<u8>> {
        // A client may ask for GSSAPI, and then for TLS.
        for _ in 0..2 {
            let start = receive(socket).await?;
            match FirstPacket::parse(&start) {
                _ if start.starts_with(&[TLS_HANDSHAKE]) => return Ok(ACCESS_DENIED.into()),
                Ok(FirstPacket::Ssl) if self.has_tls => {
                    socket.write_all(b"S").await?;
                    receive(socket).await?;
                    return Ok(ACCESS_DENIED.into());
                }
                Ok(FirstPacket::Ssl | FirstPacket::Gss) => socket.write_all(b"N").await?,
                Ok(FirstPacket::Cancel | FirstPacket::Startup(_)) | Err(_) => {
                    return Ok(self.postgres_error());
                }
            }
        }
        receive(socket).await?;
        Ok(self.postgres_error())
    }

    /// The reason is chosen for its error code: with it, a client tries its next host, and `pg_isready` fails.
    fn postgres_error(&self) -> Vec<u8> {
        postgres::fatal(
            Reason::UpstreamUnreachable,
            &format!("fencegate: {}", self.text()),
        )
    }

    /// The response to a client that began with the bytes `start`. `None` if the client would mistake any response for
    /// the store's.
    fn for_first_bytes(&self, start: &[u8]) -> Option<Vec<u8>> {
        match self.protocol {
            _ if self.has_tls => Some(ACCESS_DENIED.into()),
            "http" if start.starts_with(b"PRI ") => Some(self.for_http2()),
            "http" => Some(self.for_http1(start.starts_with(b"HEAD ")).into()),
            "redis" => Some(format!("-FENCED {}: {}\r\n", OTHER_HOST.replace('-', " "), self.detail).into()),
            _ => {
                // A TCP client waits for a response only if its first line names a destination.
                preface::parse_with_extras(start, START_BYTES)
                    .ok()?
                    .1
                    .destination?;
                Some(PrefaceResponse::Refused(self.text()).line().into())
            }
        }
    }

    fn for_http1(&self, is_head: bool) -> String {
        let detail = &self.detail;
        let (kind, body) = match self.knows_s3 {
            true => (
                "xml",
                format!(
                    "<Error><Code>AccessDenied</Code><Message>fencegate: {detail}</Message><Reason>{OTHER_HOST}</Reason>\
                 <Applied>no</Applied></Error>\n"
                ),
            ),
            false => ("problem+json", self.problem()),
        };
        format!(
            "HTTP/1.1 403 Forbidden\r\nFencegate-Reason: {OTHER_HOST}\r\nFencegate-Detail: {detail}\r\n\
             Content-Type: application/{kind}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{}",
            body.len(),
            if is_head { "" } else { &body }
        )
    }

    fn problem(&self) -> String {
        let problem = json!({
            "type": format!("urn:fencegate:{OTHER_HOST}"),
            "title": "This host may not connect",
            "status": 403,
            "detail": self.detail,
            "reason": OTHER_HOST,
            "applied": "no",
        });
        format!("{problem}\n")
    }

    /// An empty SETTINGS frame, and a GOAWAY frame with the text.
    fn for_http2(&self) -> Vec<u8> {
        let frame = |kind: u8, payload: &[u8]| {
            let len = (payload.len() as u32).to_be_bytes();
            [&len[1..], &[kind, 0, 0, 0, 0, 0], payload].concat()
        };
        let goaway = [&NO_STREAM[..], &REFUSED_STREAM, self.text().as_bytes()].concat();
        [frame(SETTINGS, &[]), frame(GOAWAY, &goaway)].concat()
    }

    fn text(&self) -> String {
        format!("{OTHER_HOST}: {}", self.detail)
    }
}

/// Reads the client's next bytes. The result is empty if the client waits for the server to speak first.
async fn receive(socket: &mut TcpStream) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(START_BYTES);
    timeout(TIME_MAX / 2, socket.read_buf(&mut bytes))
        .await
        .unwrap_or(Ok(0))?;
    Ok(bytes)
}

/// Limits how many refusals run at once. Further connections are closed immediately, so that denied hosts can't use
/// up the open files of the process.
static PERMITS: Semaphore = Semaphore::const_new(16);
const TIME_MAX: Duration = Duration::from_secs(2);
const START_BYTES: usize = 2048;
const DISCARDED_BYTES_MAX: u64 = 256 << 10;

const TLS_HANDSHAKE: u8 = 22;
/// The fatal alert `access_denied` of TLS.
const ACCESS_DENIED: [u8; 7] = [21, 3, 3, 0, 2, 2, 49];
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const NO_STREAM: [u8; 4] = [0; 4];
const REFUSED_STREAM: [u8; 4] = 7_u32.to_be_bytes();
