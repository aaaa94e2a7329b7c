//! The errors in the URL of a lock in MySQL or MariaDB, and in the TLS files that it names.

use std::io;
use std::path::PathBuf;

use crate::endpoint::UrlError;
use crate::endpoint::lock_url::LockUrlError;
use crate::endpoint::options::OptionError;
use crate::locks::sql::options::{AmbiguousLockError, InvalidPortError, UnknownOptionError};

/// Why a URL of MySQL or MariaDB is invalid. No variant shows a password.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MysqlUrlError {
    #[error(transparent)]
    Url(#[from] LockUrlError),
    #[error(transparent)]
    Option(#[from] OptionError),
    #[error("the lock's URL {0}")]
    UnknownOption(UnknownOptionError),
    #[error(transparent)]
    Port(#[from] InvalidPortError),
    #[error("the lock's URL lacks the database, as mysql://me@db/app?lock=nightly")]
    NoDatabase,
    #[error("a client's certificate needs both ssl-cert and ssl-key")]
    IncompleteKeyPair,
    #[error("sslaccept must be strict or accept_invalid_certs")]
    SslAccept,
    #[error("ssl-mode is unknown; use DISABLED, PREFERRED, REQUIRED or VERIFY_IDENTITY")]
    UnknownMode,
    #[error(transparent)]
    Tls(UrlError),
    #[error(transparent)]
    Ambiguous(#[from] AmbiguousLockError),
    #[error("a file for TLS: {path}: {error}")]
    TlsFile { path: PathBuf, error: io::Error },
}
