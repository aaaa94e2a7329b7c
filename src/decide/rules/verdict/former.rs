//! Adds claims (resources with their tokens) for the names that a request's resources had under the rules of earlier
//! configurations. After a reload that renames a resource, the new name has no mark (stored highest token) yet. So the
//! token is also compared with the marks of the old names (see `rules/former.rs`).

use std::collections::HashSet;

use super::{ExtractedClaim, RequestClaims};
use crate::base::{Token, TokenFormat};
use crate::decide::rules::{ClientIdentity, ClientLocks, RuleTerms};

/// The resource and the token that one fence of an earlier rule finds in a request.
#[derive(Debug)]
pub(in crate::decide::rules) struct FormerClaim {
    pub(in crate::decide::rules) resource: String,
    pub(in crate::decide::rules) token: Option<Token>,
    pub(in crate::decide::rules) fence: usize,
    pub(in crate::decide::rules) format: TokenFormat,
    pub(in crate::decide::rules) max_step: Option<u64>,
}

impl RequestClaims {
    /// Adds the claims of one earlier configuration, if their names are not claimed yet. If the earlier rule finds no
    /// token, the old name gets the token of the new name that has replaced it.
    pub(in crate::decide::rules) fn add_former(
        &mut self,
        rule: &RuleTerms,
        write: bool,
        from: &ClientIdentity<'_>,
        earlier: &[FormerClaim],
    ) {
        let mut unclaimed: HashSet<&str> = earlier.iter().map(|old| &*old.resource).collect();
        // Only a claim with a new name can replace an old one. An unchanged name has the token of another lock.
        let mut successors: Vec<_> = self
            .all()
            .filter(|new| !unclaimed.contains(new.resource))
            .map(|new| new.named(""))
            .collect();
        successors.dedup_by_key(|new| (new.fence, new.format));
        for claim in self.all() {
            unclaimed.remove(claim.resource);
        }
        for old in earlier {
            if !unclaimed.remove(&*old.resource) {
                continue;
            }
            let successor = successors
                .iter()
                .filter(|new| new.format.same_kind(old.format))
                .min_by_key(|new| new.fence != old.fence);
            let (token, fence, max_step) = match successor {
                Some(new) => (old.token.or(new.token), new.fence, new.max_step),
                None if old.token.is_some() => (old.token, old.fence, old.max_step),
                None => continue,
            };
            let claim = ExtractedClaim {
                rule,
                fence,
                format: old.format,
                max_step,
                token: Ok(token),
                locks: &ClientLocks::NONE,
                write,
                from,
            };
            self.claim_former(&claim, &old.resource);
        }
    }
}
