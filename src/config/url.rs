//! The address of a listener's backend (`upstream.url`), and its parsers for HTTP, plain TCP and Unix sockets. These
//! URLs have no login and no path. `server_urls.rs` parses the richer URLs of Redis and of databases.

use std::fmt;
use std::path::{Path, PathBuf};

use super::key::ScalarKind;
use super::reader::{ConfigItem, ConfigReader};
use super::shape::ScalarForm;
use super::url_error::{SOCKET_PATH_MAX, UpstreamUrlError, UrlSyntaxHint};
use crate::base::home;
use crate::base::url::{UrlHost, UrlParts, has_secret_inside};
use crate::endpoint::SCHEMES;
use crate::scalars;

/// The parsed URL of a backend.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UpstreamUrl {
    /// `http`, `https`, `tcp` or `unix`. A URL of several servers has its protocol's scheme, such as `postgres`.
    pub scheme: &'static str,
    /// The address.
    pub target: UpstreamTarget,
}

/// The address of a backend.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UpstreamTarget {
    /// A port of a machine.
    Tcp {
        /// A name or an address, without brackets.
        host: String,
        /// The port. It is 0 if the URL names several servers; `host` then has all that follows `://`.
        port: u16,
    },
    /// A Unix socket.
    Unix {
        /// The socket's path.
        path: PathBuf,
    },
}

impl fmt::Display for UpstreamUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = self.scheme;
        match &self.target {
            UpstreamTarget::Tcp { host, port: 0 } => write!(f, "{scheme}://{host}"),
            UpstreamTarget::Tcp { host, port } if host.contains(':') => {
                write!(f, "{scheme}://[{host}]:{port}")
            }
            UpstreamTarget::Tcp { host, port } => write!(f, "{scheme}://{host}:{port}"),
            UpstreamTarget::Unix { path } => write!(f, "{scheme}:{}", path.display()),
        }
    }
}

scalars! {
    /// The URL of a backend that speaks HTTP.
    pub HttpUrl(UpstreamUrl): "a URL", "URLs", ScalarForm::Like("(https?://|unix:).+"), http => parse_with_home::<HttpUrl>;
    /// The URL of a backend of another protocol. It always has a port.
    pub TcpUrl(UpstreamUrl): "a URL", "URLs", ScalarForm::Like("(tcp://|unix:).+"), tcp => parse_with_home::<TcpUrl>;
}

/// Parses a URL as `S` does, but first expands the home folder in `unix:~/PATH`.
pub(super) fn parse_with_home<S: ScalarKind>(
    reader: &mut ConfigReader,
    item: &ConfigItem<'_>,
    text: &str,
) -> Result<S::Value, String> {
    let path = text.strip_prefix("unix:").map(Path::new);
    let Some(path) = path.and_then(|path| home::expand(path, reader.home.as_deref())) else {
        return S::parse(text);
    };
    let url = format!("unix:{}", path?.display());
    S::parse(&url).inspect(|_| reader.set_canonical_spelling(item, url))
}

fn http(text: &str) -> Result<UpstreamUrl, String> {
    read(text, &[("http", 80), ("https", 443)], UrlSyntaxHint::Http).map_err(|error| error.to_string())
}

fn tcp(text: &str) -> Result<UpstreamUrl, String> {
    read(text, &[("tcp", 0)], UrlSyntaxHint::Tcp).map_err(|error| error.to_string())
}

/// Reads a URL with one of these schemes. Each scheme has its default port, or 0 if a port is required.
fn read(
    text: &str,
    schemes: &[(&'static str, u16)],
    right: UrlSyntaxHint,
) -> Result<UpstreamUrl, UpstreamUrlError> {
    if let Some(path) = text.strip_prefix("unix:") {
        let has_options = path.contains('?') && path.contains('=') || has_secret_inside(path);
        if has_options && !Path::new(path).exists() {
            return Err(UpstreamUrlError::SocketOptions { right });
        }
        let path = socket_path(path).ok_or(UpstreamUrlError::SocketPath { right })?;
        return Ok(UpstreamUrl {
            scheme: "unix",
            target: UpstreamTarget::Unix { path },
        });
    }
    let unknown = || wrong_scheme(text, schemes[0].0, right);
    let parts = UrlParts::split(text).ok_or_else(unknown)?;
    let is_named = |(scheme, _): &(&str, u16)| scheme.eq_ignore_ascii_case(parts.scheme);
    let (scheme, default_port) = schemes.iter().copied().find(is_named).ok_or_else(unknown)?;
    if text.contains('@') {
        return Err(UpstreamUrlError::Login { right });
    }
    if !matches!(parts.rest, "" | "/") {
        return Err(UpstreamUrlError::Path { right });
    }
    let target = target(parts.hosts, default_port).ok_or(UpstreamUrlError::WrongHost { right })?;
    Ok(UpstreamUrl { scheme, target })
}

/// For the URL's scheme: the protocol of a listener, whether the scheme implies TLS, and its usual port (or 0).
pub(super) fn scheme_of(parts: &UrlParts<'_>) -> Option<(&'static str, bool, u16)> {
    let family = parts.family();
    let (_, protocol, has_tls, port) = SCHEMES
        .into_iter()
        .find(|(name, ..)| *name == family && *name != "unix")?;
    Some((protocol.name(), has_tls, port.unwrap_or(0)))
}

/// The error for a URL whose scheme doesn't belong to `own`, the listener's protocol.
pub(super) fn wrong_scheme(text: &str, own: &str, right: UrlSyntaxHint) -> UpstreamUrlError {
    match UrlParts::split(text).as_ref().and_then(scheme_of) {
        Some((other, ..)) if other != own => UpstreamUrlError::OtherProtocol { other, right },
        _ => UpstreamUrlError::UnknownScheme { right },
    }
}

/// Parses the path of a Unix socket: `/run/store.sock`, or `///run/store.sock` as in a URL with an empty host.
fn socket_path(text: &str) -> Option<PathBuf> {
    let path = if text.starts_with("///") { &text[2..] } else { text };
    let is_valid = path.starts_with('/')
        && !path.starts_with("//")
        && !path.ends_with('/')
        && path.len() <= SOCKET_PATH_MAX
        && !path.contains('\0');
    is_valid.then(|| PathBuf::from(path))
}

/// Parses `HOST` or `HOST:PORT`. Only the plain spelling is accepted, without escapes or leading zeros in the port.
pub(super) fn target(text: &str, default_port: u16) -> Option<UpstreamTarget> {
    let UrlHost { name: host, port } = UrlHost::read(text)?;
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte);
    let is_valid = !host.is_empty()
        && text.bytes().all(is_plain)
        && port.map_or(!text.ends_with(':'), |port| text.ends_with(&format!(":{port}")))
        && host.contains(':') == text.starts_with('[')
        && !host.contains(['[', ']']);
    let port = port.unwrap_or(default_port);
    (is_valid && port != 0).then_some(UpstreamTarget::Tcp { host, port })
}

#[cfg(test)]
mod tests {
    use super::{UpstreamTarget, http, tcp};

    #[test]
    fn urls_are_read_exactly() {
        for (text, shown) in [
            ("http://127.0.0.1:9000", "http://127.0.0.1:9000"),
            ("http://store", "http://store:80"),
            ("http://store.test:81/", "http://store.test:81"),
            ("http://[::1]:82", "http://[::1]:82"),
            ("https://store", "https://store:443"),
            ("unix:/run/s.sock", "unix:/run/s.sock"),
            ("unix:///run/s.sock", "unix:/run/s.sock"),
        ] {
            assert_eq!(http(text).unwrap().to_string(), shown, "{text}");
        }
        for bad in [
            "https://",
            "https://u:p@a",
            "unix:",
            "unix:/",
            "unix:run/s.sock",
            "unix://host/s.sock",
            "unix:////run/s.sock",
            "store:80",
            "http://",
            "http://a/b",
            "http://a?x",
            "http://u:p@a",
            "http://a:0",
            "http://a:99999",
            "http://::1",
            "http://a b",
            "http://[::1",
            "http://a:",
            "tcp://a:1",
        ] {
            assert!(http(bad).is_err(), "{bad:?}");
        }
        assert!(!http("http://u:secret@a").unwrap_err().contains("secret"));
    }

    #[test]
    fn urls_of_tcp_have_a_port() {
        let host = "::1".to_owned();
        assert_eq!(
            tcp("tcp://[::1]:82").unwrap().target,
            UpstreamTarget::Tcp { host, port: 82 }
        );
        assert_eq!(tcp("tcp://db:5432").unwrap().to_string(), "tcp://db:5432");
        for bad in [
            "tcp://db",
            "tcp://db:0",
            "db:1",
            "http://db:1",
            "tcp://u@db:1",
            "tcp://:1",
            "",
        ] {
            assert!(tcp(bad).is_err(), "{bad:?}");
        }
    }
}
