//! What the parts of the HTTP rules tell the verdict: the claim of one fence, and objections.

use super::Rule;
use super::path::Segments;
use super::request::Asked;
use crate::base::Reason;
use crate::rules::verdict::{Claims, Extracted, Fault, Objection};

impl Rule {
    /// Claims the resource that a fence names for this path. `unnamed` replaces the text of the objection if
    /// the path gives no name.
    #[inline]
    pub(super) fn claim(
        &self,
        index: usize,
        (asked, path): (&Asked<'_>, &Segments),
        unnamed: Option<&'static str>,
        claims: &mut Claims,
    ) {
        let fence = &self.fences[index];
        let claim = Extracted {
            rule: self,
            fence: index,
            format: fence.format,
            max_step: fence.max_step,
            token: fence.token.look(&asked.request).read(fence.format),
            write: asked.write,
            from: &asked.request.from,
        };
        claims.claim(&claim, |name| {
            let filled = fence.resource.fill(asked, path, self.fold_case, name);
            filled.map_err(|(reason, detail)| Fault::Unreadable(reason, unnamed.unwrap_or(detail)))
        });
    }
}

/// The objection of this rule, or of the listener, to a request that it can't read.
pub(super) fn deny(reason: Reason, detail: &'static str, rule: Option<&Rule>) -> Objection {
    Objection::new(Fault::Unreadable(reason, detail), rule.map(|rule| &rule.terms))
}
