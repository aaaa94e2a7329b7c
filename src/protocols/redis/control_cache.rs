//! A cache of control connections, on which the gate sends its own queries to Redis. Each CPU core has one connection
//! for each server address at which the gate has sessions. Listeners with the same server and login share it.
//!
//! One connection for each listener would not be enough: the upstream's name may now resolve to another server than it
//! did when a session began. A client's id means nothing there, and that server may have other commands and modules.

use std::sync::Arc;
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::control::ControlConnection;
use super::own_connection::OwnRedisUser;
use super::proof::CapabilityCache;
use super::{RedisGate, RedisUser};
use crate::config::UpstreamConfig;
use crate::gate::upstream::{ConnDestination, UpstreamConn};

/// One listener's entries. The one that was used last is at the end.
#[derive(Debug, Default)]
pub(super) struct ControlCache(Mutex<Vec<ControlCacheEntry>>);

#[derive(Debug)]
struct ControlCacheEntry {
    shared: Arc<SharedControl>,
    capabilities: Arc<CapabilityCache>,
    used_at: Instant,
}

/// A control connection, and the settings that decide where it leads. It is closed when its last entry is dropped.
#[derive(Debug)]
struct SharedControl {
    control: ControlConnection,
    core: ThreadId,
    upstream: UpstreamConfig,
    server: Option<ConnDestination>,
    user: Option<Arc<RedisUser>>,
    timeout: Duration,
}

impl ControlCache {
    /// The control connection to the address of a session's connection, and the cached capabilities of that server.
    pub(super) fn for_conn(
        &self,
        gate: &RedisGate,
        conn: Option<&UpstreamConn>,
    ) -> (ControlConnection, Arc<CapabilityCache>) {
        let server = conn.and_then(UpstreamConn::destination);
        let now = Instant::now();
        let user = OwnRedisUser::of(&gate.listener, &gate.settings).current();
        let fits = |entry: &ControlCacheEntry| entry.shared.server == server && entry.shared.user == user;
        let mut entries = self.0.lock();
        let mut entry = match entries.iter().position(fits) {
            Some(at) => entries.remove(at),
            None => ControlCacheEntry {
                shared: SharedControl::of(gate, server, user),
                capabilities: Arc::default(),
                used_at: now,
            },
        };
        while let Some(oldest) = entries.first()
            && (entries.len() >= ADDRESSES_MAX || now - oldest.used_at > UNUSED_MAX)
        {
            entries.remove(0);
        }
        entry.used_at = now;
        let found = (entry.shared.control.clone(), Arc::clone(&entry.capabilities));
        entries.push(entry);
        found
    }

    /// Gives up the connections that were not used for a while.
    pub(super) fn sweep(&self) {
        self.0
            .lock()
            .retain(|entry| entry.used_at.elapsed() <= UNUSED_MAX);
    }

    pub(super) fn close(&self) {
        self.0
            .lock()
            .iter()
            .for_each(|entry| entry.shared.control.close());
    }
}

impl SharedControl {
    fn of(
        gate: &RedisGate,
        server: Option<ConnDestination>,
        user: Option<Arc<RedisUser>>,
    ) -> Arc<SharedControl> {
        let upstream = &gate.listener.upstream;
        let core = thread::current().id();
        // A server that is busy with another client's slow command replies late. So a client waits for the gate's
        // query as long as it would wait for its own reply.
        let timeout = gate.settings.keys.upstream.response_timeout;
        let fits = |other: &SharedControl| {
            (other.core, other.timeout) == (core, timeout)
                && (&other.server, &other.user) == (&server, &user)
                && other.upstream.can_share_connections_with(upstream)
        };
        gate.listener.shared_values.find_or_add(fits, || {
            let pool = ControlConnection::pool(&gate.listener).with_route(gate.route());
            SharedControl {
                control: ControlConnection::over(
                    pool.only_to(server.clone()),
                    OwnRedisUser::Fixed(user.clone()),
                    timeout,
                ),
                core,
                upstream: upstream.clone(),
                server: server.clone(),
                user: user.clone(),
                timeout,
            }
        })
    }
}

impl Drop for SharedControl {
    fn drop(&mut self) {
        self.control.close();
    }
}

/// Beyond these limits a listener gives a connection up. A session that needs it opens it again.
const ADDRESSES_MAX: usize = 8;
const UNUSED_MAX: Duration = Duration::from_secs(60);
