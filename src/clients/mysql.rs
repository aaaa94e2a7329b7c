//! A connection to one server of MySQL or MariaDB: TLS and the login.

mod secure;

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use mysql_async::{ClientIdentity, Conn, Error, IoError, Opts, OptsBuilder, SslOpts};
use tokio::net::{TcpStream, ToSocketAddrs};
use tokio::task::JoinSet;

pub(crate) use self::secure::has_automatic_certificate;
use crate::endpoint::Endpoint;
use crate::endpoint::tls::Mode;
use crate::net::dial_with;

/// The cause in an [`Error::Other`] if the account needs a plugin that the library was built without.
#[derive(Debug, thiserror::Error)]
#[error("the account must log in with caching_sha2_password, mysql_native_password or a Unix socket")]
pub(crate) struct UnknownPlugin;

/// TLS that trusts only the authorities in `ca`, if there is such a file. `name` is what the server's certificate
/// must be for, if that is not the host.
pub(crate) fn tls(ca: Option<PathBuf>, pair: Option<(PathBuf, PathBuf)>, name: Option<String>) -> SslOpts {
    SslOpts::default()
        .with_disable_built_in_roots(ca.is_some())
        .with_root_certs(ca.into_iter().map(Into::into).collect())
        .with_client_identity(pair.map(|(cert, key)| ClientIdentity::new(cert.into(), key.into())))
        .with_danger_tls_hostname_override(name)
}

/// For a direct connection to the first host. It has TLS if the URL demands it, and then checks the certificate.
pub(crate) fn options_for(url: &Endpoint) -> OptsBuilder {
    let (host, port) = url.places[0].host_and_port();
    let has_tls = url.places[0].tls_mode == Mode::Require;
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

/// With `patience`, the addresses of a name are tried as in [`dial_with`]. Without it, the library tries one after
/// the other, and waits for a silent one.
pub(crate) async fn log_in(options: Opts, patience: Option<Duration>) -> Result<Conn, Error> {
    // In a task of its own, because the library panics at a plugin that it was built without.
    let mut task = JoinSet::new();
    task.spawn(at_any_address(options, patience));
    let ended = task.join_next().await.and_then(Result::ok);
    ended.ok_or_else(|| Error::Other(UnknownPlugin.into()))?
}

async fn at_any_address(options: Opts, patience: Option<Duration>) -> Result<Conn, Error> {
    if options.socket().is_some() {
        return Conn::new(options).await;
    }
    let name = (
        options.ip_or_hostname().trim_matches(['[', ']']).to_owned(),
        options.tcp_port(),
    );
    let Some(patience) = patience else {
        return over_tcp(options, name).await;
    };
    let attempt = |address: SocketAddr| {
        let options = OptsBuilder::from_opts(options.clone()).resolved_ips(Some([address.ip()]));
        async move {
            match over_tcp(options.into(), address).await {
                Err(error @ Error::Io(_)) if !is_of_tls(&error) => Err(error),
                answered => Ok(answered),
            }
        }
    };
    dial_with(name, patience, attempt).await?
}

async fn over_tcp(options: Opts, address: impl ToSocketAddrs) -> Result<Conn, Error> {
    match options.ssl_opts() {
        Some(tls) => Box::pin(secure::log_in(TcpStream::connect(address).await?, &options, tls)).await,
        None => Conn::new(options).await,
    }
}

pub(crate) fn is_of_tls(error: &Error) -> bool {
    matches!(error, Error::Io(IoError::Io(error)) if error.kind() == ErrorKind::InvalidData)
}

pub(crate) const LOGIN_DENIED: u16 = 1045;
pub(crate) const COMMAND_DENIED: u16 = 1142;
pub(super) const UNKNOWN_DATABASE: u16 = 1049;
