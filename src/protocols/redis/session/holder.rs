//! Shows a connection with a token to a stop, if the listener has `stop_waits_for_sessions`.

use super::relay::Relay;
use super::used::Used;
use crate::decide::rules::redis::Presented;
use crate::gate::{Held, TrackedSession};

/// What a stop knows of the connection.
#[derive(Default)]
pub(super) struct TrackedHolder(Option<TrackedSession>);

impl TrackedHolder {
    /// Call it after commands that may have changed the token, or used the first resource.
    #[inline]
    pub(super) fn update(&mut self, relay: &Relay<'_>, used: &Used) {
        if relay.env.gate.settings.keys.limits.stop_waits_for_sessions || self.0.is_some() {
            self.describe(relay, used);
        }
    }

    fn describe(&mut self, relay: &Relay<'_>, used: &Used) {
        let (gate, identity) = (relay.env.gate, &relay.profile.identity);
        // A transaction's token ends with it.
        if identity.is_of_transaction() {
            return;
        }
        let held = used.latest(identity).or_else(|| presented(relay));
        let Some(held) = held.filter(|_| gate.settings.keys.limits.stop_waits_for_sessions) else {
            self.0 = None;
            return;
        };
        let tracked = (self.0).get_or_insert_with(|| gate.phase.sessions.track_holder(&gate.listener));
        if !tracked.has(held) {
            tracked.describe_holder(relay.env.peer.ip, &relay.profile.stated(), held);
        }
    }
}

/// The token for the first fence, which has the slot 0.
fn presented(relay: &Relay<'_>) -> Option<Held<'static>> {
    let Presented::Token(token, _) = relay.profile.identity.presents(0) else {
        return None;
    };
    let mut fences = relay.env.rules().rules.iter().flat_map(|rule| &rule.fences);
    Some(Held {
        resource: None,
        token,
        format: fences.next()?.format,
    })
}
