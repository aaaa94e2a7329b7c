//! Where a backend is: the URLs that listeners take.

use std::fmt;
use std::path::PathBuf;

use super::shape::Form;
use super::values::whole;
use crate::scalars;

/// Where a backend is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Url {
    /// `http`, `https`, `tcp` or `unix`.
    pub scheme: &'static str,
    /// The address.
    pub target: Target,
}

/// The address of a backend.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Target {
    /// A port of a machine.
    Tcp {
        /// A name or an address, without brackets.
        host: String,
        /// The port.
        port: u16,
    },
    /// A Unix socket.
    Unix {
        /// The socket's path.
        path: PathBuf,
    },
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = self.scheme;
        match &self.target {
            Target::Tcp { host, port } if host.contains(':') => write!(f, "{scheme}://[{host}]:{port}"),
            Target::Tcp { host, port } => write!(f, "{scheme}://{host}:{port}"),
            Target::Unix { path } => write!(f, "{scheme}:{}", path.display()),
        }
    }
}

scalars! {
    /// The URL of a backend that speaks HTTP.
    HttpUrl(Url): "a URL", "URLs", Form::Like("(https?://|unix:).+"), http;
    /// The URL of a backend of another protocol. It always has a port.
    TcpUrl(Url): "a URL", "URLs", Form::Like("(tcp://|unix:).+"), tcp;
}

fn http(text: &str) -> Result<Url, String> {
    const RIGHT: &str = "write it as http://HOST:PORT, https://HOST:PORT or unix:/PATH";
    const SCHEMES: &[(&str, u16)] = &[("http", 80), ("https", 443)];
    read(text, SCHEMES, RIGHT)
}

fn tcp(text: &str) -> Result<Url, String> {
    read(text, &[("tcp", 0)], "write it as tcp://HOST:PORT or unix:/PATH")
}

/// Reads a URL with one of these schemes. Each scheme has its default port, or 0 if a port is required.
fn read(text: &str, schemes: &[(&'static str, u16)], right: &str) -> Result<Url, String> {
    if let Some(path) = text.strip_prefix("unix:") {
        let path = socket_path(path).ok_or_else(|| {
            format!(
                "{text:?} is not a Unix socket: its path must be absolute and have at most {SOCKET_PATH_MAX} bytes; {right}"
            )
        })?;
        let (scheme, target) = ("unix", Target::Unix { path });
        return Ok(Url { scheme, target });
    }
    let known = schemes.iter().find_map(|(scheme, port)| {
        let rest = text.strip_prefix(scheme)?.strip_prefix("://")?;
        Some((*scheme, *port, rest))
    });
    let (scheme, default_port, rest) =
        known.ok_or_else(|| format!("the backend's URL must start with a known scheme; {right}"))?;
    if rest.contains('@') {
        return Err(format!(
            "the backend's URL can't have a user or a password; {right}"
        ));
    }
    let authority = rest.strip_suffix('/').unwrap_or(rest);
    if authority.contains(['/', '?', '#']) {
        return Err(format!(
            "{text:?} has a path or a query, but fencegate does not change the paths of requests; {right}"
        ));
    }
    match split_authority(authority, default_port) {
        Some((host, port)) if port != 0 => Ok(Url {
            scheme,
            target: Target::Tcp { host, port },
        }),
        Some(_) | None => Err(format!("{text:?} is not the URL of a backend; {right}")),
    }
}

/// The kernel's bound on the path of a socket, without the NUL at its end.
const SOCKET_PATH_MAX: usize = 107;

/// `/run/store.sock`, also as `///run/store.sock`: a URL with an empty host.
fn socket_path(text: &str) -> Option<PathBuf> {
    let path = text
        .strip_prefix("//")
        .filter(|rest| rest.starts_with('/'))
        .unwrap_or(text);
    let sound = path.starts_with('/')
        && !path.starts_with("//")
        && !path.ends_with('/')
        && path.len() <= SOCKET_PATH_MAX
        && !path.contains('\0');
    sound.then(|| PathBuf::from(path))
}

fn split_authority(authority: &str, default_port: u16) -> Option<(String, u16)> {
    if let Some(inside) = authority.strip_prefix('[') {
        let (host, port) = inside.split_once(']')?;
        host.parse::<std::net::Ipv6Addr>().ok()?;
        return Some((host.to_string(), read_port(port, default_port)?));
    }
    let at = authority.find(':').unwrap_or(authority.len());
    let (host, port) = authority.split_at(at);
    let sound = !host.is_empty()
        && host
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    sound.then_some((host.to_string(), read_port(port, default_port)?))
}

fn read_port(text: &str, default_port: u16) -> Option<u16> {
    match text {
        "" => Some(default_port),
        port => whole(port.strip_prefix(':')?)
            .and_then(|port| u16::try_from(port).ok())
            .filter(|port| *port != 0),
    }
}

#[cfg(test)]
mod tests {
    use super::{Target, http, tcp};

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
            Target::Tcp { host, port: 82 }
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
