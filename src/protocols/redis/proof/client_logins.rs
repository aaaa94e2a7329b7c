//! Lends the gate the Redis logins of clients that wait for older writes. Such a write may belong to an old session
//! whose reply was lost, and the wait ends when the gate kills that session. If the gate's own user may not kill it,
//! the waiting client's user may be allowed to.
//!
//! The gate uses a login on a connection of its own, because the client's may be in a transaction, or lead to another
//! server. A login is only sent to the upstream that has accepted it. For this, a client's password stays in memory
//! while that client is connected. A user that lacks a right leaves entries in the server's `ACL LOG`.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::config::UpstreamUrl;
use crate::protocols::redis::credentials::RedisUser;

/// A user, or `None` for a connection that doesn't log in.
pub(super) type OptionalUser = Option<Arc<RedisUser>>;

/// The gate may use this login until the value is dropped.
pub(in crate::protocols::redis) struct SharedClientLogin {
    upstream: UpstreamUrl,
    login: OptionalUser,
}

/// The logins that waiting clients share. The list is global, because a client may wait under an earlier configuration.
static LOGINS: Mutex<Vec<Weak<SharedClientLogin>>> = Mutex::new(Vec::new());

impl SharedClientLogin {
    pub(in crate::protocols::redis) fn new(
        upstream: &UpstreamUrl,
        login: OptionalUser,
    ) -> Arc<SharedClientLogin> {
        let upstream = upstream.clone();
        let shared = Arc::new(SharedClientLogin { upstream, login });
        let mut logins = LOGINS.lock();
        if logins.len() == logins.capacity() {
            logins.retain(|shared| shared.strong_count() > 0);
        }
        logins.push(Arc::downgrade(&shared));
        shared
    }
}

/// The logins that are shared for this upstream, the latest first.
pub(super) fn available(upstream: &UpstreamUrl) -> Vec<OptionalUser> {
    let logins = LOGINS.lock();
    let logins = logins.iter().rev().filter_map(Weak::upgrade);
    logins
        .filter(|shared| shared.upstream == *upstream)
        .map(|shared| shared.login.clone())
        .collect()
}
