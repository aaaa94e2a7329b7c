//! The parts of a Redis session that don't change under one configuration: its gate, the keeper (which tracks and stores
//! each resource's highest token), and the client's address and certificate.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::decide::rules::redis::RedisRules;
use crate::gate::admission::WaitingRequest;
use crate::gate::{CurrentGate, GateOnCore, Protocol};
use crate::marks::keeper::Keeper;
use crate::observe::events::RaiseSource;
use crate::observe::statement::RawStatement;
use crate::protocols::redis::session::machine::MachineConfig;
use crate::protocols::redis::{Redis, RedisCore, RedisGate, RedisPeer};

/// The environment of a session.
#[derive(Clone, Copy)]
pub(in crate::protocols::redis) struct SessionEnv<'a> {
    pub(crate) current_gate: &'a CurrentGate<Redis>,
    /// The gate that serves this session. When a reload replaces it, another session goes on with the connection.
    pub(crate) serving: &'a GateOnCore<Redis>,
    /// The gate of `serving`.
    pub(crate) gate: &'a RedisGate,
    pub(crate) keeper: &'a Arc<Keeper>,
    pub(crate) peer: &'a RedisPeer,
}

impl<'a> SessionEnv<'a> {
    pub(crate) fn rules(&self) -> &'a RedisRules {
        &self.gate.settings.rules
    }

    pub(crate) fn core(&self) -> &'a RedisCore {
        &self.serving.core
    }

    pub(crate) fn listener(&self) -> &'a str {
        &self.gate.listener.name
    }

    #[inline]
    pub(crate) fn settle_after(&self) -> Duration {
        self.gate.listener.upstream.settle_after
    }

    pub(crate) fn config(&self) -> MachineConfig<'a> {
        let RedisGate {
            listener, settings, ..
        } = self.gate;
        MachineConfig {
            rules: &settings.rules,
            sender: self.peer.sender(),
            checks_logins: listener.access.checks_logins(),
            has_credentials: settings.credentials().is_some(),
            has_proof: settings.keys.upstream.proof,
            response_timeout: settings.keys.upstream.response_timeout,
        }
    }

    /// The gate of a new configuration, if this connection goes on with it.
    #[inline]
    pub(crate) fn successor(&self) -> Option<Arc<RedisGate>> {
        let latest = self.serving.is_replaced().then(|| self.current_gate.get())?;
        Redis::follows(self.gate, &latest.gate).then(|| Arc::clone(&latest.gate))
    }

    /// This client, as the admission sees it.
    pub(crate) fn waiting_request(&self, write: bool, stated: &'a RawStatement) -> WaitingRequest<'a> {
        WaitingRequest {
            wait_limit: &self.gate.wait_limit,
            write,
            by: RaiseSource::Client(self.peer.ip),
            stated,
            warnings: &self.gate.decisions(None).warnings,
        }
    }

    /// Until when a client that is idle from now on has to send a command.
    pub(crate) fn idle_deadline(&self) -> Option<Instant> {
        let idle_timeout = self.gate.settings.keys.limits.idle_timeout;
        idle_timeout.map(|timeout| Instant::now() + timeout)
    }
}
