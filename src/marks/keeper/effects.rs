//! Carries out what the machine asks for. Some effects need the fence's lock, and the others must wait for its release.

use std::sync::Arc;
use std::task::Waker;

use super::active::{ActiveFence, ResetEnd, WaiterKind};
use super::raises::{OfferFlag, Source, tell_dropped_reset};
use super::{Fence, Keeper};
use crate::base::{Moment, Token, TokenFormat};
use crate::decide::crew::OwnChange;
use crate::decide::fence::Key;
use crate::decide::proof::NameId;
use crate::decide::resource::{Notification, ResourceEffect};
use crate::marks::ledger::{Audit, Presence, RaiseRecord, RaisedBy};

/// The effects of one transition, and what they need of the fence's state after its lock is released.
#[must_use]
pub(super) struct Deferred {
    effects: Vec<ResourceEffect<Source>>,
    wakers: Vec<Waker>,
    name: Option<Arc<str>>,
    format: TokenFormat,
    /// The audit entry of the reset that goes to the ledger, or that has ended.
    audit: Option<Box<Audit>>,
    /// The origin of the token that goes to the ledger.
    origin: Option<Source>,
    /// A request at this gate has brought a higher token.
    pub(super) has_raised: bool,
    /// A holder has come to a vacant fence.
    pub(super) has_occupied: bool,
    /// There is a join with an offer. It will report to `offer_flag`.
    pub(super) has_offer: bool,
    pub(super) offer_flag: Option<OfferFlag>,
}

impl Deferred {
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
        effects: Vec<ResourceEffect<Source>>,
    ) -> Deferred {
        let mut deferred = Deferred {
            name: (!effects.is_empty()).then(|| active.name.clone()).flatten(),
            format: active.machine.format(),
            effects: Vec::new(),
            wakers: Vec::new(),
            audit: None,
            origin: None,
            has_raised: false,
            has_occupied: false,
            has_offer: false,
            offer_flag: None,
        };
        for effect in &effects {
            match effect {
                ResourceEffect::WakeAll => deferred.wakers.extend(active.take_wakers()),
                ResourceEffect::WakeWaiting => deferred.wakers.extend(active.wakers(WaiterKind::Waiting)),
                ResourceEffect::Leave => self.leave_at_once(deferred.name()),
                ResourceEffect::PlanStay { is_brief } => self.fences.brief.plan(fence.key(), *is_brief),
                ResourceEffect::Persist(Some(OwnChange::Reset { .. })) => {
                    deferred.audit = active.reset.as_ref().map(|reset| Box::new(reset.audit.clone()));
                }
                ResourceEffect::ResetDone(_) => {
                    fence.set_only_read(false);
                    self.raises.forget(fence.key());
                    deferred.audit = active.finish_reset(ResetEnd::Done).map(Box::new);
                }
                ResourceEffect::ResetDropped(_) => {
                    deferred.audit = active.finish_reset(ResetEnd::Dropped).map(Box::new);
                }
                ResourceEffect::Notify(notification) => {
                    self.note_at_fence(fence, active, notification, &mut deferred);
                }
                ResourceEffect::Join(request) => deferred.has_offer = request.has_offer(),
                ResourceEffect::Announce(_) | ResourceEffect::Persist(Some(OwnChange::Raise(_))) => {
                    deferred.origin = active.machine.raised_by().cloned();
                }
                ResourceEffect::Persist(None) | ResourceEffect::SetTimer(_) => {}
            }
        }
        deferred.effects = effects;
        deferred
    }

    /// This only puts a command into a queue. After the lock's release, it could come behind the next join, and delete
    /// that join's use.
    fn leave_at_once(&self, name: &str) {
        if let Presence::Shared(crew) = self.ledger.footprint().presence {
            crew.leave(NameId::of(name));
        }
    }

    /// Takes what a shared ledger says about the origin of the highest token. It comes after the machine has taken
    /// the same answer.
    pub(super) fn note_raiser(&self, key: Key, active: &ActiveFence, raised_by: Option<&RaiseRecord>) {
        match raised_by {
            Some(record) if active.core().highest() == Some(record.token) => self.raises.learn(key, record),
            // A gate that stores no raiser may have reset the mark, and raised it to the same token again.
            _ if active.machine.raised_by().is_none() => self.raises.forget(key),
            _ => {}
        }
    }

    fn note_at_fence(
        &self,
        fence: &Fence<'_>,
        active: &mut ActiveFence,
        notification: &Notification<Source>,
        deferred: &mut Deferred,
    ) {
        match notification {
            Notification::Refused => active.refused += 1,
            Notification::RaiseBegun(origin) | Notification::RaisedByJoin { origin, .. } => {
                fence.set_only_read(origin.raiser.read);
                self.raises.remember(fence.key(), origin.clone());
                deferred.has_raised = true;
            }
            Notification::Occupied { origin, .. } => {
                fence.set_only_read(origin.raiser.read);
                self.raises.remember(fence.key(), origin.clone());
                deferred.has_occupied = true;
            }
            Notification::RaisedElsewhere => {
                fence.set_only_read(false);
                self.raises.forget(fence.key());
            }
            Notification::HolderReturned => self.fences.brief.note_return(),
            Notification::RaiseDone(_) | Notification::Drained(_) => {}
        }
    }
}

// ---- after the lock's release

impl Keeper {
    /// Does the rest. The caller holds no lock.
    pub(super) fn carry_out(self: &Arc<Self>, fence: &Fence<'_>, mut deferred: Deferred) {
        if deferred.effects.is_empty() {
            return;
        }
        let key = fence.key();
        // Before the wake-ups, so that the log has a raise before its first request.
        for effect in &deferred.effects {
            self.report_effect(effect, &deferred);
        }
        deferred.wakers.drain(..).for_each(Waker::wake);
        for effect in &deferred.effects {
            match effect {
                // This wait has no fixed end. Proof, or the end of a rename, advances the fence.
                ResourceEffect::SetTimer(Moment::NEVER) => {}
                ResourceEffect::SetTimer(at) => self.timer.at(*at, key),
                ResourceEffect::Join(request) => {
                    let offer_flag = deferred.offer_flag.take();
                    self.join(key, Arc::clone(deferred.name()), request.clone(), offer_flag);
                }
                ResourceEffect::Announce(level) => {
                    self.announce(deferred.name(), *level, deferred.raised_by(level.token))
                }
                ResourceEffect::Persist(own) => {
                    let audit = deferred
                        .audit
                        .take_if(|_| matches!(own, Some(OwnChange::Reset { .. })));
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
                | ResourceEffect::PlanStay { .. }
                | ResourceEffect::Notify(_) => {}
            }
        }
    }

    /// Tells the log, the metrics and the lock services.
    fn report_effect(&self, effect: &ResourceEffect<Source>, deferred: &Deferred) {
        let raises = &self.raises;
        let notification = match (effect, &deferred.audit) {
            (ResourceEffect::Notify(notification), _) => notification,
            (ResourceEffect::ResetDone(token), Some(audit)) => {
                return raises.tell_reset(deferred.name(), *token, deferred.format, audit);
            }
            (ResourceEffect::ResetDropped(token), Some(audit)) => {
                return tell_dropped_reset(deferred.name(), *token, deferred.format, audit);
            }
            _ => return,
        };
        match notification {
            Notification::RaiseBegun(_) => self.issuers.note_raise(deferred.name()),
            Notification::RaiseDone(raise) => raises.tell_done(deferred.name(), deferred.format, raise),
            Notification::RaisedByJoin {
                level,
                before,
                origin,
            } => raises.tell_raise(deferred.name(), *level, *before, origin),
            Notification::Occupied {
                mark: Some(mark),
                origin,
            } => raises.tell_occupied(deferred.name(), *mark, deferred.format, origin),
            Notification::Drained(time) => self.metrics.drain_seconds.observe(*time),
            Notification::Occupied { mark: None, .. }
            | Notification::Refused
            | Notification::RaisedElsewhere
            | Notification::HolderReturned => {}
        }
    }
}
