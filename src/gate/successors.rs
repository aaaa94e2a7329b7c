//! Compares a gate with the gate of an earlier configuration, for the connections that outlive a reload.
//!
//! The comparison decides which of those connections may go on. Besides the rules, it covers `allow`, TLS and the
//! other configuration keys that affect a session.
//!
//! A gate also remembers its *successors*, the later gates for the same data. If the response to a write is lost, the
//! write is *in doubt*: it may still take effect. A successor's settings can make that state last longer.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use super::sessions::StricterSetting;
use super::{Gate, Protocol};
use crate::config::{ListenerConfig, ReloadKeys};
use crate::decide::rules::RuleList;

/// The settings of a later listener that may guard, or has guarded, the data of an earlier one.
#[derive(Debug)]
pub(super) struct SuccessorSettings<S> {
    listener: Arc<ListenerConfig>,
    settings: Arc<S>,
}

impl<P: Protocol> Gate<P> {
    /// Whether this gate would accept a client in the same way as `earlier` did.
    pub(crate) fn accepts_client_of(&self, earlier: &Gate<P>, ip: IpAddr) -> bool {
        self.allows_host(ip) && self.has_same_client_settings(earlier)
    }

    /// [`Gate::accepts_client_of`] for a client that keeps its connection to the store, so the backend's TLS counts too.
    pub(crate) fn accepts_session_of(&self, earlier: &Gate<P>, ip: IpAddr) -> bool {
        self.allows_host(ip) && self.has_same_connection_settings(earlier)
    }

    /// The settings of this gate that the sessions of `earlier` must not bypass. With `follow`, those sessions move to
    /// this gate and compare the other settings themselves, so only stricter rules are listed.
    pub(super) fn changes_from(&self, earlier: &Gate<P>, follow: bool) -> Vec<StricterSetting<P::Settings>> {
        let mut changes = Vec::new();
        let is_stricter = P::rules(&self.settings).is_stricter_than(P::rules(&earlier.settings));
        if is_stricter || !follow && !self.reads_tokens_like(earlier) {
            changes.push(StricterSetting::Rules(Arc::clone(&self.settings)));
        }
        if !follow {
            changes.extend((!self.has_same_request_settings(earlier)).then_some(StricterSetting::Other));
            changes.extend(self.listener.access.hosts.clone().map(StricterSetting::Hosts));
        }
        changes
    }

    /// Whether this client may stay under `earlier` for a while. The caller must also check for stricter rules.
    pub(crate) fn allows_staying_under(&self, earlier: &Gate<P>, ip: IpAddr) -> bool {
        self.allows_host(ip) && self.has_same_request_settings(earlier) && self.reads_tokens_like(earlier)
    }

    /// Whether a session that stays under `earlier` is subject to every setting of this gate, apart from the rules.
    fn has_same_request_settings(&self, earlier: &Gate<P>) -> bool {
        self.has_same_connection_settings(earlier)
            && self.keys().per_request_values == earlier.keys().per_request_values
    }

    /// Whether each rule of this gate reads tokens in the same way as some rule of `earlier`.
    fn reads_tokens_like(&self, earlier: &Gate<P>) -> bool {
        self.keys().rule_values.is_subset(&earlier.keys().rule_values)
    }

    /// Like [`Gate::has_same_client_settings`], but also false if this gate speaks TLS to the backend and `earlier` doesn't.
    fn has_same_connection_settings(&self, earlier: &Gate<P>) -> bool {
        let lacks_tls = self.listener.upstream.tls.is_some() && earlier.listener.upstream.tls.is_none();
        !lacks_tls && self.has_same_client_settings(earlier)
    }

    /// Whether both gates have the same settings for client connections, and `earlier` has TLS if this gate has.
    fn has_same_client_settings(&self, earlier: &Gate<P>) -> bool {
        let lacks_tls = self.listener.tls.is_some() && earlier.listener.tls.is_none();
        !lacks_tls && self.keys().connection_values == earlier.keys().connection_values
    }

    fn keys(&self) -> &ReloadKeys {
        self.listener.reload_keys.get_or_init(ReloadKeys::default)
    }

    /// Remembers a later gate, unless a known successor has the same settings for writes in doubt. Earlier successors
    /// are kept, because a write may have begun while any of them was the latest.
    pub(super) fn add_successor(&self, later: &Gate<P>) {
        let known = self.successors.load();
        let mut keys = known.iter().filter_map(|known| known.listener.reload_keys.get());
        if keys.all(|keys| keys.in_flight_values != later.keys().in_flight_values) {
            let new = Arc::new(SuccessorSettings {
                listener: Arc::clone(&later.listener),
                settings: Arc::clone(&later.settings),
            });
            self.successors.store(Arc::new([&known[..], &[new]].concat()));
        }
    }

    /// How long a write is in doubt if its response is lost now. A reload after the write began can lengthen that time.
    pub(crate) fn settle_after(&self) -> Duration {
        let successors = self.successors.load();
        let later = successors.iter().map(|next| next.listener.upstream.settle_after);
        later.fold(self.listener.upstream.settle_after, Duration::max)
    }

    /// Whether the predicate holds for the gate's own settings, and for those of all its successors. The predicate may
    /// depend only on [`ReloadKeys::in_flight_values`].
    pub(crate) fn holds_across_reloads(&self, predicate: impl Fn(&P::Settings) -> bool) -> bool {
        predicate(&self.settings)
            && self
                .successors
                .load()
                .iter()
                .all(|next| predicate(&next.settings))
    }
}
