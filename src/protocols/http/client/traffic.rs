//! Counts HTTP requests for `fencegate traffic`, the command that shows which kinds of request a listener gets. Requests
//! are grouped by their method and by the shape of their path.

use super::{RequestHandler, RequestPlan};
use crate::decide::rules::HttpRule;
use crate::observe::recent::traffic::{RequestSubject, ShapedText};
use crate::protocols::http::side::ClientSide;

impl<S: ClientSide> RequestHandler<'_, S> {
    /// Counts a request that goes through, and that no rule would refuse.
    #[inline(never)]
    pub(super) fn count_forwarded(&self, plan: &RequestPlan<'_>) {
        let claims = &self.space.scratch.claims;
        let subject = self.subject(plan.rule.filter(|_| !claims.writes_unmatched()));
        let write = plan.facts.writes_to_store();
        self.gate
            .traffic
            .count_forwarded(subject, claims, write, self.peer.address);
    }

    /// The group under which the request is counted. All paths that the rule `matched_rule` matches form one group.
    pub(super) fn subject<'s>(
        &'s self,
        matched_rule: Option<&'s HttpRule>,
    ) -> RequestSubject<ShapedText<'s>> {
        let line = &self.space.log_info;
        let (Some(method), Some(path)) = (line.method(), line.path()) else {
            return RequestSubject::Other;
        };
        let path = match matched_rule {
            Some(rule) => ShapedText::Fixed(rule.path.as_str()),
            None if self.gate.settings.keys.s3.is_some() => shape_in_s3(line.bucket(), path),
            None => ShapedText::Path(path),
        };
        let method = ShapedText::Fixed(method);
        RequestSubject::Path { method, path }
    }
}

/// All objects of a bucket count as one, because their keys have no common form.
fn shape_in_s3<'a>(bucket_in_host: Option<&'a str>, path: &'a str) -> ShapedText<'a> {
    let in_path = path.strip_prefix('/').and_then(|path| path.split_once('/'));
    match (bucket_in_host, in_path) {
        (Some(bucket), _) | (None, Some((bucket, _))) => ShapedText::Folder(bucket),
        (None, None) => ShapedText::Path(path),
    }
}
