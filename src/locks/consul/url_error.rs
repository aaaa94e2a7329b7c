//! The errors in a `consul://` URL, in Consul's environment variables, and in a `--ttl` that Consul doesn't accept.

use std::io;
use std::time::Duration;

use super::{TTL_MAX, TTL_MIN};
use crate::endpoint::lock_url::LockUrlError;
use crate::net::TlsFileError;

/// Why no client of Consul can be created. No variant shows an ACL token.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConsulUrlError {
    #[error(transparent)]
    Url(#[from] LockUrlError),
    #[error("a URL of Consul begins with consul://; for TLS, set CONSUL_HTTP_SSL=true")]
    Scheme,
    #[error(
        "this URL of Consul must not name a lock, nor have another path; make the path a part of the lock's name"
    )]
    Path,
    #[error("Consul has no users; put the token into CONSUL_HTTP_TOKEN, or write consul://:TOKEN@HOST")]
    User,
    #[error("CONSUL_HTTP_TOKEN_FILE: {path}: {error}")]
    TokenFile { path: String, error: io::Error },
    #[error("CONSUL_CACERT, CONSUL_CLIENT_CERT, CONSUL_CLIENT_KEY or CONSUL_TLS_SERVER_NAME: {}",
        .0.for_options("CONSUL_CACERT", "CONSUL_CLIENT_CERT"))]
    TlsFile(TlsFileError),
    #[error("--ttl {ttl:?} does not suit Consul: from {TTL_MIN:?} to {TTL_MAX:?}")]
    Ttl { ttl: Duration },
}
