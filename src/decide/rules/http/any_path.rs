//! Decides whether an ambiguous HTTP path must be refused. It usually must, because the backend could map it to another
//! resource than the gate. But if no rule has a path, every interpretation leads to the same rule and resource. With
//! `paths: lenient`, such a listener accepts every path and leaves it to the backend.

use std::iter::once;
use std::sync::Arc;

use super::path::{self, PathSegments, PathStrictness};
use super::{HttpRule, HttpRules};

impl HttpRules {
    /// Like [`path::read`], but an ambiguous path is an error only if its interpretation could change the result.
    #[inline]
    pub(super) fn read_path(&self, path: &str, into: &mut PathSegments) -> Result<(), &'static str> {
        into.keeps_slashes = self.keeps_slashes;
        let read = match into.keeps_slashes {
            true => path::read_with_kept_slashes(path, self.paths, into),
            false => path::read(path, self.paths, into),
        };
        if read.is_err() && self.takes_any_path() && path.starts_with('/') {
            into.store_unparsed(path);
            return Ok(());
        }
        read
    }

    /// Whether the listener is lenient and no rule depends on the path. Rules of earlier configurations count too,
    /// because requests are still fenced under the resource names that those rules gave.
    #[cold]
    fn takes_any_path(&self) -> bool {
        let mut lists = once(self).chain(self.former.iter().map(Arc::as_ref));
        self.paths == PathStrictness::Lenient
            && lists.all(|list| list.s3.is_none() && list.rules.iter().all(HttpRule::ignores_path))
    }
}

impl HttpRule {
    /// Whether the path can't affect this rule. The host must not matter either, because a backend may read a host in
    /// `//a/b`. A gate that logs in for its clients needs the path to refuse some requests, such as admin APIs.
    fn ignores_path(&self) -> bool {
        self.path.is_any()
            && self.conditions.hosts.is_empty()
            && !self.fences.iter().any(|fence| fence.resource.has_host())
            && !self.lends_credentials
    }
}
