//! The path and the options of a URL while it is parsed. `hold` removes the options that it handles itself. The user's
//! command gets the others exactly as they are written.
//!
//! A parameter `names` is a list of normalized option names, separated by spaces.

use super::options::{UrlOption, UrlOptions};
use super::tls_options::parse_option;
use super::{UrlProtocol, UrlWarning};
use crate::base::url::UrlParts;

#[derive(Clone)]
pub(super) struct UrlQuery {
    pub(super) path: String,
    /// The options, each as `NAME=VALUE`.
    written: Vec<String>,
    pub(super) warnings: Vec<UrlWarning>,
}

impl UrlQuery {
    pub(super) fn read(parts: &UrlParts<'_>, protocol: UrlProtocol) -> UrlQuery {
        // In HTTP and plain TCP, a query is a part of the resource's name.
        let has_options = !matches!(protocol, UrlProtocol::Http | UrlProtocol::Tcp);
        let (path, written) = match parts.rest.split_once('?').filter(|_| has_options) {
            Some((path, query)) => (path.to_owned(), query.split('&').map(str::to_owned).collect()),
            None => (parts.rest.to_owned(), Vec::new()),
        };
        UrlQuery {
            path,
            written,
            warnings: Vec::new(),
        }
    }

    /// Whether there is an option with one of these [normalized names](crate::endpoint::options::normalize).
    pub(super) fn has(&self, names: &str) -> bool {
        self.written
            .iter()
            .any(|option| parse_option(option).is_named(names))
    }

    /// Removes the options with these normalized names. Returns their values that are not empty.
    pub(super) fn take(&mut self, names: &str) -> Vec<String> {
        self.take_all(|one| one.is_named(names)).take(names)
    }

    pub(super) fn take_all(&mut self, is_wanted: impl Fn(&UrlOption) -> bool) -> UrlOptions {
        let taken = self
            .written
            .extract_if(.., |option| is_wanted(&parse_option(option)));
        UrlOptions(taken.map(|option| parse_option(&option)).collect())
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
