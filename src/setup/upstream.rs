//! The store behind a listener of the file, for our own connections.

use std::io;

use super::draft::existing::Listener;
use super::stores::endpoint_of;
use crate::base::url::{Host, Parts};
use crate::endpoint::{Endpoint, UrlError};

impl Listener {
    /// It has the TLS of the gate's connections, and no login.
    pub(crate) fn store(&self) -> io::Result<Endpoint> {
        let written = self.upstream["url"].as_str().and_then(Parts::split);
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

    fn with_tls(&self, parts: Parts<'_>) -> Result<Endpoint, UrlError> {
        let tls = &self.upstream["tls"];
        let url = match (tls["server_name"].as_str(), Host::read(parts.hosts)) {
            (
                Some(hosts),
                Some(Host {
                    name,
                    port: Some(port),
                    ..
                }),
            ) => endpoint_of(Parts { hosts, ..parts })?.beside(&name, port)?,
            _ => endpoint_of(parts)?,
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
