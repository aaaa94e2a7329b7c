//! The errors in the URL of a lock in PostgreSQL, and in the service file and the variables that complete it.

use std::path::PathBuf;

use crate::endpoint::UrlError;
use crate::endpoint::lock_url::LockUrlError;
use crate::endpoint::options::OptionError;
use crate::locks::sql::options::{AmbiguousLockError, InvalidPortError, UnknownOptionError};
use crate::net::as_libpq::TlsOptionError;

/// Why a URL of PostgreSQL is invalid. No variant shows a password.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PostgresUrlError {
    #[error(transparent)]
    Url(#[from] LockUrlError),
    #[error(transparent)]
    Option(#[from] OptionError),
    #[error("the lock's URL {0}")]
    UnknownOption(UnknownOptionError),
    #[error(transparent)]
    Port(#[from] InvalidPortError),
    #[error("unix_sock must be FOLDER/.s.PGSQL.PORT")]
    SocketPath,
    #[error(transparent)]
    Unsupported(#[from] UnsupportedOptionError),
    #[error("the lock's URL lacks the user, as postgres://me@db/app?lock=nightly")]
    NoUser,
    #[error("the lock's hosts, addresses and ports must be lists of the same length")]
    UnevenLists,
    #[error("the lock's host must be a name, an IP address, or the folder of a socket")]
    Host,
    #[error("{path}, service {service}: a line is not NAME=VALUE")]
    ServiceLine { path: PathBuf, service: String },
    #[error("{path}, service {service}: it {unknown}")]
    ServiceOption {
        path: PathBuf,
        service: String,
        unknown: UnknownOptionError,
    },
    #[error("no service file has the service {service:?}; name the file in PGSERVICEFILE")]
    NoService { service: String },
    #[error("sslnegotiation=direct needs sslmode=require or a stricter mode")]
    DirectWithoutTls,
    #[error(transparent)]
    Tls(#[from] UrlError),
    #[error(transparent)]
    Ambiguous(#[from] AmbiguousLockError),
    #[error(
        "the lock's URL lacks the user, and the variable USER names another one than this process has; write USER@HOST"
    )]
    AmbiguousUser,
    #[error("sslcert is the client's certificate and needs sslkey; the server's authority is sslrootcert")]
    NoKey,
    #[error("channel_binding must be disable, prefer or require")]
    ChannelBinding,
    #[error(transparent)]
    TlsFile(#[from] TlsOptionError),
}

/// An option asks for something that a lock's session can't do.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UnsupportedOptionError {
    #[error("locks are on the primary; use target_session_attrs=primary or targetServerType=primary")]
    Standby,
    #[error("lists of revoked certificates (sslcrl, sslcrldir, PGSSLCRL) are not supported; leave them out")]
    RevocationList,
    #[error("a lock needs a session of its own; use the URL of PostgreSQL itself, without pgbouncer=true")]
    Pooler,
    #[error("gssencmode=require is not supported; use sslmode=verify-full")]
    GssEncryption,
    #[error("sslnegotiation must be postgres or direct")]
    SslNegotiation,
    #[error("sslaccept must be strict or accept_invalid_certs")]
    SslAccept,
    #[error("this sslfactory is not supported; use sslmode and sslrootcert")]
    SslFactory,
    #[error("ssl_min_protocol_version can be TLSv1.2 at most; set it on the server")]
    TlsVersion,
    #[error("require_auth and PGREQUIREAUTH are not supported; channel_binding=require demands SCRAM")]
    RequireAuth,
    #[error("requirepeer and PGREQUIREPEER are not supported; leave them out")]
    RequirePeer,
}
