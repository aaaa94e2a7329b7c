//! Moves an open PostgreSQL or MySQL session to the configuration that a reload has brought.
//!
//! The session's login is judged again by the new rules. While the server still runs a statement that only the old rules
//! have admitted, the session stays registered with the old gate, so that the reload waits for that statement.

use std::sync::Arc;

use super::{SqlHolder, fences};
use crate::decide::rules::RuleList;
use crate::decide::rules::verdict::{RequestClaims, Verdict};
use crate::gate::{GateOnCore, OpenSession, Protocol};
use crate::marks::keeper::Flight;
use crate::protocols::sql::{DatabaseDialect, SqlProtocol, SqlSettings};

/// A session's entry in the list of an earlier gate. A reload waits until the entry is dropped.
#[derive(Debug)]
pub(super) struct EarlierGateEntry<D: DatabaseDialect> {
    open: OpenSession<SqlSettings<D::Options>>,
    /// A reload finds only the gates that are still in use.
    _serving: Arc<GateOnCore<SqlProtocol<D>>>,
}

impl<D: DatabaseDialect> SqlHolder<'_, D> {
    /// The listener's gate under the latest configuration.
    pub(in crate::protocols::sql) fn latest_gate(&self) -> Arc<GateOnCore<SqlProtocol<D>>> {
        self.current_gate.get()
    }

    /// Whether a reload has brought rules for this session's server. [`SqlHolder::admit`] takes them.
    pub(in crate::protocols::sql) fn has_new_rules(&self) -> bool {
        self.serving.is_replaced() && SqlProtocol::follows(self.gate(), &self.latest_gate().gate)
    }

    /// Whether these rules could stop a write that the session's present rules let through.
    pub(in crate::protocols::sql) fn has_stricter_rules(&self) -> bool {
        let own = &self.gate().settings.rules;
        self.has_new_rules() && self.latest_gate().gate.settings.rules.is_stricter_than(own)
    }

    /// Whether the next message has to be admitted under the new rules, although earlier statements are in flight.
    pub(in crate::protocols::sql) fn must_admit_again(&self) -> bool {
        self.has_stricter_rules()
            || !self
                .latest_gate()
                .gate
                .allows_staying_under(self.gate(), self.origin.peer())
    }

    /// Whether the new rules match the session, and keep all its resources and tokens. They may add more resources.
    pub(in crate::protocols::sql) fn fits_new_rules(&self) -> bool {
        let latest = self.latest_gate();
        let mut claims = RequestClaims::default();
        latest
            .gate
            .settings
            .rules
            .extract(&self.login, &self.sender(), &mut claims);
        claims.verdict() == Verdict::Compare && includes(&claims, &self.claims)
    }

    /// Puts the session under the rules of the last reload. False if it loses a fence, or has another token for one.
    pub(in crate::protocols::sql) fn keeps_fences_under_new_rules(&mut self) -> bool {
        let before = Arc::clone(&self.claims);
        self.take_new_rules();
        includes(&self.claims, &before)
    }

    /// Puts the session under the rules of the last reload. It has to be admitted again after that.
    pub(in crate::protocols::sql) fn take_new_rules(&mut self) {
        if !self.has_new_rules() {
            return;
        }
        let ip = self.origin.peer();
        let serving = std::mem::replace(&mut self.serving, self.current_gate.get());
        let open = std::mem::replace(&mut self.open, self.serving.gate.sessions.open(ip));
        self.open.set_current(open.is_current());
        self.has_been_reloaded = true;
        self.must_log_in_again |= !self.gate().accepts_session_of(&serving.gate, ip);
        if !open.is_current() {
            self.earlier = Some(Box::new(EarlierGateEntry {
                open,
                _serving: serving,
            }));
        }
        self.judge();
    }

    /// Records the session's new flight (its permit to send statements), or that it has none. A reload has to know
    /// whether a session has a flight without a fence (`set_loose`).
    #[inline]
    pub(in crate::protocols::sql) fn record_flight(&mut self, flight: Option<&Flight<'_>>) {
        self.open
            .set_loose(flight.is_some_and(|flight| !flight.is_fenced_write()));
        self.open.set_current(flight.is_none());
        self.earlier = None;
    }

    /// Whether the server runs an unfenced statement of this session, although the rules have become stricter.
    pub(in crate::protocols::sql) fn runs_unfenced_under_old_rules(&self) -> bool {
        self.earlier
            .as_ref()
            .is_some_and(|earlier| earlier.open.is_loose())
            || self.open.is_loose() && self.open.is_outdated()
    }
}

fn includes(all: &RequestClaims, part: &RequestClaims) -> bool {
    fences(part).all(|fence| fences(all).any(|other| other == fence))
}
