//! Opens fencegate's own connection to a MySQL or MariaDB server, with the library `mysql_async`. The connection passes
//! through a relay in this process, which adds our own TLS.

pub(crate) mod password;
mod relay;

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use mysql_async::{ClientIdentity, Conn, Error, IoError, Opts, OptsBuilder, SslOpts};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpStream, ToSocketAddrs, UnixStream};

pub(crate) use self::relay::has_automatic_certificate;
use super::ConnectionEnd;
use crate::endpoint::Endpoint;
use crate::endpoint::tls::DatabaseTlsMode;
use crate::net::{NetStream, dial_with};

/// The cause in an [`Error::Other`] if the server asks for a plugin that we don't have.
#[derive(Debug, thiserror::Error)]
#[error(
    "the server asks for the plugin {0}, which fencegate lacks; use an account with caching_sha2_password, \
    mysql_native_password, ed25519 or a login by Unix socket. MySQL may also ask that if there is no such account"
)]
pub(crate) struct UnknownPluginError(pub(crate) String);

/// What happens if the options have TLS, and the server offers none.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TlsRequirement {
    Required,
    /// The login goes on without TLS. The server would count an abandoned connection as an error.
    Preferred,
}

impl UnknownPluginError {
    fn named(name: &[u8]) -> UnknownPluginError {
        UnknownPluginError(name[..name.len().min(64)].escape_ascii().to_string())
    }
}

/// TLS options that trust only the CA certificates in `ca`, if that is given. `name` is the name that the server's
/// certificate must have, if that is not the host.
pub(crate) fn tls(ca: Option<PathBuf>, pair: Option<(PathBuf, PathBuf)>, name: Option<String>) -> SslOpts {
    SslOpts::default()
        .with_disable_built_in_roots(ca.is_some())
        .with_root_certs(ca.into_iter().map(Into::into).collect())
        .with_client_identity(pair.map(|(cert, key)| ClientIdentity::new(cert.into(), key.into())))
        .with_danger_tls_hostname_override(name)
}

/// The options for a direct connection to the first host. If the URL requires TLS, the certificate is checked.
pub(crate) fn options_for(url: &Endpoint) -> OptsBuilder {
    let (host, port) = url.hosts[0].host_and_port();
    let has_tls = url.hosts[0].tls_mode == DatabaseTlsMode::Require;
    let tls =
        tls(url.named_authority(), url.pair(), None).with_danger_skip_domain_validation(url.waives_name());
    OptsBuilder::default()
        .ip_or_hostname(host)
        .tcp_port(port)
        .prefer_socket(false)
        .ssl_opts(has_tls.then_some(tls))
}

pub(crate) fn at_local_port(port: u16) -> OptsBuilder {
    OptsBuilder::default()
        .ip_or_hostname("127.0.0.1")
        .tcp_port(port)
        .prefer_socket(false)
}

/// Connects and logs in. With `attempt_delay`, the addresses of a name are tried as in [`dial_with`]. Without it, they are
/// tried one after the other, so a silent address delays the rest.
pub(crate) async fn log_in(options: Opts, attempt_delay: Option<Duration>) -> Result<Conn, Error> {
    let (connection, _end) = log_in_with(options, TlsRequirement::Required, attempt_delay).await?;
    Ok(connection)
}

pub(crate) async fn log_in_with(
    options: Opts,
    requirement: TlsRequirement,
    attempt_delay: Option<Duration>,
) -> Result<(Conn, ConnectionEnd), Error> {
    if let Some(path) = options.socket() {
        let server = NetStream::unix(UnixStream::connect(path).await?);
        return Box::pin(relay::log_in(server, &options, requirement)).await;
    }
    let name = (
        options.ip_or_hostname().trim_matches(['[', ']']).to_owned(),
        options.tcp_port(),
    );
    let Some(attempt_delay) = attempt_delay else {
        return over_tcp(&options, requirement, name).await;
    };
    let options = &options;
    let attempt = |address: SocketAddr| async move {
        match over_tcp(options, requirement, address).await {
            Err(error @ Error::Io(_)) if !is_tls_error(&error) => Err(error),
            answered => Ok(answered),
        }
    };
    dial_with(name, attempt_delay, attempt).await?
}

async fn over_tcp(
    options: &Opts,
    requirement: TlsRequirement,
    address: impl ToSocketAddrs,
) -> Result<(Conn, ConnectionEnd), Error> {
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    if let Some(time) = options.tcp_keepalive() {
        let _best_effort = SockRef::from(&socket).set_tcp_keepalive(&TcpKeepalive::new().with_time(time));
    }
    Box::pin(relay::log_in(NetStream::tcp(socket), options, requirement)).await
}

pub(crate) fn is_tls_error(error: &Error) -> bool {
    matches!(error, Error::Io(IoError::Io(error)) if error.kind() == ErrorKind::InvalidData)
}

pub(crate) const LOGIN_DENIED: u16 = 1045;
pub(crate) const COMMAND_DENIED: u16 = 1142;
pub(super) const UNKNOWN_DATABASE: u16 = 1049;
