//! Tracks a listener's sessions for the graceful shutdown: who each client is, which token it holds, and whether
//! its session is idle and so could be closed without harm. `server/session_wait.rs` decides from this how long to
//! wait. Fencing doesn't depend on these flags, and the shutdown keeps polling them, so they need no memory ordering.
//!
//! A Redis transaction that waits for its client counts as a session that is never idle. An HTTP request with a
//! token counts as a lock holder's session, and so does a Redis connection under `stop_waits_for_sessions`.

use std::net::IpAddr;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::base::{Token, TokenFormat};
use crate::config::ListenerConfig;
use crate::decide::rules::MissingTokenPolicy;
use crate::decide::rules::verdict::RequestClaims;
use crate::marks::keeper::{FenceClaim, Keeper};
use crate::observe::statement::RawStatement;

/// The open sessions of one listener.
#[derive(Debug, Default)]
pub(crate) struct SessionStates(Mutex<Vec<Weak<SessionState>>>);

/// A session's own reference to its state. The session has ended when this is dropped.
#[derive(Debug)]
pub(crate) struct TrackedSession(Arc<SessionState>);

/// The activity of one session.
#[derive(Debug, Default)]
pub(crate) struct SessionState {
    listener: Arc<str>,
    /// How long the session's writes may still take effect after the gate has ended the session.
    pub(crate) settle_after: Duration,
    /// `None` until the client has sent its login or, on a raw TCP listener, its first line.
    client: Mutex<Option<SessionClient>>,
    is_idle: AtomicBool,
    /// The session has been idle at some moment since [`SessionState::watch_transaction`].
    has_been_idle: AtomicBool,
    closes_when_idle: AtomicBool,
    /// This entry stands for the consecutive requests of one connection or stream, and not for a real session.
    tracks_requests: bool,
    is_between_requests: AtomicBool,
    /// The session was open when the present report of the listener's traffic began.
    pub(super) predates_traffic_report: AtomicBool,
    has_ended: AtomicBool,
    ending: Notify,
}

#[derive(Debug)]
struct SessionClient {
    address: IpAddr,
    stated: Arc<RawStatement>,
    held_token: Option<Box<OwnedHeldToken>>,
}

/// A token that counts for a whole session or request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HeldToken<'a> {
    /// One of the token's resources. A Redis connection has none before its first key.
    pub(crate) resource: Option<&'a str>,
    pub(crate) token: Token,
    pub(crate) format: TokenFormat,
}

/// An owned copy of a [`HeldToken`].
#[derive(Clone, Debug)]
pub(crate) struct OwnedHeldToken {
    /// Empty if the resource is not known.
    resource: String,
    pub(crate) token: Token,
    format: TokenFormat,
}

/// A key that, together with a token, identifies a lock holder. Different locks can issue the same token. So two
/// sessions with equal tokens have the same holder only if they also share one of these keys.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum HolderKey {
    Resource(String),
    Holder(Vec<u8>),
    Lock(Vec<u8>),
}

impl<'a> HeldToken<'a> {
    /// The first token among the request's claims (its resources with their tokens).
    #[inline]
    pub(crate) fn in_claims(claims: &'a RequestClaims) -> Option<HeldToken<'a>> {
        claims.all().find_map(|claim| {
            Some(HeldToken {
                resource: Some(claim.resource),
                token: claim.token?,
                format: claim.format,
            })
        })
    }
}

impl OwnedHeldToken {
    fn of(held: HeldToken<'_>) -> Box<OwnedHeldToken> {
        Box::new(OwnedHeldToken {
            resource: held.resource.unwrap_or_default().to_owned(),
            token: held.token,
            format: held.format,
        })
    }

    fn resource(&self) -> Option<&str> {
        Some(&*self.resource).filter(|name| !name.is_empty())
    }

    /// Whether a higher token has been seen for the resource.
    pub(crate) fn is_stale(&self, keeper: &Keeper) -> bool {
        let claim_on = |name| {
            FenceClaim::new(
                name,
                Some(self.token),
                MissingTokenPolicy::Deny,
                self.format,
                None,
            )
        };
        self.resource()
            .is_some_and(|name| keeper.fences.has_seen_higher_token(&claim_on(name)))
    }
}

impl SessionStates {
    /// Adds a new session. It counts as busy until [`TrackedSession::set_idle`] is called.
    pub(crate) fn track(&self, listener: &ListenerConfig) -> TrackedSession {
        self.add(listener, SessionState::default())
    }

    /// Adds a session that starts idle, so that the shutdown waits for it only because of its token.
    pub(crate) fn track_holder(&self, listener: &ListenerConfig) -> TrackedSession {
        let tracked = self.track(listener);
        tracked.set_idle(true);
        tracked
    }

    /// Adds an entry for consecutive requests, which the shutdown waits for only because of their tokens. Each request
    /// lasts from [`TrackedSession::describe_holder`] to [`TrackedSession::end_request`].
    #[cold]
    pub(crate) fn track_requests(&self, listener: &ListenerConfig) -> TrackedSession {
        let state = SessionState {
            is_idle: true.into(),
            tracks_requests: true,
            ..SessionState::default()
        };
        self.add(listener, state)
    }

    fn add(&self, listener: &ListenerConfig, state: SessionState) -> TrackedSession {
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
    /// Records who the client is. `claims` are the resources and tokens of the whole session, not of one transaction.
    pub(crate) fn describe(&self, address: IpAddr, stated: Arc<RawStatement>, claims: &RequestClaims) {
        *self.client.lock() = Some(SessionClient {
            address,
            stated,
            held_token: HeldToken::in_claims(claims).map(OwnedHeldToken::of),
        });
    }

    /// Records who the client is and which token it holds. It may run for each request, so it usually reuses its memory.
    #[inline]
    pub(crate) fn describe_holder(&self, address: IpAddr, stated: &RawStatement, held: HeldToken<'_>) {
        self.is_between_requests.store(false, Ordering::Relaxed);
        let mut client = self.client.lock();
        if let Some(known) = client.as_mut().filter(|known| *known.stated == *stated)
            && let Some(holding) = &mut known.held_token
        {
            held.resource
                .unwrap_or_default()
                .clone_into(&mut holding.resource);
            known.address = address;
            holding.token = held.token;
            holding.format = held.format;
            return;
        }
        *client = Some(SessionClient {
            address,
            stated: Arc::new(stated.clone()),
            held_token: Some(OwnedHeldToken::of(held)),
        });
    }

    #[inline]
    pub(crate) fn end_request(&self) {
        self.is_between_requests.store(true, Ordering::Relaxed);
    }

    /// Whether this token and its resource are recorded already.
    pub(crate) fn has_token(&self, held: HeldToken<'_>) -> bool {
        let client = self.client.lock();
        let holding = client.as_ref().and_then(|client| client.held_token.as_deref());
        holding.is_some_and(|own| {
            own.token == held.token && held.resource.is_none_or(|name| name == own.resource)
        })
    }

    /// A session is idle if it has no open statement or transaction, or if no bytes have moved lately.
    #[inline]
    pub(crate) fn set_idle(&self, is_idle: bool) {
        self.is_idle.store(is_idle, Ordering::Relaxed);
        if is_idle {
            self.has_been_idle.store(true, Ordering::Relaxed);
        }
    }

    /// Whether the session has to end as soon as it is idle.
    #[inline]
    pub(crate) fn must_close_when_idle(&self) -> bool {
        self.closes_when_idle.load(Ordering::Relaxed) && !self.is_holder()
    }
}

impl SessionState {
    /// Makes [`SessionState::is_busy`] refer to the present transaction, or to the next one if none is open.
    pub(crate) fn watch_transaction(&self) {
        self.has_been_idle.store(false, Ordering::Relaxed);
    }

    /// Makes the session end after its present or next transaction, unless its client holds a token.
    pub(crate) fn close_when_idle(&self) {
        self.closes_when_idle.store(true, Ordering::Relaxed);
        self.watch_transaction();
    }

    /// Whether the session is still in the transaction that [`SessionState::watch_transaction`] has selected.
    pub(crate) fn is_busy(&self) -> bool {
        let flags = [&self.is_idle, &self.has_been_idle, &self.has_ended];
        !flags.iter().any(|flag| flag.load(Ordering::Relaxed))
    }

    /// The client's token, while the session or request lasts.
    pub(crate) fn held_token(&self) -> Option<OwnedHeldToken> {
        if self.has_ended.load(Ordering::Relaxed) || self.is_between_requests.load(Ordering::Relaxed) {
            return None;
        }
        self.client.lock().as_ref()?.held_token.as_deref().cloned()
    }

    /// The keys that identify the session's holder. Empty unless `token` is the session's latest token.
    pub(crate) fn holder_keys(&self, token: Token) -> Vec<HolderKey> {
        let client = self.client.lock();
        let Some(SessionClient {
            stated,
            held_token: Some(holding),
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

    pub(crate) fn tracks_requests(&self) -> bool {
        self.tracks_requests
    }

    pub(crate) fn is_described(&self) -> bool {
        self.client.lock().is_some()
    }

    fn is_holder(&self) -> bool {
        self.client
            .lock()
            .as_ref()
            .is_some_and(|client| client.held_token.is_some())
    }

    /// Waits for the end of the session. Only one task may wait.
    pub(crate) async fn ended(&self) {
        self.ending.notified().await;
    }

    /// Logs `message` with the session's client, resource and token.
    pub(crate) fn log(&self, message: &str) {
        let Some(client) = &*self.client.lock() else {
            return;
        };
        let statement = client.stated.decoded();
        let statement = statement.as_deref();
        let held_token = client.held_token.as_deref();
        tracing::info!(
            listener = &*self.listener,
            client = %client.address,
            login = statement.and_then(|statement| statement.login.as_deref()),
            holder = statement.and_then(|statement| statement.holder.as_deref()),
            resource = held_token.and_then(OwnedHeldToken::resource),
            token = held_token.map(|holding| holding.format.show(holding.token).to_string()),
            busy = self.tracks_requests || !self.is_idle.load(Ordering::Relaxed),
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
