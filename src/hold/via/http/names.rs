//! Translates URLs between a local port of `hold` and the gate behind it.
//!
//! The user's command knows the store as `http://127.0.0.1:PORT`, but the store sees the gate's name in `Host` and
//! writes it into its own URLs. So requests get the gate's name, and responses get the local port.

use std::net::SocketAddr;

use crate::base::url::UrlHost;
use crate::hold::via::LocalPort;

pub(super) struct UrlTranslator {
    local_port: u16,
    /// `http` or `https`.
    scheme: String,
    /// The gate's `HOST` or `HOST:PORT`.
    host: String,
    /// The gate's IP address and port. A store may also name the gate by these.
    address: Option<SocketAddr>,
}

impl UrlTranslator {
    pub(super) fn new(port: &LocalPort, address: Option<SocketAddr>) -> UrlTranslator {
        let place = &port.gate.hosts[0];
        UrlTranslator {
            local_port: port.id.number,
            scheme: place.scheme.clone(),
            host: place.display_name.clone(),
            address,
        }
    }

    pub(super) fn gate_host(&self) -> &str {
        &self.host
    }

    pub(super) fn is_local(&self, host: &str) -> bool {
        let name = host.strip_suffix(&format!(":{}", self.local_port));
        name.is_some_and(|name| name == "127.0.0.1" || name.eq_ignore_ascii_case("localhost"))
    }

    /// The text with the gate in place of the local port, if it begins with a URL of the local port.
    pub(super) fn to_gate(&self, text: &str) -> Option<String> {
        let (_, host, rest) = split(text)?;
        self.is_local(host)
            .then(|| format!("{}://{}{rest}", self.scheme, self.host))
    }

    /// The text with the local port in place of the gate, if it begins with a URL of the gate.
    ///
    /// A URL with the gate's host matches with `http` or `https`, because a store behind a gate with TLS may write
    /// either. A store that has seen the local port in a signed request may also write that port with `https`.
    pub(super) fn to_local(&self, text: &str) -> Option<String> {
        let (scheme, host, rest) = split(text)?;
        let scheme = scheme.unwrap_or(&self.scheme);
        let named = address(host, scheme)?;
        let is_gate = address(&self.host, &self.scheme).is_some_and(|gate| gate == named)
            || self.scheme == "https" && host.eq_ignore_ascii_case(&self.host)
            || self.address.is_some_and(|address| address.to_string() == named)
            || self.is_local(host) && scheme == "https";
        is_gate.then(|| format!("http://127.0.0.1:{}{rest}", self.local_port))
    }

    /// The URL with `http`, if it names this host and has `https` only because the connection to the gate has TLS.
    pub(super) fn without_tls(&self, url: &str, host: &str) -> Option<String> {
        let (scheme, named, rest) = split(url)?;
        let is_of_gate =
            scheme == Some("https") && self.scheme == "https" && named.eq_ignore_ascii_case(host);
        is_of_gate.then(|| format!("http://{named}{rest}"))
    }
}

/// The scheme, the host and all that follows, if the text begins with `http://`, `https://` or `//`.
fn split(text: &str) -> Option<(Option<&'static str>, &str, &str)> {
    let (scheme, after) = text.split_once("//")?;
    let scheme = match &*scheme.to_ascii_lowercase() {
        "" => None,
        "http:" => Some("http"),
        "https:" => Some("https"),
        _ => return None,
    };
    let ends = |sign: char| "/?#>".contains(sign) || sign.is_whitespace();
    let (host, rest) = after.split_at(after.find(ends).unwrap_or(after.len()));
    Some((scheme, host, rest))
}

/// The host as `NAME:PORT` in lower case. The scheme gives the default port.
fn address(host: &str, scheme: &str) -> Option<String> {
    let usual = if scheme == "https" { 443 } else { 80 };
    Some(UrlHost::read(host)?.address(usual).to_ascii_lowercase())
}
