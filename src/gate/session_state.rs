//! The sessions of a listener, as a stop sees them: who they are, and whether they could be closed
//! without harm. No fence depends on this, and a stop looks again and again, so the flags need no ordering.
//!
//! A transaction of Redis that waits for its client counts as a session that is never at rest. A request of HTTP
//! with a token counts as a holder's session, and so does a Redis connection under `stop_waits_for_sessions`.

use std::net::IpAddr;
use std::ops::Deref;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::base::{Token, TokenFormat};
use crate::config::Listener;
use crate::decide::rules::Missing;
use crate::decide::rules::verdict::Claims;
use crate::marks::keeper::{Ask, Keeper};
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
    /// It stands for the requests of one connection or stream, one after the other.
    is_of_requests: bool,
    is_between_requests: AtomicBool,
    /// The session was open when the present report of the listener's traffic began.
    pub(super) predates_report: AtomicBool,
    has_ended: AtomicBool,
    ending: Notify,
}

#[derive(Debug)]
struct Client {
    address: IpAddr,
    stated: Arc<Stated>,
    holds: Option<Box<Holding>>,
}

/// A token that counts for a whole session or request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Held<'a> {
    /// One of its resources. A Redis connection has none before its first key.
    pub(crate) resource: Option<&'a str>,
    pub(crate) token: Token,
    pub(crate) format: TokenFormat,
}

/// A copy of a [`Held`].
#[derive(Clone, Debug)]
pub(crate) struct Holding {
    /// Empty if it is not known.
    resource: String,
    pub(crate) token: Token,
    format: TokenFormat,
}

/// Different locks can give the same number. So two sessions have the same holder only if they have one of these in
/// common, beside their token.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum HolderKey {
    Resource(String),
    Holder(Vec<u8>),
    Lock(Vec<u8>),
}

impl<'a> Held<'a> {
    /// The first claim with a token.
    #[inline]
    pub(crate) fn in_claims(claims: &'a Claims) -> Option<Held<'a>> {
        claims.all().find_map(|claim| {
            Some(Held {
                resource: Some(claim.resource),
                token: claim.token?,
                format: claim.format,
            })
        })
    }
}

impl Holding {
    fn of(held: Held<'_>) -> Box<Holding> {
        Box::new(Holding {
            resource: held.resource.unwrap_or_default().to_owned(),
            token: held.token,
            format: held.format,
        })
    }

    fn resource(&self) -> Option<&str> {
        Some(&*self.resource).filter(|name| !name.is_empty())
    }

    /// Whether a newer holder has come.
    pub(crate) fn is_stale(&self, keeper: &Keeper) -> bool {
        let ask = |name| Ask::new(name, Some(self.token), Missing::Deny, self.format, None);
        self.resource()
            .is_some_and(|name| keeper.fences.has_overtaken(&ask(name)))
    }
}

impl SessionStates {
    /// Adds a new session. It is busy until it says otherwise.
    pub(crate) fn track(&self, listener: &Listener) -> TrackedSession {
        self.add(listener, SessionState::default())
    }

    /// Adds a session that counts only for its token.
    pub(crate) fn track_holder(&self, listener: &Listener) -> TrackedSession {
        let tracked = self.track(listener);
        tracked.set_at_rest(true);
        tracked
    }

    /// The same for requests. Each lasts from [`TrackedSession::describe_holder`] to [`TrackedSession::end_request`].
    #[cold]
    pub(crate) fn track_requests(&self, listener: &Listener) -> TrackedSession {
        let state = SessionState {
            is_at_rest: true.into(),
            is_of_requests: true,
            ..SessionState::default()
        };
        self.add(listener, state)
    }

    fn add(&self, listener: &Listener, state: SessionState) -> TrackedSession {
        let state = Arc::new(SessionState {
            listener: Arc::clone(&listener.name),
            settle_after: listener.upstream.settle_after,
            ..state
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
        *self.client.lock() = Some(Client {
            address,
            stated,
            holds: Held::in_claims(claims).map(Holding::of),
        });
    }

    /// The same for a client that may do this with each request. Usually it needs no new memory.
    #[inline]
    pub(crate) fn describe_holder(&self, address: IpAddr, stated: &Stated, held: Held<'_>) {
        self.is_between_requests.store(false, Ordering::Relaxed);
        let mut client = self.client.lock();
        if let Some(known) = client.as_mut().filter(|known| *known.stated == *stated)
            && let Some(holding) = &mut known.holds
        {
            held.resource
                .unwrap_or_default()
                .clone_into(&mut holding.resource);
            (known.address, holding.token, holding.format) = (address, held.token, held.format);
            return;
        }
        *client = Some(Client {
            address,
            stated: Arc::new(stated.clone()),
            holds: Some(Holding::of(held)),
        });
    }

    #[inline]
    pub(crate) fn end_request(&self) {
        self.is_between_requests.store(true, Ordering::Relaxed);
    }

    /// Whether this would tell nothing new.
    pub(crate) fn has(&self, held: Held<'_>) -> bool {
        let client = self.client.lock();
        let holding = client.as_ref().and_then(|client| client.holds.as_deref());
        holding.is_some_and(|own| {
            own.token == held.token && held.resource.is_none_or(|name| name == own.resource)
        })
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
    /// From now on [`SessionState::is_busy`] is about the present transaction, or else the next one.
    pub(crate) fn watch(&self) {
        self.has_rested.store(false, Ordering::Relaxed);
    }

    /// Lets the session end after its present or next transaction, unless it is a holder's.
    pub(crate) fn close_at_rest(&self) {
        self.closes_at_rest.store(true, Ordering::Relaxed);
        self.watch();
    }

    /// Whether it is in the watched transaction.
    pub(crate) fn is_busy(&self) -> bool {
        let flags = [&self.is_at_rest, &self.has_rested, &self.has_ended];
        !flags.iter().any(|flag| flag.load(Ordering::Relaxed))
    }

    /// Its token, while the session or request lasts.
    pub(crate) fn holding(&self) -> Option<Holding> {
        if self.has_ended.load(Ordering::Relaxed) || self.is_between_requests.load(Ordering::Relaxed) {
            return None;
        }
        self.client.lock().as_ref()?.holds.as_deref().cloned()
    }

    /// Empty unless this is the session's latest token.
    pub(crate) fn holder_keys(&self, token: Token) -> Vec<HolderKey> {
        let client = self.client.lock();
        let Some(Client {
            stated,
            holds: Some(holding),
            ..
        }) = &*client
        else {
            return Vec::new();
        };
        if holding.token != token {
            return Vec::new();
        }
        let (holder, lock) = stated.labels();
        let keys = [
            holding
                .resource()
                .map(|name| HolderKey::Resource(name.to_owned())),
            (!holder.is_empty()).then(|| HolderKey::Holder(holder.to_vec())),
            (!lock.is_empty()).then(|| HolderKey::Lock(lock.to_vec())),
        ];
        keys.into_iter().flatten().collect()
    }

    pub(crate) fn is_of_requests(&self) -> bool {
        self.is_of_requests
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
        let holds = client.holds.as_deref();
        tracing::info!(
            listener = &*self.listener,
            client = %client.address,
            login = said.and_then(|said| said.login.as_deref()),
            holder = said.and_then(|said| said.holder.as_deref()),
            resource = holds.and_then(Holding::resource),
            token = holds.map(|holding| holding.format.show(holding.token).to_string()),
            busy = self.is_of_requests || !self.is_at_rest.load(Ordering::Relaxed),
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
