//! Opens fencegate's own connection to a PostgreSQL server: the request for TLS, the login, and the texts of errors. The
//! caller opens the stream and chooses the handshake, because a gate and a lock check certificates differently.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use aws_lc_rs::digest;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::AbortHandle;
use tokio_postgres::config::{SslMode, SslNegotiation};
use tokio_postgres::tls::{ChannelBinding, TlsConnect, TlsStream};
use tokio_postgres::{CancelToken, Client, Config, Error};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::ConnectionEnd;
use crate::base::ByteBuf;
use crate::endpoint::tls::{DatabaseTls, DatabaseTlsMode};
use crate::net::as_libpq::{self, TlsOptionError, VerifyLevel};
use crate::net::{AsyncIoAdapter, CertRules, ClientTlsFiles, NetStream, TlsSession};
use crate::wire::postgres::SSL_REQUEST;

/// A session after its login. It ends when it is dropped.
pub(crate) struct PostgresClientConnection {
    pub(crate) client: Client,
    /// The server's major version, or 0.
    pub(crate) version: u32,
    pub(crate) has_tls: bool,
    /// If true, the task finishes open statements after a drop, and ends the session cleanly. If false, the socket
    /// is closed at once.
    pub(crate) ends_gracefully: bool,
    pub(crate) end: ConnectionEnd,
    task: AbortHandle,
}

impl Drop for PostgresClientConnection {
    fn drop(&mut self) {
        if !self.ends_gracefully {
            self.task.abort();
        }
    }
}

/// Sends an `SSLRequest`. `None` if the server answers with an error, as it does if it can't start a process.
pub(crate) async fn offers_tls(stream: &mut NetStream) -> io::Result<Option<bool>> {
    stream.write_all(&SSL_REQUEST).await?;
    Ok(match stream.fill(&mut ByteBuf::default(), 1).await? {
        b"S" => Some(true),
        b"N" => Some(false),
        _ => None,
    })
}

/// Does the TLS handshake with the checks of libpq. `name` is the name that the certificate must have.
pub(crate) async fn start_tls(stream: NetStream, tls: &DatabaseTls, name: &str) -> io::Result<NetStream> {
    let socket = stream.into_tcp().ok_or(ErrorKind::Unsupported)?;
    let name = match ServerName::try_from(name.to_owned()) {
        Ok(name) => name,
        Err(_) if tls.mode < DatabaseTlsMode::VerifyFull => socket.peer_addr()?.ip().into(),
        Err(error) => return Err(io::Error::new(ErrorKind::InvalidData, error)),
    };
    let config = tls_config(tls).map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
    let connection = ClientConnection::new(config, name).map_err(io::Error::other)?;
    Ok(NetStream::tls(TlsSession::open(socket, connection.into()).await?))
}

/// Reads the TLS files. Each login does that, so that it gets renewed certificates.
pub(crate) fn tls_config(tls: &DatabaseTls) -> Result<Arc<ClientConfig>, TlsOptionError> {
    let checked = match tls.mode {
        _ if !tls.checks_certificate() => VerifyLevel::Nothing,
        DatabaseTlsMode::VerifyCa => VerifyLevel::Origin,
        _ => VerifyLevel::OriginAndName,
    };
    let files = ClientTlsFiles {
        ca: tls.ca_file.clone(),
        pair: tls.pair.clone(),
        alpn: Some("postgresql"),
    };
    as_libpq::config_of(
        &super::tls::read(&files, CertRules::Database),
        checked,
        files.alpn,
    )
}

/// Logs in on a stream. If the stream is to have TLS, its handshake must be done already.
pub(crate) async fn log_in(config: &Config, stream: NetStream) -> Result<PostgresClientConnection, Error> {
    let mut config = config.clone();
    let has_tls = stream.tls_state().is_some();
    // With these settings, the library sends no `SSLRequest`, and takes the channel binding from the stream.
    config.ssl_mode(SslMode::Require);
    config.ssl_negotiation(SslNegotiation::Direct);
    let (client, connection) = config
        .connect_raw(PostgresStream::new(stream), NoHandshake)
        .await?;
    let version = connection.parameter("server_version").unwrap_or_default();
    let major = version.split(|sign: char| !sign.is_ascii_digit()).next();
    let version = major.and_then(|major| major.parse().ok()).unwrap_or_default();
    let (end, connection) = ConnectionEnd::of(connection);
    Ok(PostgresClientConnection {
        client,
        version,
        end,
        has_tls,
        ends_gracefully: false,
        task: tokio::spawn(connection).abort_handle(),
    })
}

/// Cancels the running statement of a [`PostgresClientConnection`], over another stream.
pub(crate) async fn cancel(token: CancelToken, stream: NetStream) -> Result<(), Error> {
    token
        .cancel_query_raw(PostgresStream::new(stream), NoHandshake)
        .await
}

/// The error's full text. The library's own text is short, and the server's message is in the error's source.
pub(crate) fn text_of(error: &Error) -> String {
    match (error.as_db_error(), std::error::Error::source(error)) {
        (Some(error), _) => error.message().to_owned(),
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    }
}

/// Whether the SQLSTATE begins with one of these classes.
pub(crate) fn has_class(error: &Error, classes: &[&str]) -> bool {
    let code = error.code().map(|state| state.code());
    code.is_some_and(|code| classes.iter().any(|class| code.starts_with(class)))
}

/// A stream whose TLS has begun already, if it has any.
struct PostgresStream {
    stream: AsyncIoAdapter,
    /// The certificate's hash for channel binding: see [`end_point`].
    end_point: Option<Vec<u8>>,
}

/// A TLS connector that does no handshake. It hands the library the [`PostgresStream`] as it is.
struct NoHandshake;

impl PostgresStream {
    fn new(stream: NetStream) -> PostgresStream {
        let own = stream
            .tls_state()
            .and_then(|tls| tls.peer_certificates()?.first());
        PostgresStream {
            end_point: own.and_then(|own| end_point(own)),
            stream: AsyncIoAdapter::new(stream, ByteBuf::default()),
        }
    }
}

impl TlsConnect<PostgresStream> for NoHandshake {
    type Stream = PostgresStream;
    type Error = Infallible;
    type Future = Ready<Result<PostgresStream, Infallible>>;

    fn connect(self, channel: PostgresStream) -> Self::Future {
        ready(Ok(channel))
    }
}

impl TlsStream for PostgresStream {
    fn channel_binding(&self) -> ChannelBinding {
        let end_point = self.end_point.clone();
        end_point.map_or_else(ChannelBinding::none, ChannelBinding::tls_server_end_point)
    }
}

impl AsyncRead for PostgresStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, out)
    }
}

impl AsyncWrite for PostgresStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// The hash that binds a SCRAM login to this certificate (RFC 5929). `None` if its signature has no single hash.
fn end_point(certificate: &[u8]) -> Option<Vec<u8>> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let hash = match &*parsed.signature_algorithm.algorithm.to_id_string() {
        // RSA with MD5, SHA-1 or SHA-256, and ECDSA with SHA-1 or SHA-256.
        "1.2.840.113549.1.1.4" | "1.2.840.113549.1.1.5" | "1.2.840.113549.1.1.11" => &digest::SHA256,
        "1.2.840.10045.4.1" | "1.2.840.10045.4.3.2" => &digest::SHA256,
        "1.2.840.113549.1.1.12" | "1.2.840.10045.4.3.3" => &digest::SHA384,
        "1.2.840.113549.1.1.13" | "1.2.840.10045.4.3.4" => &digest::SHA512,
        _ => return None,
    };
    Some(digest::digest(hash, certificate).as_ref().to_vec())
}
