//! The database and TCP sessions of a listener, as a stop sees them: who they are, and whether they could be closed
//! without harm. No fence depends on this, and a stop looks again and again, so the flags need no ordering.
//!
//! A transaction of Redis that waits for its client counts as a session that is never at rest.

use std::net::IpAddr;
use std::ops::Deref;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::config::Listener;
use crate::decide::rules::verdict::Claims;
use crate::observe::statement::Stated;

/// The open sessions of one listener. They are a part of the public [`super::Phase`], which has to stay `UnwindSafe`.
#[derive(Debug, Default)]
pub(crate) struct SessionStates(AssertUnwindSafe<Mutex<Vec<Weak<SessionState>>>>);

/// A session's own reference to its state. The session has ended when this is dropped.
#[derive(Debug)]
pub(crate) struct TrackedSession(Arc<SessionState>);

/// What one session is doing.
#[derive(Debug, Default)]
pub(crate) struct SessionState {
    listener: Arc<str>,
    /// How long the doubt can last if the session is cut.
    pub(crate) settle_after: Duration,
    /// `None` until the client has sent its login or preface.
    client: Mutex<Option<Client>>,
    is_at_rest: AtomicBool,
    /// It was at rest since [`SessionState::watch`].
    has_rested: AtomicBool,
    closes_at_rest: AtomicBool,
    has_ended: AtomicBool,
    ending: Notify,
}

#[derive(Debug)]
struct Client {
    address: IpAddr,
    stated: Arc<Stated>,
    /// The first resource for which the whole session has a token, and that token.
    holds: Option<Box<(String, String)>>,
}

impl SessionStates {
    /// Adds a new session. It is busy until it says otherwise.
    pub(crate) fn track(&self, listener: &Listener) -> TrackedSession {
        let state = Arc::new(SessionState {
            listener: Arc::clone(&listener.name),
            settle_after: listener.upstream.settle_after,
            ..SessionState::default()
        });
        let mut all = self.0.lock();
        if all.len() == all.capacity() {
            all.retain(|state| state.strong_count() > 0);
            let open = all.len();
            all.reserve(open);
        }
        all.push(Arc::downgrade(&state));
        TrackedSession(state)
    }

    pub(crate) fn open(&self) -> Vec<Arc<SessionState>> {
        self.0.lock().iter().filter_map(Weak::upgrade).collect()
    }
}

impl TrackedSession {
    /// Says who the client is. `claims` are those of the whole session, and not of one transaction.
    pub(crate) fn describe(&self, address: IpAddr, stated: Arc<Stated>, claims: &Claims) {
        let holds = claims.all().find_map(|claim| {
            let token = claim.format.show(claim.token?);
            Some(Box::new((claim.resource.to_owned(), token.to_string())))
        });
        *self.client.lock() = Some(Client {
            address,
            stated,
            holds,
        });
    }

    /// A session is at rest if it has no open statement or transaction, or if no bytes have moved lately.
    #[inline]
    pub(crate) fn set_at_rest(&self, is_at_rest: bool) {
        self.is_at_rest.store(is_at_rest, Ordering::Relaxed);
        if is_at_rest {
            self.has_rested.store(true, Ordering::Relaxed);
        }
    }

    /// Whether the session has to end when it is at rest.
    #[inline]
    pub(crate) fn must_close_at_rest(&self) -> bool {
        self.closes_at_rest.load(Ordering::Relaxed) && !self.is_holder()
    }
}

impl SessionState {
    /// From now on [`SessionState::is_awaited`] is about the present transaction, or else the next one.
    pub(crate) fn watch(&self) {
        self.has_rested.store(false, Ordering::Relaxed);
    }

    /// Lets the session end after its present or next transaction, unless it is a holder's.
    pub(crate) fn close_at_rest(&self) {
        self.closes_at_rest.store(true, Ordering::Relaxed);
        self.watch();
    }

    /// Whether it is a holder's, or is in the watched transaction. A newer holder ends the session of a stale one.
    pub(crate) fn is_awaited(&self) -> bool {
        let is_busy = !self.is_at_rest.load(Ordering::Relaxed) && !self.has_rested.load(Ordering::Relaxed);
        !self.has_ended.load(Ordering::Relaxed) && (is_busy || self.is_holder())
    }

    pub(crate) fn is_described(&self) -> bool {
        self.client.lock().is_some()
    }

    fn is_holder(&self) -> bool {
        self.client
            .lock()
            .as_ref()
            .is_some_and(|client| client.holds.is_some())
    }

    /// Waits for the end of the session. Only one task may wait.
    pub(crate) async fn ended(&self) {
        self.ending.notified().await;
    }

    /// Names the session in the log.
    pub(crate) fn log(&self, message: &str) {
        let Some(client) = &*self.client.lock() else {
            return;
        };
        let said = client.stated.decoded();
        let said = said.as_deref();
        tracing::info!(
            listener = &*self.listener,
            client = %client.address,
            login = said.and_then(|said| said.login.as_deref()),
            holder = said.and_then(|said| said.holder.as_deref()),
            resource = client.holds.as_deref().map(|(resource, _)| resource),
            token = client.holds.as_deref().map(|(_, token)| token),
            busy = !self.is_at_rest.load(Ordering::Relaxed),
            "{message}"
        );
    }
}

impl Deref for TrackedSession {
    type Target = SessionState;

    fn deref(&self) -> &SessionState {
        &self.0
    }
}

impl Drop for TrackedSession {
    fn drop(&mut self) {
        self.has_ended.store(true, Ordering::Relaxed);
        self.ending.notify_one();
    }
}
