//! The errors in a lock's URL that are the same for all lock services. Each service has its own errors too.

/// Why a lock's URL is invalid. No variant shows a password.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum LockUrlError {
    #[error("a lock must be a URL, as etcd://10.0.0.1:2379/nightly")]
    NoUrl,
    #[error("the lock's URL lacks a right HOST or HOST:PORT; in a password, write %2F for /")]
    NoHost,
    #[error(
        "the URL must have a namespace after the //, as kubernetes://default/nightly, and no host, port or login; \
         the API server and the credentials come from the service account, or from ?kubeconfig=FILE"
    )]
    NoNamespace,
    #[error("the URL lacks the lock's name; give it as {scheme}://HOST/nightly, or with --name nightly")]
    NoNameAfterHost { scheme: String },
    #[error("the URL lacks the lock's name; give it as {scheme}://NAMESPACE/nightly, or with --name nightly")]
    NoNameAfterNamespace { scheme: String },
    #[error("the URL lacks the lock's name; give it as the option ?lock=nightly, or with --name nightly")]
    NoNameInOptions,
    #[error("--name is empty")]
    EmptyName,
    #[error("--name and the option lock both name the lock; leave one out")]
    NamedTwice,
    #[error("the lock's URL has the option lock twice")]
    LockOptionTwice,
    #[error("this URL must not name a lock; the key `lock` does that")]
    NameInService,
    #[error("the number after the host can be a database or part of the lock's name. {SEPARATE_NAME_HINT}")]
    NumberInPath,
    #[error("the lock's URL has an @ after its host; {ENCODE}")]
    LateLogin,
    #[error("the lock's URL has a password inside another part; write its options as ?NAME=VALUE&NAME=VALUE")]
    MisplacedPassword,
    #[error("the lock's password is wrongly written; {ENCODE}")]
    PasswordEncoding,
    #[error("a % in a lock's URL must be followed by two hex digits, as %2F")]
    PercentEncoding,
    #[error("a lock's name must be UTF-8 text")]
    NoUtf8,
    #[error("the lock's URL can't have the option {key:?}")]
    TakesNoOptions { key: String },
    #[error("the lock's URL has an unknown option {key:?}; the options are {}", known.join(", "))]
    UnknownOption { key: String, known: Vec<&'static str> },
}

pub(super) const ENCODE: &str = "in a password, write %2F for /, %40 for @ and %25 for %";
pub(super) const SEPARATE_NAME_HINT: &str = "To leave no doubt, give the service's URL to --lock and the lock's name to --name, as \
    --lock redis://HOST/2 --name nightly. If that is another lock, change all its holders at once";
