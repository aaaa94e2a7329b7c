//! Carries out the effects that a resource's pure state machine returns: wake-ups, timers, reports, and calls to the
//! ledger, which stores each resource's highest token durably. The machine is part of the resource's *fence*, its state
//! in memory.
//!
//! This has two phases. [`Keeper::defer`] runs under the fence's lock, and does what must come before the fence's next
//! transition. [`Keeper::carry_out`] does the rest after unlocking, because the ledger may wait or call back.

use std::sync::Arc;
use std::task::Waker;

use super::active::{ActiveFence, ResetCompletion, WaiterKind};
use super::raises::{ProposalFlag, TokenOrigin, report_dropped_reset};
use super::{Fence, Keeper};
use crate::base::{Moment, Token, TokenFormat};
use crate::decide::fence::ResourceKey;
use crate::decide::membership::RequestedChange;
use crate::decide::proof::ResourceId;
use crate::decide::resource::{ResourceEffect, ResourceNotification};
use crate::marks::ledger::{RaiseRecord, RaisedBy, ResetAudit, UsageTracking};

/// The effects of one transition, with a copy of the fence's state that they need after its lock is released.
#[must_use]
pub(super) struct DeferredEffects {
    effects: Vec<ResourceEffect<TokenOrigin>>,
    wakers: Vec<Waker>,
    name: Option<Arc<str>>,
    format: TokenFormat,
    /// The audit entry of the reset that goes to the ledger, or that has ended.
    audit: Option<Box<ResetAudit>>,
    /// Who has sent the token that goes to the ledger.
    origin: Option<TokenOrigin>,
    /// A request at this gate has brought a higher token.
    pub(super) has_raised: bool,
    /// A holder has presented the highest token, which had no known holder so far.
    pub(super) has_first_holder: bool,
    /// The gate *joins* the resource (records in the ledger that it uses it), and sends a token along. The join sets
    /// `proposal_flag` if that token becomes the highest.
    pub(super) has_proposal: bool,
    pub(super) proposal_flag: Option<ProposalFlag>,
}

impl DeferredEffects {
    fn name(&self) -> &Arc<str> {
        self.name
            .as_ref()
            .expect("a fence gets its name before it joins, or is raised or reset")
    }

    fn raised_by(&self, token: Token) -> RaisedBy {
        self.origin.as_ref()?.record_for(token)
    }
}

// ---- under the fence's lock

impl Keeper {
    /// Does the part of the effects that must come before the fence's next transition.
    pub(super) fn defer(
        &self,
        fence: &Fence<'_>,
        active: &mut ActiveFence,
        effects: Vec<ResourceEffect<TokenOrigin>>,
    ) -> DeferredEffects {
        let mut deferred = DeferredEffects {
            name: (!effects.is_empty()).then(|| active.name.clone()).flatten(),
            format: active.machine.format(),
            effects: Vec::new(),
            wakers: Vec::new(),
            audit: None,
            origin: None,
            has_raised: false,
            has_first_holder: false,
            has_proposal: false,
            proposal_flag: None,
        };
        for effect in &effects {
            match effect {
                ResourceEffect::WakeAll => deferred.wakers.extend(active.take_wakers()),
                ResourceEffect::WakeWaiting => deferred.wakers.extend(active.wakers(WaiterKind::Waiting)),
                ResourceEffect::Leave => self.leave_at_once(deferred.name()),
                ResourceEffect::PlanRelease { is_eager_release } => {
                    self.fences.eager_releases.plan(fence.key(), *is_eager_release)
                }
                ResourceEffect::Persist(Some(RequestedChange::Reset { .. })) => {
                    deferred.audit = active.reset.as_ref().map(|reset| Box::new(reset.audit.clone()));
                }
                ResourceEffect::ResetDone(_) => {
                    fence.set_only_read(false);
                    self.raises.forget(fence.key());
                    deferred.audit = active.finish_reset(ResetCompletion::Done).map(Box::new);
                }
                ResourceEffect::ResetDropped(_) => {
                    deferred.audit = active.finish_reset(ResetCompletion::Dropped).map(Box::new);
                }
                ResourceEffect::Notify(notification) => {
                    self.record_at_fence(fence, active, notification, &mut deferred);
                }
                ResourceEffect::Join(request) => deferred.has_proposal = request.has_proposal(),
                ResourceEffect::Announce(_) | ResourceEffect::Persist(Some(RequestedChange::Raise(_))) => {
                    deferred.origin = active.machine.raised_by().cloned();
                }
                ResourceEffect::Persist(None) | ResourceEffect::SetTimer(_) => {}
            }
        }
        deferred.effects = effects;
        deferred
    }

    /// Deletes the ledger's record that this gate uses the resource. That is safe under the fence's lock, because it
    /// only queues a command. After unlocking, the command could be queued behind the next join, and delete that join's
    /// record.
    fn leave_at_once(&self, name: &str) {
        if let UsageTracking::Shared(group) = self.ledger.recovery_record().usage_tracking {
            group.leave(ResourceId::of(name));
        }
    }

    /// Records who has raised the highest token, according to a shared ledger. Call this after the state machine has
    /// handled the same response.
    pub(super) fn record_raiser(
        &self,
        key: ResourceKey,
        active: &ActiveFence,
        raised_by: Option<&RaiseRecord>,
    ) {
        match raised_by {
            Some(record) if active.core().highest() == Some(record.token) => self.raises.learn(key, record),
            // The remembered raiser may be outdated: a gate that stores no raiser may have reset the mark, and raised
            // it to the same token again.
            _ if active.machine.raised_by().is_none() => self.raises.forget(key),
            _ => {}
        }
    }

    fn record_at_fence(
        &self,
        fence: &Fence<'_>,
        active: &mut ActiveFence,
        notification: &ResourceNotification<TokenOrigin>,
        deferred: &mut DeferredEffects,
    ) {
        match notification {
            ResourceNotification::Refused => active.refused += 1,
            ResourceNotification::RaiseBegun(origin) | ResourceNotification::RaisedByJoin { origin, .. } => {
                fence.set_only_read(origin.raiser.read);
                self.raises.remember(fence.key(), origin.clone());
                deferred.has_raised = true;
            }
            ResourceNotification::Occupied { origin, .. } => {
                fence.set_only_read(origin.raiser.read);
                self.raises.remember(fence.key(), origin.clone());
                deferred.has_first_holder = true;
            }
            ResourceNotification::RaisedElsewhere => {
                fence.set_only_read(false);
                self.raises.forget(fence.key());
            }
            ResourceNotification::HolderReturned => self.fences.eager_releases.record_return(),
            ResourceNotification::RaiseDone(_) | ResourceNotification::Drained(_) => {}
        }
    }
}

// ---- after the lock's release

impl Keeper {
    /// Carries out the effects that [`Keeper::defer`] has left. The caller holds no lock.
    pub(super) fn carry_out(self: &Arc<Self>, fence: &Fence<'_>, mut deferred: DeferredEffects) {
        if deferred.effects.is_empty() {
            return;
        }
        let key = fence.key();
        // Report before the wake-ups, so that the log shows a raise before its first request.
        for effect in &deferred.effects {
            self.report_effect(effect, &deferred);
        }
        deferred.wakers.drain(..).for_each(Waker::wake);
        for effect in &deferred.effects {
            match effect {
                // This wait has no fixed end. It ends when the store confirms that a session is gone, or a rename ends.
                ResourceEffect::SetTimer(Moment::NEVER) => {}
                ResourceEffect::SetTimer(at) => self.timer.at(*at, key),
                ResourceEffect::Join(request) => {
                    let proposal_flag = deferred.proposal_flag.take();
                    self.join(key, Arc::clone(deferred.name()), request.clone(), proposal_flag);
                }
                ResourceEffect::Announce(level) => {
                    self.announce(deferred.name(), *level, deferred.raised_by(level.token))
                }
                ResourceEffect::Persist(own) => {
                    let audit = deferred
                        .audit
                        .take_if(|_| matches!(own, Some(RequestedChange::Reset { .. })));
                    let raised_by = own.and_then(|own| deferred.raised_by(own.level().token));
                    self.persist(
                        key,
                        Arc::clone(deferred.name()),
                        *own,
                        audit.map(|audit| *audit),
                        raised_by,
                    );
                }
                ResourceEffect::Leave
                | ResourceEffect::WakeAll
                | ResourceEffect::WakeWaiting
                | ResourceEffect::ResetDone(_)
                | ResourceEffect::ResetDropped(_)
                | ResourceEffect::PlanRelease { .. }
                | ResourceEffect::Notify(_) => {}
            }
        }
    }

    /// Reports an effect to the log, the metrics and the lock services.
    fn report_effect(&self, effect: &ResourceEffect<TokenOrigin>, deferred: &DeferredEffects) {
        let raises = &self.raises;
        let notification = match (effect, &deferred.audit) {
            (ResourceEffect::Notify(notification), _) => notification,
            (ResourceEffect::ResetDone(token), Some(audit)) => {
                return raises.report_reset(deferred.name(), *token, deferred.format, audit);
            }
            (ResourceEffect::ResetDropped(token), Some(audit)) => {
                return report_dropped_reset(deferred.name(), *token, deferred.format, audit);
            }
            _ => return,
        };
        match notification {
            ResourceNotification::RaiseBegun(_) => self.issuers.record_raise(deferred.name()),
            ResourceNotification::RaiseDone(raise) => {
                raises.report_drained_raise(deferred.name(), deferred.format, raise)
            }
            ResourceNotification::RaisedByJoin {
                level,
                before,
                origin,
            } => raises.report_immediate_raise(deferred.name(), *level, *before, origin),
            ResourceNotification::Occupied {
                mark: Some(mark),
                origin,
            } => raises.report_first_holder(deferred.name(), *mark, deferred.format, origin),
            ResourceNotification::Drained(time) => self.metrics.drain_seconds.observe(*time),
            ResourceNotification::Occupied { mark: None, .. }
            | ResourceNotification::Refused
            | ResourceNotification::RaisedElsewhere
            | ResourceNotification::HolderReturned => {}
        }
    }
}
