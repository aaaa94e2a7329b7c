//! The errors and warnings for the URL of a gate or a store. The texts avoid repeating the URL, because a password could
//! be in any part of a malformed one.

use crate::net::TlsFileError;
use crate::net::as_libpq::TlsOptionError;

#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum UrlError {
    #[error("this is not the URL of a gate, as http://gate:8080")]
    NoUrl,
    #[error(
        "this scheme is not known; there are http://, https://, redis://, rediss://, postgres://, mysql:// and \
         tcp://HOST:PORT/RESOURCE. Clients for Sentinel or for SRV records would go past the gate. For a cluster, give the \
         redis:// URL of one listener"
    )]
    UnknownScheme,
    #[error("the gate's host or port is missing or wrong; write them as in http://gate:8080")]
    WrongHost,
    #[error("the URL must have one host, that of the gate")]
    NotOneHost,
    #[error("the URL of a socket has no host, as unix:///run/gate.sock")]
    HostOfSocket,
    #[error("hostaddr must be a list of IP addresses")]
    WrongHostaddr,
    #[error("hostaddr must have one address for each host")]
    HostaddrCount,
    #[error("the option port must have one port, or one for each host")]
    PortCount,
    #[error("the path must be the number of a database")]
    NoDatabaseNumber,
    #[error(
        "PGHOSTADDR would lead the command past the local port; unset it, and write ?hostaddr=ADDRESS in the URL"
    )]
    HostaddrVariable,
    #[error(
        "{0} is set, and the URL has a host without a port, so the port is in doubt; write HOST:PORT for each host"
    )]
    PortVariable(&'static str),
    #[error(
        "the option {0} could lead the command past the local port; remove it, and write the gate's host and port in the URL"
    )]
    AddressOption(&'static str),
    #[error("the URL leads to a port of an outer hold that has another protocol")]
    OuterProtocol,
    #[error("its host is not known; give the listener the key advertise")]
    NotAdvertised,
    #[error("the mode of TLS is not known; there are disable, prefer, require and verify-full")]
    UnknownTlsMode,
    #[error("invalid dns name")]
    ServerName,
    #[error("{0}")]
    TlsFile(TlsFileError),
    #[error(transparent)]
    TlsOption(#[from] TlsOptionError),
    #[error("the URL must begin with http://, https://, redis://, postgres://, mysql:// or tcp://")]
    NoStore,
    #[error(
        "the URL must name one server, as SCHEME://USER@HOST:PORT/PATH; in a password or a name, write %2F for /, %40 for @ \
         and %25 for %"
    )]
    WrongServer,
    /// If a password has an unescaped `/`, messages would show the rest of the password as the URL's path.
    #[error("the URL has an @ after its host; in a password, write %2F for /, and in a name %40 for @")]
    LateLogin,
    #[error("Sentinels hold no data; name the primary and its replicas, as redis://HOST:PORT,HOST:PORT")]
    Sentinels,
    #[error("write it as redis+sentinel://HOST,HOST/MASTER_NAME")]
    NoMaster,
    #[error("name the server and the bucket, as https://s3.eu-west-1.amazonaws.com/orders")]
    BucketWithoutServer,
    #[error("the URL has a password inside another option; put it into PGPASSWORD or MYSQL_PWD")]
    MisplacedPassword,
    #[error("the option {0} can't be used; name files in PEM with sslrootcert, sslcert and sslkey")]
    UnusableOption(String),
    /// The value is the URL's scheme, for the example in the message.
    #[error("the URL lacks the database, as {0}://me@db/app")]
    NoDatabase(String),
    #[error("the URL lacks the user, as {0}://me@db/app")]
    NoUser(String),
    #[error("a file for TLS can't be read: {0}")]
    UnreadableFile(std::io::ErrorKind),
    /// Replaces an error whose text could show a piece of the password.
    #[error("the host or a file for TLS is wrong")]
    Hidden,
    /// Wraps an error of a URL that has an `@` after its host, which suggests an unescaped password.
    #[error("{0}. {ENCODE}")]
    AfterLateLogin(Box<UrlError>),
}

/// A part of a gate's URL that `hold` accepts, but can't honour.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum UrlWarning {
    #[error(
        "fencegate doesn't listen on Unix sockets. Unless the socket in --via is forwarded to the gate, the command's \
         writes are not protected"
    )]
    Socket,
    #[error("--via names a file with options; a socket in that file would lead the command past the gate")]
    OptionFile,
    #[error("hold makes the TLS connection to the gate, and doesn't use the option {0}")]
    UnusedOption(String),
}

pub(super) const ENCODE: &str = "If the password has a /, ? or #, write it as %2F, %3F or %23";
