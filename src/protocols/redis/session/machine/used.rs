//! Remembers the few resources that a Redis connection has used, with their tokens. If all of these tokens are stale, the
//! connection is *overtaken*. The gate may then close it when a newer holder needs its slot among `max_connections`.

use super::resource::CommandResource;
use crate::decide::rules::redis::ConnectionTokens;
use crate::decide::rules::verdict::{MergedClaim, RequestClaims};

/// A connection that has used more resources never counts as overtaken.
const RESOURCES_MAX: usize = 4;

/// What a connection has used.
#[derive(Default)]
pub(crate) struct UsedResources {
    /// Each with the latest token that was presented for it.
    resources: Vec<CommandResource>,
    /// The connection's tokens when `resources` changed last.
    identity: ConnectionTokens,
    /// The connection has work that `resources` doesn't show.
    has_untracked_work: bool,
}

impl UsedResources {
    #[inline]
    pub(super) fn record(&mut self, claim: &MergedClaim<'_>, identity: &ConnectionTokens) {
        if !self.has_untracked_work && !self.resources.iter().any(|resource| resource.is(claim)) {
            self.add(claim, identity);
        }
    }

    /// Notes the claims of a command, also if its token is stale.
    pub(super) fn record_all(&mut self, claims: &RequestClaims, identity: &ConnectionTokens) {
        // Such a connection must never be closed as overtaken. A token for one transaction shows that several holders
        // share the connection. And a rule that only observes must not cause a close.
        self.has_untracked_work |= identity.is_of_transaction() || claims.is_observed();
        if !self.has_untracked_work {
            claims.enforced().for_each(|claim| self.record(&claim, identity));
        }
    }

    #[cold]
    fn add(&mut self, claim: &MergedClaim<'_>, identity: &ConnectionTokens) {
        let new = CommandResource::of(claim);
        self.resources
            .retain(|known| known.as_claim().name != new.as_claim().name);
        if self.resources.len() == RESOURCES_MAX {
            *self = UsedResources::default();
            self.has_untracked_work = true;
            return;
        }
        self.resources.reserve_exact(1);
        self.resources.push(new);
        self.identity.clone_from(identity);
    }

    /// The last resources that the connection has used with these tokens, if it has used only a few. The latest is at the end.
    pub(crate) fn latest(&self, identity: &ConnectionTokens) -> &[CommandResource] {
        match identity.has_same_tokens_as(&self.identity) {
            true => &self.resources,
            false => &[],
        }
    }

    /// Like [`UsedResources::latest`], but empty if the connection also has other work.
    pub(crate) fn all(&self, identity: &ConnectionTokens) -> &[CommandResource] {
        if self.has_untracked_work {
            &[]
        } else {
            self.latest(identity)
        }
    }
}
