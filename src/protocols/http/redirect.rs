//! Detects redirects that would send a client's write past the gate. The client would repeat the write at the new
//! address, at a time of its own choice, and no token would be compared there.
//!
//! Clients differ in how they parse an unusual `Location`. So only a plain URL counts as leading back to the gate.

use std::net::{IpAddr, SocketAddr};

use super::gate_response::HttpRefusal;
use crate::base::Reason;
use crate::config::{ListenerConfig, UpstreamTarget};
use crate::gate::admission::Refusal;
use crate::wire::http1::{RequestHead, ResponseHead};

/// The gate's address, as the client of one request has named it.
#[derive(Debug, Default)]
pub(crate) struct RequestOrigin {
    host: String,
    /// The request came with TLS.
    is_secure: bool,
    /// What a load balancer says in `X-Forwarded-Host`; empty without that field.
    forwarded_host: String,
    /// Whether the client has used TLS, which a load balancer may have ended.
    client_used_tls: bool,
}

/// The scheme, the host and the port of a URL.
#[derive(Clone, Copy, Debug)]
struct UrlOrigin<'a> {
    is_secure: bool,
    /// An IPv6 address has no brackets.
    host: &'a str,
    port: u16,
}

impl RequestOrigin {
    /// Records the origin of a request. A client that lies here only misleads itself.
    pub(crate) fn record(&mut self, head: &RequestHead<'_, '_>, is_secure: bool) {
        head.host.clone_into(&mut self.host);
        self.forwarded_host.clear();
        self.is_secure = is_secure;
        self.client_used_tls = is_secure;
        // Backwards, because the first value comes from the proxy that is nearest to the client.
        for field in head.fields.iter().rev() {
            if field.name.eq_ignore_ascii_case("x-forwarded-proto") {
                self.client_used_tls = first(field.value).eq_ignore_ascii_case("https");
            } else if field.name.eq_ignore_ascii_case("x-forwarded-host") {
                first(field.value).clone_into(&mut self.forwarded_host);
            }
        }
    }

    /// `SCHEME://HOST`, as the client knows the gate. `None` unless the host is a plain name or address.
    pub(super) fn url(&self) -> Option<String> {
        let host = match self.forwarded_host.is_empty() {
            true => &self.host,
            false => &self.forwarded_host,
        };
        let scheme = if self.client_used_tls { "https" } else { "http" };
        UrlOrigin::read(self.client_used_tls, host).map(|_| format!("{scheme}://{host}"))
    }

    /// Whether a redirect to this URL would count as leading back to the gate.
    pub(super) fn has(&self, url: &str, listener: &ListenerConfig) -> bool {
        self.leads_back(url.as_bytes(), listener.bind, backend(listener))
    }

    /// Whether this response is a redirect that could make the client repeat its write past the gate.
    pub(crate) fn is_bypassed_by(&self, head: &ResponseHead<'_, '_>, listener: &ListenerConfig) -> bool {
        // After a 303 the client reads the result of its write, and a 304 leads nowhere.
        if !matches!(head.status, 300..=302 | 305..=399) {
            return false;
        }
        let fields = head.fields.iter();
        let mut locations = fields
            .filter(|field| field.name.eq_ignore_ascii_case("location"))
            .peekable();
        // S3 names the new place in the body. A 308 without a Location asks for the next part of an upload.
        let is_hidden = locations.peek().is_none() && matches!(head.status, 301 | 307);
        is_hidden || locations.any(|field| !self.leads_back(field.value, listener.bind, backend(listener)))
    }

    /// Whether every client that follows this `Location` arrives at the gate.
    fn leads_back(&self, location: &[u8], bind: SocketAddr, backend: Option<UrlOrigin<'_>>) -> bool {
        let location = String::from_utf8_lossy(location.trim_ascii());
        let before_query = location.split(['?', '#']).next().unwrap_or_default();
        // Some clients read a backslash as a slash, leave tabs out, or trim all kinds of spaces.
        let is_odd = |c: char| c == '\\' || c.is_control();
        if before_query.contains(is_odd) || before_query.starts_with(|c: char| !c.is_ascii()) {
            return false;
        }
        let (is_secure, rest) = match before_query.split_once("//") {
            Some(("", rest)) => (self.client_used_tls, rest),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http:") => (false, rest),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https:") => (true, rest),
            // Without a colon in its first segment, the location is only a path.
            _ => return !before_query.split('/').next().unwrap_or_default().contains(':'),
        };
        let authority = rest.split('/').next().unwrap_or_default();
        UrlOrigin::read(is_secure, authority).is_some_and(|target| {
            // The backend never counts as the gate, although a client can name it in `Host`, as for a signature.
            !backend.is_some_and(|backend| backend.is(target)) && self.is_gate(target, bind)
        })
    }

    fn is_gate(&self, target: UrlOrigin<'_>, bind: SocketAddr) -> bool {
        let named = match self.forwarded_host.is_empty() {
            true => [UrlOrigin::read(self.client_used_tls, &self.host), None],
            false => [
                UrlOrigin::read(self.client_used_tls, &self.forwarded_host),
                UrlOrigin::read(self.is_secure, &self.host),
            ],
        };
        let is_bound = target.is_secure == self.is_secure
            && target.port == bind.port()
            && target.host.parse() == Ok(bind.ip())
            && !bind.ip().is_unspecified();
        is_bound || named.into_iter().flatten().any(|named| named.is(target))
    }
}

/// What the client gets instead of a redirect. `is_sent`: the backend has got enough of the write to apply it.
/// `doubtful`: the status is one of `in_doubt_statuses`.
pub(crate) fn refusal(status: u16, is_sent: bool, doubtful: bool) -> HttpRefusal {
    // Only 307 and 308 ask for the same request again. Other redirects can also follow a write that was applied.
    let in_doubt = is_sent && (doubtful || !matches!(status, 307 | 308));
    let outcome = match in_doubt {
        true => "The store may have applied the write",
        false => "The write was not applied",
    };
    HttpRefusal {
        in_doubt,
        ..HttpRefusal::new(Reason::NotAllowed, detail(status, outcome))
    }
}

/// The refusal that is only logged, because the write's rule only observes.
#[cold]
pub(super) fn observed(status: u16) -> Refusal {
    Refusal::new(
        Reason::NotAllowed,
        detail(status, "The client has got the redirect"),
    )
}

fn detail(status: u16, outcome: &str) -> String {
    format!(
        "the store redirects this write ({status}) past the gate, where no token is compared. {outcome}. \
         Point upstream.url at the server that takes the write. For a cluster such as WebHDFS, use hold --catch and a tcp \
         listener with upstream.destinations. `redirects: pass` is safe only if the redirect leads to this gate"
    )
}

impl<'a> UrlOrigin<'a> {
    /// Reads `NAME` or `[ADDRESS]`, with or without `:PORT`. `None` for anything else, including `USER@HOST`.
    fn read(is_secure: bool, authority: &'a str) -> Option<UrlOrigin<'a>> {
        let (host, port) = match authority.rsplit_once(':') {
            Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => {
                (host, port.parse().ok()?)
            }
            _ => (authority, if is_secure { 443 } else { 80 }),
        };
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        let host = match host.strip_prefix('[') {
            Some(inside) => inside
                .strip_suffix(']')
                .filter(|ip| ip.parse::<IpAddr>().is_ok())?,
            None => Some(host).filter(|host| !host.is_empty() && host.bytes().all(is_plain))?,
        };
        Some(UrlOrigin {
            is_secure,
            host,
            port,
        })
    }

    fn is(self, other: UrlOrigin<'_>) -> bool {
        (self.is_secure, self.port) == (other.is_secure, other.port)
            && self.host.eq_ignore_ascii_case(other.host)
    }
}

/// Where the listener's backend is. `None` for a Unix socket.
fn backend(listener: &ListenerConfig) -> Option<UrlOrigin<'_>> {
    match &listener.upstream.url.target {
        UpstreamTarget::Tcp { host, port } => Some(UrlOrigin {
            is_secure: listener.upstream.tls.is_some(),
            host,
            port: *port,
        }),
        UpstreamTarget::Unix { .. } => None,
    }
}

/// The first element of a list in a field.
fn first(value: &[u8]) -> &str {
    let text = std::str::from_utf8(value).unwrap_or_default();
    text.split(',').next().unwrap_or_default().trim_ascii()
}

#[cfg(test)]
mod tests {
    use super::{RequestOrigin, UrlOrigin};
    use crate::wire::http1::{HeaderStorage, parse_request};

    /// Checks the locations for a plain request with these fields, at 10.0.0.5:8080 in front of store:9000.
    #[track_caller]
    fn check(fields: &str, back: &[&str], past: &[&str]) {
        let raw = format!("PUT /a/b HTTP/1.1\r\n{fields}\r\n\r\n");
        let mut storage = HeaderStorage::new();
        let mut origin = RequestOrigin::default();
        origin.record(&parse_request(raw.as_bytes(), &mut storage).unwrap(), false);
        let bind = "10.0.0.5:8080".parse().unwrap();
        let backend = UrlOrigin::read(false, "store:9000");
        for location in back.iter().chain(past) {
            let leads_back = origin.leads_back(location.as_bytes(), bind, backend);
            assert_eq!(leads_back, back.contains(location), "{location:?}");
        }
    }

    #[test]
    fn paths_lead_back() {
        let paths = [
            "",
            "/",
            "/a/c",
            "c",
            "../c",
            "?x=1",
            "#x",
            "/a//b",
            "/a:b",
            "./a:b",
            "/ü",
            "/a b",
            "/go?to=http://node/",
            "/go/http://node/",
            "/a?x=\\",
        ];
        check("Host: gate:8080", &paths, &[]);
    }

    #[test]
    fn only_the_same_scheme_host_and_port_lead_back() {
        check(
            "Host: gate:8080",
            &[
                "http://gate:8080",
                "HTTP://GATE:8080/a",
                "//gate:8080/a",
                "http://gate:8080?a@b",
                "http://10.0.0.5:8080/a",
            ],
            &[
                "http://node:8080/a",
                "//node/a",
                "http://gate/a",
                "http://gate:8081/a",
                "https://gate:8080/a",
                "http://a.gate:8080/",
                "http://gate.node:8080/",
                "ftp://gate:8080/",
                "http://10.0.0.5:8081/",
                "https://10.0.0.5:8080/",
            ],
        );
        check(
            "Host: gate",
            &["http://gate:80/a", "//gate"],
            &["https://gate/a", "http://gate:443/"],
        );
        check(
            "Host: [::1]",
            &["http://[::1]/a", "//[::1]:80"],
            &["http://[::1]:81/", "http://[::2]/"],
        );
    }

    #[test]
    fn odd_spellings_do_not_lead_back() {
        let odd = [
            "///node/a",
            "/\\node/a",
            "\\\\node/a",
            "/\t/node/a",
            "ht\ttp://node/",
            " //node",
            "\u{a0}//node",
            "http:node/a",
            "http:/node/a",
            "https:node",
            "http:///node/",
            "http:\\\\node",
            "node:9000/a",
            "http://gate:8080@node/",
            "http://gate:8080\\@node/",
            "http://node\\@gate:8080/",
            "http://node#@gate:8080/",
            "http://node?@gate:8080/",
            "http://gate:8080.node/",
            "http://gate:+8080/",
            "http://gate:73616/",
            "http://g%61te:8080/",
            "http://gate:8080 .node/",
            "http://gate:/",
            "//",
        ];
        check("Host: gate:8080", &[], &odd);
    }

    #[test]
    fn load_balancer_tells_what_the_client_has_named() {
        check(
            "Host: shop\r\nX-Forwarded-Proto: https, http\r\nX-Forwarded-Proto: http",
            &["https://shop/a", "//shop/a", "https://shop:443/"],
            &["http://shop/a", "https://node/a"],
        );
        check(
            "Host: gate:8080\r\nX-Forwarded-Proto: https\r\nX-Forwarded-Host: shop, inner",
            &["https://shop/a", "http://gate:8080/a"],
            &["http://shop/a", "https://inner/a", "https://gate:8080/a"],
        );
    }

    #[test]
    fn backend_is_past_the_gate_even_if_the_client_names_it() {
        check(
            "Host: store:9000",
            &["/a"],
            &["http://store:9000/a", "//STORE:9000/a"],
        );
    }
}
