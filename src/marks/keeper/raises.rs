//! Who has last raised a resource, and whether that client has only read it since. This explains the refusals
//! of older holders. No fence depends on it.
//!
//! Each entry names its token, so that it is never shown for another one. A shared ledger adds the raises of other gates.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::recent::Recent;
use crate::base::clock::wall_ms;
use crate::base::{Token, TokenFormat};
use crate::decide::crew::Level;
use crate::decide::fence::Key;
use crate::decide::resource::FinishedRaise;
use crate::marks::ledger::{Audit, LATEST_RAISES, Ledger, RaiseRecord, RaiseRecords, RaisedBy};
use crate::observe::events::{Actor, Happening, LastRaise, Raise, Text};
use crate::observe::recent::Cause;
use crate::observe::statement::{Raiser, Remarks, Statement, Statements};
use crate::observe::{Metrics, record};

/// The number of resources whose latest raise is remembered.
const LAST_RAISES_MAX: usize = 2 * LATEST_RAISES;

/// What a request does with one of its resources.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Access {
    Write,
    /// A read that names the lock which guards the resource. So it comes from the resource's holder.
    OwnRead,
    /// A read whose token may come from any lock. A true successor that names no lock looks the same.
    Read,
}

impl Access {
    #[inline]
    pub(crate) fn of(write: bool, is_own_read: bool) -> Access {
        match (write, is_own_read) {
            (true, _) => Access::Write,
            (false, true) => Access::OwnRead,
            (false, false) => Access::Read,
        }
    }
}

/// Where a token came from.
#[derive(Clone, Debug)]
pub(super) struct Source {
    token: Token,
    format: TokenFormat,
    raise: LastRaise,
    /// See [`RaiseRecord::gate`].
    gate: Option<Arc<str>>,
    pub raiser: Raiser,
}

impl Source {
    /// What a ledger stores, if this is the origin of `token`.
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
    fn is_of(&self, shown: &str) -> bool {
        self.format.show(self.token).to_string() == shown
    }
}

/// Tells a request that the offer of its join has become a raise. The join goes on without the request.
#[derive(Clone, Debug, Default)]
pub(super) struct OfferFlag(Arc<AtomicBool>);

impl OfferFlag {
    pub(super) fn set(&self) {
        self.0.store(true, Ordering::Release);
    }

    pub(super) fn is_set(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// Reports raises and resets, and remembers a bounded number of raises.
pub(super) struct RaiseLog {
    latest: Mutex<Recent<Source>>,
    /// What the clients of the latest raises have said about themselves.
    statements: Statements,
    /// This gate's name, if it shares its marks.
    gate: Option<Arc<str>>,
    metrics: Arc<Metrics>,
}

impl RaiseLog {
    pub(super) fn new(ledger: &dyn Ledger, metrics: Arc<Metrics>) -> RaiseLog {
        RaiseLog {
            latest: Mutex::new(Recent::new(LAST_RAISES_MAX)),
            statements: Statements::default(),
            gate: ledger.footprint().raises.map(RaiseRecords::gate),
            metrics,
        }
    }

    /// The origin of a token that comes to this gate now.
    pub(super) fn source(&self, token: Token, format: TokenFormat, by: Actor, raiser: Raiser) -> Source {
        Source {
            token,
            format,
            raise: LastRaise { by, at_ms: wall_ms() },
            gate: self.gate.clone(),
            raiser,
        }
    }

    /// What a raise remembers of its request.
    pub(super) fn raiser(&self, statement: Option<&Arc<Statement>>, access: Access) -> Raiser {
        let kept = statement.map(|statement| self.statements.keep(statement));
        Raiser {
            statement: kept.unwrap_or_default(),
            read: access != Access::Write,
        }
    }

    pub(super) fn remember(&self, key: Key, source: Source) {
        self.latest.lock().put(key, source);
    }

    /// Remembers what the ledger has stored. Only the gate of a raise knows whether a read has made it, so that gate
    /// keeps this knowledge.
    pub(super) fn learn(&self, key: Key, record: &RaiseRecord) {
        let known = self.latest.lock().get(key);
        let same = known.filter(|known| known.token == record.token && known.raise == record.raise);
        let raiser = Raiser {
            read: same.is_some_and(|same| same.raiser.read),
            ..self.raiser(record.statement.as_ref(), Access::Write)
        };
        let source = Source {
            token: record.token,
            format: record.format,
            raise: record.raise,
            gate: record.gate.clone(),
            raiser,
        };
        self.remember(key, source);
    }

    pub(super) fn forget(&self, key: Key) {
        self.latest.lock().remove(key);
    }

    pub(super) fn last(&self, key: Key) -> Option<LastRaise> {
        self.latest.lock().get(key).map(|source| source.raise)
    }

    /// The origin of this token, if it is the latest that is remembered.
    pub(super) fn record_for(&self, key: Key, token: Token) -> RaisedBy {
        self.latest.lock().get(key)?.record_for(token)
    }

    /// Reports a new holder whose token equals the mark that the watch has set. It needs no raise, but the
    /// log and the page have to know of it.
    pub(super) fn tell_occupied(&self, name: &str, token: Token, format: TokenFormat, source: &Source) {
        let raise = undrained(name, token, format, Some(token), source.raise.by);
        self.metrics.raise_by(raise, &source.raiser);
    }

    /// Reports a raise that has become durable after its drain.
    pub(super) fn tell_done(&self, name: &str, format: TokenFormat, done: &FinishedRaise<Source>) {
        let raise = Raise {
            resource: name,
            token: done.token,
            before: done.before,
            highest: done.highest,
            format,
            drained: done.drained,
            by: done.origin.raise.by,
        };
        self.metrics.raise_by(raise, &done.origin.raiser);
    }

    /// Reports a raise that has needed no drain at this gate.
    pub(super) fn tell_raise(&self, name: &str, level: Level, before: Option<Token>, source: &Source) {
        let raise = undrained(name, level.token, level.format, before, source.raise.by);
        self.metrics.drain_seconds.observe(Duration::ZERO);
        self.metrics.raise_by(raise, &source.raiser);
    }

    /// Reported here, and not where the operator's request is answered, since the operator may have gone. The
    /// log escapes the operator's words.
    pub(super) fn tell_reset(&self, name: &str, token: Token, format: TokenFormat, audit: &Audit) {
        let Audit { from, reason, by } = audit;
        tracing::warn!(resource = name, from, to = %format.show(token), reason, peer = by, "{}", record::RESET);
        let cause = Cause::Reset {
            by: Text::of(by),
            reason: Text::of(reason),
        };
        let (mark, before) = (
            Text::of(format.show(token)),
            (!from.is_empty()).then(|| Text::of(from)),
        );
        self.metrics.recent.note_hand_over(name, mark, before, cause);
        self.metrics.events.tell(|| Happening::Reset {
            resource: Text::of(name),
            token: Text::of(format.show(token)),
            before: Text::of(from),
            reason: Text::of(reason),
            by: Text::of(by),
        });
    }

    /// The latest raise of a resource, and the remarks on a request whose token is stale there. `client` is
    /// that request's statement, and `write` says whether it would have changed the resource. With `highest`, only the
    /// raise to that token counts.
    pub(super) fn explain_stale(
        &self,
        key: Key,
        highest: Option<&str>,
        is_only_read: impl FnOnce() -> bool,
        client: Option<Arc<Statement>>,
        write: bool,
    ) -> (Option<LastRaise>, Remarks) {
        let source = self.latest.lock().get(key);
        let source = source.filter(|source| highest.is_none_or(|highest| source.is_of(highest)));
        let raise = source.as_ref().map(|source| source.raise);
        let (raiser, raiser_gate) = source
            .map(|source| (source.raiser, source.gate))
            .unwrap_or_default();
        let mut remarks = Remarks {
            client,
            raiser: raiser.statement.upgrade(),
            raiser_gate,
            by_read: false,
        };
        // A successor often reads first. It names the same lock as the refused client, or it writes soon.
        let own_lock = remarks.client_says_lock();
        let is_successor = own_lock.is_some() && own_lock == remarks.raiser_says_lock();
        remarks.by_read = write && raiser.read && !is_successor && is_only_read();
        (raise, remarks)
    }
}

/// The operator may have gone, and was told that the reset goes on.
pub(super) fn tell_dropped_reset(name: &str, token: Token, format: TokenFormat, audit: &Audit) {
    tracing::warn!(
        resource = name,
        from = audit.from,
        to = %format.show(token),
        reason = audit.reason,
        peer = audit.by,
        "a reset was dropped, because the mark has changed since it was ordered"
    );
}

fn undrained(
    resource: &str,
    token: Token,
    format: TokenFormat,
    before: Option<Token>,
    by: Actor,
) -> Raise<'_> {
    Raise {
        resource,
        token,
        before,
        highest: Some(token),
        format,
        drained: Duration::ZERO,
        by,
    }
}
