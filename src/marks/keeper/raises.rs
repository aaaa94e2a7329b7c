//! Reports each change of a resource's highest token to the log and the metrics: a *raise* by a new lock holder, or an
//! operator's reset. It also remembers the *raiser*, the client that has last raised each resource.
//!
//! The refusal of an older holder can then say who has replaced it, and whether that client has only read since. No
//! decision depends on this data. Each entry names its token, so that it is never shown for another token. If gates
//! share their ledger (the durable storage of the tokens), it supplies the raises of the other gates.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::recent::RecentMap;
use crate::base::clock::wall_ms;
use crate::base::{Token, TokenFormat};
use crate::decide::fence::ResourceKey;
use crate::decide::membership::MarkLevel;
use crate::decide::resource::FinishedRaise;
use crate::marks::ledger::{LATEST_RAISES, Ledger, RaiseRecord, RaiseRecorder, RaisedBy, ResetAudit};
use crate::observe::events::{BoundedText, GateEventKind, LastRaise, RaiseDetails, RaiseSource};
use crate::observe::recent::HandOverCause;
use crate::observe::statement::{ClientStatement, EventRemarks, RaiserInfo, StatementCache};
use crate::observe::{Metrics, record};

/// The number of resources whose latest raise is remembered.
const LAST_RAISES_MAX: usize = 2 * LATEST_RAISES;

/// What a request does with one of its resources.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ResourceAccess {
    Write,
    /// A read that names the lock which guards the resource. So it comes from the resource's holder.
    OwnRead,
    /// A read whose token may come from any lock. A read by the next holder looks the same, if it names no lock.
    Read,
}

impl ResourceAccess {
    #[inline]
    pub(crate) fn of(write: bool, is_own_read: bool) -> ResourceAccess {
        match (write, is_own_read) {
            (true, _) => ResourceAccess::Write,
            (false, true) => ResourceAccess::OwnRead,
            (false, false) => ResourceAccess::Read,
        }
    }
}

/// Where a token came from: who has sent it, when, and to which gate.
#[derive(Clone, Debug)]
pub(super) struct TokenOrigin {
    token: Token,
    format: TokenFormat,
    raise: LastRaise,
    /// See [`RaiseRecord::gate`].
    gate: Option<Arc<str>>,
    pub(crate) raiser: RaiserInfo,
}

impl TokenOrigin {
    /// The record that the ledger stores beside the token, if this is the origin of `token`.
    pub(super) fn record_for(&self, token: Token) -> RaisedBy {
        (self.token == token).then(|| {
            Arc::new(RaiseRecord {
                token,
                format: self.format,
                raise: self.raise,
                gate: self.gate.clone(),
                statement: self.raiser.statement.upgrade(),
            })
        })
    }

    /// Whether this is the origin of the token that a refusal shows as the highest.
    fn matches_shown_token(&self, shown: &str) -> bool {
        self.format.show(self.token).to_string() == shown
    }
}

/// A request can propose its token in a *join*, the gate's first use of a resource in the ledger. This flag tells the
/// request that the token has started a raise. It is shared, because the join goes on even if the request gives up.
#[derive(Clone, Debug, Default)]
pub(super) struct ProposalFlag(Arc<AtomicBool>);

impl ProposalFlag {
    pub(super) fn set(&self) {
        self.0.store(true, Ordering::Release);
    }

    pub(super) fn is_set(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// Reports raises and resets, and remembers a bounded number of raises.
pub(super) struct RaiseLog {
    latest: Mutex<RecentMap<TokenOrigin>>,
    /// What the clients of the latest raises have said about themselves.
    statements: StatementCache,
    /// This gate's name, if it shares its ledger with other gates.
    gate: Option<Arc<str>>,
    metrics: Arc<Metrics>,
}

impl RaiseLog {
    pub(super) fn new(ledger: &dyn Ledger, metrics: Arc<Metrics>) -> RaiseLog {
        RaiseLog {
            latest: Mutex::new(RecentMap::new(LAST_RAISES_MAX)),
            statements: StatementCache::default(),
            gate: ledger.recovery_record().raises.map(RaiseRecorder::gate),
            metrics,
        }
    }

    /// The origin of a token that arrives at this gate now.
    pub(super) fn origin(
        &self,
        token: Token,
        format: TokenFormat,
        by: RaiseSource,
        raiser: RaiserInfo,
    ) -> TokenOrigin {
        TokenOrigin {
            token,
            format,
            raise: LastRaise { by, at_ms: wall_ms() },
            gate: self.gate.clone(),
            raiser,
        }
    }

    /// What a raise remembers of its request.
    pub(super) fn raiser(
        &self,
        statement: Option<&Arc<ClientStatement>>,
        access: ResourceAccess,
    ) -> RaiserInfo {
        let kept = statement.map(|statement| self.statements.keep(statement));
        RaiserInfo {
            statement: kept.unwrap_or_default(),
            read: access != ResourceAccess::Write,
        }
    }

    pub(super) fn remember(&self, key: ResourceKey, origin: TokenOrigin) {
        self.latest.lock().put(key, origin);
    }

    /// Remembers a raise that the ledger has stored. The ledger doesn't record whether a read has caused the raise. So
    /// if this gate knows the same raise already, it keeps its own value of `raiser.read`.
    pub(super) fn learn(&self, key: ResourceKey, record: &RaiseRecord) {
        let known = self.latest.lock().get(key);
        let same = known.filter(|known| known.token == record.token && known.raise == record.raise);
        let raiser = RaiserInfo {
            read: same.is_some_and(|same| same.raiser.read),
            ..self.raiser(record.statement.as_ref(), ResourceAccess::Write)
        };
        let origin = TokenOrigin {
            token: record.token,
            format: record.format,
            raise: record.raise,
            gate: record.gate.clone(),
            raiser,
        };
        self.remember(key, origin);
    }

    pub(super) fn forget(&self, key: ResourceKey) {
        self.latest.lock().remove(key);
    }

    /// The record of this token's origin, if it is the resource's latest remembered token.
    pub(super) fn record_for(&self, key: ResourceKey, token: Token) -> RaisedBy {
        self.latest.lock().get(key)?.record_for(token)
    }

    /// Reports a new holder whose token is already the highest, because the gate has raised the resource to refuse
    /// the previous holder. The new holder needs no raise, but the log and the admin page have to show that holder.
    pub(super) fn report_first_holder(
        &self,
        name: &str,
        token: Token,
        format: TokenFormat,
        origin: &TokenOrigin,
    ) {
        let raise = details_without_drain(name, token, format, Some(token), origin.raise.by);
        self.metrics.raise(raise, &origin.raiser);
    }

    /// Reports a raise that has become durable, after its wait for older writes.
    pub(super) fn report_drained_raise(
        &self,
        name: &str,
        format: TokenFormat,
        done: &FinishedRaise<TokenOrigin>,
    ) {
        let raise = RaiseDetails {
            resource: name,
            token: done.token,
            before: done.before,
            highest: done.highest,
            format,
            drained: done.drained,
            by: done.origin.raise.by,
        };
        self.metrics.raise(raise, &done.origin.raiser);
    }

    /// Reports a raise that has not had to wait for older writes at this gate.
    pub(super) fn report_immediate_raise(
        &self,
        name: &str,
        level: MarkLevel,
        before: Option<Token>,
        origin: &TokenOrigin,
    ) {
        let raise = details_without_drain(name, level.token, level.format, before, origin.raise.by);
        self.metrics.drain_seconds.observe(Duration::ZERO);
        self.metrics.raise(raise, &origin.raiser);
    }

    /// Reports a durable reset. The handler of the operator's request can't do that, because the operator may have
    /// disconnected. The log escapes the operator's text.
    pub(super) fn report_reset(&self, name: &str, token: Token, format: TokenFormat, audit: &ResetAudit) {
        let ResetAudit { from, reason, by } = audit;
        tracing::warn!(resource = name, from, to = %format.show(token), reason, peer = by, "{}", record::RESET);
        let cause = HandOverCause::Reset {
            by: BoundedText::of(by),
            reason: BoundedText::of(reason),
        };
        let mark = BoundedText::of(format.show(token));
        let before = (!from.is_empty()).then(|| BoundedText::of(from));
        self.metrics.recent.record_hand_over(name, mark, before, cause);
        self.metrics.events.publish(|| GateEventKind::Reset {
            resource: BoundedText::of(name),
            token: BoundedText::of(format.show(token)),
            before: BoundedText::of(from),
            reason: BoundedText::of(reason),
            by: BoundedText::of(by),
        });
    }

    /// Explains why a token was refused as stale: returns the resource's latest raise, and remarks for the event.
    /// `client` is what the refused client says about itself, and `write` says whether its request would have changed
    /// the resource. If `highest` is given, only a raise to that token counts.
    pub(super) fn explain_stale(
        &self,
        key: ResourceKey,
        highest: Option<&str>,
        is_only_read: impl FnOnce() -> bool,
        client: Option<Arc<ClientStatement>>,
        write: bool,
    ) -> (Option<LastRaise>, EventRemarks) {
        let origin = self.latest.lock().get(key);
        let origin =
            origin.filter(|origin| highest.is_none_or(|highest| origin.matches_shown_token(highest)));
        let raise = origin.as_ref().map(|origin| origin.raise);
        let (raiser, raiser_gate) = origin
            .map(|origin| (origin.raiser, origin.gate))
            .unwrap_or_default();
        let mut remarks = EventRemarks {
            client,
            raiser: raiser.statement.upgrade(),
            raiser_gate,
            by_read: false,
        };
        // A raise by a read is suspicious, unless the reader is the next holder, which often reads first. The next
        // holder can be recognized: it names the same lock as the refused client, or it writes soon.
        let own_lock = remarks.client_says_lock();
        let is_successor = own_lock.is_some() && own_lock == remarks.raiser_says_lock();
        remarks.by_read = write && raiser.read && !is_successor && is_only_read();
        (raise, remarks)
    }
}

/// Logs a reset that will never happen. The operator may have disconnected after being told that the reset goes on.
pub(super) fn report_dropped_reset(name: &str, token: Token, format: TokenFormat, audit: &ResetAudit) {
    tracing::warn!(
        resource = name,
        from = audit.from,
        to = %format.show(token),
        reason = audit.reason,
        peer = audit.by,
        "a reset was dropped, because the mark has changed since it was ordered"
    );
}

fn details_without_drain(
    resource: &str,
    token: Token,
    format: TokenFormat,
    before: Option<Token>,
    by: RaiseSource,
) -> RaiseDetails<'_> {
    RaiseDetails {
        resource,
        token,
        before,
        highest: Some(token),
        format,
        drained: Duration::ZERO,
        by,
    }
}
