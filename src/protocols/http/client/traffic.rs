//! Counts a request for `fencegate traffic`.

use super::{Client, Plan};
use crate::decide::rules::Rule;
use crate::observe::recent::traffic::{Shaped, Subject};
use crate::protocols::http::side::ClientSide;

impl<S: ClientSide> Client<'_, S> {
    /// Counts a request that goes through, and that no rule would refuse.
    #[inline(never)]
    pub(super) fn count_forwarded(&self, plan: &Plan<'_>) {
        let claims = &self.space.scratch.claims;
        let subject = self.subject(plan.rule.filter(|_| !claims.writes_unmatched()));
        let write = plan.facts.writes_to_store();
        self.gate
            .traffic
            .count_forwarded(subject, claims, write, self.peer.address);
    }

    /// What the request asks for. All paths that `taker` takes count as one.
    pub(super) fn subject<'s>(&'s self, taker: Option<&'s Rule>) -> Subject<Shaped<'s>> {
        let line = &self.space.line;
        let (Some(method), Some(path)) = (line.method(), line.path()) else {
            return Subject::Other;
        };
        let path = match taker {
            Some(rule) => Shaped::Fixed(rule.path.as_str()),
            None if self.gate.settings.keys.s3.is_some() => shape_in_s3(line.bucket(), path),
            None => Shaped::Path(path),
        };
        let method = Shaped::Fixed(method);
        Subject::Path { method, path }
    }
}

/// All objects of a bucket count as one, because their keys have no common form.
fn shape_in_s3<'a>(bucket_in_host: Option<&'a str>, path: &'a str) -> Shaped<'a> {
    let in_path = path.strip_prefix('/').and_then(|path| path.split_once('/'));
    match (bucket_in_host, in_path) {
        (Some(bucket), _) | (None, Some((bucket, _))) => Shaped::Folder(bucket),
        (None, None) => Shaped::Path(path),
    }
}
