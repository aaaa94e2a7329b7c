//! The resources that a connection has used. They tell whether a newer holder has taken all its work.

use std::task::Context;

use super::relay::Relay;
use super::resource::Resource;
use crate::decide::rules::redis::Identity;
use crate::decide::rules::verdict::{Claims, Merged};
use crate::gate::Held;
use crate::gate::upstream::demand::DemandWatch;
use crate::marks::keeper::Keeper;
use crate::observe::paced;

/// A connection that has used more resources never counts as overtaken.
const RESOURCES_MAX: usize = 4;

/// What a connection has used.
#[derive(Default)]
pub(super) struct Used {
    /// Each with the latest token that was presented for it.
    resources: Vec<Resource>,
    /// The connection's tokens when `resources` changed last.
    identity: Identity,
    /// The connection has work that `resources` doesn't show.
    has_more: bool,
    watch: Option<DemandWatch>,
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
            (self.resources, self.identity, self.has_more) = (Vec::new(), Identity::default(), true);
            return;
        }
        self.resources.reserve_exact(1);
        self.resources.push(new);
        self.identity.clone_from(identity);
    }

    /// The resource that the connection has used last with its present tokens, if it has used only a few.
    pub(super) fn latest(&self, identity: &Identity) -> Option<Held<'_>> {
        let latest = self.resources.last();
        latest.filter(|_| identity.has_tokens_of(&self.identity))?.held()
    }

    /// Whether the connection has used a resource, and its present tokens are stale for all that it has used.
    fn is_overtaken(&self, identity: &Identity, keeper: &Keeper) -> bool {
        let is_stale = |resource: &Resource| keeper.fences.has_overtaken(&resource.ask());
        !self.has_more
            && !self.resources.is_empty()
            && identity.has_tokens_of(&self.identity)
            && self.resources.iter().all(is_stale)
    }

    /// Whether this session, which has nothing under way, has to end for a new holder. If not, its task is woken when
    /// the next one comes.
    #[inline]
    pub(super) fn must_be_evicted(&mut self, relay: &Relay<'_>, cx: &Context<'_>) -> bool {
        let watch = &mut self.watch;
        let watch = watch.get_or_insert_with(|| relay.env.core().pool.demand().watch(cx));
        watch.is_anyone_waiting() && self.is_evicted(relay)
    }

    #[cold]
    fn is_evicted(&self, relay: &Relay<'_>) -> bool {
        let is_evicted = relay.profile.transaction.is_none()
            && !relay.server.state.subscriptions.is_any()
            && self.is_overtaken(&relay.profile.identity, relay.env.keeper);
        if is_evicted {
            paced!(
                info,
                listener = relay.env.listener(),
                client = %relay.env.peer.ip,
                why = "its token is stale, and a newer holder needs its place among max_connections",
                "a connection is closed"
            );
        }
        is_evicted
    }
}
