//! The keeper's interface to the lock services that issue tokens. They can *confirm* that a token is the present
//! holder's. They also report when a holder is gone. The keeper then *shuts it out*: it raises the mark (the resource's
//! highest token) above that holder's token, without waiting for a successor's request.
//!
//! A resource's fence (its state in memory) is *vacant* while no known holder has its highest token. Requests with that
//! token then take the slow path, so that they can be confirmed.

use std::any::Any;
use std::fmt::Debug;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{Keeper, active};
use crate::base::{Token, TokenFormat};
use crate::decide::fence::{Claim, ClaimComparison};
use crate::decide::membership::MarkLevel;
use crate::decide::resource::ResourceEvent;
use crate::marks::ledger::UsageTracking;
use crate::observe::events::RaiseSource;
use crate::observe::statement::RaiserInfo;

/// The lock services of the configuration. No method blocks.
pub(crate) trait TokenIssuers: Any + Debug + Send + Sync {
    /// Whether only the present holder's token may raise this resource.
    fn must_confirm(&self, resource: &str) -> bool;

    /// Asks whether the token is the present holder's. The sender is dropped if the service can't tell.
    fn confirm(&self, resource: &str, token: Token) -> oneshot::Receiver<bool>;

    /// Names the resource's lock for messages.
    fn describe_lock(&self, resource: &str) -> Option<String>;

    /// Reports that the resource has seen a higher token, perhaps its first.
    fn record_raise(&self, resource: &str);

    /// Reports that the resource has no mark any more.
    fn record_forgotten(&self, resource: &str);

    /// Whether the resource's lock was free when it was first checked, and has had no holder since.
    fn is_unheld(&self, resource: &str) -> bool;

    /// Reports that a token was below `highest`. If the resource's lock service has gone back to lower tokens, this
    /// returns the service's name.
    fn record_stale(&self, resource: &str, token: Token, highest: Token) -> Option<String>;
}

/// What a lock service has said about the lock of a resource.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LockUpdate {
    /// The present holder's token.
    pub(crate) holder: Option<Token>,
    /// The holder of this token is certainly gone. Every successor has a higher one.
    pub(crate) gone: Option<Token>,
    /// This is the first update about the lock. The mark may then be one that an earlier run set to shut a holder out.
    pub(crate) is_first: bool,
}

impl LockUpdate {
    /// The mark that shuts out the holders that are gone. It is never above a successor's token.
    fn mark(self, highest: Token, is_vacant: bool) -> Option<Token> {
        let is_overtaken = !is_vacant && self.holder.is_some_and(|holder| holder > highest);
        let gone = self.gone.max(is_overtaken.then_some(highest))?;
        gone.0.checked_add(1).map(Token)
    }
}

/// The lock services of the configuration, if it has any. The mutex is never held during a call to them.
#[derive(Default)]
pub(super) struct CurrentIssuers(Mutex<Option<Arc<dyn TokenIssuers>>>);

impl CurrentIssuers {
    pub(super) fn get(&self) -> Option<Arc<dyn TokenIssuers>> {
        self.0.lock().clone()
    }

    pub(super) fn set(&self, issuers: Option<Arc<dyn TokenIssuers>>) {
        *self.0.lock() = issuers;
    }

    pub(super) fn must_confirm(&self, resource: &str) -> bool {
        self.get().is_some_and(|issuers| issuers.must_confirm(resource))
    }

    pub(super) fn record_raise(&self, resource: &str) {
        if let Some(issuers) = self.get() {
            issuers.record_raise(resource);
        }
    }
}

impl Keeper {
    pub(crate) fn issuers(&self) -> Option<Arc<dyn TokenIssuers>> {
        self.issuers.get()
    }

    /// Names the lock of a resource, for a refusal.
    #[must_use]
    pub(crate) fn describe_lock(&self, resource: &str) -> String {
        self.issuers
            .get()
            .and_then(|issuers| issuers.describe_lock(resource))
            .unwrap_or_else(|| "the lock".to_owned())
    }

    pub(crate) fn record_forgotten(&self, resource: &str) {
        let Some(issuers) = self.issuers.get() else { return };
        issuers.record_forgotten(resource);
        // The resource may have come back meanwhile.
        if self.fences.get(resource).is_some() {
            issuers.record_raise(resource);
        }
    }

    /// Like [`Keeper::shut_out`], for a resource that this gate doesn't use at present. It raises the mark in the
    /// shared ledger, and so for all gates. It costs a call to the ledger, but doesn't wait.
    pub(crate) fn shut_out_unjoined(&self, resource: &str, update: LockUpdate) {
        if let UsageTracking::Shared(group) = self.ledger.recovery_record().usage_tracking
            && self.fences.is_unjoined(resource)
        {
            let lift = move |highest: MarkLevel| {
                let token = update.mark(highest.token, highest.is_vacant)?;
                Some(MarkLevel {
                    token,
                    is_vacant: true,
                    ..highest
                })
            };
            group.raise_unjoined(resource.into(), Box::new(lift));
        }
    }

    /// Raises a resource above the holders that are gone, if it has a mark. The call doesn't wait.
    pub(crate) fn shut_out(self: &Arc<Self>, resource: &str, format: TokenFormat, update: LockUpdate) {
        let key = self.fences.key(resource);
        let Some(fence) = self.fences.at(key) else { return };
        let mut slot = fence.active();
        let active = active::get_or_create(&mut slot, &fence);
        if self.fences.may_be_outdated(&fence, active) {
            return active::drop_if_idle(&mut slot);
        }
        let highest = active.core().highest();
        let mark = highest.and_then(|highest| update.mark(highest, fence.fast_path.is_vacant()));
        let Some(mark) =
            mark.filter(|mark| active.core().compare(Claim::Token(*mark)) == ClaimComparison::Raise)
        else {
            if update.is_first && highest.is_some() && update.holder.is_none() {
                fence.fast_path.set_vacant(true);
            }
            return active::drop_if_idle(&mut slot);
        };
        active.set_name(resource);
        let origin = self
            .raises
            .origin(mark, format, RaiseSource::Watch, RaiserInfo::default());
        self.raises.remember(key, origin.clone());
        let event = ResourceEvent::ShutOut {
            token: mark,
            format,
            origin,
        };
        let deferred = self.handle(&fence, active, event);
        drop(slot);
        self.carry_out(&fence, deferred);
    }
}
