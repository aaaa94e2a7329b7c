//! Connects to one server of PostgreSQL and logs in: over TCP with or without TLS, or over a Unix socket.

use std::io::{self, ErrorKind};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::UnixStream;
use tokio_postgres::{CancelToken, Config};

use super::errors;
use super::settings::{Place, Settings};
use crate::clients::postgres::{self, Connection};
use crate::endpoint::tls::{Mode, Tls};
use crate::locks::Trouble;
use crate::locks::sql::keepalive;
use crate::locks::sql::login::{self, LoginError};
use crate::net::as_libpq::UnfitOption;
use crate::net::{Stream, dial};

/// How a client connects to one server and logs in.
#[derive(Clone)]
pub struct Server {
    pub(crate) config: Config,
    /// `HOST:PORT`, or the path of a socket.
    pub(super) address: String,
    name: String,
    tls: Tls,
    is_direct: bool,
    is_original: bool,
    login_max: Duration,
    keepalive: Duration,
}

impl Server {
    pub(super) fn new(settings: &Settings, place: &Place, ttl: Duration) -> Result<Server, UnfitOption> {
        let mut config = Config::new();
        config
            .user(&settings.user)
            .dbname(&settings.database)
            .application_name(&settings.application)
            .channel_binding(settings.binding);
        if let Some(password) = &place.password {
            config.password(password);
        }
        let mut tls = settings.tls.clone();
        if place.address.starts_with('/') {
            tls.mode = Mode::Disable;
        }
        if tls.mode >= Mode::VerifyCa {
            postgres::tls_config(&tls)?;
        }
        Ok(Server {
            config,
            address: place.address.clone(),
            name: place.name.clone(),
            tls,
            is_direct: settings.is_direct,
            is_original: settings.is_original,
            login_max: settings.login_max,
            keepalive: keepalive(ttl),
        })
    }

    pub(super) async fn log_in(&self) -> Result<Connection, Trouble> {
        let attempt = async |with_tls| self.attempt(with_tls).await;
        login::log_in(self.tls.mode, self.login_max, attempt).await
    }

    /// Ends the statement of another session.
    pub(super) async fn cancel(&self, token: CancelToken, with_tls: bool) -> Result<(), Trouble> {
        let stream = self.stream(&self.address, with_tls).await?;
        Ok(postgres::cancel(token, stream).await?)
    }

    async fn attempt(&self, with_tls: bool) -> Result<Connection, LoginError> {
        let stream = self.stream(&self.address, with_tls).await;
        let stream = stream.map_err(|error| self.unreachable(&error, with_tls))?;
        let has_tls = stream.secured().is_some();
        let logged_in = postgres::log_in(&self.config, stream).await;
        logged_in.map_err(|error| match errors::at_login(error) {
            error if has_tls == with_tls => error,
            error => LoginError::Other(error.trouble()),
        })
    }

    fn unreachable(&self, error: &io::Error, with_tls: bool) -> LoginError {
        match error.kind() {
            ErrorKind::Unsupported => LoginError::TlsNotOffered,
            ErrorKind::InvalidData if self.tls.mode >= Mode::VerifyCa => {
                let more = if self.is_original { AS_LIBPQ } else { "" };
                let cure =
                    "name the server's authority with sslrootcert=FILE, and its host as its certificate does";
                Trouble::Refused(format!("TLS fails: {error}; {cure}{more}")).into()
            }
            ErrorKind::InvalidData => {
                LoginError::MayDependOnTls(Trouble::Refused(format!("TLS fails: {error}")))
            }
            ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::ResourceBusy if with_tls => {
                LoginError::MayDependOnTls(Trouble::Away(error.to_string()))
            }
            ErrorKind::PermissionDenied if self.address.starts_with('/') => {
                Trouble::Refused(format!("{error}; this user may not use the socket")).into()
            }
            _ => Trouble::Away(error.to_string()).into(),
        }
    }

    async fn stream(&self, address: &str, with_tls: bool) -> io::Result<Stream> {
        if address.starts_with('/') {
            return Ok(Stream::unix(UnixStream::connect(address).await?));
        }
        let socket = dial(address).await?;
        socket.set_nodelay(true)?;
        let _best_effort =
            SockRef::from(&socket).set_tcp_keepalive(&TcpKeepalive::new().with_time(self.keepalive));
        let mut stream = Stream::tcp(socket);
        if !with_tls {
            return Ok(stream);
        }
        if self.is_direct {
            return self.secure(stream).await;
        }
        match postgres::offers_tls(&mut stream).await? {
            Some(true) => self.secure(stream).await,
            Some(false) if self.tls.mode == Mode::Prefer => Ok(stream),
            Some(false) => Err(io::Error::new(ErrorKind::Unsupported, "the server offers no TLS")),
            None => Err(io::Error::new(
                ErrorKind::ResourceBusy,
                "the server takes no connection",
            )),
        }
    }

    async fn secure(&self, stream: Stream) -> io::Result<Stream> {
        postgres::secure(stream, &self.tls, &self.name).await
    }
}

const AS_LIBPQ: &str =
    ". With uselibpqcompat=true or --name, require and verify-ca check only what libpq checks";
