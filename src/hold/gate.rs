//! The address of a gate, and a connection to it.

use std::io;
use std::time::Duration;

use tokio::time::timeout;

use super::tls_options::TlsOptions;
use crate::net::{ClientFiles, ClientTls, Stream, dial};

/// A URL that leads to a gate: `SCHEME://[LOGIN@]HOST[:PORT][REST]`.
pub(super) struct GateUrl {
    pub(super) scheme: &'static str,
    pub(super) protocol: Protocol,
    /// `USER:PASSWORD@`, or nothing.
    pub(super) login: String,
    /// `HOST` or `HOST:PORT`, as the URL has it.
    pub(super) host: String,
    /// The path and all that follows it.
    pub(super) rest: String,
    /// The host without brackets, and the port.
    address: (String, u16),
    tls: Option<ClientTls>,
}

/// How a gate takes the token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Protocol {
    /// In a header field.
    Http,
    /// By the command `FENCE`.
    Redis,
    /// In an option of the startup packet.
    Postgres,
    /// In a connection attribute.
    Mysql,
    /// In a first line.
    Tcp,
}

impl GateUrl {
    /// Reads a URL. If it leads to a local port of an outer `hold`, the result leads to the gate behind that
    /// port. Otherwise the outer `hold` would replace the token.
    pub(super) fn read(text: &str) -> Result<GateUrl, String> {
        GateUrl::read_behind(text, &std::env::var(GATES).unwrap_or_default())
    }

    fn read_behind(text: &str, gates: &str) -> Result<GateUrl, String> {
        let url = GateUrl::parse(text)?;
        let gate = gates.split_whitespace().find_map(|entry| {
            let (port, gate) = entry.split_once('=')?;
            (url.host == format!("127.0.0.1:{port}")).then_some(gate)
        });
        let Some(gate) = gate else {
            return Ok(url);
        };
        GateUrl::parse(&match gate.split_once('?') {
            Some((origin, tls)) => format!("{origin}{}", TlsOptions::read(&url.rest).replaced_by(tls)),
            None => format!("{gate}{}", url.rest),
        })
    }

    /// The resource of a plain TCP session.
    pub(super) fn resource(&self) -> &str {
        self.rest.trim_start_matches('/')
    }

    /// The URL without its path. The URL of a database keeps its options for TLS.
    pub(super) fn origin(&self) -> String {
        let origin = format!("{}://{}{}", self.scheme, self.login, self.host);
        match self.protocol {
            Protocol::Postgres | Protocol::Mysql if self.has_tls() => {
                format!("{origin}?{}", TlsOptions::read(&self.rest).query())
            }
            _ => origin,
        }
    }

    /// The same URL for a local port, which has no TLS.
    pub(super) fn local(&self, port: u16) -> String {
        let rest = match self.protocol {
            Protocol::Postgres if self.has_tls() => TlsOptions::read(&self.rest).with_mode("disable"),
            Protocol::Mysql if self.has_tls() => TlsOptions::read(&self.rest).with_mode("DISABLED"),
            _ => self.rest.clone(),
        };
        let scheme = self.scheme.replace("https", "http");
        format!("{scheme}://{}127.0.0.1:{port}{rest}", self.login)
    }

    pub(super) fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    fn parse(text: &str) -> Result<GateUrl, String> {
        // The login may have a password.
        let shown = text.rsplit_once('@').map_or(text, |(_login, rest)| rest);
        let wrong = || format!("{shown:?} is not the URL of a gate, as http://gate:8080");
        let (scheme, rest) = text.split_once("://").ok_or_else(wrong)?;
        let known = SCHEMES.into_iter().find(|(known, ..)| *known == scheme);
        let (scheme, protocol, default_port) = known.ok_or_else(|| {
            format!(
                "{scheme}:// is not known here; there are http://, https://, redis://, postgres://, mysql:// and tcp://HOST:PORT/RESOURCE"
            )
        })?;
        let (authority, rest) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let (login, host) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
        let address = address(host, default_port).ok_or_else(wrong)?;
        let tls = tls_files(scheme, protocol, rest).map(|files| ClientTls::load(files, &address.0));
        Ok(GateUrl {
            scheme,
            protocol,
            login: login.to_owned(),
            host: host.to_owned(),
            rest: rest.to_owned(),
            tls: tls.transpose().map_err(|error| format!("{shown}: {error}"))?,
            address,
        })
    }

    /// Connects to the gate. If the connection is dropped, it is reset, and the gate does not finish a write
    /// that has come in part. The connection to a database begins without TLS.
    pub(super) async fn connect(&self) -> io::Result<Stream> {
        let socket = timeout(CONNECT_MAX, dial((&*self.address.0, self.address.1))).await??;
        socket.set_nodelay(true)?;
        let mut stream = Stream::tcp(socket);
        stream.reset_on_drop();
        match self.protocol {
            Protocol::Postgres | Protocol::Mysql => Ok(stream),
            Protocol::Http | Protocol::Redis | Protocol::Tcp => self.start_tls(stream).await,
        }
    }

    /// Does the TLS handshake, if the URL asks for TLS.
    pub(super) async fn start_tls(&self, stream: Stream) -> io::Result<Stream> {
        match &self.tls {
            Some(tls) => timeout(CONNECT_MAX, tls.upgrade(stream)).await?,
            None => Ok(stream),
        }
    }
}

/// The files for TLS to the gate. `None` if the URL doesn't ask for TLS.
fn tls_files(scheme: &str, protocol: Protocol, rest: &str) -> Option<ClientFiles> {
    let options = TlsOptions::read(rest);
    let mut files = match protocol {
        Protocol::Http if scheme == "https" => ClientFiles::default(),
        Protocol::Postgres if options.is_required() => options.files("postgresql"),
        Protocol::Mysql if options.is_required() => options.files("mysql"),
        _ => return None,
    };
    files.ca = files
        .ca
        .or_else(|| std::env::var_os("SSL_CERT_FILE").map(Into::into));
    Some(files)
}

/// Splits `HOST[:PORT]`. An IPv6 address has brackets.
fn address(host: &str, default_port: Option<u16>) -> Option<(String, u16)> {
    let (name, port) = match host.rsplit_once(':') {
        Some((name, port)) if !port.ends_with(']') => (name, port.parse().ok()?),
        _ => (host, default_port?),
    };
    (!name.is_empty()).then(|| (name.trim_matches(['[', ']']).to_owned(), port))
}

/// Each scheme with its default port.
const SCHEMES: [(&str, Protocol, Option<u16>); 8] = [
    ("http", Protocol::Http, Some(80)),
    ("https", Protocol::Http, Some(443)),
    ("redis", Protocol::Redis, Some(6379)),
    ("postgres", Protocol::Postgres, Some(5432)),
    ("postgresql", Protocol::Postgres, Some(5432)),
    ("mysql", Protocol::Mysql, Some(3306)),
    ("mariadb", Protocol::Mysql, Some(3306)),
    ("tcp", Protocol::Tcp, None),
];
/// The variable that tells an inner `hold` which gate is behind each local port: `PORT=ORIGIN`, separated by
/// spaces.
pub(super) const GATES: &str = "FENCEGATE_HOLD_GATES";
const CONNECT_MAX: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::GateUrl;

    #[test]
    fn a_gates_url_is_read_in_its_parts() {
        let read = |text: &str| {
            let url = GateUrl::read(text).unwrap();
            (url.login, url.host, url.address.1, url.rest)
        };
        let parts =
            |login: &str, host: &str, port: u16, rest: &str| (login.into(), host.into(), port, rest.into());
        assert_eq!(read("http://gate"), parts("", "gate", 80, ""));
        assert_eq!(read("http://gate:8080/a?b"), parts("", "gate:8080", 8080, "/a?b"));
        assert_eq!(read("http://[::1]:81"), parts("", "[::1]:81", 81, ""));
        assert_eq!(read("redis://:pw@gate/0"), parts(":pw@", "gate", 6379, "/0"));
        assert_eq!(read("tcp://gate:7/r"), parts("", "gate:7", 7, "/r"));
        for wrong in [
            "gate:80",
            "ftp://gate",
            "tcp://gate/r",
            "http://",
            "http://:80",
            "http://h:xx",
        ] {
            assert!(GateUrl::read(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn an_inner_hold_writes_to_the_gate_itself() {
        let gates = "4=http://x 41=https://gate:8443 42=redis://:pw@gate:6380";
        let inner = |text: &str| {
            let url = GateUrl::read_behind(text, gates).unwrap();
            url.origin() + &url.rest
        };
        assert_eq!(inner("http://127.0.0.1:41/a"), "https://gate:8443/a");
        assert_eq!(inner("redis://:pw@127.0.0.1:42/0"), "redis://:pw@gate:6380/0");
        assert_eq!(inner("http://127.0.0.1:411/a"), "http://127.0.0.1:411/a");
    }
}
