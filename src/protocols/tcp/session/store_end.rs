//! Decides what the backend's close means for a raw TCP session. Either the session is *settled*, so that none of its
//! writes can take effect any more, or it is *in doubt*, so that some still may.
//!
//! A close after the gate's own EOF settles the session, unless `after_close` is `in_doubt`. If the backend closes first, that
//! settles it only with `store_may_close`, and only if the backend has taken all bytes. While a session is in doubt, new
//! holders wait for `settle_after`.

use std::time::Instant;

use super::{TcpSession, ToBackendState, ToClientState};
use crate::base::Reason;
use crate::marks::keeper::{ClosedSession, Flight};
use crate::observe::paced;
use crate::protocols::tcp::backend::AfterClose;
use crate::protocols::tcp::{TcpSessionContext, TcpSettings};

/// When the backend has closed its side.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StoreEnd {
    /// After it could read the gate's EOF.
    AfterGateEof,
    /// Before the gate's EOF, but after it had taken all bytes until then.
    First,
    /// While bytes or the gate's EOF were still on their way to it.
    Early,
}

impl TcpSession<'_, '_> {
    /// The backend has just closed its side.
    pub(super) fn take_store_end(&mut self) {
        let end = match self.to_backend {
            // The backend can't have read an EOF that still waits in the gate's kernel.
            ToBackendState::Ended(_) if !self.conn.has_unsent() => StoreEnd::AfterGateEof,
            ToBackendState::Open if self.outbox.is_empty() && self.conn.has_delivered_all() => {
                StoreEnd::First
            }
            ToBackendState::Open
            | ToBackendState::Ending
            | ToBackendState::Ended(_)
            | ToBackendState::Refused => StoreEnd::Early,
        };
        self.to_client = ToClientState::Ended(end);
        if end == StoreEnd::First && self.context.gate.holds_across_reloads(store_may_close) {
            // The flight ends now, so no later byte of the client may reach the backend.
            let _may_be_gone = self.conn.end_writes();
            self.to_backend = ToBackendState::Ended(Instant::now());
            self.watch = None;
            if let Some(flight) = self.flight.take() {
                flight.settle();
            }
        }
    }

    /// Both sides have ended.
    pub(super) fn end_flight(&self, flight: Flight<'_>, end: StoreEnd) {
        let reason = match end {
            StoreEnd::AfterGateEof if self.context.gate.holds_across_reloads(trusts_close) => {
                return flight.settle();
            }
            StoreEnd::AfterGateEof => "after-close",
            // The backend may have closed its side before it had read everything.
            StoreEnd::First | StoreEnd::Early => {
                self.conn.abort_if_backend_pauses();
                Reason::UpstreamFailed.as_str()
            }
        };
        end.explain_doubt(self.context, &flight);
        self.context.lose(flight, reason);
    }
}

impl StoreEnd {
    /// Tells operators which configuration key decides that this flight stays in doubt.
    pub(super) fn explain_doubt(self, context: &TcpSessionContext<'_>, flight: &Flight<'_>) {
        if !flight.is_fenced_write() || !flight.is_committed() {
            return;
        }
        let gate = context.gate;
        let closed = match (self, gate.holds_across_reloads(trusts_close)) {
            (StoreEnd::Early, _) | (StoreEnd::AfterGateEof, true) => return,
            (StoreEnd::First | StoreEnd::AfterGateEof, false) => ClosedSession::InDoubtByConfig,
            (StoreEnd::First, true) => ClosedSession::ByStoreFirst,
        };
        if closed == ClosedSession::ByStoreFirst {
            paced!(
                warn,
                listener = &*gate.listener.name,
                resource = context.scratch.claims.get(0).map(|claim| claim.resource),
                "new holders wait for settle_after: {closed}"
            );
        }
        let resources = context.scratch.claims.enforced().map(|claim| claim.resource);
        let keeper = gate.current_keeper.get();
        keeper.report_closed(resources, gate.settle_after(), closed);
    }
}

fn trusts_close(settings: &TcpSettings) -> bool {
    settings.keys.upstream.after_close == AfterClose::Settled
}

fn store_may_close(settings: &TcpSettings) -> bool {
    settings.keys.upstream.store_may_close
}
