//! Refuses a PostgreSQL client on a host that the listener's `allow` doesn't include. See [`RefusedHost`].

use std::io;

use tokio::io::AsyncWriteExt;

use crate::base::Reason;
use crate::gate::RefusedHost;
use crate::wire::postgres::{FirstPacket, fatal};

/// Answers the client's requests for encryption first, and then sends the error. libpq doesn't show an error that
/// arrives in place of the response to such a request.
pub(super) async fn refuse(mut host: RefusedHost) -> io::Result<()> {
    // A client may ask for GSSAPI, and then for TLS.
    for _ in 0..2 {
        let start = host.receive().await?;
        match FirstPacket::parse(&start) {
            _ if start.starts_with(&[TLS_HANDSHAKE]) => return host.send_tls_alert().await,
            Ok(FirstPacket::Ssl) if host.has_tls => {
                host.socket.write_all(b"S").await?;
                host.receive().await?;
                return host.send_tls_alert().await;
            }
            Ok(FirstPacket::Ssl | FirstPacket::Gss) => host.socket.write_all(b"N").await?,
            Ok(FirstPacket::Cancel | FirstPacket::Startup(_)) | Err(_) => return send_error(host).await,
        }
    }
    host.receive().await?;
    send_error(host).await
}

/// Sends the error as `UpstreamUnreachable`. With that code, a client tries its next host, and `pg_isready` fails.
async fn send_error(host: RefusedHost) -> io::Result<()> {
    let error = fatal(
        Reason::UpstreamUnreachable,
        &format!("fencegate: {}", host.text()),
    );
    host.send_and_close(&error).await
}

const TLS_HANDSHAKE: u8 = 22;
