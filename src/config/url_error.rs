//! The errors for an invalid `upstream.url`. Most of them end with an example of the right syntax. No message quotes
//! the URL, because a malformed URL can have a password anywhere.

use std::fmt;

use crate::endpoint::options::OptionError;

/// The field `right` of a variant is the example of the right syntax.
#[derive(Debug, thiserror::Error)]
pub(super) enum UpstreamUrlError {
    #[error("the URL of a Unix socket can't have options or a password; {right}")]
    SocketOptions { right: UrlSyntaxHint },
    #[error(
        "this is not a Unix socket: its path must be absolute and have at most {SOCKET_PATH_MAX} bytes; {right}"
    )]
    SocketPath { right: UrlSyntaxHint },
    #[error("the store's URL can't have a user or a password; {right}")]
    Login { right: UrlSyntaxHint },
    #[error(
        "the store's URL has a path or a query, but fencegate does not change the paths of requests; {right}"
    )]
    Path { right: UrlSyntaxHint },
    #[error("this is not the URL of a store; {right}")]
    WrongHost { right: UrlSyntaxHint },
    #[error("the store's URL must start with a known scheme; {right}")]
    UnknownScheme { right: UrlSyntaxHint },
    #[error("the URL's scheme is for another protocol; give the listener protocol: {other}, or {right}")]
    OtherProtocol {
        other: &'static str,
        right: UrlSyntaxHint,
    },
    #[error(
        "the URL names several hosts or a cluster; give each node a listener of its own, or name Sentinels as {SENTINELS}"
    )]
    Cluster,
    #[error("the store's URL can't have a fragment; remove the # and what follows it")]
    Fragment,
    #[error("after the hosts, only the name of a database can stand; {right}/DATABASE")]
    PathAfterHosts { right: UrlSyntaxHint },
    #[error(
        "the store's URL names a database, but each client chooses its own; remove the path here, and keep it \
            in the URL with which the application reaches the gate"
    )]
    Database,
    #[error("the option hostaddr must be one IP address")]
    Hostaddr,
    #[error("the URL must name the Sentinels and their master, and no database; write it as {SENTINELS}")]
    NoMaster,
    #[error("the URL can name at most {max} hosts")]
    TooManyHosts { max: usize },
    #[error("the URL names {0} twice; leave one out")]
    HostTwice(String),
    #[error("the option sslpassword can't be used; give fencegate a key without a passphrase")]
    Passphrase,
    /// The URL has a login. `keys` names the configuration keys for the gate's own login.
    #[error("the store's URL can't have a user or a password{}; clients log in with their own. For the gate's login, use the keys {keys}",
 if *is_option { ", also not as an option" } else { "" })]
    ClientLogin { is_option: bool, keys: &'static str },
    #[error("the option {name:?} can't be used as it is written; {hint}")]
    UnusableOption { name: String, hint: &'static str },
    #[error(transparent)]
    Option(#[from] OptionError),
}

/// A hint that shows the right syntax of a URL. The strings in the variants are the name of the listener's protocol.
#[derive(Clone, Copy, Debug)]
pub(super) enum UrlSyntaxHint {
    Http,
    Tcp,
    OneOrSeveral(&'static str),
    Several(&'static str),
}

impl fmt::Display for UrlSyntaxHint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let several = |protocol| match protocol {
            "redis" => SENTINELS.to_owned(),
            database => format!("{database}://HOST:PORT,HOST:PORT"),
        };
        f.write_str("write it as ")?;
        match *self {
            UrlSyntaxHint::Http => f.write_str("http://HOST:PORT, https://HOST:PORT or unix:/PATH"),
            UrlSyntaxHint::Tcp => f.write_str("tcp://HOST:PORT or unix:/PATH"),
            UrlSyntaxHint::OneOrSeveral(own) => {
                write!(f, "tcp://HOST:PORT, {own}://HOST, unix:/PATH or {}", several(own))
            }
            UrlSyntaxHint::Several(own) => f.write_str(&several(own)),
        }
    }
}

const SENTINELS: &str = "redis+sentinel://HOST:PORT,HOST:PORT,HOST:PORT/MASTER_NAME";
/// The kernel's bound on the path of a socket, without the NUL at its end.
pub(super) const SOCKET_PATH_MAX: usize = 107;
