//! Rules with `action: pass`. No other fence stands behind such a rule, so it takes a request only if no store could
//! read that as another one.

use super::claims::deny;
use super::path::Segments;
use super::request::Asked;
use super::{Rule, SAFE_METHODS};
use crate::base::Reason;
use crate::decide::rules::verdict::Claims;
use crate::decide::rules::{AnyRule, Reads};

impl Rule {
    /// This rule passes, and takes the request.
    pub(super) fn let_pass(&self, asked: &Asked<'_>, path: &Segments, claims: &mut Claims) {
        claims.meet_passing(self, asked.write, &asked.request.from);
        if !self.path.is_any() && (path.tail.is_some() || path.text.contains(';')) {
            claims.object(deny(Reason::AmbiguousPath, ODD_PATH, Some(self)));
        }
    }

    /// Whether this rule passes, and lists a method that usually reads.
    pub(super) fn passes_reads(&self) -> bool {
        self.passes() && self.listed().any(|method| SAFE_METHODS.contains(&method))
    }

    /// A method of which this rule, which passes, takes all requests that `later` would fence or deny.
    pub(crate) fn hidden_method(&self, later: &Rule, is_safe: impl Fn(&str) -> bool) -> Option<String> {
        let is_taken = |method: &&str| match later.is_safe(method, &is_safe) {
            true => later.takes_reads() && later.reads == Reads::Raise,
            false => later.takes_write(Some(method)),
        };
        let method = self.listed().find(is_taken)?;
        self.covers_place(later, &later.conditions.hosts)
            .then(|| method.to_owned())
    }

    fn listed(&self) -> impl Iterator<Item = &str> {
        self.methods.iter().flatten().map(|method| &**method)
    }
}

const ODD_PATH: &str =
    "the rule has action: pass, and stores differ on a path with a ;, an empty segment or an encoded slash";
