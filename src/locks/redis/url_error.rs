//! The errors in the URL of a lock in Redis, including the URLs for Sentinel, Cluster and Redlock.

use crate::endpoint::lock_url::LockUrlError;
use crate::endpoint::options::OptionError;
use crate::net::TlsFileError;

/// Why a URL of Redis is invalid. No variant shows a password.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RedisUrlError {
    #[error(transparent)]
    Url(#[from] LockUrlError),
    #[error(transparent)]
    Option(#[from] OptionError),
    #[error(
        "{text}:// is not known; write redis://, redis+sentinel:// or redis+cluster://, and rediss for TLS"
    )]
    Scheme { text: String },
    #[error(
        "the URL must name the sentinels' master once, as redis+sentinel://HOST:PORT,HOST:PORT/MASTER_NAME/0"
    )]
    MasterName,
    #[error("the option addr must be HOST:PORT")]
    Addr,
    #[error("a host of the URL is not the address of a Redis server")]
    Host,
    #[error(
        "redis:// must name one server, or three or more; a majority of them must agree. Sentinels need \
         redis+sentinel://, and the nodes of a Cluster redis+cluster://"
    )]
    TwoServers,
    #[error("redis:// names a server twice: each has one vote")]
    ServerTwice,
    #[error(
        "this URL must not name a lock, and after its host only the number of a database can stand, as in \
         redis://HOST/2; --name or the key `lock` names the lock"
    )]
    Path,
    #[error("the URL names two databases; leave one out")]
    TwoDatabases,
    #[error("the option redisson must be true or false")]
    Redisson,
    #[error("the URL turns TLS on and off; leave one out")]
    TlsOnAndOff,
    #[error("the URL has files for TLS, but no TLS; begin it with rediss")]
    FilesWithoutTls,
    #[error("ssl_keyfile needs ssl_certfile")]
    NoCertificate,
    #[error("TLS to Redis can't be set up: {invalid}")]
    TlsFile { invalid: TlsFileError },
    #[error("the URL has an unknown option {0:?}; {OPTIONS}")]
    UnknownOption(String),
    #[error("the URL has an unknown option after its password, in which & must be written %26; {OPTIONS}")]
    UnknownAfterPassword,
}

const OPTIONS: &str = "leave it out if it doesn't change the lock. The options are db, redisson, username, password, \
    ssl_ca_certs, ssl_certfile, ssl_keyfile, sentinel_username and sentinel_password";
