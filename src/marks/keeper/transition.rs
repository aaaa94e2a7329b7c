//! Runs one step of a resource's pure state machine, [`crate::decide::resource`]: locks the resource's state (its
//! *fence*), reads the clock once, and gives the machine an event.
//!
//! [`KeeperContext`] answers the machine's queries about the rest of the gate, such as which older writes a *raise* to
//! a higher token has to wait for. `effects.rs` carries out what the machine returns.

use std::sync::Arc;

use super::active::{self, ActiveFence};
use super::effects::DeferredEffects;
use super::raises::TokenOrigin;
use super::{Fence, Keeper};
use crate::base::{Moment, Token, TokenFormat};
use crate::decide::fence::ResourceKey;
use crate::decide::proof::RaiseWait;
use crate::decide::resource::{ResourceContext, ResourceEvent, ResourceTransition};

impl Keeper {
    /// Continues a fence's raise or reset if possible. Call this when its timer fires, or the last awaited write ends.
    pub(super) fn advance(self: &Arc<Self>, fence: &Fence<'_>) {
        self.transition(fence, ResourceEvent::Advance);
    }

    /// Gives an event to a fence, unless nothing is under way there. The caller holds no lock.
    pub(super) fn transition(self: &Arc<Self>, fence: &Fence<'_>, event: ResourceEvent<TokenOrigin>) {
        let mut slot = fence.active();
        let Some(active) = slot.as_deref_mut() else { return };
        let deferred = self.handle(fence, active, event);
        active::drop_if_idle(&mut slot);
        drop(slot);
        self.carry_out(fence, deferred);
    }

    /// Gives an event to a fence whose lock the caller holds. The caller must pass the result to [`Keeper::carry_out`]
    /// after unlocking.
    pub(super) fn handle(
        &self,
        fence: &Fence<'_>,
        active: &mut ActiveFence,
        event: ResourceEvent<TokenOrigin>,
    ) -> DeferredEffects {
        let context = KeeperContext::new(self, fence, active.name.as_deref());
        let transition = ResourceTransition::new(&mut active.machine, &fence.fast_path, context);
        let effects = transition.handle(event, self.clock.now());
        self.defer(fence, active, effects)
    }
}

/// What the keeper knows about one resource. Its methods run under the fence's lock.
pub(super) struct KeeperContext<'a> {
    keeper: &'a Keeper,
    key: ResourceKey,
    name: Option<&'a str>,
}

impl<'a> KeeperContext<'a> {
    pub(super) fn new(keeper: &'a Keeper, fence: &Fence<'_>, name: Option<&'a str>) -> Self {
        let key = fence.key();
        KeeperContext { keeper, key, name }
    }

    fn name(&self) -> &str {
        self.name
            .expect("a fence gets its name before it joins, or is raised or reset")
    }
}

impl ResourceContext for KeeperContext<'_> {
    fn is_shared(&self) -> bool {
        self.keeper.fences.is_one_of_several
    }

    fn floor(&self, format: TokenFormat) -> Option<Token> {
        self.keeper.fences.floor_token(self.name(), format)
    }

    fn not_before(&self, token: Option<Token>, now: Moment) -> Moment {
        let Keeper { doubts, clock, .. } = self.keeper;
        if self.waits_for_rename(token) {
            return Moment::NEVER;
        }
        match doubts.wait_of_change(self.key, self.name(), clock.instant(now)) {
            RaiseWait::Over | RaiseWait::Unchecked => Moment::default(),
            RaiseWait::Until(until) => clock.moment(until),
            RaiseWait::Proof => Moment::NEVER,
        }
    }

    fn waits_for_rename(&self, token: Option<Token>) -> bool {
        self.keeper.renames.blocks_raise(self.name(), token)
    }

    fn waits_for_old_writes(&self, token: Token) -> bool {
        self.keeper.renames.blocks_request(self.name(), token)
    }

    fn has_lost_session(&self, now: Moment) -> bool {
        let Keeper { doubts, clock, .. } = self.keeper;
        doubts.is_blocked_at(self.key, clock.instant(now))
    }

    fn prefers_eager_release(&self, format: TokenFormat) -> bool {
        self.keeper.prefers_eager_release(self.name(), format)
    }
}
