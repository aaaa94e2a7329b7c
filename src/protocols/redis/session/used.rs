//! The resources that a connection has used. They tell whether a newer holder has taken all its work.

use super::resource::Resource;
use crate::decide::rules::redis::Identity;
use crate::decide::rules::verdict::{Claims, Merged};
use crate::marks::keeper::Keeper;

/// A connection that has used more resources never counts as overtaken.
const RESOURCES_MAX: usize = 4;

/// What a connection has used.
#[derive(Debug, Default)]
pub(super) struct Used {
    /// Each with the latest token that was presented for it.
    resources: Vec<Resource>,
    /// The connection's tokens when `resources` changed last.
    identity: Identity,
    /// The connection has work that `resources` doesn't show.
    has_more: bool,
}

impl Used {
    #[inline]
    pub(super) fn note(&mut self, claim: &Merged<'_>, identity: &Identity) {
        if !self.has_more && !self.resources.iter().any(|resource| resource.is(claim)) {
            self.add(claim, identity);
        }
    }

    /// Notes the claims of a command, also if its token is stale.
    pub(super) fn note_all(&mut self, claims: &Claims, identity: &Identity) {
        // A transaction's token shows that holders share the connection. A rule that observes must close nothing.
        self.has_more |= identity.is_of_transaction() || claims.is_observed();
        if !self.has_more {
            claims.enforced().for_each(|claim| self.note(&claim, identity));
        }
    }

    #[cold]
    fn add(&mut self, claim: &Merged<'_>, identity: &Identity) {
        let new = Resource::of(claim);
        self.resources.retain(|known| known.ask().name != new.ask().name);
        if self.resources.len() == RESOURCES_MAX {
            *self = Used::default();
            self.has_more = true;
            return;
        }
        self.resources.reserve_exact(1);
        self.resources.push(new);
        self.identity.clone_from(identity);
    }

    /// Whether the connection has used a resource, and its present tokens are stale for all that it has used.
    pub(super) fn is_overtaken(&self, identity: &Identity, keeper: &Keeper) -> bool {
        let is_stale = |resource: &Resource| keeper.fences.has_overtaken(&resource.ask());
        !self.has_more
            && !self.resources.is_empty()
            && identity.has_tokens_of(&self.identity)
            && self.resources.iter().all(is_stale)
    }
}
