//! The path and the options of a URL. `hold` takes some options out, and the job gets the others as they are
//! written. As in `options.rs`, a parameter `names` has names that are separated by spaces.

use super::options::{Options, Setting};
use super::tls_options::setting;
use super::{Protocol, UrlWarning};
use crate::base::url::Parts;

#[derive(Clone)]
pub(super) struct Query {
    pub(super) path: String,
    /// Each is `NAME=VALUE`.
    written: Vec<String>,
    pub(super) warnings: Vec<UrlWarning>,
}

impl Query {
    pub(super) fn read(parts: &Parts<'_>, protocol: Protocol) -> Query {
        // In HTTP and plain TCP, a query is a part of the resource's name.
        let has_options = !matches!(protocol, Protocol::Http | Protocol::Tcp);
        let (path, written) = match parts.rest.split_once('?').filter(|_| has_options) {
            Some((path, query)) => (path.to_owned(), query.split('&').map(str::to_owned).collect()),
            None => (parts.rest.to_owned(), Vec::new()),
        };
        Query {
            path,
            written,
            warnings: Vec::new(),
        }
    }

    /// Whether there is an option with one of these [plain names](crate::endpoint::options::plain).
    pub(super) fn has(&self, names: &str) -> bool {
        self.written.iter().any(|option| setting(option).is_named(names))
    }

    /// Removes the options with these plain names. Returns their values that are not empty.
    pub(super) fn take(&mut self, names: &str) -> Vec<String> {
        self.take_all(|one| one.is_named(names)).take(names)
    }

    pub(super) fn take_all(&mut self, is_wanted: impl Fn(&Setting) -> bool) -> Options {
        let taken = self.written.extract_if(.., |option| is_wanted(&setting(option)));
        Options(taken.map(|option| setting(&option)).collect())
    }

    pub(super) fn extend(&mut self, option: Option<String>) {
        self.written.extend(option);
    }

    /// The path with the options that are left.
    pub(super) fn rest(&self) -> String {
        match self.written.is_empty() {
            true => self.path.clone(),
            false => format!("{}?{}", self.path, self.written.join("&")),
        }
    }
}
