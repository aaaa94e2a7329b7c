//! Normalizes the names of locks, so that `fencegate hold` (which acquires a lock) and a gate (which checks its tokens)
//! agree on them. Also defines the order in which `hold` acquires several locks. This file does no I/O.
//!
//! The order must never change. Two versions of `hold` that acquire the same locks in different orders could deadlock.

use crate::endpoint::lock_url::LockUrl;

/// The rule by which a service decides whether two names mean the same lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum NamingRule {
    /// The names must be equal.
    Exact,
    /// The names must be equal. The lock's keys are stored under the prefix `NAME/`.
    KeyPrefix,
    /// A name is a path below the URL's path. Slashes at its ends don't count.
    Path,
    /// Two spellings of one integer are the same lock.
    Integers,
    /// On some servers, names that differ only in letter case are the same lock.
    AnyCase,
}

/// The sort key for acquiring several locks. It doesn't depend on the URL's hosts, login or options, because two
/// holders may spell those differently. Locks with the same rank may be the same lock.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct LockRank {
    name: String,
    service: &'static str,
}

impl NamingRule {
    /// The form of a name that `hold` sends, and that a gate expects.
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
