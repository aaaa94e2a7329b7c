//! `upstream.host`: the gate asks the store for one virtual host (the *site*), whatever host name its client has used.
//!
//! A store compares the URLs in some request fields with `Host`, so these URLs get the site's name too. In a response,
//! the site's URLs would lead the client past the gate, so they get the name by which the client knows the gate. Bodies
//! are not changed.

use super::gate_response::HttpRefusal;
use super::redirect::RequestOrigin;
use crate::base::Reason;
use crate::base::url::UrlHost;
use crate::config::{ListenerConfig, UpstreamTarget, UpstreamUrl};
use crate::wire::http1::trailer_fields;

/// The name and the scheme under which the backend is asked.
#[derive(Clone, Copy)]
pub(super) struct VirtualHost<'s> {
    /// `NAME` or `NAME:PORT`.
    pub(super) host: &'s str,
    pub(super) has_tls: bool,
    /// The clients' signatures cover `Host`, so they must name the site themselves.
    pub(super) is_signed: bool,
}

impl VirtualHost<'_> {
    /// Whether a client has signed its request for another site. `gate` is the host name that the client has used.
    pub(super) fn refuses(self, gate: &str) -> bool {
        self.is_signed && after_host(&format!("http://{gate}"), self.host) != Some("")
    }

    /// Puts the site's name into the request head for the backend. `gate` is the host name that the client has used.
    ///
    /// # Errors
    /// The client has signed for another site, or for a bucket in the host.
    pub(super) fn rewrite_request_head(self, head: &mut Vec<u8>, gate: &str) -> Result<(), HttpRefusal> {
        if self.is_signed {
            return match self.refuses(gate) {
                true => Err(HttpRefusal::new(Reason::NotAllowed, OTHER_HOST)),
                false => Ok(()),
            };
        }
        let own = format!("{}://{}", if self.has_tls { "https" } else { "http" }, self.host);
        let renamed = |url: &str| Some(format!("{own}{}", after_host(url, gate)?));
        let changed = with_fields(head, |name, value| match name {
            "host" => Some(self.host.to_owned()),
            "if" => {
                let pieces = value.split('<').map(|url| renamed(url).unwrap_or(url.into()));
                Some(pieces.collect::<Vec<_>>().join("<"))
            }
            // Any field can hold the destination of a move, because a rule can name any field for it.
            _ => renamed(value),
        });
        if let Some(changed) = changed {
            head.clear();
            head.extend_from_slice(&changed);
        }
        Ok(())
    }

    /// The head of a response with the gate's URLs in place of the site's. `None` if it has no URL of the site.
    pub(super) fn rewrite_response_head(
        self,
        head: &[u8],
        origin: &RequestOrigin,
        listener: &ListenerConfig,
    ) -> Option<Vec<u8>> {
        let status = head.split(|byte| *byte == b' ').nth(1)?;
        // A client may know the gate under the store's own name. A URL with that name could lead to the gate or to the
        // store, so a redirect then gets only a path.
        let is_sure = |url: &String| after_host(url, self.host).is_none() && origin.has(url, listener);
        self.rewrite_locations(head, || {
            origin
                .url()
                .filter(|url| !status.starts_with(b"3") || is_sure(url))
        })
    }

    /// Replaces the site in `Location` and `Content-Location` by the `SCHEME://HOST` that `gate` returns. If `gate`
    /// returns `None`, the URLs become paths, which some clients can't follow.
    fn rewrite_locations(self, head: &[u8], gate: impl Fn() -> Option<String>) -> Option<Vec<u8>> {
        with_fields(head, |name, value| {
            if !matches!(name, "location" | "content-location") {
                return None;
            }
            let rest = after_host(value, self.host)?;
            match gate() {
                Some(gate) => Some(gate + rest),
                // After two slashes, a client would read a host.
                None if rest.starts_with("//") => None,
                None => Some(format!("/{}", rest.strip_prefix('/').unwrap_or(rest))),
            }
        })
    }
}

/// For an HTTP/1.0 client that has named no host: sets `Host` in the head to the host of the store's URL.
#[cold]
pub(super) fn set_host_to_store(head: &mut Vec<u8>, store: &UpstreamUrl) {
    let UpstreamTarget::Tcp { .. } = store.target else {
        return;
    };
    let url = store.to_string();
    let usual_port = if store.scheme == "https" { ":443" } else { ":80" };
    let address = url.split_once("://").map_or(&*url, |(_, address)| address);
    let host = address.strip_suffix(usual_port).unwrap_or(address);
    if let Some(changed) = with_fields(head, |name, _| (name == "host").then(|| host.to_owned())) {
        head.clear();
        head.extend_from_slice(&changed);
    }
}

/// Calls `change` with the lower-case name and the value of each field, and replaces the value if it returns one.
/// Returns the new head, or `None` if no field was replaced.
fn with_fields(head: &[u8], change: impl Fn(&str, &str) -> Option<String>) -> Option<Vec<u8>> {
    let mut lines = head.split_inclusive(|byte| *byte == b'\n');
    let mut changed = Vec::with_capacity(head.len() + 64);
    changed.extend_from_slice(lines.next()?);
    let mut differs = false;
    for line in lines {
        let new = trailer_fields(line).next().and_then(|(name, value)| {
            let value = change(&name.to_ascii_lowercase(), str::from_utf8(value).ok()?)?;
            Some(format!("{name}: {value}\r\n"))
        });
        differs |= new.is_some();
        changed.extend_from_slice(new.as_ref().map_or(line, String::as_bytes));
    }
    differs.then_some(changed)
}

/// What follows the host, if the text begins with a URL of this host. Behind a proxy, a URL can have either scheme.
fn after_host<'u>(url: &'u str, host: &str) -> Option<&'u str> {
    let (scheme, after) = url.split_once("://")?;
    let (_, usual_port) = [("http", 80), ("https", 443)]
        .into_iter()
        .find(|(name, _)| scheme.eq_ignore_ascii_case(name))?;
    let (named, rest) = after.split_at(after.find(['/', '?', '#', '>']).unwrap_or(after.len()));
    let address = |host| Some(UrlHost::read(host)?.address(usual_port));
    address(named)?
        .eq_ignore_ascii_case(&address(host)?)
        .then_some(rest)
}

pub(super) const OTHER_HOST: &str = "the request must have the store's name in Host, as in upstream.host, and the bucket in its path; \
    use the gate as an HTTP proxy, or hold --catch";

#[cfg(test)]
mod tests {
    use super::VirtualHost;

    const SITE: VirtualHost<'_> = VirtualHost {
        host: "files.test",
        has_tls: true,
        is_signed: false,
    };

    #[test]
    fn a_request_names_the_site_wherever_it_has_named_the_gate() {
        let request = |host: &str, url: &str| {
            format!(
                "MOVE /a HTTP/1.1\r\nhost: {host}\r\nDestination: {url}/b\r\nIf: <{url}/a> (<urn:1>) <http://other/c>\r\n\
                 Referer: http://gate:80800/\r\n\r\n"
            )
        };
        let mut head = request("gate:8080", "HTTP://Gate:8080").into_bytes();
        SITE.rewrite_request_head(&mut head, "gate:8080").unwrap();
        assert_eq!(head, request("files.test", "https://files.test").as_bytes());
    }

    #[test]
    fn only_the_sites_own_urls_become_paths() {
        for (location, wanted) in [
            ("https://files.test/a/?b", Some("/a/?b")),
            ("http://FILES.test:80", Some("/")),
            ("https://files.test//other/a", None),
            ("https://files.test:444/a", None),
            ("https://files.test@other/a", None),
            ("/a", None),
        ] {
            let head = |location| format!("HTTP/1.1 301 \r\nLocation: {location}\r\n\r\n").into_bytes();
            assert_eq!(
                SITE.rewrite_locations(&head(location), || None),
                wanted.map(head),
                "{location}"
            );
        }
    }
}
