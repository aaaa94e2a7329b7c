//! The logins of clients that wait at a fence. If the gate's own user may not end an old session, one of them may.
//!
//! The gate uses a login on a connection of its own, because the client's may be in a transaction, or lead to another
//! server. A login is only sent to the upstream that has accepted it. For this, a client's password stays in memory
//! while that client is connected. A user that lacks a right leaves entries in the server's `ACL LOG`.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::config::Url;
use crate::protocols::redis::credentials::User;

/// A user, or `None` for a connection that doesn't log in.
pub(super) type Login = Option<Arc<User>>;

/// The gate may use this login until the value is dropped.
pub(in crate::protocols::redis) struct ClientLogin {
    upstream: Url,
    login: Login,
}

/// They don't belong to a gate, because a client may wait under an earlier configuration.
static LOGINS: Mutex<Vec<Weak<ClientLogin>>> = Mutex::new(Vec::new());

impl ClientLogin {
    pub(in crate::protocols::redis) fn new(upstream: &Url, login: Login) -> Arc<ClientLogin> {
        let upstream = upstream.clone();
        let shared = Arc::new(ClientLogin { upstream, login });
        let mut logins = LOGINS.lock();
        if logins.len() == logins.capacity() {
            logins.retain(|shared| shared.strong_count() > 0);
        }
        logins.push(Arc::downgrade(&shared));
        shared
    }
}

/// The logins that are shared for this upstream, the latest first.
pub(super) fn available(upstream: &Url) -> Vec<Login> {
    let logins = LOGINS.lock();
    let logins = logins.iter().rev().filter_map(Weak::upgrade);
    logins
        .filter(|shared| shared.upstream == *upstream)
        .map(|shared| shared.login.clone())
        .collect()
}
