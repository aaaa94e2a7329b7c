//! The name by which a gate knows a lock, and the order in which several locks are taken. Pure.
//!
//! Two versions of `hold` that took the same locks in different orders could wait for each other for ever. So
//! the order never changes.

use crate::endpoint::lock_url::LockUrl;

/// Which names are the same lock for a service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum NamingRule {
    /// Only equal names.
    Exact,
    /// Only equal names. A lock's keys are below its name and a slash.
    KeyPrefix,
    /// A name is a path below the URL's path. Slashes at its ends don't count.
    Path,
    /// Also two spellings of one integer.
    Integers,
    /// On some servers, also names that differ in their letter case.
    AnyCase,
}

/// A lock's place in the order. It doesn't depend on the hosts, the login or the options of the URL, which two
/// holders may spell differently. Locks with the same rank may be the same lock.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct LockRank {
    name: String,
    service: &'static str,
}

impl NamingRule {
    /// The spelling of a name that `hold` sends, and that a gate expects.
    pub(super) fn normalize(self, name: &str) -> &str {
        match self {
            NamingRule::Path => name.trim_matches('/'),
            NamingRule::Exact | NamingRule::KeyPrefix | NamingRule::Integers | NamingRule::AnyCase => name,
        }
    }

    pub(super) fn rank(self, url: &LockUrl, service: &'static str) -> LockRank {
        let name = self.normalize(&url.name);
        let name = match (self, name.parse::<i64>()) {
            (NamingRule::Path, _) => self
                .normalize(&format!("{}/{name}", self.normalize(&url.database)))
                .to_owned(),
            (NamingRule::Integers, Ok(number)) => number.to_string(),
            (NamingRule::AnyCase, _) => name.to_lowercase(),
            (NamingRule::Exact | NamingRule::KeyPrefix | NamingRule::Integers, _) => name.to_owned(),
        };
        LockRank { name, service }
    }
}
