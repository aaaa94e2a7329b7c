//! One host of a parsed URL: its address and its TLS settings. This file connects to that host, which is a gate or a
//! store. It also writes the host back as a URL for an *inner* `hold`: a `fencegate hold` that the command of another
//! `hold` has started.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::UnixStream;
use tokio::time::timeout;

use super::connector::EndpointConnector;
use super::hosts::HostAddress;
use super::options::UrlOption;
use super::tls::DatabaseTlsMode;
use super::tls_options::UrlTlsOptions;
use super::{UrlError, UrlProtocol, UrlScheme};
use crate::base::percent::encoded;
use crate::base::url::UrlHost;
use crate::net::{NetStream, dial, dial_to_send};

#[derive(Clone)]
pub(crate) struct EndpointHost {
    /// The scheme without a driver's name.
    pub(crate) scheme: String,
    /// The host as messages show it: `HOST`, `HOST:PORT`, or the path of a socket.
    pub(crate) display_name: String,
    pub(crate) tls_mode: DatabaseTlsMode,
    protocol: UrlProtocol,
    address: HostAddress,
    port: u16,
    /// The TLS connector. Unless TLS is required, an error in its files is kept for later: the gate may not offer TLS.
    tls: Option<Result<Arc<EndpointConnector>, UrlError>>,
    /// The URL's TLS options. An inner `hold` and connections to other listeners of the gate reuse them.
    pub(super) tls_options: UrlTlsOptions,
}

impl EndpointHost {
    pub(super) fn new(
        address: HostAddress,
        scheme: &UrlScheme,
        options: &UrlTlsOptions,
    ) -> Result<EndpointHost, UrlError> {
        let (host, port, tls) = match &address {
            HostAddress::Unix(path) => (path.clone(), None, None),
            HostAddress::Tcp { host, .. } => {
                let with_port = host.address(0);
                let written = with_port.strip_suffix(":0").unwrap_or(&with_port);
                let load =
                    || EndpointConnector::load(options, alpn(scheme.protocol), &host.name).map(Arc::new);
                (
                    written.to_owned(),
                    host.port,
                    (options.mode != DatabaseTlsMode::Disable).then(load),
                )
            }
        };
        if let (DatabaseTlsMode::Require, Some(Err(error))) = (options.mode, &tls) {
            return Err(error.clone());
        }
        Ok(EndpointHost {
            scheme: scheme.family.clone(),
            display_name: host,
            tls_mode: tls.as_ref().map_or(DatabaseTlsMode::Disable, |_| options.mode),
            protocol: scheme.protocol,
            address,
            port: port.or(scheme.usual_port).unwrap_or_default(),
            tls,
            tls_options: options.clone(),
        })
    }

    /// The host to which a connection is made, in lower case, and the port.
    pub(crate) fn host_and_port(&self) -> (String, u16) {
        let host = match &self.address {
            HostAddress::Tcp { ip: Some(ip), .. } => ip.to_string(),
            HostAddress::Tcp { host, .. } => host.name.to_ascii_lowercase(),
            HostAddress::Unix(_) => String::new(),
        };
        (host, self.port)
    }

    /// The host of another Redis listener of this gate, with the same TLS options. If this host has a name and the other
    /// listener has only an IP address, that listener's certificate must have this host's name.
    pub(super) fn for_sibling_listener(&self, name: &str, port: u16) -> Result<EndpointHost, UrlError> {
        if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(UrlError::NotAdvertised);
        }
        let host = UrlHost {
            name: name.to_owned(),
            port: Some(port),
        };
        let shown = host.address(port);
        let ip = name.parse::<IpAddr>().ok();
        let (address, tls) = match &self.address {
            HostAddress::Tcp { host: own, .. }
                if own.name == name || ip.is_some() && own.name.parse::<IpAddr>().is_err() =>
            {
                let host = own.clone();
                (HostAddress::Tcp { host, ip }, self.tls.clone())
            }
            _ => {
                let load = |_| EndpointConnector::load(&self.tls_options, "redis", name).map(Arc::new);
                (HostAddress::Tcp { host, ip }, self.tls.as_ref().map(load))
            }
        };
        Ok(EndpointHost {
            display_name: shown,
            address,
            port,
            tls,
            ..self.clone()
        })
    }

    /// The same address with other options for TLS.
    pub(super) fn with_tls(&self, options: &UrlTlsOptions) -> Result<EndpointHost, UrlError> {
        let HostAddress::Tcp { host, .. } = &self.address else {
            return Ok(self.clone());
        };
        let tls = match options.mode {
            DatabaseTlsMode::Disable => None,
            _ => Some(EndpointConnector::load(options, alpn(self.protocol), &host.name)?),
        };
        Ok(EndpointHost {
            tls: tls.map(Arc::new).map(Ok),
            tls_mode: options.mode,
            tls_options: options.clone(),
            ..self.clone()
        })
    }

    /// The name that the certificate must have. A socket has none.
    pub(super) fn name(&self) -> &str {
        match &self.address {
            HostAddress::Tcp { host, .. } => &host.name,
            HostAddress::Unix(_) => "",
        }
    }

    pub(super) fn is_local_port(&self, port: &str) -> bool {
        matches!(self.display_name.rsplit_once(':'), Some(("127.0.0.1" | "localhost", own)) if own == port)
    }

    /// Connects to the gate. Dropping the connection resets it, so the gate does not finish a write that has arrived in
    /// part. A connection to a database begins without TLS.
    pub(crate) async fn connect(&self) -> io::Result<NetStream> {
        let socket = match &self.address {
            HostAddress::Unix(path) => return Ok(NetStream::unix(UnixStream::connect(path).await?)),
            HostAddress::Tcp { ip: Some(ip), .. } => {
                timeout(CONNECT_TIMEOUT, dial((*ip, self.port))).await??
            }
            HostAddress::Tcp { host, .. } => {
                timeout(CONNECT_TIMEOUT, dial((&*host.name, self.port))).await??
            }
        };
        socket.set_nodelay(true)?;
        let mut stream = NetStream::tcp(socket);
        stream.reset_on_drop();
        match self.protocol {
            UrlProtocol::Postgres | UrlProtocol::Mysql => Ok(stream),
            UrlProtocol::Http | UrlProtocol::Redis | UrlProtocol::Tcp => self.start_tls(stream).await,
        }
    }

    /// Connects without TLS and sends `first`, so that the gate finds these bytes when it accepts the connection.
    pub(crate) async fn connect_with(&self, first: &[u8]) -> io::Result<NetStream> {
        let mut stream = match &self.address {
            HostAddress::Unix(_) => self.connect().await?,
            HostAddress::Tcp { .. } => {
                let socket = timeout(CONNECT_TIMEOUT, dial_to_send(self.host_and_port())).await??;
                socket.set_nodelay(true)?;
                NetStream::tcp(socket)
            }
        };
        stream.write_all(first).await?;
        Ok(stream)
    }

    /// Whether to use TLS with the gate of a database.
    ///
    /// # Errors
    /// The URL requires TLS, and the gate doesn't offer it.
    pub(crate) fn uses_tls(&self, is_offered: bool) -> io::Result<bool> {
        match self.tls_mode {
            DatabaseTlsMode::Require if !is_offered => Err(io::Error::other(
                "the URL asks for TLS, and the gate does not offer it",
            )),
            mode => Ok(is_offered && mode != DatabaseTlsMode::Disable),
        }
    }

    /// Does the TLS handshake, unless the URL turns TLS off.
    pub(crate) async fn start_tls(&self, stream: NetStream) -> io::Result<NetStream> {
        match &self.tls {
            Some(Ok(tls)) => timeout(CONNECT_TIMEOUT, tls.upgrade(stream)).await?,
            Some(Err(error)) => Err(io::Error::other(error.clone())),
            None => Ok(stream),
        }
    }

    /// The host as a URL has it.
    fn written(&self) -> String {
        match &self.address {
            HostAddress::Tcp { .. } => self.display_name.clone(),
            HostAddress::Unix(path) => match path.rsplit_once("/.s.PGSQL.") {
                Some((folder, port)) => format!("{}:{port}", encoded(folder)),
                None => encoded(path),
            },
        }
    }
}

fn alpn(protocol: UrlProtocol) -> &'static str {
    match protocol {
        UrlProtocol::Postgres => "postgresql",
        UrlProtocol::Mysql => "mysql",
        UrlProtocol::Redis => "redis",
        UrlProtocol::Http | UrlProtocol::Tcp => "http/1.1",
    }
}

/// Builds a URL without a path that leads to these hosts. Returns the URL and its options separately.
pub(super) fn origin(places: &[EndpointHost], login: &str) -> (String, Vec<UrlOption>) {
    let first = &places[0];
    let hosts: Vec<_> = places.iter().map(EndpointHost::written).collect();
    let mut query = first.tls_options.query.clone();
    let ips = places.iter().map(|host| match host.address {
        HostAddress::Tcp { ip, .. } => ip.map(|ip| ip.to_string()),
        HostAddress::Unix(_) => None,
    });
    if let Some(ips) = ips.collect::<Option<Vec<_>>>() {
        query.push(UrlOption::new("hostaddr", &ips.join(",")));
    }
    match (&first.address, first.protocol) {
        (HostAddress::Unix(path), UrlProtocol::Redis) => {
            let path = encoded(path.trim_start_matches('/'));
            return (format!("unix://{login}/{path}"), Vec::new());
        }
        (HostAddress::Unix(path), UrlProtocol::Postgres) if places.len() == 1 => {
            query.push(UrlOption::new("unix_sock", path));
        }
        _ => {}
    }
    (format!("{}://{login}{}", first.scheme, hosts.join(",")), query)
}

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
