//! The errors in an `etcd://` or `etcds://` URL, and in the TLS files that it names.

use std::io;

use crate::endpoint::lock_url::LockUrlError;

/// Why no client of etcd can be created. No variant shows a password.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EtcdUrlError {
    #[error(transparent)]
    Url(#[from] LockUrlError),
    #[error("a URL of etcd begins with etcd://, or with etcds:// for TLS")]
    Scheme,
    #[error(
        "this URL of etcd must not name a lock, nor have another path; make the path a part of the lock's name. Write \
         the scheme only once, as in etcd://HOST:2379,HOST:2379"
    )]
    Path,
    #[error("the options cacert, cert and key are for TLS; write etcds://")]
    FilesWithoutTls,
    #[error("the options cert and key need each other; give both")]
    IncompleteKeyPair,
    #[error("{setting}: {path}: {error}")]
    TlsFile {
        setting: String,
        path: String,
        error: io::Error,
    },
}
