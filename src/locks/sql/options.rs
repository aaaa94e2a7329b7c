//! URL rules that locks in PostgreSQL and MySQL share: which options are known, and when environment variables and
//! files may supply the server's address. Two versions of `fencegate hold` must never use different locks for one URL.

use crate::base::url::is_secret;
use crate::endpoint::lock_url::LockUrl;
use crate::endpoint::options::{UrlOptions, normalize};

/// Looks up a variable of the environment.
pub(in crate::locks) type VariableLookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The options that a database's URL may have. The names are normalized, and separated by spaces.
pub(in crate::locks) struct KnownOptions {
    pub(in crate::locks) used: &'static str,
    /// Options that affect neither which lock is used nor its safety. A `*` at the end matches any suffix.
    pub(in crate::locks) ignored: &'static str,
    /// Some of the options, for the error about an unknown one.
    pub(in crate::locks) examples: &'static str,
}

/// An option that is not known. The message is shown after the option's source, such as "the URL".
#[derive(Debug, thiserror::Error)]
pub(crate) enum UnknownOptionError {
    #[error("has an unknown option {name:?}; leave it out. Among the options are lock, {examples}")]
    Named { name: String, examples: &'static str },
    /// The name is not shown: if a password has an unescaped `&`, the name is a piece of that password.
    #[error(
        "has an unknown option after its password (write %26 for & in a password); leave it out. Among the \
         options are lock, {examples}"
    )]
    AfterPassword { examples: &'static str },
}

#[derive(Debug, thiserror::Error)]
#[error("the port of the lock's server must be a number from 1 to 65535")]
pub(crate) struct InvalidPortError;

/// A variable or a file would lead the database's own clients to another server or database than the URL does. Holders
/// could then disagree about the lock.
#[derive(Debug, thiserror::Error)]
#[error(
    "{setting} leaves in doubt where the lock is; write {form} in the URL. To keep a lock that other holders have with \
     this URL, name {kept}"
)]
pub(crate) struct AmbiguousLockError {
    pub(in crate::locks) setting: String,
    /// How the URL can settle the question.
    pub(in crate::locks) form: &'static str,
    /// What the URL alone means.
    pub(in crate::locks) kept: String,
}

impl KnownOptions {
    /// Returns the options, or an error for the first unknown one.
    pub(in crate::locks) fn read(&self, all: &[(String, String)]) -> Result<UrlOptions, UnknownOptionError> {
        for (at, (name, _)) in all.iter().enumerate() {
            let plain = normalize(name);
            let fits = |word: &str| {
                word.strip_suffix('*')
                    .map_or(word == plain, |head| plain.starts_with(head))
            };
            if self.used.split(' ').chain(self.ignored.split(' ')).any(fits) {
                continue;
            }
            let examples = self.examples;
            return Err(match all[..at].iter().any(|(name, _)| is_secret(name)) {
                true => UnknownOptionError::AfterPassword { examples },
                false => UnknownOptionError::Named {
                    name: name.clone(),
                    examples,
                },
            });
        }
        Ok(UrlOptions::new(all))
    }
}

/// Whether the URL has both a host and the lock's name. Such a URL alone says where the lock is. Any other is completed by
/// variables and files, as for the database's own clients.
pub(in crate::locks) fn is_fixed(url: &LockUrl) -> bool {
    let is_named = |name: &str| !name.is_empty() && socket_in(name).is_none();
    !url.has_separate_name && url.written_hosts.iter().any(|host| is_named(&host.name))
}

/// The path of a Unix socket, if the URL's host is a percent-encoded path.
pub(in crate::locks) fn socket_in(host: &str) -> Option<String> {
    let path = String::from_utf8(crate::base::percent::decoded(host)?).ok()?;
    path.starts_with('/').then_some(path)
}

pub(in crate::locks) fn port(text: &str) -> Result<u16, InvalidPortError> {
    let port = text.trim().parse().ok().filter(|port| *port != 0);
    port.ok_or(InvalidPortError)
}
