//! Connects to one server of PostgreSQL and logs in: over TCP with or without TLS, or over a Unix socket.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use rustls::ClientConnection;
use rustls::pki_types::ServerName;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio::task::JoinSet;
use tokio_postgres::config::{SslMode, SslNegotiation};
use tokio_postgres::tls::{ChannelBinding, TlsConnect, TlsStream};
use tokio_postgres::{CancelToken, Client, Config};

use super::settings::{Place, Settings};
use super::{certificate, trouble};
use crate::base::Buf;
use crate::clients::tls::{Mode, Tls};
use crate::locks::Trouble;
use crate::locks::sql::keepalive;
use crate::locks::sql::login::{self, LoginError};
use crate::net::{Duplex, Session, Stream, dial};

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

/// A session after its login. It ends when it is dropped.
pub(super) struct Link {
    pub(super) client: Client,
    /// The server's major version, or 0.
    pub(super) version: u32,
    pub(super) has_tls: bool,
    _connection: JoinSet<()>,
}

impl Server {
    pub(super) fn new(settings: &Settings, place: &Place, ttl: Duration) -> Result<Server, String> {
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
            certificate::config(&tls)?;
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

    /// A connection that speaks PostgreSQL's protocol, inside TLS if that is demanded. The error `Unsupported`
    /// says that the server offers no TLS.
    pub(crate) async fn connect(&self, host: &str) -> io::Result<Duplex> {
        let stream = self.stream(host, self.tls.mode >= Mode::Require).await;
        let stream = stream.map_err(|error| match error.kind() {
            ErrorKind::ResourceBusy => io::Error::new(ErrorKind::Unsupported, error),
            _ => error,
        })?;
        Ok(Duplex::new(stream, Buf::default()))
    }

    pub(super) async fn log_in(&self) -> Result<Link, Trouble> {
        let attempt = async |with_tls| self.attempt(with_tls).await;
        login::log_in(self.tls.mode, self.login_max, attempt).await
    }

    /// Ends the statement of another session.
    pub(super) async fn cancel(&self, token: CancelToken, with_tls: bool) -> Result<(), Trouble> {
        let stream = self.stream(&self.address, with_tls).await?;
        Ok(token.cancel_query_raw(Wire::new(stream), AsItIs).await?)
    }

    async fn attempt(&self, with_tls: bool) -> Result<Link, LoginError> {
        let stream = self.stream(&self.address, with_tls).await;
        let stream = stream.map_err(|error| self.unreachable(&error, with_tls))?;
        let has_tls = stream.secured().is_some();
        let mut config = self.config.clone();
        // So the library asks the server nothing about TLS, and takes the channel's binding from the stream.
        config
            .ssl_mode(SslMode::Require)
            .ssl_negotiation(SslNegotiation::Direct);
        let logged_in = config.connect_raw(Wire::new(stream), AsItIs).await;
        let (client, connection) = logged_in.map_err(|error| match trouble::at_login(error) {
            error if has_tls == with_tls => error,
            error => LoginError::Other(error.trouble()),
        })?;
        let version = connection.parameter("server_version").unwrap_or_default();
        let version = version
            .split(|character: char| !character.is_ascii_digit())
            .next();
        let version = version.and_then(|major| major.parse().ok()).unwrap_or_default();
        let mut tasks = JoinSet::new();
        tasks.spawn(async { drop(connection.await) });
        Ok(Link {
            client,
            version,
            has_tls,
            _connection: tasks,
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
        let mut socket = dial(address).await?;
        socket.set_nodelay(true)?;
        let _best_effort =
            SockRef::from(&socket).set_tcp_keepalive(&TcpKeepalive::new().with_time(self.keepalive));
        if !with_tls {
            return Ok(Stream::tcp(socket));
        }
        if self.is_direct {
            return self.secure(socket).await;
        }
        socket.write_all(&TLS_REQUEST).await?;
        match socket.read_u8().await? {
            b'S' => self.secure(socket).await,
            b'N' if self.tls.mode == Mode::Prefer => Ok(Stream::tcp(socket)),
            b'N' => Err(io::Error::new(ErrorKind::Unsupported, "the server offers no TLS")),
            // A server that can't start a process answers with an error.
            _ => Err(io::Error::new(
                ErrorKind::ResourceBusy,
                "the server takes no connection",
            )),
        }
    }

    async fn secure(&self, socket: TcpStream) -> io::Result<Stream> {
        let unfit = |why: String| io::Error::new(ErrorKind::InvalidData, why);
        let name = match ServerName::try_from(self.name.clone()) {
            Ok(name) => name,
            Err(_) if self.tls.mode < Mode::VerifyFull => socket.peer_addr()?.ip().into(),
            Err(error) => return Err(unfit(error.to_string())),
        };
        let config = certificate::config(&self.tls).map_err(unfit)?;
        let tls = ClientConnection::new(config, name).map_err(io::Error::other)?;
        Ok(Stream::tls(Session::open(socket, tls.into()).await?))
    }
}

/// A stream whose TLS has begun already, if it has any.
struct Wire {
    stream: Duplex,
    end_point: Option<Vec<u8>>,
}

/// Gives the library a [`Wire`] where it would begin TLS.
struct AsItIs;

impl Wire {
    fn new(stream: Stream) -> Wire {
        let own = stream.secured().and_then(|tls| tls.peer_certificates()?.first());
        Wire {
            end_point: own.and_then(|own| certificate::end_point(own)),
            stream: Duplex::new(stream, Buf::default()),
        }
    }
}

impl TlsConnect<Wire> for AsItIs {
    type Stream = Wire;
    type Error = Infallible;
    type Future = Ready<Result<Wire, Infallible>>;

    fn connect(self, wire: Wire) -> Self::Future {
        ready(Ok(wire))
    }
}

impl TlsStream for Wire {
    fn channel_binding(&self) -> ChannelBinding {
        let end_point = self.end_point.clone();
        end_point.map_or_else(ChannelBinding::none, ChannelBinding::tls_server_end_point)
    }
}

impl AsyncRead for Wire {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, out)
    }
}

impl AsyncWrite for Wire {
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

/// The message that asks for TLS.
const TLS_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];
const AS_LIBPQ: &str =
    ". With uselibpqcompat=true or --name, require and verify-ca check only what libpq checks";
