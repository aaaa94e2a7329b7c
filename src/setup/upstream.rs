//! Turns the `upstream` of an existing listener into the URL of its store, so that `init` and `lock-down` can
//! connect to that store themselves.

use std::io;

use super::draft::existing::ExistingListener;
use super::stores::endpoint_of;
use crate::base::url::{UrlHost, UrlParts};
use crate::endpoint::{Endpoint, EndpointKind, UrlError};

impl ExistingListener {
    /// The store's URL, with the same TLS settings as the gate's connections, and without a login.
    pub(crate) fn store(&self) -> io::Result<Endpoint> {
        let written = self.upstream["url"].as_str().and_then(UrlParts::split);
        let Some(mut parts) = written.filter(|parts| parts.scheme != "unix") else {
            return Err(io::Error::other(
                "its upstream.url names no host and port; close that store by hand, as docs/lock-down.md shows",
            ));
        };
        if parts.scheme == "tcp" {
            parts.scheme = &self.protocol;
        }
        self.with_tls(parts).map_err(io::Error::other)
    }

    fn with_tls(&self, parts: UrlParts<'_>) -> Result<Endpoint, UrlError> {
        let tls = &self.upstream["tls"];
        let url = match (tls["server_name"].as_str(), UrlHost::read(parts.hosts)) {
            (
                Some(hosts),
                Some(UrlHost {
                    name,
                    port: Some(port),
                    ..
                }),
            ) => endpoint_of(UrlParts { hosts, ..parts }, EndpointKind::Upstream)?
                .for_sibling_listener(&name, port)?,
            _ => endpoint_of(parts, EndpointKind::Upstream)?,
        };
        if tls.is_object() {
            let authority = tls["ca_file"].as_str().map(Into::into);
            return url.with_checked_tls(authority, tls["checks_name"] == false);
        }
        match url.with_and_without_tls() {
            Some([_, without]) => without,
            None => Ok(url),
        }
    }
}
