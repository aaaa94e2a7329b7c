//! Connects to one PostgreSQL server for a lock, and logs in: over TCP with or without TLS, or over a Unix socket.
//! It follows the URL's `sslmode`, and adds a hint for the user to errors of TLS.

use std::io::{self, ErrorKind};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::UnixStream;
use tokio_postgres::{CancelToken, Config};

use super::errors;
use super::settings::{PostgresAddress, PostgresUrlSettings};
use crate::clients::postgres::{self, PostgresClientConnection};
use crate::endpoint::tls::{DatabaseTls, DatabaseTlsMode};
use crate::locks::LockError;
use crate::locks::sql::keepalive;
use crate::locks::sql::login::{self, SqlLoginError};
use crate::net::as_libpq::TlsOptionError;
use crate::net::{NetStream, dial};

/// The settings with which a client connects to one server and logs in.
#[derive(Clone)]
pub(super) struct PostgresConnector {
    pub(super) config: Config,
    /// `HOST:PORT`, or the path of a socket.
    pub(super) address: String,
    /// The host name for TLS.
    name: String,
    tls: DatabaseTls,
    /// `sslnegotiation=direct`: TLS starts at once, without an `SSLRequest`.
    is_direct: bool,
    login_max: Duration,
    keepalive: Duration,
}

impl PostgresConnector {
    pub(super) fn new(
        settings: &PostgresUrlSettings,
        host: &PostgresAddress,
        ttl: Duration,
    ) -> Result<PostgresConnector, TlsOptionError> {
        let mut config = Config::new();
        config
            .user(&settings.user)
            .dbname(&settings.database)
            .application_name(&settings.application)
            .channel_binding(settings.binding);
        if let Some(password) = &host.password {
            config.password(password);
        }
        let mut tls = settings.tls.clone();
        if host.address.starts_with('/') {
            tls.mode = DatabaseTlsMode::Disable;
        }
        if tls.mode >= DatabaseTlsMode::VerifyCa {
            postgres::tls_config(&tls)?;
        }
        Ok(PostgresConnector {
            config,
            address: host.address.clone(),
            name: host.name.clone(),
            tls,
            is_direct: settings.is_direct,
            login_max: settings.login_max,
            keepalive: keepalive(ttl),
        })
    }

    pub(super) async fn log_in(&self) -> Result<PostgresClientConnection, LockError> {
        let attempt = async |with_tls| self.attempt(with_tls).await;
        login::log_in(self.tls.mode, self.login_max, attempt).await
    }

    /// Cancels the running statement of another session, over a new connection.
    pub(super) async fn cancel(&self, token: CancelToken, with_tls: bool) -> Result<(), LockError> {
        let stream = self.stream(&self.address, with_tls).await?;
        Ok(postgres::cancel(token, stream).await?)
    }

    async fn attempt(&self, with_tls: bool) -> Result<PostgresClientConnection, SqlLoginError> {
        let stream = self.stream(&self.address, with_tls).await;
        let stream = stream.map_err(|error| self.unreachable(&error, with_tls))?;
        let has_tls = stream.tls_state().is_some();
        let logged_in = postgres::log_in(&self.config, stream).await;
        logged_in.map_err(|error| match errors::login_error(error) {
            error if has_tls == with_tls => error,
            error => SqlLoginError::Other(error.into_lock_error()),
        })
    }

    fn unreachable(&self, error: &io::Error, with_tls: bool) -> SqlLoginError {
        match error.kind() {
            ErrorKind::Unsupported => SqlLoginError::TlsNotOffered,
            ErrorKind::InvalidData if self.tls.checks_certificate() => {
                LockError::Refused(format!("TLS fails: {error}; {CERTIFICATE_HINT}")).into()
            }
            ErrorKind::InvalidData => {
                SqlLoginError::MayDependOnTls(LockError::Refused(format!("TLS fails: {error}")))
            }
            ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::ResourceBusy if with_tls => {
                SqlLoginError::MayDependOnTls(LockError::Unavailable(error.to_string()))
            }
            ErrorKind::PermissionDenied if self.address.starts_with('/') => {
                LockError::Refused(format!("{error}; this user may not use the socket")).into()
            }
            _ => LockError::Unavailable(error.to_string()).into(),
        }
    }

    async fn stream(&self, address: &str, with_tls: bool) -> io::Result<NetStream> {
        if address.starts_with('/') {
            return Ok(NetStream::unix(UnixStream::connect(address).await?));
        }
        let socket = dial(address).await?;
        socket.set_nodelay(true)?;
        let _best_effort =
            SockRef::from(&socket).set_tcp_keepalive(&TcpKeepalive::new().with_time(self.keepalive));
        let mut stream = NetStream::tcp(socket);
        if !with_tls {
            return Ok(stream);
        }
        if self.is_direct {
            return self.start_tls(stream).await;
        }
        match postgres::offers_tls(&mut stream).await? {
            Some(true) => self.start_tls(stream).await,
            Some(false) if self.tls.mode == DatabaseTlsMode::Prefer => Ok(stream),
            Some(false) => Err(io::Error::new(ErrorKind::Unsupported, "the server offers no TLS")),
            None => Err(io::Error::new(
                ErrorKind::ResourceBusy,
                "the server takes no connection",
            )),
        }
    }

    async fn start_tls(&self, stream: NetStream) -> io::Result<NetStream> {
        postgres::start_tls(stream, &self.tls, &self.name).await
    }
}

const CERTIFICATE_HINT: &str = "name the server's authority with sslrootcert=FILE, and its host as its certificate does. \
    With that file, sslmode=verify-ca&uselibpqcompat=true checks no name. sslmode=no-verify takes any certificate";
