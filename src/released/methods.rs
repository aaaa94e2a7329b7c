//! The released names of methods that have another name today.

use std::fmt::Display;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::task::{Context, Poll};
use std::time::Duration;

use crate::base::{IdleFlag, Moment, TokenFormat};
use crate::decide::fence::{
    FastPath, FenceCore, FenceHandle, FenceTable, FenceUsage, Generation, ResourceKey,
};
use crate::decide::membership::Membership;
use crate::decide::owner::{LeaseValidity, ValidityChange};
use crate::decide::rules::{
    HttpRuleInput, IncomparableMarks, InvalidClaims, RawToken, TokenKinds, TokenSource,
};
use crate::gate::admission::Refusal;
use crate::gate::upstream::UpstreamPool;
use crate::gate::{Gate, Protocol};
use crate::marks::keeper::{AdmissionError, ExpiryWaiter, FenceClaim, Flight, Keeper, PendingAdmission};
use crate::marks::ledger::LedgerError;
use crate::net::{FileContents, TlsFileError, TlsSession};
use crate::observe::events::{BoundedText, GateEventKind};
use crate::observe::recent::{HandOverCause, RecentActivity};
use crate::observe::{EventBus, LockHealth};
use crate::protocols::sql::{DatabaseDialect, SqlHolder};

impl Refusal {
    #[doc(hidden)]
    #[must_use]
    pub fn unfit(invalid: InvalidClaims, resource_claims: &[FenceClaim<'_>]) -> Refusal {
        Refusal::invalid(invalid, resource_claims)
    }
}

impl IdleFlag {
    #[doc(hidden)]
    #[must_use]
    pub fn doom(&self) -> bool {
        self.close_if_idle()
    }

    #[doc(hidden)]
    pub fn rest(&self) {
        self.set_idle();
    }

    #[doc(hidden)]
    #[must_use]
    pub fn wake(&self) -> bool {
        self.begin_request()
    }
}

impl Membership {
    #[doc(hidden)]
    #[must_use]
    pub fn is_here(&self) -> bool {
        self.is_joined()
    }
}

impl<'k, D: DatabaseDialect> SqlHolder<'k, D> {
    #[doc(hidden)]
    #[must_use]
    pub fn look(&self) -> Option<Refusal> {
        self.check_tokens()
    }
}

impl FenceCore {
    #[doc(hidden)]
    #[must_use]
    pub fn is_away(&self, fast_path: &FastPath) -> bool {
        self.is_unjoined(fast_path)
    }
}

impl FastPath {
    #[doc(hidden)]
    #[must_use]
    pub fn is_away(&self) -> bool {
        self.is_unjoined()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn is_bare(&self) -> bool {
        self.is_unmarked()
    }
}

impl<S> FenceTable<S> {
    #[doc(hidden)]
    pub fn doze(&self, key: ResourceKey, is_idle: impl FnOnce(&S) -> bool) -> FenceUsage {
        self.mark_idle(key, is_idle)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn get_or_bare(&self, key: ResourceKey) -> FenceHandle<'_, S> {
        self.get_or_insert(key)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn glance(&self, key: ResourceKey) -> Option<(FenceHandle<'_, S>, Generation)> {
        self.get_unpinned(key)
    }
}

impl<P: Protocol> Gate<P> {
    #[doc(hidden)]
    pub fn note_failed_handshake(&self, peer: SocketAddr, client: Option<IpAddr>, why: &str) {
        self.record_failed_handshake(peer, client, why);
    }

    #[doc(hidden)]
    #[must_use]
    pub fn session_patience(&self) -> Duration {
        self.session_grace_period()
    }
}

impl<'k> PendingAdmission<'k, '_> {
    #[doc(hidden)]
    #[must_use]
    pub fn waits_for_the_store(&self) -> bool {
        self.waits_for_ledger()
    }
}

impl<'k> Flight<'k> {
    #[doc(hidden)]
    #[must_use]
    pub fn lapse_waiter(&self) -> Option<ExpiryWaiter> {
        self.expiry_waiter()
    }
}

impl Keeper {
    #[doc(hidden)]
    #[must_use]
    pub fn hold_left(&self) -> Duration {
        self.recovery_wait_left()
    }

    #[doc(hidden)]
    pub fn lapse(&self) {
        self.expire();
    }

    #[doc(hidden)]
    #[must_use]
    pub fn look(&self, claims: &[FenceClaim<'_>]) -> Option<AdmissionError> {
        self.check_claims(claims)
    }

    #[doc(hidden)]
    pub fn note_settle_after(&self, settle_after: Duration) -> Result<(), LedgerError> {
        self.record_settle_after(settle_after)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn store_is_failing(&self) -> bool {
        self.ledger_is_failing()
    }
}

impl ExpiryWaiter {
    #[doc(hidden)]
    pub fn poll_lapsed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.poll_expired(cx)
    }
}

impl FileContents {
    #[doc(hidden)]
    pub fn print(&self) -> u64 {
        self.fingerprint()
    }

    #[doc(hidden)]
    pub fn unfit(&self, key: &'static str, what: impl Display) -> TlsFileError {
        self.error(key, what)
    }
}

impl TlsSession {
    #[doc(hidden)]
    pub fn say_goodbye(&mut self) {
        self.send_close_notify();
    }
}

impl EventBus {
    #[doc(hidden)]
    pub fn tell(&self, kind: impl FnOnce() -> GateEventKind) {
        self.publish(kind);
    }
}

impl LockHealth {
    #[doc(hidden)]
    pub fn note(&self, service: &str, error: Option<String>) {
        self.record_result(service, error);
    }
}

impl RecentActivity {
    #[doc(hidden)]
    pub fn note_hand_over(
        &self,
        resource: &str,
        token: BoundedText,
        before: Option<BoundedText>,
        cause: HandOverCause,
    ) {
        self.record_hand_over(resource, token, before, cause);
    }
}

impl LeaseValidity {
    #[doc(hidden)]
    #[must_use]
    pub fn look(&mut self, now: Moment) -> Option<ValidityChange> {
        self.check_expiry(now)
    }
}

impl IncomparableMarks {
    #[doc(hidden)]
    pub fn look(&mut self, kinds: &TokenKinds, resource: &str, format: TokenFormat) {
        self.check_mark(kinds, resource, format);
    }
}

impl TokenSource {
    #[doc(hidden)]
    #[must_use]
    pub fn look<'a>(&self, request: &HttpRuleInput<'a>) -> RawToken<'a> {
        self.find_token(request)
    }
}

impl UpstreamPool {
    #[doc(hidden)]
    pub fn note_unreachable(&self, error: &io::Error) {
        self.record_unreachable(error);
    }
}
