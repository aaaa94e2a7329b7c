//! Listeners on which a path decides nothing. If no rule has a path, all readings of a path lead to the same rule and the
//! same resource. With `paths: lenient`, such a listener takes every path, and leaves it to the backend.

use std::iter::once;
use std::sync::Arc;

use super::path::{self, PathSegments, PathStrictness};
use super::{HttpRule, HttpRules};

impl HttpRules {
    /// [`path::read`], but an ambiguous path is an error only if its reading could matter.
    #[inline]
    pub(super) fn read_path(&self, path: &str, into: &mut PathSegments) -> Result<(), &'static str> {
        into.keeps_slashes = self.former.http.keeps_slashes;
        let read = match into.keeps_slashes {
            true => path::read_with_kept_slashes(path, self.paths, into),
            false => path::read(path, self.paths, into),
        };
        if read.is_err() && self.takes_any_path() && path.starts_with('/') {
            into.leave_unread(path);
            return Ok(());
        }
        read
    }

    /// Earlier rules count too, because a request must get their names until a rename is finished.
    #[cold]
    fn takes_any_path(&self) -> bool {
        let mut lists = once(self).chain(self.former.iter().map(Arc::as_ref));
        self.paths == PathStrictness::Lenient
            && lists.all(|list| list.former.s3.is_none() && list.rules.iter().all(HttpRule::ignores_path))
    }
}

impl HttpRule {
    /// A backend may read a host in `//a/b`. A gate that logs in for its clients refuses some paths, such as admin APIs.
    fn ignores_path(&self) -> bool {
        self.path.is_any()
            && self.conditions.hosts.is_empty()
            && !self.fences.iter().any(|fence| fence.resource.has_host())
            && !self.lends_credentials
    }
}
