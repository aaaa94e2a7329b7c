//! HTTP rules with `action: pass`, which forward requests without a fence. A wrong match would let a write bypass its
//! fence. So such a rule refuses a path that some store could read as another one.

use super::claims::deny;
use super::path::PathSegments;
use super::request::RequestView;
use super::{HttpRule, SAFE_METHODS};
use crate::base::Reason;
use crate::decide::rules::ReadPolicy;
use crate::decide::rules::verdict::RequestClaims;

impl HttpRule {
    /// Applies this rule, which has `action: pass` and has matched the request.
    pub(super) fn apply_pass(&self, view: &RequestView<'_>, path: &PathSegments, claims: &mut RequestClaims) {
        claims.record_passing_match(self, view.write, &view.request.from);
        if !self.path.is_any() && (path.tail.is_some() || path.text.contains(';')) {
            claims.add_objection(deny(Reason::AmbiguousPath, AMBIGUOUS_PATH, Some(self)));
        }
    }

    /// Whether this rule has `action: pass`, and lists a method that usually reads.
    pub(super) fn passes_reads(&self) -> bool {
        self.passes() && self.listed_methods().any(|method| SAFE_METHODS.contains(&method))
    }

    /// A method for which this rule, which has `action: pass`, hides the rule `later`. With that method, every request
    /// that `later` would fence or deny matches this rule first.
    pub(crate) fn hidden_method(&self, later: &HttpRule, is_safe: impl Fn(&str) -> bool) -> Option<String> {
        let is_taken = |method: &&str| match later.is_safe(method, &is_safe) {
            true => later.matches_reads() && later.reads == ReadPolicy::Raise,
            false => later.matches_write(Some(method)),
        };
        let method = self.listed_methods().find(is_taken)?;
        self.covers_target(later, &later.conditions.hosts)
            .then(|| method.to_owned())
    }

    fn listed_methods(&self) -> impl Iterator<Item = &str> {
        self.methods.iter().flatten().map(|method| &**method)
    }
}

const AMBIGUOUS_PATH: &str =
    "the rule has action: pass, and stores differ on a path with a ;, an empty segment or an encoded slash";
